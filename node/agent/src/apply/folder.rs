//! The directory of rendered configuration files: change detection, and a backup of pre-existing files.
//!
//! The node caches each file's digest and metadata (inode, size, timestamps), so a check costs four `stat` calls and
//! reads the files only if their metadata changed.
//!
//! A node without an active configuration may find files left by another machine of the site. It backs them up in
//! `.before`, and restores them if its first configuration cannot be applied. `.before` is created and removed by
//! atomic rename, so after a crash it is either complete or absent.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;
use tokio::time::Instant;

use super::files::{self, CrashPoint, FILES, RenderError, failed, sync_directory, temporary_path};

/// Directory with a backup of pre-existing files, kept until the first configuration is active.
const BEFORE: &str = ".before";
/// Temporary name of the backup directory while it is being created or removed.
const BEFORE_PART: &str = ".before.new";

/// Worst-case granularity of file timestamps: two writes within this interval may get the same timestamp.
const TIMESTAMP_GRANULARITY: Duration = Duration::from_secs(2);

/// Digest of each file; `None` for a missing one.
type Digests = [Option<blake3::Hash>; FILES.len()];
/// Metadata of each file: device, inode, size, mtime and ctime.
type Stamps = [Option<[i128; 5]>; FILES.len()];

/// The directory into which an edge renders its configuration, with the digests that detect modifications.
#[derive(Debug, Clone)]
pub(crate) struct ConfigDirectory {
    dir: PathBuf,
    step: CrashPoint,
    /// Digests that the files should have; `None` while unknown.
    expected: Option<Digests>,
    /// Digests of the files as the edge last wrote them.
    written: Digests,
    /// For each file, whether the `--on-change` command modified it after the edge wrote it.
    is_rewritten: [bool; FILES.len()],
    /// Metadata of the files when their content last matched the expected digests.
    verified: Option<VerifiedMetadata>,
}

#[derive(Debug, Clone, Copy)]
struct VerifiedMetadata {
    stamps: Stamps,
    since: Instant,
    /// Whether the content was verified late enough after the last write that any further write must change a
    /// timestamp.
    is_reliable: bool,
}

impl ConfigDirectory {
    pub(crate) fn new(dir: PathBuf, step: CrashPoint) -> Self {
        Self {
            dir,
            step,
            expected: None,
            written: Digests::default(),
            is_rewritten: Default::default(),
            verified: None,
        }
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Writes the files of a configuration. They are durable when this returns.
    pub(crate) fn write(&mut self, config: &Value) -> Result<(), RenderError> {
        self.expect(config);
        self.written = self.expected.unwrap_or_default();
        self.is_rewritten = Default::default();
        files::replace(&self.dir, &files::contents(config), self.step)
    }

    /// Sets the expected digests to those of `config`, without writing any file.
    pub(crate) fn expect(&mut self, config: &Value) {
        let digest = |content: &String| Some(blake3::hash(content.as_bytes()));
        self.expected = Some(files::contents(config).each_ref().map(digest));
        self.verified = None;
    }

    /// Adopts the `--on-change` command's modifications as the expected content, so they are not reported as drift.
    pub(crate) fn accept(&mut self) {
        self.verified = None;
        for (file, digest) in self.digests().into_iter().enumerate() {
            if digest != self.written[file] {
                self.expected.get_or_insert_default()[file] = digest;
                self.is_rewritten[file] = true;
            }
        }
    }

    /// Returns the files whose digest is not the expected one, each with `true` unless the `--on-change` command
    /// rewrote it.
    pub(crate) fn mismatched_files(&self) -> Vec<(&'static str, bool)> {
        let right = self.expected.unwrap_or_default();
        let wrong = self.digests().into_iter().enumerate().filter(|(file, digest)| *digest != right[*file]);
        wrong.map(|(file, _)| (FILES[file], !self.is_rewritten[file])).collect()
    }

    /// Returns whether the metadata proves that the files are unchanged since they were verified. Does not read them.
    pub(crate) fn is_untouched(&self) -> bool {
        self.verified.is_some_and(|seen| seen.is_reliable && seen.stamps == self.stamps())
    }

    /// Returns whether all files have the expected digests. Reads them unless their metadata proves them unchanged.
    pub(crate) fn verify(&mut self, now: Instant) -> bool {
        if self.is_untouched() {
            return true;
        }
        // Metadata is read first, so that the next check notices a later change.
        let stamps = self.stamps();
        let is_right = self.expected == Some(self.digests());
        let since = self.verified.filter(|seen| seen.stamps == stamps).map_or(now, |seen| seen.since);
        self.verified = is_right.then_some(VerifiedMetadata {
            stamps,
            since,
            is_reliable: now - since >= TIMESTAMP_GRANULARITY,
        });
        is_right
    }

    /// Copies the existing files to `.before`, unless there is a copy already.
    pub(crate) fn back_up(&self) -> Result<(), RenderError> {
        let before = self.dir.join(BEFORE);
        let part = self.dir.join(BEFORE_PART);
        if before.is_dir() {
            return Ok(());
        }
        remove(&part)?;
        fs::create_dir_all(&part).map_err(|source| failed(&part, source))?;
        for name in FILES {
            copy(&self.dir.join(name), &part.join(name))?;
        }
        sync_directory(&part)?;
        self.rename(&part, &before)?;
        sync_directory(&self.dir)
    }

    /// Restores the files from `.before`, if it exists.
    pub(crate) fn restore_backup(&mut self) -> Result<(), RenderError> {
        let before = self.dir.join(BEFORE);
        if !before.is_dir() {
            return Ok(());
        }
        (self.expected, self.verified) = (None, None);
        for name in FILES {
            let path = self.dir.join(name);
            let beside = temporary_path(&self.dir, name);
            if copy(&before.join(name), &beside)? {
                self.rename(&beside, &path)?
            } else {
                (self.step)().map_err(|source| failed(&path, source))?;
                remove(&path)?;
            }
        }
        sync_directory(&self.dir)?;
        self.remove_backup()
    }

    /// Removes the backup directory `.before` atomically, if it exists.
    pub(crate) fn remove_backup(&self) -> Result<(), RenderError> {
        let before = self.dir.join(BEFORE);
        let part = self.dir.join(BEFORE_PART);
        if !before.is_dir() {
            return Ok(());
        }
        remove(&part)?;
        self.rename(&before, &part)?;
        remove(&part)
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), RenderError> {
        (self.step)().and_then(|()| fs::rename(from, to)).map_err(|source| failed(to, source))
    }

    fn digests(&self) -> Digests {
        FILES.map(|name| {
            Some(blake3::Hasher::new().update_reader(File::open(self.dir.join(name)).ok()?).ok()?.finalize())
        })
    }

    fn stamps(&self) -> Stamps {
        FILES.map(|name| {
            let metadata = fs::metadata(self.dir.join(name)).ok()?;
            let time = |seconds: i64, nanos: i64| i128::from(seconds) * 1_000_000_000 + i128::from(nanos);
            let content = time(metadata.mtime(), metadata.mtime_nsec());
            let entry = time(metadata.ctime(), metadata.ctime_nsec());
            Some([metadata.dev().into(), metadata.ino().into(), metadata.size().into(), content, entry])
        })
    }
}

/// Copies a file, and makes the copy durable. Returns whether the file exists.
fn copy(from: &Path, to: &Path) -> Result<bool, RenderError> {
    match fs::copy(from, to).and_then(|_| File::open(to)?.sync_all()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(source) => Err(failed(to, source)),
    }
}

/// Removes a file, or a directory with its content, if it exists.
fn remove(path: &Path) -> Result<(), RenderError> {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed(path, error)),
        Ok(()) | Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    fn config(hash: &str) -> Value {
        json!({"site": "store-17", "configHash": hash, "values": {"hash": hash}, "apps": {}})
    }

