//! What hubs ask each other about events, and what they answer.

#[cfg(test)]
pub(in crate::proto) mod tests;
pub(in crate::proto) mod wire;

use driftless_core::event::ChainId;
use driftless_core::ids::Author;
use driftless_core::name::Scope;

use crate::proto::interest::PeerKind;

/// Most events that one inquiry is about.
pub const PLACES_MAX: usize = 256;

/// Most peers, or sites, that one answer lists.
pub const ANSWER_ENTRIES_MAX: usize = 2_048;

/// What a hub asks another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Question {
    /// How one event stands with the nodes of one site, or of every site.
    Deliveries {
        /// The event.
        place: EventPlace,
        /// Namespace and name.
        site: Option<(String, String)>,
        /// Only peers with a key after this one.
        after: Author,
    },
    /// Which sites hold which of some events.
    Reach {
        /// The events, at most [`PLACES_MAX`].
        places: Vec<EventPlace>,
        /// Only sites after this namespace and name.
        after: (String, String),
    },
}

/// What the other hub says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// To [`Question::Deliveries`]: peers by key.
    Deliveries {
        /// At most [`ANSWER_ENTRIES_MAX`].
        peers: Vec<PeerDelivery>,
        /// Whether there are more after the last one.
        more: bool,
    },
    /// To [`Question::Reach`]: sites by namespace and name.
    Reach {
        /// At most [`ANSWER_ENTRIES_MAX`].
        sites: Vec<SiteReach>,
        /// Whether there are more after the last one.
        more: bool,
    },
    /// The hub was asked more often than `INQUIRIES_PER_MINUTE`.
    Busy,
}

/// Which of the events that were asked about one site wants and holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SiteReach {
    /// Namespace and name.
    pub site: (String, String),
    /// Whether a session with a node of the site is open.
    pub connected: bool,
    /// By event, in the order of the question: whether the site wants it and may hold it.
    pub wants: Bits,
    /// By event: whether it is durable there. With several nodes connected: at each that wants it.
    pub holds: Bits,
}

/// One bit for each event of a question, lowest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Bits([u8; PLACES_MAX / 8]);

impl Bits {
    /// Whether a bit is set; none is beyond [`PLACES_MAX`].
    pub fn get(&self, at: usize) -> bool {
        self.0.get(at / 8).is_some_and(|byte| byte & (1 << (at % 8)) != 0)
    }

    /// Sets a bit, or clears it.
    ///
    /// # Panics
    /// Beyond [`PLACES_MAX`].
    pub fn set(&mut self, at: usize, value: bool) {
        let bit = 1 << (at % 8);
        if value { self.0[at / 8] |= bit } else { self.0[at / 8] &= !bit }
    }

    /// The bits that are set in either.
    #[must_use]
    pub fn union(mut self, other: &Self) -> Self {
        self.0.iter_mut().zip(other.0).for_each(|(byte, other)| *byte |= other);
        self
    }

    fn any(&self) -> bool {
        self.0.iter().any(|byte| *byte != 0)
    }
}

impl Question {
    /// What to ask next, if an answer says that there is more.
    pub fn next(&self, answer: &Answer) -> Option<Self> {
        match (self, answer) {
            (Self::Deliveries { place, site, .. }, Answer::Deliveries { peers, more: true }) => {
                let after = peers.last()?.key;
                Some(Self::Deliveries { place: place.clone(), site: site.clone(), after })
            }
            (Self::Reach { places, .. }, Answer::Reach { sites, more: true }) => {
                let after = sites.last()?.site.clone();
                Some(Self::Reach { places: places.clone(), after })
            }
            _ => None,
        }
    }

    pub(in crate::proto) fn places(&self) -> usize {
        match self {
            Self::Deliveries { .. } => 1,
            Self::Reach { places, .. } => places.len(),
        }
    }
}

/// Which event: its place in a chain. No index by id is needed to find it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct EventPlace {
    /// The scope of its document.
    pub scope: Scope,
    /// Its author and that author's boot.
    pub chain: ChainId,
    /// Its place in the chain, from 1.
    pub seq: u64,
}

/// Where one event is on its way to one peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Delivery {
    /// The peer has acknowledged that it is durable there.
    Durable,
    /// Sent, and not acknowledged yet.
    InFlight,
    /// Behind others, the link or the peer being slower than what is written.
    Waiting {
        /// Events of the scope that the peer lacks: up to this one where `bytes` is given, else all.
        events: u64,
        /// Bytes of their records; not counted where many peers are asked about.
        bytes: Option<u64>,
    },
    /// The node that answers does not hold the event itself.
    NotHere,
    /// The peer is not connected.
    NotConnected {
        /// For how long, in milliseconds.
        for_ms: u64,
        /// Why the last session ended.
        reason: String,
    },
    /// The peer does not want the scope, or may not hold it.
    OutsideInterest,
    /// The peer has not greeted, or its part of the scope is not known yet.
    Comparing,
}

/// How one event stands with one peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerDelivery {
    /// The peer's key.
    pub key: Author,
    /// Who it is.
    pub peer: PeerKind,
    /// Whether a session is open.
    pub connected: bool,
    /// Whether an operator has cut this link at the node that answers, or a cut at either end closed the last session.
    pub cut: bool,
    /// How long ago the peer last acknowledged something or, if it has not, the session began, in
    /// milliseconds: what is durable there was so by then.
    pub heard_ms: u64,
    /// Where the event is.
    pub delivery: Delivery,
}

/// How far behind a peer is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Events that it lacks.
    pub events: u64,
    /// Bytes of their records, as they are signed and stored.
    pub bytes: u64,
    /// When the oldest of them was written, by its author's clock, in milliseconds since 1970.
    pub oldest_ms: Option<u64>,
    /// Whether it is more than that: `BACKLOG_BYTES_MAX` ended the count.
    pub more: bool,
}
