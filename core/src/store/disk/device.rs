//! Ensures that a store reads from the device when it opens, never from the page cache.
//!
//! Linux reports a failed write once, to the files open at that time, and then marks the page as clean. A node that
//! restarts after such a failure could read cached data that never reached the device. A store therefore fsyncs each of
//! its files and drops their cached pages before it reads them.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use super::files::io_error;
use crate::store::StoreError;

/// Syncs every file in a directory tree and drops its cached pages. The next reads come from the device.
pub(super) fn drop_page_cache(dir: &Path) -> Result<(), StoreError> {
    let listing = |source| io_error("listing the directory", dir)(source);
    for entry in fs::read_dir(dir).map_err(listing)? {
        let entry = entry.map_err(listing)?;
        let path = entry.path();
        let kind = entry.file_type().map_err(listing)?;
        if kind.is_dir() {
            drop_page_cache(&path)?;
        } else if kind.is_file() {
            sync_and_drop_pages(&path).map_err(io_error("syncing before reading", &path))?;
        }
    }
    Ok(())
}

fn sync_and_drop_pages(path: &Path) -> io::Result<()> {
    let file = File::open(path)?;
    // The first sync may report a write that failed before this start. The second one shows the present
    // state.
    file.sync_all().or_else(|_| file.sync_all())?;
    drop_pages(&file, path);
    Ok(())
}

/// Drops the cached pages of a file. Unwritten pages would stay, but a sync leaves none.
#[cfg(target_os = "linux")]
fn drop_pages(file: &File, path: &Path) {
    if let Err(error) = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed) {
        tracing::warn!(path = %path.display(), %error, "cannot evict a file from the page cache, so reads may not reflect the disk");
    }
}

/// Does nothing. Nodes in production run on Linux.
#[cfg(not(target_os = "linux"))]
fn drop_pages(_: &File, _: &Path) {}
