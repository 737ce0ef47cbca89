//! Replication of pushed repositories between hubs, over one stream in each direction.
//!
//! ```text
//! position = sender's process id [16] | sequence number of a change u64
//! request  = 2 | the last position that the follower has applied
//! page     = its last position | length u32 | changes, as a JSON array
//! ```
//!
//! The sender replies with pages and then streams each new change, including those received from other hubs. Its id is
//! new at each start, and positions are not persisted, so all changes are resent after either hub restarts. Blobs are
//! transferred separately, like those of releases.

use std::io;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::{Repositories, RepositoryChange};
use crate::on_disk;
use crate::transfer::{violation, with_timeout};

/// First byte of a repository replication stream.
pub const FOLLOW: u8 = 2;
/// Maximum number of changes per page.
const PAGE_CHANGES: usize = 256;
/// Maximum size of a page, in bytes. A single change is smaller than the limit on its manifest, so it always fits.
const PAGE_BYTES_MAX: usize = 8 << 20;

/// A follower's cursor in another hub's stream of repository changes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Position {
    /// Id of the sending hub's process, which changes at each restart.
    process_id: [u8; 16],
    number: u64,
}

/// Streams repository changes to a follower until the stream fails. The caller must have read the [`FOLLOW`] byte.
/// `run` is an id unique to this process.
pub async fn serve(
    repositories: &Repositories,
    run: [u8; 16],
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
) -> io::Result<()> {
    let requested = with_timeout(Position::read(&mut stream)).await?;
    let mut sent =
        Position { process_id: run, number: if requested.process_id == run { requested.number } else { 0 } };
    let mut last = repositories.last();
    while last.wait_for(|last| *last > sent.number).await.is_ok() {
        let mut count = PAGE_CHANGES;
        let page = loop {
            let (changes, number) = repositories.since(sent.number, count);
            let page = serde_json::to_vec(&changes)?;
            if page.len() <= PAGE_BYTES_MAX || count == 1 {
                sent.number = number;
                break page;
            }
            count /= 2;
        };
        let length = u32::try_from(page.len()).map_err(io::Error::other)?;
        stream.write_all(&[&sent.encode()[..], &length.to_be_bytes(), &page].concat()).await?;
    }
    Ok(())
}

/// Receives and merges another hub's changes until the stream fails, advancing `position` once each page is durable.
pub async fn follow(
    repositories: &Arc<Repositories>,
    position: &mut Position,
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
) -> io::Result<std::convert::Infallible> {
    with_timeout(stream.write_all(&[&[FOLLOW], &position.encode()[..]].concat())).await?;
    loop {
        let next = Position::read(&mut stream).await?;
        let length = stream.read_u32().await? as usize;
        if length > PAGE_BYTES_MAX {
            return Err(violation("length of a page"));
        }
        let mut page = vec![0; length];
        stream.read_exact(&mut page).await?;
        let repositories = Arc::clone(repositories);
        on_disk(move || repositories.merge(serde_json::from_slice::<Vec<RepositoryChange>>(&page)?)).await?;
        *position = next;
    }
}

impl Position {
    fn encode(&self) -> Vec<u8> {
        [&self.process_id[..], &self.number.to_be_bytes()].concat()
    }

    async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let mut run = [0; 16];
        stream.read_exact(&mut run).await?;
        Ok(Self { process_id: run, number: stream.read_u64().await? })
    }
}
