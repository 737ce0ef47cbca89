//! Writes and loads scope records, keeping the listing of a large scope in pages of its own.
//!
//! The pages form an append-only sequence of [`ListingRows`], in which a later row replaces an earlier one. A flush
//! appends the rows that have changed, and starts a new sequence once half of the stored rows are replaced ones. Pages
//! count only when the scope record names them, so a crash leaves the previous listing intact.

use std::ops::ControlFlow;

use crate::event::codec::{BinaryReader, BinaryWriter};
use crate::log::{SEGMENT_BYTES_MAX, delete_range};
use crate::name::Scope;
use crate::replica::storage::catalog::dirty::DirtyInScope;
use crate::replica::storage::catalog::scope::{
    ListingRows, PageRange, PagedListing, RECORD_VERSION, ScopeState, decode_record, encode_record,
    record_version,
};
use crate::store::keys::{self, ScopeTable};
use crate::store::{BATCH_KEYS_MAX, ScanOrder, Store, StoreError, WriteBatch, scan_around};

/// Maximum number of documents that a scope record lists itself, in about 6 KB.
const INLINE_DOCUMENTS_MAX: usize = 128;

impl ScopeState {
    /// Writes the scope's record as of the position `flushed`, atomically with `batch`.
    pub(super) fn write(
        &mut self,
        store: &mut dyn Store,
        scope: &Scope,
        flushed: u64,
        dirty: Option<&DirtyInScope>,
        mut batch: WriteBatch,
    ) -> Result<(), StoreError> {
        if self.documents.len() <= INLINE_DOCUMENTS_MAX || scope.is_entries() {
            batch.put(keys::SCOPE.key(scope), self.encode(record_version(scope), flushed, dirty)?);
            return store.apply(batch);
        }
        let live_rows = self.documents.len() + self.compacted.len() + self.statements.len();
        let continued = self.paged.take().filter(|paged| paged.rows < 2 * live_rows);
        let is_new = continued.is_none();
        let (rows, mut paged) = match continued {
            Some(paged) => (self.changed_rows(&paged, dirty), paged),
            None => {
                let first = next_page(store, scope)?;
                (self.all_rows(dirty), PagedListing::new(PageRange { first, end: first, checksum: 0 }))
            }
        };
        if rows.count() > 0 {
            append(store, scope, &mut paged.pages, &rows)?;
        }
        batch.put(keys::SCOPE.key(scope), self.encode_paged(flushed, paged.pages)?);
        store.apply(batch)?;
        if is_new {
            delete_range(store, page_key(scope, 0), &page_key(scope, paged.pages.first))?;
        }
        paged.changed.clear();
        (paged.rows, paged.statements) = (paged.rows + rows.count(), self.statements.len());
        self.paged = Some(paged);
        Ok(())
    }

    /// Completes a decoded scope record with the rows in its pages. Returns false if a page is damaged, stale or lost.
    pub(in crate::replica) fn load_pages(
        &mut self,
        store: &dyn Store,
        scope: &Scope,
    ) -> Result<bool, StoreError> {
        let Some(mut paged) = self.paged.take() else { return Ok(true) };
        let Some(bytes) = read(store, scope, paged.pages)? else { return Ok(false) };
        let mut reader = BinaryReader::new(&bytes);
        while reader.remaining() > 0 {
            let Ok(part) = reader.blob(bytes.len(), "rows") else { return Ok(false) };
            let rows: ListingRows = decode_record(RECORD_VERSION, part)?;
            paged.rows += rows.count();
            self.add_rows(scope, rows)?;
        }
        paged.statements = self.statements.len();
        self.paged = Some(paged);
        Ok(true)
    }

    /// Returns whether one of the scope's pages is damaged, stale or lost.
    pub(in crate::replica) fn has_damaged_pages(
        &self,
        store: &dyn Store,
        scope: &Scope,
    ) -> Result<bool, StoreError> {
        self.paged.as_ref().map_or(Ok(false), |paged| Ok(read(store, scope, paged.pages)?.is_none()))
    }
}

fn append(
    store: &mut dyn Store,
    scope: &Scope,
    pages: &mut PageRange,
    rows: &ListingRows,
) -> Result<(), StoreError> {
    let mut writer = BinaryWriter::default();
    writer.blob(&encode_record(RECORD_VERSION, rows)?);
    let mut hasher = crc32fast::Hasher::new_with_initial(pages.checksum);
    hasher.update(&writer.bytes);
    pages.checksum = hasher.finalize();
    for part in writer.bytes.chunks(BATCH_KEYS_MAX * SEGMENT_BYTES_MAX) {
        let mut batch = WriteBatch::default();
        for page in part.chunks(SEGMENT_BYTES_MAX) {
            batch.put(page_key(scope, pages.end), page);
            pages.end += 1;
        }
        store.apply(batch)?;
    }
    Ok(())
}

/// Returns the content of the pages, or `None` if it does not match their checksum.
fn read(store: &dyn Store, scope: &Scope, pages: PageRange) -> Result<Option<Vec<u8>>, StoreError> {
    let mut bytes = vec![];
    let range = (page_key(scope, pages.first), page_key(scope, pages.end));
    let _all = scan_around(store, range, ScanOrder::Ascending, &mut |_, page| {
        bytes.extend_from_slice(page.unwrap_or_default());
        ControlFlow::Continue(())
    })?;
    Ok((crc32fast::hash(&bytes) == pages.checksum).then_some(bytes))
}

/// Returns the number after that of the last stored page, which the stored scope record may still name.
fn next_page(store: &dyn Store, scope: &Scope) -> Result<u64, StoreError> {
    let mut next = 0;
    let _last = scan_around(store, ScopeTable::Listing.all(scope), ScanOrder::Descending, &mut |key, _| {
        next = keys::position(key) + 1;
        ControlFlow::Break(())
    })?;
    Ok(next)
}

fn page_key(scope: &Scope, number: u64) -> Vec<u8> {
    ScopeTable::Listing.key(scope, &[&number.to_be_bytes()])
}
