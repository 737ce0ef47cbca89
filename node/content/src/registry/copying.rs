//! Hubs copy their repositories to each other, over one stream in each direction.
//!
//! ```text
//! position = run of the sender [16] | number of a change in that run u64
//! request  = 2 | the last position that the follower has taken
//! page     = its last position | length u32 | changes, as a list in JSON
//! ```
//! The sender answers with pages, and goes on with each new change. It also passes on what it got from other hubs. The
//! numbers count within one run, so all changes travel once more after a restart of either hub. Blobs travel as those of
//! releases do.

use std::io;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::{Change, Repositories};
use crate::on_disk;
use crate::transfer::{in_time, violation};

/// The first byte of such a stream.
pub const FOLLOW: u8 = 2;
/// Most changes of a page.
const PAGE_CHANGES: usize = 256;
/// Most bytes of a page. One change has less than its manifest may have.
const PAGE_BYTES_MAX: usize = 8 << 20;

/// How far a hub has followed another one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Position {
    /// The run of the other hub.
    run: [u8; 16],
    number: u64,
}

/// Sends changes until the stream fails. The caller has read the byte [`FOLLOW`]. `run` tells this run from others.
pub async fn serve(
    repositories: &Repositories,
    run: [u8; 16],
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
) -> io::Result<()> {
    let asked = in_time(Position::read(&mut stream)).await?;
    let mut sent = Position { run, number: if asked.run == run { asked.number } else { 0 } };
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

/// Takes changes until the stream fails, and moves `position` with each page that is on disk.
pub async fn follow(
    repositories: &Arc<Repositories>,
    position: &mut Position,
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
) -> io::Result<std::convert::Infallible> {
    in_time(stream.write_all(&[&[FOLLOW], &position.encode()[..]].concat())).await?;
    loop {
        let next = Position::read(&mut stream).await?;
        let length = stream.read_u32().await? as usize;
        if length > PAGE_BYTES_MAX {
            return Err(violation("length of a page"));
        }
        let mut page = vec![0; length];
        stream.read_exact(&mut page).await?;
        let repositories = Arc::clone(repositories);
        on_disk(move || repositories.merge(serde_json::from_slice::<Vec<Change>>(&page)?)).await?;
        *position = next;
    }
}

impl Position {
    fn encode(&self) -> Vec<u8> {
        [&self.run[..], &self.number.to_be_bytes()].concat()
    }

    async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let mut run = [0; 16];
        stream.read_exact(&mut run).await?;
        Ok(Self { run, number: stream.read_u64().await? })
    }
}
