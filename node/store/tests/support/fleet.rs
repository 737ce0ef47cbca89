//! Stores in temporary directories, and the transports between them.
#![allow(dead_code, unreachable_pub)]

use std::fs;
use std::io::Read;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::thread;
use std::time::Duration;

use driftless_store::Store;
use tempfile::TempDir;

pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns an office and a till.
pub fn pair() -> (TempDir, Store, Store) {
    let dir = tempfile::tempdir().unwrap();
    let office = Store::in_memory("office").unwrap();
    let till = office.replica(dir.path().join("till")).unwrap();
    (dir, office, till)
}

/// Copies the files of a running store, which is what a killed process leaves behind.
pub fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// A slow link that transfers 128 bytes per millisecond.
pub struct ThrottledStream<'a>(pub &'a UnixStream);

impl Read for ThrottledStream<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        thread::park_timeout(Duration::from_millis(1));
        let room = buffer.len().min(128);
        self.0.read(&mut buffer[..room])
    }
}

pub fn sync_over_thin_link(a: &Store, b: &Store) {
    let (one, other) = UnixStream::pair().unwrap();
    thread::scope(|scope| {
        let far = scope.spawn(|| b.sync_over(ThrottledStream(&other), &other));
        a.sync_over(ThrottledStream(&one), &one).unwrap();
        far.join().unwrap().unwrap();
    });
}

pub fn sync_by_files(a: &Store, b: &Store) {
    let dir = tempfile::tempdir().unwrap();
    for (from, to) in [(a, b), (b, a)] {
        from.export(dir.path().join("bundle")).unwrap();
        to.import(dir.path().join("bundle")).unwrap();
    }
}

#[cfg(feature = "quic")]
pub fn sync_over_quic(a: &Store, b: &Store) {
    let servers = [a, b].map(|store| store.serve("127.0.0.1:0").unwrap());
    for (store, server) in [(a, &servers[1]), (b, &servers[0])] {
        store.connect(server.address()).unwrap().wait_for(&store.receipt().unwrap(), TIMEOUT).unwrap();
    }
}

#[cfg(not(feature = "quic"))]
pub fn sync_over_quic(a: &Store, b: &Store) {
    sync_over_thin_link(a, b);
}
