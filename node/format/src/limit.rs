//! Reads input of unknown length into memory, up to a limit.
//!
//! Input beyond a limit is an error of the kind [`io::ErrorKind::FileTooLarge`] whose message names the limit. It is
//! never truncated. `docs/reference/limits.md` lists the limits.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Maximum size of a file with settings, credentials or a patch, in bytes.
pub const FILE_BYTES_MAX: u64 = 32 << 20;
/// Size up to which a buffer grows by doubling, in bytes.
const GROWING_BYTES_MAX: u64 = 1 << 20;

/// Reads a stream to its end, and fails once it exceeds `bytes_max`.
pub fn read(reader: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    read_expecting(reader, 0, bytes_max)
}

/// Reads a file as [`read`] does. A regular file that exceeds the limit is refused without reading it.
pub fn read_file(path: impl AsRef<Path>, bytes_max: u64) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let length = file.metadata()?.len();
    if length > bytes_max {
        return Err(too_large(bytes_max));
    }
    // Pipes and devices report a length of 0, and a file may grow.
    read_expecting(file, length, bytes_max)
}

fn read_expecting(mut reader: impl Read, expected_bytes: u64, bytes_max: u64) -> io::Result<Vec<u8>> {
    let capacity = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
    let mut bytes = vec![];
    bytes.try_reserve_exact(capacity(expected_bytes))?;
    let first = GROWING_BYTES_MAX.max(expected_bytes).min(bytes_max) + 1;
    if reader.by_ref().take(first).read_to_end(&mut bytes)? as u64 == first {
        // Growing by doubling would need up to three times the input's size, whereas reserved pages cost nothing until
        // written. If a resource limit denies the reservation, the buffer grows as usual.
        let rest = bytes_max - (first - 1);
        let _ = bytes.try_reserve_exact(capacity(rest));
        reader.take(rest).read_to_end(&mut bytes)?;
        bytes.shrink_to_fit();
    }
    if bytes.len() as u64 > bytes_max { Err(too_large(bytes_max)) } else { Ok(bytes) }
}

/// Formats a limit in the largest binary unit that divides it, such as `4 MiB`.
pub fn shown(bytes: u64) -> String {
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
    let (shift, unit) =
        units.into_iter().find(|(shift, _)| bytes.trailing_zeros() >= *shift).unwrap_or((0, "bytes"));
    format!("{} {unit}", bytes >> shift)
}

/// Returns the error for input that exceeds a limit. The message has to name the limit.
pub fn exceeded(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::FileTooLarge, message)
}

/// Returns the error for input of more than `bytes_max` bytes.
pub fn too_large(bytes_max: u64) -> io::Error {
    exceeded(format!("it exceeds the limit of {}", shown(bytes_max)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn input_is_read_whole_up_to_the_limit_and_refused_beyond_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for limit in [10, GROWING_BYTES_MAX, 3 << 20] {
            let bytes = vec![7; limit as usize];
            std::fs::write(&file, &bytes).unwrap();
            assert!(read(&bytes[..], limit).unwrap() == bytes && read_file(&file, limit).unwrap() == bytes);
            for refused in [read(&bytes[..], limit - 1), read_file(&file, limit - 1)] {
                assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::FileTooLarge);
            }
        }
        assert_eq!(read_file("/dev/zero", 2 << 20).unwrap_err().to_string(), "it exceeds the limit of 2 MiB");
    }
}
