//! Admission: which content of a profile or app a site runs while rollouts move it.
//!
//! A *slot* is what one rollout moves: the revision of a profile, or one channel of an app. Its *base* stands in
//! the spec. The moving document also holds the rest, so deleting a `Rollout` changes nothing at any site:
//!
//! | field | holds |
//! | --- | --- |
//! | `status.moves.<rollout>.<hub>` | a list of [`Move`]s, as one register of the hub that wrote last |
//! | `status.since.<slot>` | the least [`Move::number`] that still counts |
//!
//! A hub writes its own register, and removes the others that it has seen. Concurrent writes therefore stand side
//! by side, and readers join them. Nodes that know no rollouts thus build equal documents.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Subject;
use crate::schema::Selector;

/// The slot of a profile.
pub const REVISION_SLOT: &str = "revision";

/// The state of a rollout. Of two concurrent states, the later variant wins.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum State {
    /// Sites in reached waves take the target up.
    #[default]
    Run,
    /// Sites keep what they run, until an operator resumes.
    Pause,
    /// Sites keep what they run, and the rollout is over.
    Abort,
    /// Sites return to what they ran before.
    Undo,
}

/// How far one rollout has moved a slot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Move {
    /// Name of the `Rollout`.
    #[serde(skip)]
    pub rollout: String,
    /// The hubs whose concurrent writes make up this move.
    #[serde(skip)]
    pub hubs: BTreeSet<String>,
    /// Tells rollouts of one name apart. Sites report it when they take the target up.
    pub id: String,
    /// Greater than that of each earlier move of the document.
    pub number: u32,
    /// [`REVISION_SLOT`], or a channel.
    pub slot: String,
    /// The base at the start: a revision or a version.
    pub from: String,
    /// The target.
    pub to: String,
    /// The state.
    pub state: State,
    /// Generation of the `Rollout` that gave the state. An older `Rollout` must not change the state.
    pub generation: u64,
    /// How often the coordinator has admitted further sites.
    pub steps: u32,
    /// The sites that the rollout may touch; all unless given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selector: Option<Value>,
    /// The reached waves.
    pub waves: Vec<Reached>,
    /// The present wave and the next one, each when it is whole. Their sites fetch the target's content ahead.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ahead: Vec<Reached>,
    /// Sites below a threshold that wait for a disruption budget.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub held_back: BTreeSet<String>,
}

/// A wave that a rollout has reached.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Reached {
    /// The sites of the wave; all unless given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selector: Option<Value>,
    /// The wave admits sites with a lower [`Rank`].
    pub threshold: Rank,
    /// Whether the threshold is the wave's last one.
    pub is_whole: bool,
}

/// The place of a site in every rollout. JSON has it in hex, because parsers round large numbers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Rank(pub u64);

/// The moves of one document, newest first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Moves {
    all: Vec<Move>,
    since: BTreeMap<String, u32>,
    /// The spec's value of each slot.
    written: BTreeMap<String, String>,
}

impl Moves {
    /// Reads a `Profile` or an `App`. It skips registers that hold no valid moves.
    pub fn of(resource: &Value) -> Self {
        let mut all: Vec<Move> = vec![];
        for (rollout, hubs) in entries(&resource["status"]["moves"]) {
            for (hub, register) in entries(hubs) {
                for read in Vec::<Move>::deserialize(register).unwrap_or_default() {
                    let read = Move { rollout: rollout.clone(), hubs: [hub.clone()].into(), ..read };
                    match all.iter_mut().find(|known| known.id == read.id) {
                        Some(known) => known.join(read),
                        None => all.push(read),
                    }
                }
            }
        }
        all.sort_by(|a, b| (b.number, &b.id).cmp(&(a.number, &a.id)));
        let since = BTreeMap::deserialize(&resource["status"]["since"]).unwrap_or_default();
        let spec = &resource["spec"];
        let channels = entries(&spec["channels"]).map(|(channel, version)| (channel.as_str(), version));
        let slots = channels.chain([(REVISION_SLOT, &spec[REVISION_SLOT])]);
        let written = slots.filter_map(|(slot, base)| Some((slot.to_owned(), base.as_str()?.to_owned())));
        Self { all, since, written: written.collect() }
    }

    /// Returns the move whose target a site runs in a slot, or `None` if the site runs the [base](Self::base).
    ///
    /// `taken_up` has the ids of moves from the site's status, each with its place in the order of taking up.
    pub fn admitting(
        &self,
        slot: &str,
        site: &Subject<'_>,
        taken_up: &BTreeMap<String, u64>,
    ) -> Option<&Move> {
        let standing = self.counting().filter(|found| found.slot == slot && found.state != State::Undo);
        let placed = standing.filter_map(|found| {
            let is_next = || (self.admits(found) && found.reaches(site)).then_some(u64::MAX);
            Some((taken_up.get(&found.id).copied().or_else(is_next)?, found))
        });
        placed.max_by_key(|(place, _)| *place).map(|(_, found)| found)
    }

