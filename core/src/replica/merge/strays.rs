//! Buffer of strays: events at or beyond a fork of their chain, on which an accepted event may depend.
//!
//! Strays arrive when a peer sends a forked chain. The replica buffers a bounded number in memory, and appends one to
//! its log only before an event that needs it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use crate::authority::KeyClaim;
use crate::event::Event;
use crate::event::record::LogRecord;
use crate::event::record::group::EventGroup;
use crate::ids::{Author, EventId};
use crate::name::{Kind, Scope};
use crate::replica::documents::DocumentLayer;
use crate::replica::merge::context::{EventVerdict, MergeContext};
use crate::replica::merge::{
    MergeError, MergeState, MissingPrerequisite, ProtocolViolation, ReplicaMergeOutcome,
};
use crate::store::StoreError;

/// Limits of the stray buffer, in events and in bytes. The oldest strays are evicted first.
const STRAYS_MAX: usize = 4_096;
const STRAYS_BYTES_MAX: usize = 8 << 20;

/// Bounded in-memory buffer of events from forked branches, which later events may depend on.
#[derive(Debug, Default)]
pub(super) struct StrayBuffer {
    events: BTreeMap<EventId, (Arc<Event>, Arc<[u8]>)>,
    /// Event ids in insertion order, oldest first.
    order: VecDeque<EventId>,
    bytes: usize,
    /// Scopes in which a received event depends on a forked branch that the replica lacks.
    scopes_missing_branches: BTreeSet<Scope>,
}

impl StrayBuffer {
    /// Buffers one event of a group, and evicts the oldest strays if a limit is exceeded.
    fn insert(&mut self, group: &EventGroup, event: &Arc<Event>) {
        if self.events.contains_key(&event.id()) {
            return;
        }
        let bytes: Arc<[u8]> = group.retain(|other| other.id() == event.id()).encode().into();
        self.bytes += bytes.len();
        self.events.insert(event.id(), (Arc::clone(event), bytes));
        self.order.push_back(event.id());
        while self.events.len() > STRAYS_MAX || self.bytes > STRAYS_BYTES_MAX {
            let Some(oldest) = self.order.pop_front() else { return };
            self.take(&oldest);
        }
    }

    fn take(&mut self, id: &EventId) -> Option<(Arc<Event>, Arc<[u8]>)> {
        let stray = self.events.remove(id)?;
        self.bytes -= stray.1.len();
        Some(stray)
    }

    /// Returns whether peers should be asked for all events of the scope's forked chains.
    pub(super) fn are_needed(&self, scope: &Scope) -> bool {
        self.scopes_missing_branches.contains(scope)
    }

    /// Stops requesting a scope's forked chains. Called when an event of the scope was accepted, so its dependencies
    /// are stored.
    pub(super) fn clear_request(&mut self, scope: &Scope) {
        self.scopes_missing_branches.remove(scope);
    }
}

impl MergeState {
    /// Handles a group of a chain that forks at `fork_seq`: buffers its events from the fork on as strays, and appends
    /// those that the replica is missing to the log.
    pub(in crate::replica) fn receive_forked_group(
        &mut self,
        documents: &mut DocumentLayer,
        group: &EventGroup,
        fork_seq: u64,
        merged: &mut ReplicaMergeOutcome,
        known: &mut MergeContext,
    ) -> Result<(), MergeError> {
        let is_suspect = self.is_suspect(group);
        if group.last_seq() < fork_seq && !is_suspect {
            merged.duplicates += group.events().count() as u64;
            return Ok(());
        }
        group.verify().map_err(ProtocolViolation::from)?;
        if is_suspect && !self.compare_branches(documents, group, merged)? {
            return Ok(());
        }
        merged.duplicates += group.events().count() as u64;
        for event in group.events().filter(|event| event.header().author_seq >= fork_seq) {
            self.strays.insert(group, event);
        }
        self.admit_missing_strays(documents, group, known, merged)?;
        Ok(())
    }

    /// Returns the buffered stray that enrols `author` in `scope`. If there is none, requests the scope's forked
    /// chains.
    ///
    /// Peers store what the author wrote before the fork was known, so they also store its enrolment.
    pub(super) fn stray_enrolling(
        &mut self,
        documents: &mut DocumentLayer,
        scope: &Scope,
        author: &Author,
    ) -> Option<EventId> {
        let enrols = |event: &Event| {
            let statements = documents.storage.authority.statements(event);
            statements.iter().any(|statements| {
                statements.key == *author && matches!(statements.claim, KeyClaim::Enrolled(_))
            }) && event.header().document.scope() == *scope
        };
        let found = self.strays.events.iter().find(|(_, (event, _))| enrols(event)).map(|(id, _)| *id);
        if found.is_none() {
            self.request_strays(documents, scope);
        }
        found
    }

