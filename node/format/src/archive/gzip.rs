//! Decompresses gzip as a stream.

use std::io::{self, BufRead, Read};

use flate2::bufread::GzDecoder;

use super::members::SkipRead;

/// The first bytes of a gzip member: the magic number and the method "deflate" (RFC 1952, section 2.3.1).
const MAGIC: [u8; 3] = [0x1f, 0x8b, 8];

/// Returns whether a stream begins like gzip.
pub fn is_gzip(stream: impl Read) -> io::Result<bool> {
    let mut first = vec![];
    stream.take(MAGIC.len() as u64).read_to_end(&mut first)?;
    Ok(first == MAGIC)
}

/// Streaming decompressor for concatenated gzip members. As in gunzip, padding after the last member is ignored.
pub(super) struct Gunzip<R> {
    /// `None` after the last member.
    member: Option<GzDecoder<R>>,
    position: u64,
}

impl<R: BufRead> Gunzip<R> {
    pub(super) fn new(compressed: R) -> Self {
        Self { member: Some(GzDecoder::new(compressed)), position: 0 }
    }

    /// Discards input up to the end of the stream, which verifies the checksums, or until `bytes_max` is exceeded.
    /// Returns the total number of bytes decompressed.
    pub(super) fn drain(&mut self, bytes_max: u64) -> io::Result<u64> {
        self.skip((bytes_max + 1).saturating_sub(self.position))?;
        Ok(self.position)
    }
}

impl<R: BufRead> Read for Gunzip<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(member) = self.member.as_mut().filter(|_| !buffer.is_empty()) {
            let damaged = |error: io::Error| {
                io::Error::new(error.kind(), format!("its gzip stream is damaged: {error}"))
            };
            let read = member.read(buffer).map_err(damaged)?;
            if read > 0 {
                self.position += read as u64;
                return Ok(read);
            }
            let has_more = member.get_mut().fill_buf()?.first() == MAGIC.first();
            self.member =
                self.member.take().filter(|_| has_more).map(|ended| GzDecoder::new(ended.into_inner()));
        }
        Ok(0)
    }
}

impl<R: BufRead> SkipRead for Gunzip<R> {
    fn skip(&mut self, bytes: u64) -> io::Result<u64> {
        io::copy(&mut self.take(bytes), &mut io::sink())
    }
}