    /// Returns what all other sites run. An undo wins over the concurrent finish of its rollout.
    pub fn base(&self, slot: &str) -> &str {
        let written = self.written(slot);
        let is_undone =
            |found: &&Move| found.slot == slot && found.state == State::Undo && found.to == written;
        self.counting().find(is_undone).map_or(written, |undone| &undone.from)
    }

    /// Returns the spec's value of a slot, which nodes that know no rollouts run. It is empty if there is none.
    pub fn written(&self, slot: &str) -> &str {
        self.written.get(slot).map_or("", String::as_str)
    }

    /// Returns all moves, also those that a finish has outdated.
    pub fn all(&self) -> &[Move] {
        &self.all
    }

    /// Returns the moves that can decide what a site runs.
    pub fn counting(&self) -> impl Iterator<Item = &Move> {
        self.all.iter().filter(|found| {
            let has_arrived = found.from != found.to && found.to == self.written(&found.slot);
            let is_outdated = self.since.get(&found.slot).is_some_and(|since| found.number < *since);
            !is_outdated && (found.state == State::Undo || !has_arrived)
        })
    }

    /// Returns the moves of a slot that run or are paused.
    pub fn under_way(&self, slot: &str) -> impl Iterator<Item = &Move> {
        self.counting().filter(move |found| found.slot == slot && found.state <= State::Pause)
    }

    /// Returns another move of the slot that is under way. Both then stand still.
    pub fn rival(&self, of: &Move) -> Option<&Move> {
        self.under_way(&of.slot).find(|other| other.id != of.id)
    }

    /// Returns the number for a new move.
    pub fn next_number(&self) -> u32 {
        let numbers = self.all.iter().map(|found| found.number).chain(self.since.values().copied());
        numbers.max().unwrap_or(0).saturating_add(1)
    }

    /// Returns whether further sites may take the target up.
    fn admits(&self, found: &Move) -> bool {
        found.state == State::Run && found.from == self.base(&found.slot) && self.rival(found).is_none()
    }
}

impl Move {
    /// Returns whether a site is in a reached wave and below its threshold, whatever the state is.
    pub fn reaches(&self, site: &Subject<'_>) -> bool {
        self.includes(&self.waves, site) && !self.held_back.contains(site.name())
    }

    /// Returns whether the rollout is under way, and has reached a site or reaches it with its next wave.
    pub fn nears(&self, site: &Subject<'_>) -> bool {
        self.state <= State::Pause && (self.includes(&self.waves, site) || self.includes(&self.ahead, site))
    }

    fn includes(&self, waves: &[Reached], site: &Subject<'_>) -> bool {
        let rank = Rank::of(site.name());
        waves.iter().any(|wave| rank < wave.threshold && selects(wave.selector.as_ref(), site))
            && selects(self.selector.as_ref(), site)
    }

    /// Joins a concurrent write. The result admits only sites that both admit.
    fn join(&mut self, other: Self) {
        self.state = self.state.max(other.state);
        self.number = self.number.max(other.number);
        self.generation = self.generation.max(other.generation);
        self.steps = self.steps.max(other.steps);
        self.hubs.extend(other.hubs);
        self.held_back.extend(other.held_back);
        let is_alike = |(own, theirs): &(&Reached, &Reached)| own.selector == theirs.selector;
        let shared = self.waves.iter().zip(&other.waves).take_while(is_alike).count();
        self.waves.truncate(shared);
        for (own, theirs) in self.waves.iter_mut().zip(other.waves) {
            own.threshold = own.threshold.min(theirs.threshold);
            own.is_whole &= theirs.is_whole;
        }
    }
}

impl Rank {
    /// The threshold that admits every site.
    pub const ALL: Self = Self(u64::MAX);

    /// Returns the first 64 bits of the BLAKE3 hash of a site's name.
    pub fn of(site: &str) -> Self {
        let [a, b, c, d, e, f, g, h, ..] = *blake3::hash(site.as_bytes()).as_bytes();
        Self(u64::from_be_bytes([a, b, c, d, e, f, g, h]).min(u64::MAX - 1))
    }
}

impl From<Rank> for String {
    fn from(rank: Rank) -> Self {
        format!("{:016x}", rank.0)
    }
}

impl TryFrom<String> for Rank {
    type Error = std::num::ParseIntError;

    fn try_from(hex: String) -> Result<Self, Self::Error> {
        u64::from_str_radix(&hex, 16).map(Self)
    }
}

/// Returns whether a selector matches a site. No selector matches all sites, and an invalid one matches none.
pub fn selects(selector: Option<&Value>, site: &Subject<'_>) -> bool {
    selector.is_none_or(|selector| Selector::read(selector, "").is_ok_and(|selector| site.matches(&selector)))
}

fn entries(map: &Value) -> impl Iterator<Item = (&String, &Value)> {
    map.as_object().into_iter().flatten()
}
