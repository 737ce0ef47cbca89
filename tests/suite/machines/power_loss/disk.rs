//! An in-memory disk that records its requests: a single FUSE file that backs a loop device.
//!
//! The loop driver turns the file system's writes into writes to this file, and its cache flushes into `fsync`. The
//! structures follow `<linux/fuse.h>`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{ErrorKind, Read as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use super::{DISK_BYTES, run};

/// Size of the unit that the disk writes atomically.
pub(super) const BLOCK_BYTES: usize = 4 << 10;
const WRITE_BYTES_MAX: u32 = 128 << 10;
const REQUEST_HEADER_BYTES: usize = 40;
/// Size of `fuse_write_in`, which precedes the written bytes.
const WRITE_HEADER_BYTES: usize = 40;

const FORGET: u32 = 2;
const GETATTR: u32 = 3;
const OPEN: u32 = 14;
const READ: u32 = 15;
const WRITE: u32 = 16;
const STATFS: u32 = 17;
const RELEASE: u32 = 18;
const FSYNC: u32 = 20;
const INIT: u32 = 26;
const INTERRUPT: u32 = 36;
const BATCH_FORGET: u32 = 42;
const BIG_WRITES: u32 = 1 << 5;
const DIRECT_IO: u32 = 1;
const ENODEV: i32 = 19;
const ENOSYS: i32 = 38;

/// The number of a block, and its contents.
pub(super) type Block = (u64, Arc<[u8; BLOCK_BYTES]>);

pub(super) enum DiskRequest {
    Write(Vec<Block>),
    Flush,
}

pub(super) struct Recorded {
    pub(super) request: DiskRequest,
    /// Number of batches that the workload had acknowledged when the request arrived.
    pub(super) acknowledged: u64,
}

/// Copy-on-write disk contents: a base file and the blocks written over it. Clones share both.
#[derive(Clone)]
pub(super) struct Image {
    base: Arc<File>,
    written: BTreeMap<u64, Arc<[u8; BLOCK_BYTES]>>,
}

impl Image {
    pub(super) fn of(base: File) -> Self {
        Self { base: Arc::new(base), written: BTreeMap::new() }
    }

    pub(super) fn write(&mut self, blocks: impl Iterator<Item = Block>) {
        self.written.extend(blocks);
    }

    /// Returns the whole blocks that cover a byte range, and the range's offset within them.
    fn read_around(&self, offset: u64, bytes: usize) -> (Vec<u8>, usize) {
        let (first, start) = (offset / BLOCK_BYTES as u64, offset as usize % BLOCK_BYTES);
        let mut contents = vec![0; (start + bytes).next_multiple_of(BLOCK_BYTES)];
        for (number, block) in (first..).zip(contents.chunks_mut(BLOCK_BYTES)) {
            match self.written.get(&number) {
                Some(written) => block.copy_from_slice(written.as_slice()),
                None => self.base.read_exact_at(block, number * BLOCK_BYTES as u64).unwrap(),
            }
        }
        (contents, start)
    }
}

/// A disk image served through FUSE at a path.
pub(super) struct FuseDisk {
    path: PathBuf,
    server: JoinHandle<Vec<Recorded>>,
}

impl FuseDisk {
    /// Mounts `image` over the existing file `path`. Requests are recorded if `acknowledged` is given, a file whose
    /// length is the number of acknowledged batches.
    pub(super) fn attach(path: &Path, image: Image, acknowledged: Option<File>) -> Self {
        let fuse = File::options().read(true).write(true).open("/dev/fuse").unwrap();
        let mut mount = Command::new("mount");
        mount.args([
            "--internal-only",
            "-t",
            "fuse",
            "-o",
            "fd=0,rootmode=100000,user_id=0,group_id=0",
            "disk",
        ]);
        mount.arg(path).stdin(fuse.try_clone().unwrap());
        let server = thread::spawn(move || FuseServer { image, acknowledged, recording: vec![] }.serve(fuse));
        run(&mut mount);
        Self { path: path.to_owned(), server }
    }

