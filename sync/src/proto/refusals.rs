//! Bounded in-memory log of the events and sessions that this node refused, for operators.
//!
//! Rows are kept per peer, so a flooding peer evicts only its own. A repeated refusal increments a counter instead of
//! adding a row. The log influences no decision and is not persisted: after a restart, a peer that still misbehaves
//! gets new rows.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use driftless_core::ids::Author;
use driftless_core::name::{Document, Scope};
use driftless_core::replica::{RefusalReason, RejectedEvent};

use super::interest::PeerInfo;
use super::reason::{Reason, Violation};

#[doc(hidden)]
pub use crate::compat::proto_refusals::*;

/// Maximum number of rows over all peers.
const ROWS_MAX: usize = 512;
/// Maximum number of rows per peer.
const ROWS_PER_PEER_MAX: usize = 32;
/// Maximum length of a row's message, in bytes. Names have lower limits of their own.
const MESSAGE_BYTES_MAX: usize = 512;

/// Category of a refusal, used as a label in tables and metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum RefusedFor {
    /// The author may not write the event. This and the next four refer to one event: see [`RefusalReason`].
    NotAllowed,
    Fork,
    Unlinked,
    Lamport,
    Incarnation,
    /// A signature does not match its claimed author. This and the next four refer to a frame, and end its session.
    Signature,
    /// The bytes do not decode as a frame or event.
    Malformed,
    /// The frame refers to a scope that the session does not share.
    Outside,
    /// The peer did not supply the predecessors of its events.
    Unanswered,
    /// Any other protocol violation.
    Protocol,
    /// The nodes share no version or lack a capability. This and the remaining categories refer to a session.
    Versions,
    /// The peer belongs to another fleet.
    Fleet,
    /// An interest that the peer's certificate does not allow.
    Interest,
    /// The peer's key or its enrolling hub was revoked, or its site was decommissioned.
    Revoked,
    /// A site's node exceeded its write quota.
    Allowance,
}

/// The claimed author of refused events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClaimedAuthor {
    /// The author's key.
    pub author: Author,
    /// Whether a valid signature proves the authorship. Otherwise it is only the peer's claim.
    pub is_proven: bool,
}

/// One row of the refusal log, which aggregates identical refusals from one peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefusalRow {
    /// Time of the first occurrence, on the engine's clock.
    pub first_ms: u64,
    /// Time of the last occurrence, on the engine's clock.
    pub last_ms: u64,
    /// Number of occurrences.
    pub times: u64,
    /// The peer that was refused or sent the refused data.
    pub peer: PeerInfo,
    /// Claimed author of the refused events, if any.
    pub author: Option<ClaimedAuthor>,
    /// The affected scope, if any.
    pub scope: Option<Scope>,
    /// The affected document, if any.
    pub document: Option<Document>,
    /// Category of the refusal.
    pub reason: RefusedFor,
    /// Human-readable reason of the last occurrence.
    pub message: String,
}

/// The most recent refusals of each peer, and total counts by category.
#[derive(Debug, Default)]
pub struct RefusedLog {
    /// Rows by peer key, newest last.
    rows: BTreeMap<Author, VecDeque<RefusalRow>>,
    count: usize,
    totals: BTreeMap<RefusedFor, u64>,
    unlisted: u64,
}

/// The fields that make two refusals from one peer count as the same row.
struct RefusalKey {
    author: Option<ClaimedAuthor>,
    scope: Option<Scope>,
    document: Option<Document>,
    reason: RefusedFor,
}

impl RefusedLog {
    /// Returns all rows, newest first.
    pub fn rows(&self) -> Vec<&RefusalRow> {
        let mut rows: Vec<&RefusalRow> = self.rows.values().flatten().collect();
        rows.sort_by_key(|row| Reverse(row.last_ms));
        rows
    }

    /// Returns the number of refusals in each category since the engine was created.
    pub fn totals(&self) -> impl Iterator<Item = (RefusedFor, u64)> {
        RefusedFor::ALL.into_iter().map(|reason| (reason, self.totals.get(&reason).copied().unwrap_or(0)))
    }

    /// Returns the number of refusals in rows that were evicted.
    pub fn unlisted(&self) -> u64 {
        self.unlisted
    }

    /// Records an event that the replica refused.
    pub(super) fn record_event(&mut self, now_ms: u64, peer: &PeerInfo, refusal: &RejectedEvent) {
        let subject = RefusalKey {
            author: Some(ClaimedAuthor { author: refusal.chain.author, is_proven: true }),
            scope: Some(refusal.scope.clone()),
            document: refusal.document.clone(),
            reason: refusal.reason.into(),
        };
        self.record(now_ms, peer, subject, &refusal.reason.to_string());
    }

