//! The inconsistencies that a verification reports.

use std::fmt;

use crate::event::{ChainId, Event};
use crate::log::LogEntry;
use crate::name::Document;

/// An inconsistency that a verification found, which indicates tampering or corruption.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerificationFinding {
    /// What is wrong.
    pub kind: FindingKind,
    /// The affected chain, if any. Its author is the record's claimed author, not whoever tampered with it.
    pub chain: Option<ChainId>,
    /// First and last affected sequence number in the chain.
    pub seqs: Option<(u64, u64)>,
    /// The affected position in this replica's log, if any.
    pub position: Option<u64>,
    /// The affected document, if any.
    pub document: Option<Document>,
}

/// The kind of inconsistency that a verification found in the stored data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FindingKind {
    /// A segment of the log cannot be read.
    Unreadable,
    /// A log entry cannot be decoded as a record.
    Malformed,
    /// A record's signature does not match its content.
    Signature,
    /// A record does not link to the previous event of its chain.
    Unlinked,
    /// A record belongs to another scope, its log positions are invalid, or the document index misstates them.
    Misplaced,
    /// Events of a chain are neither stored nor compacted into a checkpoint.
    Missing,
    /// A chain's last event in the log disagrees with the version vector.
    Unlisted,
    /// An event's author was never enrolled with permission to write it. Reported once per chain.
    Stranger,
    /// An event makes an enrolment or revocation that the replica has not recorded.
    KeysUntold,
    /// The replica has recorded an enrolment or revocation that no event makes.
    KeysInvented,
    /// An event's dependencies, Lamport time or incarnation are inconsistent with earlier events.
    Causes,
    /// A document's stored state differs from a replay of its events.
    Document,
}

impl FindingKind {
    /// Returns the stable, machine-readable name of this kind of finding.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unreadable => "Unreadable",
            Self::Malformed => "Malformed",
            Self::Signature => "BadSignature",
            Self::Unlinked => "Unlinked",
            Self::Misplaced => "Misplaced",
            Self::Missing => "Missing",
            Self::Unlisted => "Unlisted",
            Self::Stranger => "Stranger",
            Self::KeysUntold => "KeysUntold",
            Self::KeysInvented => "KeysInvented",
            Self::Causes => "Causes",
            Self::Document => "Document",
        }
    }
}

impl fmt::Display for FindingKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unreadable => "a part of the log cannot be read",
            Self::Malformed => "an entry of the log cannot be decoded",
            Self::Signature => "these bytes are not what their author signed",
            Self::Unlinked => "this record does not link to the previous event of its chain",
            Self::Misplaced => "a record is of another scope, at an invalid log position, or indexed wrongly",
            Self::Missing => "events are missing, and no checkpoint replaces them",
            Self::Unlisted => "the chain's last event disagrees with the node's version vector",
            Self::Stranger => "the author of this event was never enrolled with permission to write it",
            Self::KeysUntold => "the node has not recorded the enrolment or revocation in this event",
            Self::KeysInvented => "the node has recorded an enrolment or revocation that no event makes",
            Self::Causes => {
                "the event's dependencies, Lamport time or incarnation are inconsistent with earlier events"
            }
            Self::Document => "the stored state of this document differs from a replay of its events",
        })
    }
}

impl VerificationFinding {
    pub(in crate::replica) fn at(kind: FindingKind, position: Option<u64>) -> Self {
        Self { kind, chain: None, seqs: None, position, document: None }
    }

    pub(super) fn in_entry(kind: FindingKind, entry: &LogEntry) -> Self {
        let chain = Some(entry.chain);
        let seqs = Some((entry.first_seq, entry.last_seq));
        Self { kind, chain, seqs, position: Some(entry.last), document: None }
    }

    pub(in crate::replica) fn of(kind: FindingKind, event: &Event, position: u64) -> Self {
        let header = event.header();
        let seqs = Some((header.author_seq, header.author_seq));
        let document = Some(header.document.clone());
        Self { kind, chain: Some(header.chain), seqs, position: Some(position), document }
    }
}
