//! The path of the binary under test.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// Returns the path of the `driftless` binary built with the tests. `DRIFTLESS_BINARY` overrides it, for example with a
/// release.
pub(crate) fn driftless() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| match std::env::var_os("DRIFTLESS_BINARY") {
        Some(named) => PathBuf::from(named),
        None => PathBuf::from(env!("CARGO_BIN_EXE_driftless-under-test")),
    })
}
