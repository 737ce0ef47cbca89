//! Reads the input of an import into memory, and decompresses zstd within the limits.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};

use super::{IMPORT_BYTES_MAX, ImportError, unreadable};
use crate::limit;

const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
/// Maximum window of zstd, 128 MiB. Files compressed with `--long=27` need it.
const ZSTD_WINDOW_LOG_MAX: u32 = 27;

/// Opens a file, or standard input for `-`, and decompresses zstd.
pub fn open(path: &str) -> Result<Box<dyn BufRead>, ImportError> {
    let raw: Box<dyn Read> = match path {
        "-" => Box::new(io::stdin()),
        path => Box::new(File::open(path).map_err(|source| unreadable(path, source))?),
    };
    let mut raw = BufReader::new(raw);
    let packed = raw.fill_buf().map_err(|source| unreadable(path, source))?.starts_with(&ZSTD_MAGIC);
    if !packed {
        return Ok(Box::new(raw));
    }
    Ok(Box::new(BufReader::new(decoder(raw).map_err(|source| unreadable(path, source))?)))
}

/// Reads a file, or standard input for `-`, and decompresses zstd.
pub(super) fn read(path: &str) -> Result<Vec<u8>, ImportError> {
    let raw = match path {
        "-" => limit::read(io::stdin(), IMPORT_BYTES_MAX),
        path => limit::read_file(path, IMPORT_BYTES_MAX),
    };
    let bytes = raw.and_then(|raw| if raw.starts_with(&ZSTD_MAGIC) { decompress(&raw) } else { Ok(raw) });
    bytes.map_err(|source| unreadable(path, source))
}

/// Decompresses zstd in two passes. The first only measures the size, so rejecting a decompression bomb needs no more
/// memory than the window.
fn decompress(compressed: &[u8]) -> io::Result<Vec<u8>> {
    let declared = zstd::zstd_safe::get_frame_content_size(compressed).ok().flatten();
    let size = match declared {
        Some(size) if size > IMPORT_BYTES_MAX => size,
        _ => io::copy(&mut decoder(compressed)?.take(IMPORT_BYTES_MAX + 1), &mut io::sink()).map_err(
            |error| {
                let window = limit::shown(1 << ZSTD_WINDOW_LOG_MAX);
                io::Error::other(format!(
                    "its zstd stream is damaged, or its window exceeds the limit of {window}: {error}"
                ))
            },
        )?,
    };
    if size > IMPORT_BYTES_MAX {
        return Err(limit::too_large(IMPORT_BYTES_MAX));
    }
    let mut bytes = vec![];
    bytes.try_reserve_exact(size as usize)?;
    decoder(compressed)?.read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn decoder<R: BufRead>(compressed: R) -> io::Result<zstd::Decoder<'static, R>> {
    let mut decoder = zstd::Decoder::with_buffer(compressed)?;
    decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
    Ok(decoder)
}
