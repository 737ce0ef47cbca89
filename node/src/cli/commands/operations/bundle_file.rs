//! Streaming reads and writes of bundle files. A written file gets its final name only when it is complete.

mod contents;

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use driftless_sync::bundle::{BundlePart, BundleReader};

use crate::cli::client::Download;
use crate::cli::failure::CliError;
use crate::cli::output::print;
use crate::cli::whole_file::AtomicOutputFile;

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
) -> Result<u64, CliError> {
    let mut parts = BundleReader::default();
    let mut target = match to {
        Some(path) => Some(AtomicOutputFile::create(path, mode)?),
        None => None,
    };
    let mut length = 0;
    while let Some(bytes) = download.next().await? {
        length += bytes.len() as u64;
        parts.push(&bytes);
        while parts.take().map_err(|error| CliError::Refused(error.to_string()))?.is_some() {}
        match &mut target {
            Some(target) => target.write(&bytes)?,
            None => print::bytes(&bytes)?,
        }
    }
    parts.finish().map_err(|error| CliError::Refused(error.to_string()))?;
    target.map_or(Ok(()), AtomicOutputFile::finish)?;
    Ok(length)
}

/// Reads a bundle file (`-` for standard input), calls `visit` for each part, and returns the number of bytes read.
pub(in crate::cli) fn read(
    path: &str,
    visit: &mut dyn FnMut(BundlePart) -> Result<(), CliError>,
) -> Result<u64, CliError> {
    let mut input: Box<dyn std::io::Read> = match path {
        "-" => Box::new(std::io::stdin()),
        path => Box::new(File::open(path).map_err(|source| CliError::io("read", path, source))?),
    };
    let refused = |error: driftless_sync::bundle::BundleError| CliError::Refused(format!("{path}: {error}"));
    let mut parts = BundleReader::default();
    let mut bytes = vec![0; CHUNK_BYTES];
    loop {
        let read = input.read(&mut bytes).map_err(|source| CliError::io("read", path, source))?;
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
