//! Crash-safe replacement of small files that are kept beside a store, such as keys and markers.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::Path;

/// Permission bits for a file that only its owner may access.
pub const PRIVATE: u32 = 0o600;
/// Permission bits for a file whose access the umask decides.
pub const SHARED: u32 = 0o666;

/// Atomically replaces `path` with what `write` writes, through a temporary file `<path>.new`.
///
/// The file is durable on return. After an error or a crash it has either its old or its new content. `mode` has no
/// effect outside Unix.
pub fn replace(path: &Path, mode: u32, write: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".new");
    replace_through(path, Path::new(&temporary), mode, write)
}

/// Replaces `path` as [`replace`] does, through the file `temporary` in the same directory.
///
/// An existing file of that name is lost. Use this in directories where `<path>.new` may be one of the user's files.
pub fn replace_through(
    path: &Path,
    temporary: &Path,
    mode: u32,
    write: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    let mut file = create_temporary(temporary, mode)?;
    write(&mut file)?;
    file.sync_all()?;
    fs::rename(temporary, path)?;
    sync_directory_of(path)
}

/// Calls fsync on the parent directory of `path`, so that creations, renames and deletions in it are durable.
pub fn sync_directory_of(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

/// Removes a file, if it exists.
pub fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Creates an empty file with the permission bits `mode`, in place of any file of that name.
pub fn create_temporary(
    path: &Path,
    #[cfg_attr(not(unix), expect(unused_variables))] mode: u32,
) -> io::Result<File> {
    // A temporary file left by a crash would keep its existing permissions.
    remove_if_present(path)?;
    let mut options = OpenOptions::new();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, mode);
    options.write(true).create_new(true).open(path)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::io::Write as _;

    use super::*;

    #[test]
    fn failed_write_keeps_the_old_content_and_does_not_block_the_next() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        replace(&path, PRIVATE, |file| file.write_all(b"old")).unwrap();
        let torn =
            |file: &mut File| file.write_all(b"half of a long").and(Err(io::Error::other("disk full")));
        assert!(replace(&path, PRIVATE, torn).is_err());
        assert_eq!(fs::read(&path).unwrap(), b"old");
        replace(&path, PRIVATE, |file| file.write_all(b"new")).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
    }
}
