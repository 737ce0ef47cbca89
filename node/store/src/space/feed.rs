//! The change feed of a space: its commits after a cursor, read from the durable log.

use std::collections::VecDeque;
use std::time::SystemTime;

use async_channel::Receiver;
use driftless_core::document::DELETED_PATH;
use driftless_core::event::Event;
use driftless_core::replica::HistoryEntry;
use pollster::block_on;
use serde_json::Value;

use super::cursor::Page;
use crate::history::fields::{FieldChange, field_changes};
use crate::history::time_at;
use crate::store::CallMode;
use crate::store::items::{ItemSource, ItemStream};
use crate::value::ValueNode;
use crate::{Cursor, Error, Space};

/// One transaction or single write, of any store.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Commit {
    /// The store, user or program that wrote.
    pub by: String,
    /// The writer's reason.
    pub reason: String,
    /// The time by the writer's clock.
    pub time: SystemTime,
    /// The commit's changes, by full key. Some may have lost a conflict and not be visible.
    pub changes: Vec<(String, EntryChange)>,
    /// Whether this is instead a notice that earlier commits were invalidated, because their store was removed.
    ///
    /// `changes` then lists the withdrawn writes up to here, which may include some that the feed never returned.
    pub is_withdrawn: bool,
    /// The position after this commit.
    pub cursor: Cursor,
}

/// What a commit did to one entry or log.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum EntryChange {
    /// It created or changed the entry, in these fields. The name is empty for a value without fields.
    Written(Vec<(String, FieldChange)>),
    /// It deleted the entry.
    Deleted,
    /// It appended this event to the log.
    Appended(Value),
}

/// Reads a space's history page by page. In follow mode it waits for new commits at the end.
pub(super) struct HistoryPager {
    pub(super) space: Space,
    /// The position after the last page.
    pub(super) cursor: Cursor,
    pub(super) follows: bool,
    commits: Option<Receiver<()>>,
    is_at_end: bool,
    pub(super) has_failed: bool,
}

impl HistoryPager {
    pub(super) fn new(space: &Space, cursor: Cursor) -> Self {
        Self {
            space: space.clone(),
            cursor,
            follows: false,
            commits: None,
            is_at_end: false,
            has_failed: false,
        }
    }

    /// Returns the next page. After `None`, a later call checks for new commits. After an error, it always returns
    /// `None`.
    pub(super) async fn next(&mut self, mode: CallMode) -> Option<Result<Page, Error>> {
        if self.has_failed || (!self.follows && std::mem::take(&mut self.is_at_end)) {
            return None;
        }
        let page = self.read(mode).await;
        self.has_failed = page.is_err();
        Some(page)
    }

    async fn read(&mut self, mode: CallMode) -> Result<Page, Error> {
        let (store, scope) = (&self.space.store, self.space.scope()?);
        match &self.commits {
            Some(commits) if self.is_at_end => commits.recv().await.map_err(|_| Error::Closed)?,
            None if self.follows => {
                self.commits = Some(store.write_in(mode, |home| Ok(home.watchers().add())).await?)
            }
            _ => {}
        }
        let (cursor, name) = (self.cursor, self.space.name.clone());
        let page = store.read_in(mode, move |home| cursor.page(home.replica(), &scope, &name)).await?;
        (self.cursor, self.is_at_end) = (page.next, page.is_last);
        Ok(page)
    }
}

/// The commits of a space after a cursor: see [`Space::changes`].
///
/// The iterator ends at the last commit that the store has, unless it [follows](Changes::follow). An error ends it.
pub struct Changes {
    pages: HistoryPager,
    ready: VecDeque<Commit>,
    /// The position after the last commit that was returned.
    returned: Cursor,
}

impl Changes {
    pub(super) fn new(space: &Space, cursor: Cursor) -> Self {
        Self { pages: HistoryPager::new(space, cursor), ready: VecDeque::new(), returned: cursor }
    }

    /// Makes the feed wait for further commits instead of ending.
    pub fn follow(mut self) -> Self {
        self.pages.follows = true;
        self
    }

    /// Returns the position from which another feed continues this one.
    pub fn cursor(&self) -> Cursor {
        if self.ready.is_empty() { self.pages.cursor } else { self.returned }
    }

    /// Returns the feed as a stream.
    pub fn stream(self) -> ItemStream<Commit> {
        ItemStream::new(self)
    }

    fn take(&mut self, page: Page) {
        let space = &self.pages.space;
        let is_one_commit = |(a, _): &(HistoryEntry, Cursor), (b, _): &(HistoryEntry, Cursor)| {
            let is_later_part =
                b.event.continues_write() || b.event.header().transaction().is_some_and(|it| it.index > 0);
            page.is_withdrawal || (is_later_part && b.event.header().previous == Some(a.event.id()))
        };
        for events in page.events.chunk_by(is_one_commit) {
            let mut changes = vec![];
            for write in events.chunk_by(|_, (next, _)| next.event.continues_write()) {
                let key = space.store.names().key(&write[0].0.event.header().document);
                let Some(key) = key.filter(|key| key.split('/').next() == Some(&space.name)) else {
                    continue;
                };
                let write: Vec<&Event> = write.iter().map(|(row, _)| &*row.event).collect();
                changes.extend(changes_of(&write).into_iter().map(|change| (key.to_owned(), change)));
            }
            let (last, cursor) = &events[events.len() - 1];
            let header = last.event.header();
            self.ready.extend((!changes.is_empty()).then(|| Commit {
                by: header.by.clone(),
                reason: header.reason.clone(),
                time: time_at(header.time_ms),
                changes,
                is_withdrawn: page.is_withdrawal,
                cursor: *cursor,
            }));
        }
    }
}

/// Describes the events of one write to one entry or log.
fn changes_of(events: &[&Event]) -> Vec<EntryChange> {
    let operations: Vec<_> = events.iter().flat_map(|event| event.operations()).collect();
    if events[0].is_append() {
        let appended = operations.iter().filter_map(|operation| operation.appended());
        return appended.map(|json| EntryChange::Appended(ValueNode::parse(json).plain())).collect();
    }
    if operations.iter().any(|operation| operation.path() == DELETED_PATH) {
        return vec![EntryChange::Deleted];
    }
    vec![EntryChange::Written(field_changes(&operations))]
}

impl ItemSource for Changes {
    type Item = Commit;

    async fn step(&mut self, mode: CallMode) -> Option<Result<Commit, Error>> {
        while self.ready.is_empty() {
            match self.pages.next(mode).await? {
                Ok(page) => self.take(page),
                Err(error) => return Some(Err(error)),
            }
        }
        self.ready.pop_front().inspect(|commit| self.returned = commit.cursor).map(Ok)
    }
}

impl Iterator for Changes {
    type Item = Result<Commit, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        block_on(self.step(CallMode::Blocking))
    }
}