    fn folder(dir: &Path) -> ConfigDirectory {
        ConfigDirectory::new(dir.to_owned(), || Ok(()))
    }

    #[test]
    fn touched_files_are_reread_and_modifications_detected() {
        let dir = tempfile::tempdir().unwrap();
        let mut folder = folder(&dir.path().join("files"));
        folder.write(&config("aa")).unwrap();
        assert!(
            folder.verify(Instant::now()) && !folder.is_untouched(),
            "a change in the same moment would not show"
        );
        let now = Instant::now() + TIMESTAMP_GRANULARITY;
        assert!(folder.verify(now) && folder.is_untouched());
        let path = folder.dir().join("config.json");
        let content = fs::read(&path).unwrap();
        fs::remove_file(&path).unwrap();
        assert!(!folder.verify(Instant::now()), "a file that is gone");
        fs::write(&path, &content).unwrap();
        assert!(!folder.is_untouched() && folder.verify(Instant::now()), "the same content in another file");
        fs::write(&path, &content[1..]).unwrap();
        assert!(!folder.verify(Instant::now()), "a file that was edited");
        folder.accept();
        assert!(folder.verify(Instant::now()));
        folder.expect(&config("aa"));
        assert!(!folder.verify(Instant::now()));
        fs::remove_dir_all(folder.dir()).unwrap();
        assert!(!folder.verify(Instant::now()), "a directory that is gone");
    }

    #[test]
    fn backup_is_restored_or_removed_atomically() {
        let dir = tempfile::tempdir().unwrap();
        let mut folder = folder(dir.path());
        fs::write(dir.path().join("config.json"), "of another machine").unwrap();
        let names = || {
            let entries = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name());
            let mut names: Vec<_> = entries.map(|name| name.into_string().unwrap()).collect();
            names.sort();
            names
        };
        for attempt in ["aa", "bb"] {
            folder.back_up().unwrap();
            folder.write(&config(attempt)).unwrap();
        }
        folder.restore_backup().unwrap();
        assert_eq!(fs::read_to_string(dir.path().join("config.json")).unwrap(), "of another machine");
        assert_eq!(names(), ["config.json"]);
        folder.back_up().unwrap();
        folder.write(&config("cc")).unwrap();
        folder.remove_backup().unwrap();
        folder.restore_backup().unwrap();
        assert!(folder.verify(Instant::now()));
        assert_eq!(names(), ["config.env", "config.hash", "config.json", "config.yaml"]);
    }
}