    /// Records the end of a session, if the peer's behaviour or identity caused it.
    pub(super) fn record_session_end(&mut self, now_ms: u64, peer: &PeerInfo, reason: &Reason) {
        if let Some(subject) = RefusalKey::of(reason) {
            self.record(now_ms, peer, subject, &reason.to_string());
        }
    }

    fn record(&mut self, now_ms: u64, peer: &PeerInfo, subject: RefusalKey, message: &str) {
        *self.totals.entry(subject.reason).or_default() += 1;
        let message = clipped(message);
        let key = peer.key;
        let rows = self.rows.entry(key).or_default();
        if let Some(mut row) = rows.iter().position(|row| subject.matches(row)).and_then(|at| rows.remove(at))
        {
            row.times += 1;
            (row.last_ms, row.message) = (now_ms, message);
            rows.push_back(row);
            return;
        }
        let RefusalKey { author, scope, document, reason } = subject;
        let first_ms = now_ms;
        let last_ms = now_ms;
        let peer = peer.clone();
        let times = 1;
        rows.push_back(RefusalRow {
            first_ms,
            last_ms,
            times,
            peer,
            author,
            scope,
            document,
            reason,
            message,
        });
        self.count += 1;
        let is_full = rows.len() > ROWS_PER_PEER_MAX;
        let shortened = if is_full { Some(key) } else { self.fullest().filter(|_| self.count > ROWS_MAX) };
        if let Some(key) = shortened {
            self.drop_oldest(&key);
        }
    }

    /// Returns the peer with the most rows. Ties go to the peer with the oldest row.
    fn fullest(&self) -> Option<Author> {
        let weight = |rows: &VecDeque<RefusalRow>| (rows.len(), Reverse(rows.front().map(|row| row.last_ms)));
        self.rows.iter().max_by_key(|(_, rows)| weight(rows)).map(|(key, _)| *key)
    }

    fn drop_oldest(&mut self, key: &Author) {
        let Some(rows) = self.rows.get_mut(key) else { return };
        if let Some(row) = rows.pop_front() {
            self.unlisted += row.times;
            self.count -= 1;
        }
        if rows.is_empty() {
            self.rows.remove(key);
        }
    }
}

impl RefusalKey {
    /// Classifies the reason why a session ended. Returns `None` if the peer is not at fault.
    fn of(reason: &Reason) -> Option<Self> {
        let mut author = None;
        let mut about = None;
        let reason = match reason {
            Reason::Violation(violation) => match violation {
                Violation::Signature { author: claimed, scope } => {
                    author = Some(ClaimedAuthor { author: *claimed, is_proven: false });
                    about.clone_from(scope);
                    RefusedFor::Signature
                }
                Violation::Malformed(_) | Violation::Events(_) => RefusedFor::Malformed,
                Violation::Scope(scope) => {
                    about = Some(scope.clone());
                    RefusedFor::Outside
                }
                Violation::Unanswered(scope) => {
                    about = Some(scope.clone());
                    RefusedFor::Unanswered
                }
                Violation::Order { .. }
                | Violation::Turn(_)
                | Violation::Ack(_)
                | Violation::Digests { .. }
                | Violation::Limit { .. } => RefusedFor::Protocol,
            },
            Reason::Versions { .. } | Reason::Capability { .. } => RefusedFor::Versions,
            Reason::Fleet => RefusedFor::Fleet,
            Reason::Interest { .. } => RefusedFor::Interest,
            Reason::Revoked | Reason::Unvouched | Reason::Decommissioned => RefusedFor::Revoked,
            Reason::Allowance { .. } => RefusedFor::Allowance,
            Reason::Greeting { .. }
            | Reason::Stalled { .. }
            | Reason::Replaced
            | Reason::Moved
            | Reason::Cut
            | Reason::Full { .. }
            | Reason::NoRoom
            | Reason::Stopping
            | Reason::Peer(_) => return None,
        };
        Some(Self { author, scope: about, document: None, reason })
    }

    fn matches(&self, row: &RefusalRow) -> bool {
        let Self { author, scope, document, reason } = self;
        (row.reason, &row.author, &row.scope, &row.document) == (*reason, author, scope, document)
    }
}

