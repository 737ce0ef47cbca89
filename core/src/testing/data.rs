//! Locates the real-world input data for tests and benchmarks, which is not part of the repository.

use std::path::{Path, PathBuf};

use super::skipped;

/// Returns the directory of real input files. Returns `None` if it is absent, and the calling test must then
/// be skipped.
///
/// `DRIFTLESS_SHARED_DATA` names the directory. The default is `../shared/data`, relative to the workspace.
pub fn shared_data() -> Option<PathBuf> {
    let beside = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../shared/data");
    let named = std::env::var_os("DRIFTLESS_SHARED_DATA").map(PathBuf::from);
    let found = named.into_iter().chain([beside]).find(|path| path.is_dir());
    if found.is_none() {
        skipped("data", "no real input here; DRIFTLESS_SHARED_DATA can name its directory");
    }
    found
}