    /// Marks a scope so that peers are asked for all events of its forked chains, if it has any.
    fn request_strays(&mut self, documents: &mut DocumentLayer, scope: &Scope) {
        let state = documents.storage.catalog.scope(scope);
        if state.is_some_and(|state| state.vector.iter().any(|(_, head)| head.fork_place().is_some())) {
            self.strays.scopes_missing_branches.insert(scope.clone());
        }
    }

    /// Appends a stray to the log, preceded by the strays it depends on, because an accepted event needs it.
    ///
    /// Returns false if one of them is not buffered or fails its checks.
    pub(super) fn admit_stray(
        &mut self,
        documents: &mut DocumentLayer,
        scope: &Scope,
        id: EventId,
        known: &mut MergeContext,
        merged: &mut ReplicaMergeOutcome,
    ) -> Result<bool, StoreError> {
        let mut open = vec![id];
        while let Some(next) = open.last().copied() {
            let Some((event, _)) = self.strays.events.get(&next).cloned() else {
                self.request_strays(documents, scope);
                return Ok(false);
            };
            match known.check(&documents.storage, &event)? {
                EventVerdict::Ok => {
                    self.stage_stray(documents, next, known, merged)?;
                    open.pop();
                }
                EventVerdict::Want(MissingPrerequisite::Event { id, .. }) if !open.contains(&id) => {
                    open.push(id)
                }
                EventVerdict::Want(_) | EventVerdict::Refuse(_) => return Ok(false),
            }
        }
        Ok(true)
    }

    fn stage_stray(
        &mut self,
        documents: &mut DocumentLayer,
        id: EventId,
        known: &mut MergeContext,
        merged: &mut ReplicaMergeOutcome,
    ) -> Result<(), StoreError> {
        let Some((event, bytes)) = self.strays.take(&id) else { return Ok(()) };
        let Ok(record) = LogRecord::decode(documents.storage.fleet, &bytes) else { return Ok(()) };
        let document = event.header().document.clone();
        documents.pinned.note_appended(&event);
        let places = record.last().seq - record.first_seq() + 1;
        let entry = documents.stage(&document.scope(), places, bytes);
        let position = entry.position(event.header().author_seq);
        known.add(&event, &documents.storage);
        documents.record_key_statements(&event, position)?;
        if document.kind() == Kind::Entry {
            // The event has to enter the entry's index first.
            documents.apply_event(&event, position)?;
        }
        documents.rebuild(&document, position);
        merged.accepted += 1;
        merged.void += 1;
        Ok(())
    }

    /// Appends to the log the buffered strays of this group's chain that the replica is missing beyond the fork.
    fn admit_missing_strays(
        &mut self,
        documents: &mut DocumentLayer,
        group: &EventGroup,
        known: &mut MergeContext,
        merged: &mut ReplicaMergeOutcome,
    ) -> Result<(), StoreError> {
        let scope = group.scope();
        let chain = group.chain();
        documents.pinned.observe_group(group);
        // Terminates because `meet` removes each admitted event from the missing ones.
        while let Some(next) = documents.pinned.next_missing(scope, chain)
            && self.strays.events.contains_key(&next)
        {
            let is_taken = self.admit_stray(documents, scope, next, known, merged)?;
            known.finish_group(true);
            if !is_taken {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;
    use crate::name::Kind;
    use crate::replica::tests::fleet;
    use crate::testing::put;

    #[test]
    fn oldest_strays_are_evicted_above_the_byte_limit() {
        let (mut hub, ..) = fleet();
        for number in 0..300 {
            let values = json!({"text": format!("{number:x<30000}")});
            let spec = json!({"priority": 1, "selector": {"matchAll": true}, "values": values});
            put(&mut hub, Kind::Profile, "acme", "large", json!({"spec": spec}));
            hub.commit().unwrap();
        }
        let mut strays = StrayBuffer::default();
        let mut kept = vec![];
        for entry in hub.log(&Scope::profiles("acme"), 0, usize::MAX).unwrap().entries {
            let Ok(LogRecord::Group(group)) = LogRecord::decode(hub.fleet(), &entry.bytes) else {
                panic!("no group")
            };
            for event in group.events() {
                strays.insert(&group, event);
                kept.push(event.id());
            }
        }
        let bytes: usize = strays.events.values().map(|(_, bytes)| bytes.len()).sum();
        assert_eq!((kept.len(), strays.bytes), (300, bytes));
        assert!((STRAYS_BYTES_MAX - 32_000..=STRAYS_BYTES_MAX).contains(&bytes), "{bytes}");
        assert!(strays.take(&kept[0]).is_none() && strays.take(&kept[299]).is_some());
    }
}
