//! A UDP relay between one edge and its hub. It counts the bytes that a link would carry, and can simulate a limited
//! rate, latency and packet loss.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use driftless_core::testing::random::Random;

/// Size of the IPv4 and UDP headers, counted for every datagram.
const HEADER_BYTES: u64 = 28;
/// Maximum queueing delay. Datagrams that would wait longer are dropped, as by a modem with a full buffer.
const QUEUE_DELAY_MAX: Duration = Duration::from_secs(1);

/// Bandwidth and one-way latency of a simulated link, the same in both directions.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LinkShape {
    pub(crate) kbit_per_second: u64,
    pub(crate) latency: Duration,
}

/// Traffic that has passed through the relay.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RelayTraffic {
    /// Bytes to the hub, including headers.
    pub(crate) up: u64,
    /// Bytes to the edge, including headers.
    pub(crate) down: u64,
    /// Datagrams in both directions.
    pub(crate) datagrams: u64,
    /// Datagrams dropped in either direction because the queue was full. They are not included in the other counts.
    pub(crate) dropped: u64,
}

impl RelayTraffic {
    /// Returns the traffic since `earlier`.
    pub(crate) fn since(self, earlier: Self) -> Self {
        Self {
            up: self.up - earlier.up,
            down: self.down - earlier.down,
            datagrams: self.datagrams - earlier.datagrams,
            dropped: self.dropped - earlier.dropped,
        }
    }

    /// Returns the bytes in both directions, without the headers of IP and UDP.
    pub(crate) fn payload(self) -> u64 {
        self.bytes() - HEADER_BYTES * self.datagrams
    }

    /// Returns the bytes in both directions.
    pub(crate) fn bytes(self) -> u64 {
        self.up + self.down
    }
}

/// A UDP relay between an edge and a hub. Its threads run until the process exits.
#[derive(Debug)]
pub(crate) struct Relay {
    address: SocketAddr,
    counters: Arc<RelayCounters>,
}

#[derive(Debug, Default)]
struct RelayCounters {
    up: AtomicU64,
    down: AtomicU64,
    datagrams: AtomicU64,
    dropped: AtomicU64,
    loss_per_mille: AtomicU64,
    /// The edge's current address, and the time of its first datagram. A restarted edge replaces the entry.
    edge: Mutex<Option<(SocketAddr, Instant)>>,
}

impl RelayCounters {
    fn edge(&self) -> Option<(SocketAddr, Instant)> {
        *self.edge.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn sends_from(&self, sender: SocketAddr) {
        let mut edge = self.edge.lock().unwrap_or_else(PoisonError::into_inner);
        if edge.is_none_or(|(address, _)| address != sender) {
            *edge = Some((sender, Instant::now()));
        }
    }
}

impl Relay {
    /// Opens a relay to `hub` with no rate limit or latency.
    pub(crate) fn open(hub: SocketAddr) -> anyhow::Result<Self> {
        Self::over(hub, None)
    }

    /// Opens a relay to `hub` that simulates `link`, if one is given.
    pub(crate) fn over(hub: SocketAddr, link: Option<LinkShape>) -> anyhow::Result<Self> {
        let to_edge = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
        let to_hub = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
        to_hub.connect(hub)?;
        let address = to_edge.local_addr()?;
        let counters = Arc::new(RelayCounters::default());
        let up = RelayDirection { from: to_edge.try_clone()?, to: to_hub.try_clone()?, is_up: true };
        let down = RelayDirection { from: to_hub, to: to_edge, is_up: false };
        for (name, way) in [("relay-up", up), ("relay-down", down)] {
            let counters = Arc::clone(&counters);
            thread::Builder::new().name(name.to_owned()).spawn(move || way.forward(link, &counters))?;
        }
        Ok(Self { address, counters })
    }

    /// Returns the address that an edge dials.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sets the random packet loss in each direction, per 1,000 datagrams. Lost datagrams are still counted as traffic.
    pub(crate) fn set_loss(&self, per_mille: u64) {
        self.counters.loss_per_mille.store(per_mille, Ordering::Relaxed);
    }

    /// Returns the time of the first datagram from the edge's current address.
    pub(crate) fn dialled_at(&self) -> Option<Instant> {
        self.counters.edge().map(|(_, since)| since)
    }

    /// Returns the traffic since the relay was opened.
    pub(crate) fn traffic(&self) -> RelayTraffic {
        let of = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let RelayCounters { up, down, datagrams, dropped, .. } = &*self.counters;
        RelayTraffic { up: of(up), down: of(down), datagrams: of(datagrams), dropped: of(dropped) }
    }
}

/// The sockets for one direction of a relay.
struct RelayDirection {
    from: UdpSocket,
    to: UdpSocket,
    is_up: bool,
}

impl RelayDirection {
    /// Forwards datagrams until the process exits. A simulated link serialises them at its rate, and delivers each
    /// after its latency.
    fn forward(self, link: Option<LinkShape>, counters: &Arc<RelayCounters>) {
        let mut buffer = vec![0; 65_536];
        let delayed = link.map(|_| self.delayed(Arc::clone(counters)));
        let mut free_at = Instant::now();
        let mut random = Random::new(self.is_up.into());
        loop {
            let Ok((bytes, sender)) = self.from.recv_from(&mut buffer) else { continue };
            if self.is_up {
                counters.sends_from(sender);
            }
            let on_wire = bytes as u64 + HEADER_BYTES;
            let now = Instant::now();
            free_at = free_at.max(now);
            if free_at - now > QUEUE_DELAY_MAX {
                counters.dropped.fetch_add(1, Ordering::Relaxed);
                continue;
            }
            let way = if self.is_up { &counters.up } else { &counters.down };
            way.fetch_add(on_wire, Ordering::Relaxed);
            counters.datagrams.fetch_add(1, Ordering::Relaxed);
            match (link, &delayed) {
                _ if random.chance(counters.loss_per_mille.load(Ordering::Relaxed)) => {}
                (Some(link), Some(delayed)) => {
                    free_at += Duration::from_micros(on_wire * 8_000 / link.kbit_per_second);
                    let _ = delayed.send((free_at + link.latency, buffer[..bytes].to_vec()));
                }
                _ => send(&self.to, self.is_up, &buffer[..bytes], counters),
            }
        }
    }

    /// Starts a thread that sends each datagram at its due time.
    fn delayed(&self, counters: Arc<RelayCounters>) -> mpsc::Sender<(Instant, Vec<u8>)> {
        let (queue, queued) = mpsc::channel::<(Instant, Vec<u8>)>();
        let to = self.to.try_clone().expect("a socket can be cloned");
        let is_up = self.is_up;
        thread::spawn(move || {
            for (at, datagram) in queued {
                thread::sleep(at.saturating_duration_since(Instant::now()));
                send(&to, is_up, &datagram, &counters);
            }
        });
        queue
    }
}

/// Sends a datagram, ignoring errors: it is then lost as on any link, and QUIC retransmits.
fn send(to: &UdpSocket, is_up: bool, datagram: &[u8], counters: &RelayCounters) {
    let _ = match (is_up, counters.edge()) {
        (true, _) => to.send(datagram),
        (false, Some((edge, _))) => to.send_to(datagram, edge),
        (false, None) => return,
    };
}