impl RefusedFor {
    /// Every reason.
    pub const ALL: [Self; 15] = [
        Self::NotAllowed,
        Self::Fork,
        Self::Unlinked,
        Self::Lamport,
        Self::Incarnation,
        Self::Signature,
        Self::Malformed,
        Self::Outside,
        Self::Unanswered,
        Self::Protocol,
        Self::Versions,
        Self::Fleet,
        Self::Interest,
        Self::Revoked,
        Self::Allowance,
    ];

    /// Returns the category's label for tables and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::NotAllowed => "NotAllowed",
            Self::Fork => "Fork",
            Self::Unlinked => "Unlinked",
            Self::Lamport => "Lamport",
            Self::Incarnation => "Incarnation",
            Self::Signature => "Signature",
            Self::Malformed => "Malformed",
            Self::Outside => "Outside",
            Self::Unanswered => "Unanswered",
            Self::Protocol => "Protocol",
            Self::Versions => "Versions",
            Self::Fleet => "Fleet",
            Self::Interest => "Interest",
            Self::Revoked => "Revoked",
            Self::Allowance => "Allowance",
        }
    }
}

impl From<RefusalReason> for RefusedFor {
    fn from(reason: RefusalReason) -> Self {
        match reason {
            RefusalReason::NotAllowed => Self::NotAllowed,
            RefusalReason::Fork => Self::Fork,
            RefusalReason::Unlinked => Self::Unlinked,
            RefusalReason::Lamport => Self::Lamport,
            RefusalReason::Incarnation => Self::Incarnation,
        }
    }
}

fn clipped(message: &str) -> String {
    let ends = (0..=MESSAGE_BYTES_MAX.min(message.len())).rev();
    let end = ends.into_iter().find(|end| message.is_char_boundary(*end)).unwrap_or(0);
    message[..end].to_owned()
}

#[cfg(test)]
mod tests {
    use driftless_core::testing;

    use super::*;
    use crate::proto::PeerKind;

    fn peer(number: u16) -> PeerInfo {
        let kind = PeerKind::Site { namespace: "acme".into(), site: format!("s{number}"), node: "n1".into() };
        PeerInfo { key: testing::author(number), kind, dialled: false }
    }

    fn outside(site: usize) -> Reason {
        Violation::Scope(Scope::site("acme", &format!("t{site}"))).into()
    }

    #[test]
    fn flooding_peer_does_not_evict_rows_of_other_peers() {
        let mut log = RefusedLog::default();
        log.record_session_end(1, &peer(1), &outside(0));
        for number in 0..100_000 {
            log.record_session_end(2 + number as u64, &peer(2), &outside(number));
        }
        let rows = log.rows();
        assert_eq!(rows.len(), 1 + ROWS_PER_PEER_MAX);
        assert_eq!((rows[0].last_ms, rows[0].times), (100_001, 1), "the newest first");
        assert_eq!(rows.last().map(|row| (row.first_ms, row.peer.key)), Some((1, testing::author(1))));
        assert_eq!(log.unlisted(), 100_000 - ROWS_PER_PEER_MAX as u64);
        let outside = log.totals().find(|(reason, _)| *reason == RefusedFor::Outside);
        assert_eq!(outside, Some((RefusedFor::Outside, 100_001)));
    }

    #[test]
    fn repeated_refusals_are_counted_and_those_without_a_fault_of_the_peer_are_not_listed() {
        let mut log = RefusedLog::default();
        for now_ms in 1..=1_000 {
            log.record_session_end(now_ms, &peer(1), &Reason::Revoked);
            log.record_session_end(now_ms, &peer(1), &Reason::Stopping);
            log.record_session_end(now_ms, &peer(1), &Reason::Peer("the peer said: x".to_owned()));
        }
        let rows = log.rows();
        assert_eq!(rows.len(), 1);
        assert_eq!((rows[0].first_ms, rows[0].last_ms, rows[0].times), (1, 1_000, 1_000));
        assert_eq!(log.totals().map(|(_, times)| times).sum::<u64>(), 1_000);
    }

    #[test]
    fn total_rows_and_message_length_are_bounded() {
        let mut log = RefusedLog::default();
        for number in 0..600 {
            log.record_session_end(u64::from(number), &peer(number), &outside(1));
            let long = Violation::Events("ä".repeat(100_000));
            log.record_session_end(u64::from(number), &peer(number), &long.into());
        }
        assert_eq!(log.rows().len(), ROWS_MAX);
        assert!(log.rows().iter().all(|row| row.message.len() <= MESSAGE_BYTES_MAX));
        assert_eq!(log.rows()[0].peer.key, testing::author(599));
        assert_eq!(log.unlisted(), 1_200 - ROWS_MAX as u64);
    }
}
