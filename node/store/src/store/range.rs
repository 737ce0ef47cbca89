//! Lazy scans over entries, a page at a time.

use std::collections::VecDeque;
use std::marker::PhantomData;
use std::ops::{Bound, RangeBounds};

use driftless_core::replica::EntryRange;
use driftless_core::store::ScanOrder;
use pollster::block_on;
use serde::de::DeserializeOwned;

use super::entry::EntrySnapshot;
use super::items::{ItemSource, ItemStream};
use super::{CallMode, Store};
use crate::Error;
use crate::home::KeyMapping;

/// Entries of the first page. Each further page has twice as many, so a short scan reads little.
const PAGE_ENTRIES_MIN: usize = 8;
const PAGE_ENTRIES_MAX: usize = 128;

/// A lazy iterator over entries with their keys, in either direction of the keys' byte order.
///
/// An entry that is not a `T` is one [`Error::Decode`], after which the scan goes on. The scan is not a snapshot: it
/// returns each key at most once, with a value that the key had at some moment during the scan.
pub struct Range<T> {
    store: Store,
    /// The names that have not been read yet. `None` once there are none.
    rest: Option<EntryRange>,
    /// Bytes at the start of a document's name that are not part of the key.
    hidden: usize,
    /// Entries that were read from the lower and from the upper end, both ascending.
    low: VecDeque<EntrySnapshot>,
    high: VecDeque<EntrySnapshot>,
    page_entries: usize,
    of: PhantomData<fn() -> T>,
}

pub(super) fn with_prefix(names: &KeyMapping, prefix: &str) -> EntryRange {
    let (namespace, prefix) = (names.namespace.clone(), format!("{}{prefix}", names.prefix));
    EntryRange { namespace, prefix, start: Bound::Unbounded, end: Bound::Unbounded }
}

impl<T: DeserializeOwned> Range<T> {
    /// Scans the full keys that begin with `prefix`. The bounds and the returned keys omit the leading `table`.
    pub(crate) fn new<'k>(store: &Store, prefix: &str, table: &str, keys: impl RangeBounds<&'k str>) -> Self {
        let hidden = format!("{}{table}", store.names().prefix);
        let name = |key: &&str| format!("{hidden}{key}");
        let (start, end) = (keys.start_bound().map(name), keys.end_bound().map(name));
        Self {
            store: store.clone(),
            rest: Some(EntryRange { start, end, ..with_prefix(store.names(), prefix) }),
            hidden: hidden.len(),
            low: VecDeque::new(),
            high: VecDeque::new(),
            page_entries: PAGE_ENTRIES_MIN,
            of: PhantomData,
        }
    }

    async fn advance(&mut self, mode: CallMode, order: ScanOrder) -> Option<Result<(String, T), Error>> {
        let is_drained =
            if order == ScanOrder::Ascending { self.low.is_empty() } else { self.high.is_empty() };
        if is_drained && let Err(error) = self.read_page(mode, order).await {
            return Some(Err(error));
        }
        let entry = match order {
            ScanOrder::Ascending => self.low.pop_front().or_else(|| self.high.pop_front()),
            ScanOrder::Descending => self.high.pop_back().or_else(|| self.low.pop_back()),
        }?;
        Some(
            self.store
                .live_value(&entry)
                .map(|value| (entry.document.name()[self.hidden..].to_owned(), value)),
        )
    }

    async fn read_page(&mut self, mode: CallMode, order: ScanOrder) -> Result<(), Error> {
        let Some(mut rest) = self.rest.take() else { return Ok(()) };
        self.store.names().check_readable(&rest.prefix)?;
        let (range, limit) = (rest.clone(), self.page_entries);
        let page =
            self.store.read_in(mode, move |home| Ok(home.replica().entries(&range, order, limit)?)).await?;
        if let Some((last, _)) = page.get(limit - 1) {
            let bound = if order == ScanOrder::Ascending { &mut rest.start } else { &mut rest.end };
            *bound = Bound::Excluded(last.name().to_owned());
            (self.rest, self.page_entries) = (Some(rest), PAGE_ENTRIES_MAX.min(limit * 2));
        }
        match order {
            ScanOrder::Ascending => self.low.extend(page.into_iter().map(EntrySnapshot::of)),
            ScanOrder::Descending => self.high.extend(page.into_iter().rev().map(EntrySnapshot::of)),
        }
        Ok(())
    }
}

impl<T: DeserializeOwned + Send + 'static> Range<T> {
    /// Returns the scan as a stream, by ascending key.
    pub fn stream(self) -> ItemStream<(String, T)> {
        ItemStream::new((self, ScanOrder::Ascending))
    }

    /// Returns the scan as a stream, by descending key.
    pub fn stream_rev(self) -> ItemStream<(String, T)> {
        ItemStream::new((self, ScanOrder::Descending))
    }
}

impl<T: DeserializeOwned + Send + 'static> ItemSource for (Range<T>, ScanOrder) {
    type Item = (String, T);

    async fn step(&mut self, mode: CallMode) -> Option<Result<Self::Item, Error>> {
        self.0.advance(mode, self.1).await
    }
}

impl<T: DeserializeOwned> Iterator for Range<T> {
    type Item = Result<(String, T), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        block_on(self.advance(CallMode::Blocking, ScanOrder::Ascending))
    }
}

impl<T: DeserializeOwned> DoubleEndedIterator for Range<T> {
    fn next_back(&mut self) -> Option<Self::Item> {
        block_on(self.advance(CallMode::Blocking, ScanOrder::Descending))
    }
}
