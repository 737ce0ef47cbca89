//! Streaming reads and writes of bundle files. A written file gets its final name only when it is complete.

mod contents;

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use driftless_sync::bundle::{Part, Parts};

use crate::cli::client::Download;
use crate::cli::failure::Failure;
use crate::cli::output::print;
use crate::cli::whole_file::WholeFile;

pub(in crate::cli) use contents::Contents;

/// Bytes read at a time.
const CHUNK_BYTES: usize = 64 << 10;

/// Saves a downloaded bundle, validating its format on the way, and returns its length in bytes.
///
/// The file has a temporary name until it is complete and durable. Without a path, the bundle goes to standard output.
pub(in crate::cli) async fn write(
    mut download: Download,
    to: Option<&Path>,
    mode: u32,
) -> Result<u64, Failure> {
    let mut parts = Parts::default();
    let mut target = match to {
        Some(path) => Some(WholeFile::create(path, mode)?),
        None => None,
    };
    let mut length = 0;
    while let Some(bytes) = download.next().await? {
        length += bytes.len() as u64;
        parts.push(&bytes);
        while parts.take().map_err(|error| Failure::Refused(error.to_string()))?.is_some() {}
        match &mut target {
            Some(target) => target.write(&bytes)?,
            None => print::bytes(&bytes)?,
        }
    }
    parts.finish().map_err(|error| Failure::Refused(error.to_string()))?;
    target.map_or(Ok(()), WholeFile::finish)?;
    Ok(length)
}

/// Reads a bundle file (`-` for standard input), calls `visit` for each part, and returns the number of bytes read.
pub(in crate::cli) fn read(
    path: &str,
    visit: &mut dyn FnMut(Part) -> Result<(), Failure>,
) -> Result<u64, Failure> {
    let mut input: Box<dyn std::io::Read> = match path {
        "-" => Box::new(std::io::stdin()),
        path => Box::new(File::open(path).map_err(|source| Failure::io("read", path, source))?),
    };
    let refused = |error: driftless_sync::bundle::BundleError| Failure::Refused(format!("{path}: {error}"));
    let mut parts = Parts::default();
    let mut bytes = vec![0; CHUNK_BYTES];
    loop {
        let read = input.read(&mut bytes).map_err(|source| Failure::io("read", path, source))?;
        if read == 0 {
            parts.finish().map_err(refused)?;
            return Ok(parts.position());
        }
        parts.push(&bytes[..read]);
        while let Some(part) = parts.take().map_err(refused)? {
            visit(part)?;
        }
    }
}