    /// Waits until the loop device has released the disk, and returns the recording.
    pub(super) fn detach(self) -> Vec<Recorded> {
        run(Command::new("umount").args(["--lazy", "--no-canonicalize"]).arg(&self.path));
        self.server.join().unwrap()
    }
}

struct FuseServer {
    image: Image,
    acknowledged: Option<File>,
    recording: Vec<Recorded>,
}

impl FuseServer {
    fn serve(mut self, mut fuse: File) -> Vec<Recorded> {
        let mut request = vec![0; 2 * WRITE_BYTES_MAX as usize];
        loop {
            let length = match fuse.read(&mut request) {
                Ok(length) => length,
                // The device refuses reads until `mount` has connected it.
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                    thread::park_timeout(Duration::from_millis(1));
                    continue;
                }
                Err(error)
                    if error.raw_os_error() == Some(ENODEV)
                        || error.kind() == ErrorKind::ConnectionAborted =>
                {
                    return self.recording;
                }
                Err(error) => panic!("reading /dev/fuse: {error}"),
            };
            let opcode = u32::from_ne_bytes(*request[4..].first_chunk().unwrap());
            if [FORGET, INTERRUPT, BATCH_FORGET].contains(&opcode) {
                continue;
            }
            let response = self.respond(opcode, &request[REQUEST_HEADER_BYTES..length]);
            let error = if response.is_some() { 0 } else { -ENOSYS };
            let body = response.unwrap_or_default();
            let header = words(&[16 + body.len() as u32, error.cast_unsigned()]);
            match fuse.write(&[&header, &request[8..16], &body].concat()) {
                // The last unmount cancels requests that nothing waits for.
                Err(error) if error.kind() == ErrorKind::NotFound || error.raw_os_error() == Some(ENODEV) => {
                }
                written => drop(written.unwrap()),
            }
        }
    }

    /// Returns the body of the response, or `None` for an unsupported operation.
    fn respond(&mut self, opcode: u32, arguments: &[u8]) -> Option<Vec<u8>> {
        let offset = || u64::from_ne_bytes(*arguments[8..].first_chunk().unwrap());
        let size = || u32::from_ne_bytes(*arguments[16..].first_chunk().unwrap());
        Some(match opcode {
            // Protocol 7.22, no read-ahead, flags, the kernel's default queue lengths, and the maximum write size.
            INIT => words(&[7, 22, 0, BIG_WRITES, 0, WRITE_BYTES_MAX]),
            GETATTR => {
                // Validity in seconds and nanoseconds; inode, size, sectors and three times.
                let wide =
                    [86_400, 0, 1, DISK_BYTES, DISK_BYTES / 512, 0, 0, 0].map(u64::to_ne_bytes).concat();
                // Nanoseconds of the times; mode, links, user, group, device, block size and flags.
                [wide, words(&[0, 0, 0, 0o100_600, 1, 0, 0, 0, BLOCK_BYTES as u32, 0])].concat()
            }
            OPEN => words(&[0, 0, DIRECT_IO, 0]),
            STATFS => vec![0; 80],
            RELEASE => vec![],
            READ => {
                let (contents, start) = self.image.read_around(offset(), size() as usize);
                contents[start..][..size() as usize].to_vec()
            }
            WRITE => {
                self.write(offset(), &arguments[WRITE_HEADER_BYTES..]);
                words(&[size(), 0])
            }
            FSYNC => {
                self.record(DiskRequest::Flush);
                vec![]
            }
            _ => return None,
        })
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) {
        let (mut contents, start) = self.image.read_around(offset, bytes.len());
        contents[start..][..bytes.len()].copy_from_slice(bytes);
        let blocks = contents.as_chunks().0.iter().map(|block| Arc::new(*block));
        let blocks: Vec<Block> = (offset / BLOCK_BYTES as u64..).zip(blocks).collect();
        self.image.write(blocks.iter().cloned());
        self.record(DiskRequest::Write(blocks));
    }

    fn record(&mut self, request: DiskRequest) {
        if let Some(acknowledged) = &self.acknowledged {
            self.recording.push(Recorded { request, acknowledged: acknowledged.metadata().unwrap().len() });
        }
    }
}

fn words(words: &[u32]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_ne_bytes()).collect()
}
