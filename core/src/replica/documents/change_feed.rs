//! The replica tells watches which documents changed, and its owner which scopes grew.
//!
//! The replica stages a change together with its event. The commit that makes the event durable shows the
//! change.

use crate::name::Scope;
use crate::replica::held::catalog::Change;
use crate::replica::held::catalog::scope::Durable;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

/// The replica keeps this many changes for watches.
const CHANGES_MAX: usize = 16_384;

/// The replica has dropped some of the changes that a watch asks for. List the documents and watch from
/// there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("changes after position {after} are not kept any more; the oldest kept follow {oldest}")]
pub struct Expired {
    /// What was asked for.
    pub after: u64,
    /// The oldest position that can be asked for.
    pub oldest: u64,
}

/// The replica keeps here what its commits have shown, and what its next commit shows.
#[derive(Debug)]
pub(in crate::replica) struct ChangeFeed {
    /// Watches can ask for these changes, oldest first.
    shown: VecDeque<Change>,
    /// The replica has dropped the changes up to this position.
    dropped_to: u64,
    staged: Vec<Change>,
    staged_scopes: BTreeSet<Scope>,
    /// The last commit replaced this.
    replaced: BTreeMap<Scope, Durable>,
}

impl ChangeFeed {
    /// The replica tells of no change up to `position`.
    pub(in crate::replica) fn new(position: u64) -> Self {
        Self {
            shown: VecDeque::new(),
            dropped_to: position,
            staged: vec![],
            staged_scopes: BTreeSet::new(),
            replaced: BTreeMap::new(),
        }
    }

    /// The replica stages a change of a document.
    pub(in crate::replica) fn stage(&mut self, change: Change) {
        self.staged.push(change);
    }

    /// The replica stages what another event of the last staged write changed. Watches see one change.
    pub(in crate::replica) fn stage_more(&mut self, mut change: Change) {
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

    /// The replica stages that a scope grew.
    pub(in crate::replica) fn stage_scope(&mut self, scope: &Scope) {
        if !self.staged_scopes.contains(scope) {
            self.staged_scopes.insert(scope.clone());
        }
    }

    /// The next commit shows that these scopes grew.
    pub(in crate::replica) fn staged_scopes(&self) -> &BTreeSet<Scope> {
        &self.staged_scopes
    }

    /// The next commit has something to show.
    pub(in crate::replica) fn has_staged(&self) -> bool {
        !self.staged_scopes.is_empty() || !self.staged.is_empty()
    }

    /// The replica shows what it staged. Returns the scopes that grew.
    ///
    /// `commit` makes what is staged of a scope the durable state, and returns the one before.
    pub(in crate::replica) fn publish(
        &mut self,
        mut commit: impl FnMut(&Scope) -> Option<Durable>,
    ) -> BTreeSet<Scope> {
        let scopes = std::mem::take(&mut self.staged_scopes);
        self.replaced = scopes.iter().filter_map(|scope| Some((scope.clone(), commit(scope)?))).collect();
        let mut changes = std::mem::take(&mut self.staged);
        // Watches have passed earlier positions. A change there comes from a repair, and is no news.
        let told = self.shown.back().map_or(self.dropped_to, |last| last.position);
        changes.retain(|change| change.position > told);
        changes.sort_by_key(|change| change.position);
        for change in changes {
            if self.shown.len() == CHANGES_MAX {
                self.dropped_to = self.shown.pop_front().map_or(0, |oldest| oldest.position);
            }
            self.shown.push_back(change);
        }
        scopes
    }

    /// The replica drops all that it has shown, up to `position`.
    pub(in crate::replica) fn forget(&mut self, position: u64) {
        self.replaced.clear();
        self.shown.clear();
        self.dropped_to = position;
    }

    /// The last commit replaced this durable state of a scope. `None` if the commit did not change the scope.
    pub(in crate::replica) fn before(&self, scope: &Scope) -> Option<&Durable> {
        self.replaced.get(scope)
    }

    /// Commits have shown these changes after a position, oldest first.
    pub(in crate::replica) fn after(&self, after: u64) -> Result<impl Iterator<Item = &Change>, Expired> {
        if after < self.dropped_to {
            return Err(Expired { after, oldest: self.dropped_to });
        }
        let start = self.shown.partition_point(|change| change.position <= after);
        Ok(self.shown.range((Bound::Included(start), Bound::Unbounded)))
    }

    /// The replica made these changes after a position. The staged ones come last.
    pub(in crate::replica) fn after_with_staged(
        &self,
        after: u64,
    ) -> Result<impl Iterator<Item = &Change>, Expired> {
        Ok(self.after(after)?.chain(&self.staged))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::name::{Document, Kind};

    fn change(position: u64) -> Change {
        let document = Document::new(Kind::Profile, "acme", "p").unwrap();
        Change { position, document, deleted: false, created: false }
    }

    #[test]
    fn a_watch_sees_a_change_once_it_is_durable_and_until_too_many_follow() {
        let mut feed = ChangeFeed::new(7);
        let shown = |feed: &ChangeFeed, after| feed.after(after).map(Iterator::count);
        feed.stage(change(8));
        assert_eq!((shown(&feed, 7), feed.after_with_staged(7).unwrap().count()), (Ok(0), 1));
        feed.publish(|_| None);
        assert_eq!((shown(&feed, 7), shown(&feed, 8), feed.has_staged()), (Ok(1), Ok(0), false));
        (9..9 + CHANGES_MAX as u64).for_each(|position| feed.stage(change(position)));
        feed.publish(|_| None);
        assert_eq!(shown(&feed, 7), Err(Expired { after: 7, oldest: 8 }));
        assert_eq!(shown(&feed, 8), Ok(CHANGES_MAX));
    }

    #[test]
    fn a_repair_behind_what_watches_have_seen_is_no_news() {
        let mut feed = ChangeFeed::new(7);
        [9, 3].into_iter().for_each(|position| feed.stage(change(position)));
        feed.publish(|_| None);
        feed.stage(change(8));
        feed.publish(|_| None);
        assert_eq!(feed.after(7).unwrap().cloned().collect::<Vec<_>>(), [change(9)]);
    }
}
