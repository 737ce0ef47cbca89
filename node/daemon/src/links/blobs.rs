//! The streams of blobs on a link: one in each direction, beside the session's stream and below it in priority.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::num::NonZeroU64;

use driftless_content::transfer::{self, Client};
use driftless_core::name::Scope;
use driftless_sync::proto::{PeerKind, SessionId};
use quinn::{Connection, ConnectionError, RecvStream, SendStream};
use tokio::io::Join;
use tokio::sync::{Semaphore, oneshot, watch};

use crate::Runtime;

/// Most nodes of sites that fetch at a time. Each may take 300 KiB of memory. Others come back later.
const SITES_SERVED_MAX: usize = 1_024;

/// Both directions of a stream.
pub(crate) type Stream = Join<RecvStream, SendStream>;

/// The links of a node that carry blobs.
#[derive(Debug)]
pub(crate) struct BlobLinks {
    /// The links over which this node may fetch. A hub fetches from no site.
    pub(crate) sources: watch::Sender<BTreeMap<SessionId, Link>>,
    places: Semaphore,
    rate_limit: Option<NonZeroU64>,
}

/// A link to a peer that serves blobs.
#[derive(Debug, Clone)]
pub(crate) struct Link {
    pub(crate) peer: PeerKind,
    pub(crate) connection: Connection,
}

/// A link among the sources, until this value is dropped.
struct Listed<'a>(&'a BlobLinks, SessionId);

/// The peer of a link, as a client of this node.
struct Served<'a>(&'a Link, Option<NonZeroU64>);

impl BlobLinks {
    pub(crate) fn new(rate_limit: Option<NonZeroU64>) -> Self {
        Self { sources: watch::Sender::default(), places: Semaphore::new(SITES_SERVED_MAX), rate_limit }
    }
}

impl Link {
    /// Opens a stream to fetch over.
    pub(crate) async fn open(&self) -> Result<Stream, ConnectionError> {
        self.connection.open_bi().await.map(lowest)
    }
}

/// Serves blobs on a link from the moment at which the peer's greeting offers them. The session drops this future.
pub(super) async fn carry(
    runtime: &Runtime,
    session: SessionId,
    link: Link,
    offered: oneshot::Receiver<()>,
) -> Infallible {
    if offered.await.is_ok() {
        let links = runtime.blob_links();
        link.connection.set_max_concurrent_bi_streams(2u32.into());
        let _listed = (link.peer.is_hub() || !runtime.identity().is_hub()).then(|| {
            links.sources.send_modify(|sources| drop(sources.insert(session, link.clone())));
            Listed(links, session)
        });
        while let Ok(stream) = link.connection.accept_bi().await {
            // The box keeps the task of an idle link small.
            if let Err(error) = Box::pin(serve(runtime, &link, lowest(stream))).await {
                tracing::debug!(peer = %link.peer, %error, "a transfer of blobs ended");
            }
        }
    }
    std::future::pending().await
}

async fn serve(runtime: &Runtime, link: &Link, stream: Stream) -> std::io::Result<()> {
    let links = runtime.blob_links();
    let place = links.places.try_acquire();
    if place.is_err() && !link.peer.is_hub() {
        return transfer::refuse(stream).await;
    }
    transfer::serve(runtime.content(), &Served(link, links.rate_limit), stream).await
}

fn lowest((send, receive): (SendStream, RecvStream)) -> Stream {
    // A stream that is closed already fails at its first use.
    let _ = send.set_priority(i32::MIN);
    tokio::io::join(receive, send)
}

impl Client for Served<'_> {
    fn may_hold(&self, namespace: &str) -> bool {
        // A peer may hold the catalog of a namespace whole or not at all, like its profiles.
        self.0.peer.may_hold(&Scope::profiles(namespace))
    }

    fn rate_limit(&self) -> Option<u64> {
        self.1.map(NonZeroU64::get)
    }

    fn sent_bytes(&self) -> u64 {
        self.0.connection.stats().udp_tx.bytes
    }

    fn now_ms(&self) -> u64 {
        driftless_fleet::clock::now_ms()
    }
}

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.0.sources.send_modify(|sources| drop(sources.remove(&self.1)));
    }
}
