//! Helpers for owner-only files and directories, with atomic, crash-safe writes.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;

use driftless_core::store::atomic_file;
pub use driftless_core::store::atomic_file::{remove_if_present, sync_directory_of};

const DIRECTORY_MODE: u32 = 0o700;
/// Execute bits that let the group and others traverse a directory without listing it.
const TRAVERSE_BITS: u32 = 0o011;
/// Permission bits that grant any access to the group or others.
const SHARED_BITS: u32 = 0o077;

/// Creates a directory and its parents with mode 0700, or sets that mode if the directory exists.
pub(crate) fn create_private_directory(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(DIRECTORY_MODE))
}

/// Creates `data_dir` and its private subdirectory `inner` if necessary, and restricts both to their owner.
///
/// With `is_traversable`, other users may traverse `data_dir` but not list it, because an edge may render files for
/// other programs there.
pub fn keep_private(data_dir: &Path, inner: &Path, is_traversable: bool) -> io::Result<()> {
    fs::create_dir_all(data_dir)?;
    create_private_directory(inner)?;
    let mode = if is_traversable { DIRECTORY_MODE | TRAVERSE_BITS } else { DIRECTORY_MODE };
    let found = fs::metadata(data_dir)?.permissions().mode() & 0o777;
    match fs::set_permissions(data_dir, fs::Permissions::from_mode(mode)) {
        // A mounted volume may belong to another user. Only warn, because the private files are in `inner`.
        Err(error) if found != mode => {
            tracing::warn!(path = %data_dir.display(), %error, "other accounts may read the data directory");
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Atomically replaces `path` with `content`, with mode 0600. The file is durable on return; after an error or a crash
/// it has either its old or its new content.
pub fn write_private(path: &Path, content: &[u8]) -> io::Result<()> {
    atomic_file::replace(path, atomic_file::PRIVATE, |file| file.write_all(content))
}

/// Removes a file. The removal is durable when this returns.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    fs::remove_file(path)?;
    sync_directory_of(path)
}

/// Returns whether the group or others may read or write the file.
pub(crate) fn is_shared(path: &Path) -> io::Result<bool> {
    Ok(fs::metadata(path)?.permissions().mode() & SHARED_BITS != 0)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn files_and_directories_are_for_the_owner_alone() {
        let dir = tempfile::tempdir().unwrap();
        let private = dir.path().join("a/b");
        create_private_directory(&private).unwrap();
        assert_eq!(mode(&private), 0o700);
        let file = private.join("node.key");
        write_private(&file, b"secret").unwrap();
        assert_eq!(mode(&file), 0o600);
        assert!(!is_shared(&file).unwrap());
        fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
        assert!(is_shared(&file).unwrap());
    }

    #[test]
    fn data_directory_is_unlistable_and_optionally_traversable() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("edge");
        let store = dir.path().join("edge/store");
        fs::create_dir_all(&store).unwrap();
        fs::set_permissions(&data, fs::Permissions::from_mode(0o755)).unwrap();
        keep_private(&data, &store, false).unwrap();
        assert_eq!((mode(&data), mode(&store)), (0o700, 0o700));
        keep_private(&data, &store, true).unwrap();
        assert_eq!((mode(&data), mode(&store)), (0o711, 0o700));
    }

    #[test]
    fn stale_temporary_file_does_not_widen_permissions() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("node.key");
        let leftover = dir.path().join("node.key.new");
        fs::write(&leftover, b"half").unwrap();
        fs::set_permissions(&leftover, fs::Permissions::from_mode(0o644)).unwrap();
        write_private(&file, b"whole").unwrap();
        assert_eq!(mode(&file), 0o600);
        assert_eq!(fs::read(&file).unwrap(), b"whole");
        assert!(!leftover.exists());
    }
}
