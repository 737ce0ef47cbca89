//! Logs: append-only streams of typed events from many writers.
//!
//! A log is one document without registers. Each append depends on the appends that its store had seen, which is what
//! gives every store a causal order.

use std::collections::VecDeque;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::SystemTime;

use driftless_core::event::Event;
use driftless_core::name::Document;
use pollster::block_on;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::cursor::Page;
use super::feed::HistoryPager;
use crate::history::time_at;
use crate::store::CallMode;
use crate::store::items::{ItemSource, ItemStream};
use crate::value::ValueNode;
use crate::value::context::Location;
use crate::{Consumer, Cursor, Error, Receipt, Space};

/// An append-only stream of events in a space. Appends never conflict, and take no keys.
///
/// Every store reads an event after all events that its writer had seen. Concurrent events may come in another order
/// at each store.
pub struct Log<T> {
    pub(crate) space: Space,
    name: Arc<str>,
    of: PhantomData<fn(T) -> T>,
}

/// An event of a log.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct LogEvent<T> {
    /// The appended value.
    pub value: T,
    /// Identifies the event at every store.
    pub id: String,
    /// The store, user or program that wrote.
    pub by: String,
    /// The reason of its transaction.
    pub reason: String,
    /// The time by the writer's clock.
    pub time: SystemTime,
    /// The position after this event.
    pub cursor: Cursor,
}

impl<T> Log<T> {
    pub(super) fn new(space: &Space, name: &str) -> Self {
        Self { space: space.clone(), name: name.into(), of: PhantomData }
    }

    pub(crate) fn document(&self) -> Result<Document, Error> {
        self.space.store.names().document(&self.space.key_of(&self.name)?)
    }

    /// Returns the events after a cursor. Reading costs the commits of the whole space since then.
    pub fn read(&self, cursor: Cursor) -> LogEvents<T> {
        LogEvents {
            log: self.clone(),
            pages: HistoryPager::new(&self.space, cursor),
            ready: VecDeque::new(),
            returned: cursor,
        }
    }

    /// Returns the consumer with a name at this store, which projects the events to values of type `V`.
    pub fn consumer<V>(&self, name: &str) -> Consumer<T, V> {
        Consumer::new(self, name)
    }
}

impl<T: Serialize> Log<T> {
    /// Appends an event in a transaction of its own.
    pub fn append(&self, event: &T, reason: &str) -> Result<Receipt, Error> {
        Ok(self.space.transact(reason, |tx| tx.append(self, event))?.receipt)
    }
}

impl<T> Clone for Log<T> {
    fn clone(&self) -> Self {
        Self { space: self.space.clone(), name: self.name.clone(), of: PhantomData }
    }
}

impl<T> fmt::Debug for Log<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Log({}/{})", self.space.name, self.name)
    }
}

/// The events of a log after a cursor: see [`Log::read`].
///
/// The iterator ends at the last event that the store has, unless it [follows](LogEvents::follow). It continues after
/// [`Error::Decode`] and [`Error::Withdrawn`], and any other error ends it.
pub struct LogEvents<T> {
    log: Log<T>,
    pages: HistoryPager,
    /// Each append as an event, the index of its operation, and the cursor after it.
    ready: VecDeque<(Arc<Event>, usize, Cursor)>,
    /// The position after the last event that was returned.
    returned: Cursor,
}

impl<T: DeserializeOwned> LogEvents<T> {
    /// Makes the iterator wait for further events instead of ending.
    pub fn follow(mut self) -> Self {
        self.pages.follows = true;
        self
    }

    /// Returns the position from which another read continues this one.
    pub fn cursor(&self) -> Cursor {
        if self.ready.is_empty() { self.pages.cursor } else { self.returned }
    }

    /// Returns the events as a stream.
    pub fn stream(self) -> ItemStream<LogEvent<T>>
    where
        T: Send + 'static,
    {
        ItemStream::new(self)
    }

    pub(super) async fn advance(&mut self, mode: CallMode) -> Option<Result<LogEvent<T>, Error>> {
        while self.ready.is_empty() {
            let from = self.pages.cursor;
            if let Err(error) = self.pages.next(mode).await?.and_then(|page| self.take(from, page)) {
                return Some(Err(error));
            }
        }
        let (event, index, cursor) = self.ready.pop_front()?;
        self.returned = cursor;
        let (header, node) = (event.header(), ValueNode::parse(event.operations()[index].appended()?));
        let value = self.log.space.store.codec().decode(&header.document, Some(&node), Location::NOWHERE);
        Some(value.map(|value| LogEvent {
            value,
            id: format!("{}-{index}", driftless_core::ids::hex(&event.id().0[..16])),
            by: header.by.clone(),
            reason: header.reason.clone(),
            time: time_at(header.time_ms),
            cursor,
        }))
    }

    fn take(&mut self, from: Cursor, page: Page) -> Result<(), Error> {
        let document = self.log.document().inspect_err(|_| self.pages.has_failed = true)?;
        for (row, cursor) in page.events {
            if !row.event.is_append() || row.event.header().document != document {
                continue;
            }
            if page.is_withdrawal {
                return Err(Error::Withdrawn(self.log.space.store.names().key_of(&document)));
            }
            let count = row.event.operations().len();
            let first = if row.position == from.position { from.appends as usize } else { 0 };
            for index in first..count {
                self.ready.push_back((row.event.clone(), index, cursor.within(index + 1, count)));
            }
        }
        Ok(())
    }
}

impl<T: DeserializeOwned + Send + 'static> ItemSource for LogEvents<T> {
    type Item = LogEvent<T>;

    async fn step(&mut self, mode: CallMode) -> Option<Result<LogEvent<T>, Error>> {
        self.advance(mode).await
    }
}

impl<T: DeserializeOwned> Iterator for LogEvents<T> {
    type Item = Result<LogEvent<T>, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        block_on(self.advance(CallMode::Blocking))
    }
}
