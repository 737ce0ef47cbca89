//! The transfer of blobs over one stream.
//!
//! The receiver asks for pieces, and the sender answers in that order. So the receiver alone decides how many bytes
//! are under way, and the sender keeps no state from one stream to the next. Numbers are big-endian.
//!
//! ```text
//! request = kind u8 | length of the namespace u8 | namespace | digest [32] | offset u64 | length u32
//! answer  = 0 | size of the blob u64 | the bytes that were asked for
//!         | 1   the sender does not give this blob to this peer
//!         | 2   the sender serves too many peers
//! ```
//! Kind 0 reads a piece; without a length it only learns the size. Kind 1 says that the blob arrived with another
//! digest, so the sender hashes its copy before it answers. Kind 2 begins another kind of stream: see
//! [`crate::registry::copying`].

mod fetch;
mod serve;
mod window;

use std::io;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::{BlobId, Digest};

pub use fetch::{FetchError, Source};
pub use serve::{Client, refuse, serve};

/// Largest piece, in bytes.
const PIECE_BYTES_MAX: u32 = 48 << 10;
/// Bytes that both sides give to the disk at a time. A busy hub gets small pieces, and each turn costs a thread.
const DISK_BYTES: usize = 96 << 10;
/// Longest wait for the other side. A sender may first have to hash gigabytes.
const PATIENCE: Duration = Duration::from_secs(60);

const HELD: u8 = 0;
const MISSING: u8 = 1;
const BUSY: u8 = 2;

/// Bytes of blobs since the start of the node, without headers and without the repetitions of QUIC.
#[derive(Debug, Default)]
pub struct Traffic {
    /// Bytes that peers asked for.
    pub sent: AtomicU64,
    /// Bytes that peers gave.
    pub received: AtomicU64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Request {
    doubts: bool,
    id: BlobId,
    offset: u64,
    length: u32,
}

impl Request {
    fn encode(&self) -> Vec<u8> {
        let namespace = self.id.namespace().as_bytes();
        let head = [u8::from(self.doubts), u8::try_from(namespace.len()).expect("a label has 63 bytes")];
        [&head[..], namespace, &self.id.digest.0, &self.offset.to_be_bytes(), &self.length.to_be_bytes()]
            .concat()
    }

    /// Reads the next request, or returns `None` at the end of the stream.
    async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<Self>> {
        let doubts = match stream.read_u8().await {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
            Ok(2..) => return Err(violation("kind of a request")),
            kind => kind? == 1,
        };
        let mut namespace = vec![0; stream.read_u8().await?.into()];
        stream.read_exact(&mut namespace).await?;
        let mut digest = Digest([0; 32]);
        stream.read_exact(&mut digest.0).await?;
        let id = BlobId::new(&String::from_utf8_lossy(&namespace), digest)
            .ok_or_else(|| violation("namespace"))?;
        let request = Self { doubts, id, offset: stream.read_u64().await?, length: stream.read_u32().await? };
        if request.length > PIECE_BYTES_MAX { Err(violation("length")) } else { Ok(Some(request)) }
    }
}

pub(crate) fn violation(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the peer sent an invalid {what}"))
}

/// Waits for a step on the stream, for a limited time.
pub(crate) async fn in_time<T>(step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(PATIENCE, step).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}
