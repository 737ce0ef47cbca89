//! The change feed: which documents changed, for watches, and which scopes changed, for replication.
//!
//! A change is staged together with its event, and published by the commit that makes the event durable.

use crate::name::Scope;
use crate::replica::storage::catalog::DocumentChange;
use crate::replica::storage::catalog::scope::DurableScopeState;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

/// Number of recent changes that are retained for watches.
const CHANGES_MAX: usize = 16_384;

/// A watch asked for changes that are no longer retained. List the documents again and watch from that position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "changes after position {after} are no longer retained; the oldest retained change follows position {oldest}"
)]
pub struct WatchExpired {
    /// The position after which the watch asked for changes.
    pub after: u64,
    /// The oldest position from which a watch can still resume.
    pub oldest: u64,
}

/// A bounded buffer of committed document changes for watches, and the changes staged for the next commit.
#[derive(Debug)]
pub(in crate::replica) struct ChangeFeed {
    /// Committed changes that watches can read, oldest first.
    published: VecDeque<DocumentChange>,
    /// Position up to which changes have been dropped from the buffer.
    dropped_to: u64,
    staged: Vec<DocumentChange>,
    staged_scopes: BTreeSet<Scope>,
    /// The previous durable state of each scope that the last commit changed.
    replaced: BTreeMap<Scope, DurableScopeState>,
}

impl ChangeFeed {
    /// Creates an empty feed from which watches can resume at `position` or later.
    pub(in crate::replica) fn new(position: u64) -> Self {
        Self {
            published: VecDeque::new(),
            dropped_to: position,
            staged: vec![],
            staged_scopes: BTreeSet::new(),
            replaced: BTreeMap::new(),
        }
    }

    /// Stages a document change for the next commit.
    pub(in crate::replica) fn stage(&mut self, change: DocumentChange) {
        self.staged.push(change);
    }

    /// Stages the change from a further event of a split write, merging it with the previous one so that watches see
    /// one change.
    pub(in crate::replica) fn stage_continuation(&mut self, mut change: DocumentChange) {
        if let Some(before) = self.staged.pop_if(|before| before.document == change.document) {
            change.created |= before.created;
        }
        self.staged.push(change);
    }

    /// Drops the oldest staged changes that the next commit could not keep anyway.
    pub(in crate::replica) fn limit_staged(&mut self) {
        if self.staged.len() > 2 * CHANGES_MAX {
            // One more than fit, so that publishing them expires the watches that would miss the dropped ones.
            self.staged.drain(..self.staged.len() - CHANGES_MAX - 1);
        }
    }

    /// Marks a scope as changed by the next commit.
    pub(in crate::replica) fn stage_scope(&mut self, scope: &Scope) {
        if !self.staged_scopes.contains(scope) {
            self.staged_scopes.insert(scope.clone());
        }
    }

    /// Returns the scopes that the next commit changes.
    pub(in crate::replica) fn staged_scopes(&self) -> &BTreeSet<Scope> {
        &self.staged_scopes
    }

    /// Returns whether the next commit has any document or scope change to publish.
    pub(in crate::replica) fn has_staged(&self) -> bool {
        !self.staged_scopes.is_empty() || !self.staged.is_empty()
    }

    /// Publishes the staged changes to watches, and returns the changed scopes.
    ///
    /// `commit` promotes a scope's staged state to its durable state, and returns the previous one.
    pub(in crate::replica) fn publish(
        &mut self,
        mut commit: impl FnMut(&Scope) -> Option<DurableScopeState>,
    ) -> BTreeSet<Scope> {
        let scopes = std::mem::take(&mut self.staged_scopes);
        self.replaced = scopes.iter().filter_map(|scope| Some((scope.clone(), commit(scope)?))).collect();
        let mut changes = std::mem::take(&mut self.staged);
        // Watches have already passed earlier positions. A change there comes from a repair and must not be repeated.
        let last_published = self.published.back().map_or(self.dropped_to, |last| last.position);
        changes.retain(|change| change.position > last_published);
        changes.sort_by_key(|change| change.position);
        for change in changes {
            if self.published.len() == CHANGES_MAX {
                self.dropped_to = self.published.pop_front().map_or(0, |oldest| oldest.position);
            }
            self.published.push_back(change);
        }
        scopes
    }

    /// Drops all published changes. Watches can then resume only from `position` or later.
    pub(in crate::replica) fn forget(&mut self, position: u64) {
        self.replaced.clear();
        self.published.clear();
        self.dropped_to = position;
    }

    /// Returns a scope's durable state before the last commit, or `None` if that commit did not change the scope.
    pub(in crate::replica) fn before(&self, scope: &Scope) -> Option<&DurableScopeState> {
        self.replaced.get(scope)
    }

    /// Iterates over the committed changes after a position, oldest first.
    pub(in crate::replica) fn after(
        &self,
        after: u64,
    ) -> Result<impl Iterator<Item = &DocumentChange>, WatchExpired> {
        if after < self.dropped_to {
            return Err(WatchExpired { after, oldest: self.dropped_to });
        }
        // Most readers are a change or two behind, and a binary search would touch a dozen cold cache lines.
        let is_seen = |change: &DocumentChange| change.position <= after;
        let unseen = self.published.iter().rev().take(4).position(is_seen);
        let start = unseen
            .map_or_else(|| self.published.partition_point(is_seen), |unseen| self.published.len() - unseen);
        Ok(self.published.range((Bound::Included(start), Bound::Unbounded)))
    }

    /// Iterates over the committed changes after a position, followed by the staged ones.
    pub(in crate::replica) fn after_with_staged(
        &self,
        after: u64,
    ) -> Result<impl Iterator<Item = &DocumentChange>, WatchExpired> {
        Ok(self.after(after)?.chain(&self.staged))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::name::{Document, Kind};

    fn change(position: u64) -> DocumentChange {
        let document = Document::new(Kind::Profile, "acme", "p").unwrap();
        DocumentChange { position, document, deleted: false, created: false }
    }

    #[test]
    fn watch_sees_change_from_commit_until_eviction() {
        let mut feed = ChangeFeed::new(7);
        let shown = |feed: &ChangeFeed, after| feed.after(after).map(Iterator::count);
        feed.stage(change(8));
        assert_eq!((shown(&feed, 7), feed.after_with_staged(7).unwrap().count()), (Ok(0), 1));
        feed.publish(|_| None);
        assert_eq!((shown(&feed, 7), shown(&feed, 8), feed.has_staged()), (Ok(1), Ok(0), false));
        (9..9 + CHANGES_MAX as u64).for_each(|position| feed.stage(change(position)));
        feed.publish(|_| None);
        assert_eq!(shown(&feed, 7), Err(WatchExpired { after: 7, oldest: 8 }));
        assert_eq!(shown(&feed, 8), Ok(CHANGES_MAX));
    }

    #[test]
    fn repair_does_not_repeat_watch_events() {
        let mut feed = ChangeFeed::new(7);
        [9, 3].into_iter().for_each(|position| feed.stage(change(position)));
        feed.publish(|_| None);
        feed.stage(change(8));
        feed.publish(|_| None);
        assert_eq!(feed.after(7).unwrap().cloned().collect::<Vec<_>>(), [change(9)]);
    }
}
