//! Resolves the data directory that a command operates on.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};

use super::arguments::Global;

/// Data directory of a node that runs as a system service.
const SYSTEM_DATA_DIR: &str = "/var/lib/driftless";

/// Returns `--data-dir` if given, otherwise the default.
///
/// The default follows the XDG Base Directory Specification. If `XDG_STATE_HOME` is unset, root and any user with write
/// access to the system directory use that instead.
pub(super) fn data_dir(global: &Global) -> PathBuf {
    let default = || {
        let is_of_user = access(SYSTEM_DATA_DIR, Access::WRITE_OK | Access::EXEC_OK).is_err();
        let is_root = rustix::process::geteuid().is_root();
        let home = std::env::var_os("HOME").filter(|_| is_of_user && !is_root);
        default_dir(std::env::var_os("XDG_STATE_HOME"), home)
    };
    global.data_dir.clone().unwrap_or_else(default)
}

/// Returns the per-user default, or the system directory if there is no `home`. Relative paths are ignored, as the XDG
/// specification requires.
fn default_dir(state_home: Option<OsString>, home: Option<OsString>) -> PathBuf {
    let absolute = |path: OsString| Some(PathBuf::from(path)).filter(|path| path.is_absolute());
    let of_user = || home.and_then(absolute).map(|home| home.join(".local/state"));
    match state_home.and_then(absolute).or_else(of_user) {
        Some(state) => state.join("driftless"),
        None => Path::new(SYSTEM_DATA_DIR).to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_data_dir_follows_xdg_specification() {
        for (state_home, home, expected) in [
            (Some("/state"), Some("/home/ada"), "/state/driftless"),
            (Some("/state"), None, "/state/driftless"),
            (Some("state"), Some("/home/ada"), "/home/ada/.local/state/driftless"),
            (Some(""), Some("/home/ada"), "/home/ada/.local/state/driftless"),
            (None, Some("/home/ada"), "/home/ada/.local/state/driftless"),
            (None, Some(""), SYSTEM_DATA_DIR),
            (None, None, SYSTEM_DATA_DIR),
        ] {
            let found = default_dir(state_home.map(OsString::from), home.map(OsString::from));
            assert_eq!(found, Path::new(expected), "{state_home:?} {home:?}");
        }
    }
}
