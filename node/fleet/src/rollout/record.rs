//! A `Rollout` with its subject, as a replica holds them.
//!
//! The subject's move decides what sites run. The `Rollout` has the programme, and a status for people. Its phase
//! follows from the move, and from times that hubs write once. So concurrent hubs come to an equal phase.

mod begin;
mod writes;

use driftless_core::name::{Document, Kind};
use driftless_core::replica::{Replica, View};
use driftless_core::resolve::moves::{Move, Moves, State};
use driftless_core::store::StoreError;
use serde::Serialize;
use serde_json::Value;

use super::coordinator::Wait;
use super::programme::Programme;

pub use writes::Writer;

/// A rollout at one moment.
#[derive(Debug, Clone)]
pub struct Rollout {
    /// The `Rollout`.
    pub view: View,
    /// Its spec. An invalid spec gives an empty programme.
    pub programme: Programme,
    /// The profile or app, if it exists.
    pub subject: Option<View>,
    moves: Moves,
    invalid: Option<String>,
}

/// Where a rollout is in its life.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum Phase {
    /// The rollout has not begun.
    Pending,
    /// The coordinator admits sites.
    Running,
    /// An operator or a spent budget has paused it.
    Paused,
    /// It stands still because of a concurrent rollout or change.
    Blocked,
    /// Its target became the base.
    Finished,
    /// It is over, and sites kept what they ran.
    Aborted,
    /// It is over, and sites returned.
    Undone,
    /// A later change or the deletion of the subject has ended it.
    Superseded,
}

impl Rollout {
    /// Reads a rollout, or returns `None` if it does not exist.
    pub fn read(replica: &Replica, document: &Document) -> Result<Option<Self>, StoreError> {
        replica.get(document)?.map(|view| Self::of(replica, view)).transpose()
    }

    /// Reads the subject of a `Rollout`.
    pub fn of(replica: &Replica, view: View) -> Result<Self, StoreError> {
        let programme = Programme::read(&view.resource["spec"]);
        let invalid = programme.as_ref().err().cloned();
        let programme = programme.unwrap_or_default();
        let subject = programme.subject(view.document.namespace());
        let subject = subject.map(|subject| replica.get(&subject)).transpose()?.flatten();
        let moves = subject.as_ref().map(|subject| Moves::of(&subject.resource)).unwrap_or_default();
        Ok(Self { view, programme, subject, moves, invalid })
    }

    /// Returns the rollout's move, while that can decide what sites run.
    pub fn moved(&self) -> Option<&Move> {
        self.moves.counting().find(|found| found.id == self.said("id"))
    }

    /// Returns the move if the coordinator may go on with it.
    pub fn running(&self) -> Option<&Move> {
        // An app and its rollout travel apart, so the move may know a later state than the programme.
        self.moved().filter(|moved| self.phase() == Phase::Running && moved.generation <= self.generation())
    }

    /// Returns the phase.
    pub fn phase(&self) -> Phase {
        let ended = self.moved().map(|moved| moved.state).filter(|state| *state > State::Pause);
        let has = |field| !self.said(field).is_empty();
        match ended.unwrap_or(self.programme.state) {
            _ if has("undoneAt") || ended == Some(State::Undo) => Phase::Undone,
            _ if has("finishedAt") && self.moved().is_none() => Phase::Finished,
            State::Undo => Phase::Undone,
            State::Abort => Phase::Aborted,
            _ if !has("id") => Phase::Pending,
            _ if self.moved().is_none() => Phase::Superseded,
            _ if self.conflict().is_some() => Phase::Blocked,
            State::Pause => Phase::Paused,
            State::Run => Phase::Running,
        }
    }

    /// Returns why the rollout cannot begin or go on, whatever its sites report.
    pub fn obstacle(&self, replica: &Replica) -> Result<Option<Wait>, StoreError> {
        Ok(match self.phase() {
            Phase::Pending => self.plan(replica)?.err(),
            Phase::Blocked => self.conflict(),
            _ => None,
        })
    }

    /// Returns the name of the last reached wave.
    pub fn wave(&self) -> Option<&str> {
        self.programme.wave_names().take(self.moved()?.waves.len()).last()
    }

    /// Returns a text of the status. It is empty if the status lacks the field.
    pub fn said(&self, field: &str) -> &str {
        self.status()[field].as_str().unwrap_or_default()
    }

    /// Returns whether an undo would have an effect: no later change has replaced the target.
    pub(super) fn can_be_undone(&self) -> bool {
        let is_base = self.moves.base(self.programme.slot()) == self.said("to");
        self.moved().is_some() || (self.phase() == Phase::Finished && is_base)
    }

    fn conflict(&self) -> Option<Wait> {
        let moved = self.moved()?;
        let base = self.moves.base(&moved.slot);
        if let Some(rival) = self.moves.rival(moved) {
            let message = format!(
                "rollout {} of the same subject began at another hub; abort or undo one of them",
                rival.rollout
            );
            return Some(Wait::new("Rival", message));
        }
        let message =
            format!("the base changed from {} to {base:?} meanwhile; abort or undo the rollout", moved.from);
        (base != moved.from).then(|| Wait::new("BaseMoved", message))
    }

    fn status(&self) -> &Value {
        &self.view.resource["status"]
    }

    fn generation(&self) -> u64 {
        self.view.resource["metadata"]["generation"].as_u64().unwrap_or_default()
    }
}

impl Phase {
    /// The phases of rollouts that are not over.
    pub const OPEN: [Self; 4] = [Self::Pending, Self::Running, Self::Paused, Self::Blocked];

    /// Returns whether the coordinator has nothing left to do.
    pub fn is_over(self) -> bool {
        !Self::OPEN.contains(&self)
    }
}

/// Returns the `Rollout` of a move that is under way in a slot. Moves of deleted rollouts have none.
pub(super) fn driving(
    replica: &Replica,
    namespace: &str,
    moves: &Moves,
    slot: &str,
) -> Result<Option<String>, StoreError> {
    for moved in moves.under_way(slot) {
        let Ok(document) = Document::new(Kind::Rollout, namespace, &moved.rollout) else { continue };
        if replica.get(&document)?.is_some_and(|rollout| rollout.resource["status"]["id"] == *moved.id) {
            return Ok(Some(moved.rollout.clone()));
        }
    }
    Ok(None)
}
