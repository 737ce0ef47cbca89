//! The dialling side of QUIC: a link that reconnects by itself, and reports its state.

use std::cell::Cell;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use driftless_core::ids::Author;

use super::{QuicRuntime, dial, failed, sync_connection};
use crate::space::receipt::{poll, poll_async};
use crate::{Error, Receipt, Store};

/// Initial and maximum backoff between two connection attempts.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(30));

impl Store {
    /// Keeps this store in sync with the one that serves at an address, until the link is dropped.
    ///
    /// The call returns at once, and the link reconnects whenever its connection ends.
    pub fn connect(&self, address: impl ToSocketAddrs) -> Result<Link, Error> {
        self.member()?;
        let addresses: Vec<SocketAddr> = address.to_socket_addrs().map_err(failed)?.collect();
        if addresses.is_empty() {
            return Err(Error::Exchange("the address names no host".to_owned()));
        }
        let any = if addresses.iter().all(SocketAddr::is_ipv4) { "0.0.0.0:0" } else { "[::]:0" };
        let shared = Arc::new(SharedLinkState {
            store: self.clone(),
            network: QuicRuntime::start(any, quinn::EndpointConfig::default(), None)?,
            is_over: AtomicBool::new(false),
            status: Mutex::new(StoreLinkStatus { state: LinkState::Connecting, peer: None }),
        });
        let running = shared.clone();
        Ok(Link { shared, thread: Some(thread::spawn(move || running.run(&addresses))) })
    }
}

/// A persistent connection to another store, which reconnects automatically: see [`Store::connect`]. Dropping it ends
/// the connection.
pub struct Link {
    shared: Arc<SharedLinkState>,
    thread: Option<JoinHandle<()>>,
}

/// The state of a [`Link`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum LinkState {
    /// The first attempt to connect is in progress.
    Connecting,
    /// Both stores have authenticated. A peer that goes silent is noticed after 15 seconds.
    Connected,
    /// The last connection ended or could not be made, for this reason. The link keeps trying.
    Disconnected(String),
}

impl Link {
    /// Returns the state of the connection. [`Link::wait_for`] tells whether writes have arrived.
    pub fn state(&self) -> LinkState {
        self.shared.status().state.clone()
    }

    /// Returns why there is no connection, or `None` while there is one.
    pub fn problem(&self) -> Option<String> {
        match self.state() {
            LinkState::Connecting => Some("the other store has not answered yet".to_owned()),
            LinkState::Connected => None,
            LinkState::Disconnected(reason) => Some(reason),
        }
    }

    /// Waits until the other store has acknowledged that the writes of a receipt are on its disk.
    ///
    /// Fails with [`Error::Unacknowledged`] after the timeout.
    pub fn wait_for(&self, receipt: &Receipt, timeout: Duration) -> Result<(), Error> {
        poll(timeout, || self.shared.is_acknowledged(receipt))
    }

    /// Does what [`Link::wait_for`] does without blocking.
    pub async fn wait_for_async(&self, receipt: &Receipt, timeout: Duration) -> Result<(), Error> {
        let (shared, receipt) = (self.shared.clone(), receipt.clone());
        poll_async(timeout, move || shared.is_acknowledged(&receipt)).await
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.shared.is_over.store(true, Ordering::Relaxed);
        self.shared.network.close();
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            // A panic on that thread has been printed, and the link ends in any case.
            let _ = thread.join();
        }
    }
}

/// State shared by a link and its thread.
struct SharedLinkState {
    store: Store,
    network: QuicRuntime,
    is_over: AtomicBool,
    status: Mutex<StoreLinkStatus>,
}

struct StoreLinkStatus {
    state: LinkState,
    /// The store that authenticated last.
    peer: Option<Author>,
}

impl SharedLinkState {
    /// Connects to the addresses in round-robin order, until the link is dropped.
    fn run(&self, addresses: &[SocketAddr]) {
        let mut pause = BACKOFF.0;
        for address in addresses.iter().cycle().take_while(|_| !self.is_over.load(Ordering::Relaxed)) {
            let is_authenticated = Cell::new(false);
            let greeted = |peer| {
                is_authenticated.set(true);
                *self.status() = StoreLinkStatus { state: LinkState::Connected, peer: Some(peer) };
            };
            let dialled = self.network.handle().block_on(dial(&self.network.endpoint, *address));
            let outcome = dialled.and_then(|(connection, streams)| {
                sync_connection(&self.store, &connection, &self.network, streams, greeted)
            });
            let reason =
                outcome.map_or_else(|error| error.to_string(), |()| "the other side has ended it".to_owned());
            self.status().state = LinkState::Disconnected(reason);
            // Back off exponentially while the handshake keeps failing.
            pause = if is_authenticated.get() { BACKOFF.0 } else { (pause * 2).min(BACKOFF.1) };
            thread::park_timeout(pause);
        }
    }

    fn is_acknowledged(&self, receipt: &Receipt) -> Result<bool, Error> {
        let (Some(peer), commits) = (self.status().peer, receipt.0.clone()) else { return Ok(false) };
        let member = self.store.member()?;
        Ok(member
            .read(move |member| commits.iter().all(|commit| member.holders(commit).any(|it| it == peer)))?)
    }

    fn status(&self) -> MutexGuard<'_, StoreLinkStatus> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
