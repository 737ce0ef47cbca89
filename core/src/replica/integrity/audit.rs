//! Verification (`audit verify`): checks that the stored events are what their authors signed, and that all derived
//! data follows from them.
//!
//! A scrub detects loss, while a verification detects tampering. It reads a scope's log like an untrusting peer, and
//! reports whatever would differ if every record had arrived through [`Replica::merge`] and all derived data were
//! recomputed.
//!
//! 1. Each log entry must be a record of the scope, validly signed, at its own position, and linked to its predecessor.
//!    Each author must have been enrolled by an authorised key. No event may be absent unless a checkpoint compacts it.
//!    The chains must end where the version vector says, and the recorded enrolments and revocations must match the
//!    events.
//! 2. Each document is replayed from its events, a bounded number at a time. Dependencies, Lamport times and
//!    incarnations must be consistent, and the stored state must equal the result.
//!
//! It changes nothing, in order to preserve evidence. [`Replica::examine_part`] is a short step on the writer thread,
//! and the expensive part, [`ScopeVerification::work`], can run on any thread.

mod documents;
mod finding;
#[cfg(test)]
pub(in crate::replica) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use documents::VerificationBatch;

use crate::authority::KeyStatement;
use crate::event::record::LogRecord;
use crate::event::{ChainId, Event};
use crate::ids::FleetId;
use crate::log::LogEntry;
use crate::name::{Kind, Scope};
use crate::replica::Replica;
use crate::replica::documents::DocumentLayer;
use crate::replica::integrity::scrub::Scrub;
use crate::replica::storage::ReplicaStorage;
use crate::replica::storage::record_check::RecordFlaw;
use crate::store::StoreError;

pub use finding::{FindingKind, VerificationFinding};

/// Maximum number of findings listed per scope. Further ones are only counted.
const FINDINGS_MAX: usize = 64;

/// The result of verifying one scope.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerificationReport {
    /// The scope that was verified.
    pub scope: Scope,
    /// How much was checked.
    pub counts: VerificationCounts,
    /// The first 64 inconsistencies that were found.
    pub findings: Vec<VerificationFinding>,
    /// Total number of findings, including those that are not listed.
    pub findings_total: u64,
}

/// How much a verification has checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct VerificationCounts {
    /// Number of log bytes read.
    pub bytes: u64,
    /// Number of log records: groups, gaps, forks and epoch fences.
    pub records: u64,
    /// Number of signatures verified: one per group or epoch fence, two per fork.
    pub signatures: u64,
    /// Number of events checked.
    pub events: u64,
    /// Number of those events that are invalidated, which is not a finding.
    pub void: u64,
    /// Number of chains followed from their first event to their head.
    pub chains: u64,
    /// Number of recorded enrolments and revocations that were compared with their events.
    pub statements: u64,
    /// Number of documents that were replayed and compared.
    pub documents: u64,
    /// Number of documents that could not be compared, because events are missing or they changed during every attempt.
    pub documents_left: u64,
}

/// A verification of one scope in progress.
///
/// The caller alternates [`Replica::examine_part`] and [`ScopeVerification::work`] until the former returns the report.
#[derive(Debug)]
pub struct ScopeVerification {
    fleet: FleetId,
    /// The scrub that follows the chains through the log.
    chains: Scrub,
    phase: VerificationPhase,
    /// Log entries that were read and not checked yet.
    entries: Vec<LogEntry>,
    /// Checked events, with their positions, that have yet to be compared with the known keys.
    events: Vec<(Arc<Event>, u64)>,
    /// Position of the last entry that was read.
    last_position: u64,
    unauthorised_chains: BTreeSet<ChainId>,
    /// Whether the log is damaged or incomplete, so that documents cannot be replayed.
    is_log_damaged: bool,
    /// Recorded enrolments and revocations for which no event has been found yet.
    statements: Vec<KeyStatement>,
    /// Documents that remain to be compared, with the approximate size of their histories.
    documents: BTreeMap<(Kind, String), PendingComparison>,
    /// The documents of the batch that is being compared.
    in_batch: BTreeMap<(Kind, String), PendingComparison>,
    report: VerificationReport,
}

/// The size of a document's history, and how often its comparison was retried because it had changed.
#[derive(Debug, Clone, Copy, Default)]
struct PendingComparison {
    bytes: usize,
    tries: u32,
}

#[derive(Debug)]
enum VerificationPhase {
    /// Reading the log to check the chains. The flag is true once its end is reached.
    Chains(bool),
    /// Reading the log to replay one batch of documents.
    Documents(Box<VerificationBatch>),
    Done,
}

impl Replica {
    /// Starts verifying a scope, without reading anything yet. Returns `None` if the replica does not store the scope.
    pub fn begin_examination(&self, scope: &Scope) -> Option<ScopeVerification> {
        ScopeVerification::begin(self.storage(), scope)
    }

    /// Advances a verification by reading about `bytes_max` bytes of log or comparing a batch of documents.
    ///
    /// Returns the report once it is finished. Starts over if the scope's log has been rewritten meanwhile.
    pub fn examine_part(
        &self,
        examination: &mut ScopeVerification,
        bytes_max: usize,
    ) -> Result<Option<VerificationReport>, StoreError> {
        examination.advance(&self.documents, bytes_max)
    }
}

impl ScopeVerification {
    /// Starts verifying a scope, or returns `None` if it is not stored: see [`Replica::begin_examination`].
    fn begin(held: &ReplicaStorage, scope: &Scope) -> Option<Self> {
        let chains = Scrub::begin(held, scope)?;
        let statements = held.catalog.scope(scope)?.statements.clone();
        let counts =
            VerificationCounts { statements: statements.len() as u64, ..VerificationCounts::default() };
        Some(Self {
            fleet: held.fleet,
            chains,
            phase: VerificationPhase::Chains(false),
            entries: vec![],
            events: vec![],
            last_position: 0,
            unauthorised_chains: BTreeSet::new(),
            is_log_damaged: false,
            statements,
            documents: BTreeMap::new(),
            in_batch: BTreeMap::new(),
            report: VerificationReport { scope: scope.clone(), counts, findings: vec![], findings_total: 0 },
        })
    }

    /// Runs one verification step, and returns the report when finished: see [`Replica::examine_part`].
    fn advance(
        &mut self,
        documents: &DocumentLayer,
        bytes_max: usize,
    ) -> Result<Option<VerificationReport>, StoreError> {
        if !self.chains.is_current(&documents.storage.catalog) {
            match Self::begin(&documents.storage, &self.report.scope) {
                Some(restarted) => *self = restarted,
                // The scope has been evicted.
                None => return Ok(Some(self.report.clone())),
            }
        }
        self.check_authorisation(documents);
        match std::mem::replace(&mut self.phase, VerificationPhase::Done) {
            VerificationPhase::Chains(false) => {
                let end = self.read_chains(documents, bytes_max)?;
                self.phase = VerificationPhase::Chains(end);
            }
            VerificationPhase::Chains(true) => {
                self.conclude_chains(documents);
                self.phase = self.next_batch(documents);
            }
            VerificationPhase::Documents(batch) => {
                self.phase = self.read_batch(documents, batch, bytes_max)?
            }
            VerificationPhase::Done => {}
        }
        let is_done = matches!(self.phase, VerificationPhase::Done);
        Ok(is_done.then(|| self.report.clone()))
    }

    fn read_chains(&mut self, documents: &DocumentLayer, bytes_max: usize) -> Result<bool, StoreError> {
        let until = self.chains.until;
        let read = self.chains.read_log(&documents.storage, bytes_max)?;
        self.report.counts.bytes += read.bytes as u64;
        for _ in &read.unreadable {
            self.note(VerificationFinding::at(FindingKind::Unreadable, Some(read.next)));
        }
        self.entries = read.entries.into_iter().filter(|entry| entry.last <= until).collect();
        Ok(read.end || read.next >= until)
    }

    /// Checks the events read so far against the recorded enrolments and revocations.
    fn check_authorisation(&mut self, documents: &DocumentLayer) {
        for (event, position) in std::mem::take(&mut self.events) {
            let header = event.header();
            self.report.counts.void +=
                u64::from(!documents.storage.authority.effect_of(&event).is_effective());
            let could_write = documents.storage.authority.could_write(&header.chain.author, &header.document);
            if !could_write && self.unauthorised_chains.insert(header.chain) {
                self.note(VerificationFinding::of(FindingKind::Stranger, &event, position));
            }
            for statement in documents.storage.authority.statements(&event) {
                if !documents.storage.authority.knows(&statement) {
                    self.note(VerificationFinding::of(FindingKind::KeysUntold, &event, position));
                }
                if let Some(met) = self.statements.iter().position(|kept| *kept == statement) {
                    self.statements.swap_remove(met);
                }
            }
        }
    }

    /// Reports what only shows at the end of the log: missing events, chains that disagree with the version vector, and
    /// key statements that no event makes.
    fn conclude_chains(&mut self, documents: &DocumentLayer) {
        self.compare_ends();
        for statement in std::mem::take(&mut self.statements) {
            // Events that arrived after the verification began were not read.
            if self.chains.vector.covers(&statement.chain, statement.seq) {
                let mut finding = VerificationFinding::at(FindingKind::KeysInvented, None);
                (finding.chain, finding.seqs) = (Some(statement.chain), Some((statement.seq, statement.seq)));
                self.note(finding);
            }
        }
        for fault in self.chains.conclude() {
            let mut finding = VerificationFinding::at(FindingKind::Missing, None);
            (finding.chain, finding.seqs) = (Some(fault.chain), Some((fault.from_seq, fault.to_seq)));
            self.note(finding);
        }
        if self.is_log_damaged {
            // The documents cannot be rebuilt from the remaining events.
            self.report.counts.documents_left += self.documents.len() as u64;
            self.documents.clear();
            return;
        }
        if self.chains.is_index_wrong() {
            self.note(VerificationFinding::at(FindingKind::Misplaced, None));
        }
        let listed = documents.storage.catalog.scope(&self.report.scope).into_iter();
        for document in listed.flat_map(|state| state.documents.keys()) {
            self.documents.entry((document.kind(), document.name().to_owned())).or_default();
        }
    }

    /// Returns the scope being verified.
    pub fn scope(&self) -> &Scope {
        &self.report.scope
    }

    /// Returns how much has been checked so far.
    pub fn counts(&self) -> VerificationCounts {
        self.report.counts
    }

    /// Does the expensive work on the data read last: verifies signatures and chains, or replays documents. Needs no
    /// replica.
    pub fn work(&mut self) {
        for entry in std::mem::take(&mut self.entries) {
            self.check_entry(&entry);
        }
        if let VerificationPhase::Documents(batch) = &mut self.phase {
            batch.replay();
        }
    }

    fn check_entry(&mut self, entry: &LogEntry) {
        self.report.counts.records += 1;
        let before = std::mem::replace(&mut self.last_position, entry.last);
        let record = match self.chains.follow(self.fleet, entry) {
            Ok(record) => record,
            Err(flaw) => return self.note(VerificationFinding::in_entry(flaw.into(), entry)),
        };
        let signatures = match &record {
            LogRecord::Group(_) | LogRecord::Closing(_) => 1,
            LogRecord::Gap(_) => 0,
            LogRecord::Fork(_) => 2,
        };
        self.report.counts.signatures += signatures;
        // A merged gap spans the positions of the entries that lay between its parts.
        let is_gap = matches!(record, LogRecord::Gap(_));
        let is_fork = matches!(record, LogRecord::Fork(_));
        let is_after = if is_gap { entry.last > before } else { entry.first > before };
        let is_whole = is_fork || record.last().seq == entry.last_seq;
        if *record.scope() != self.report.scope || !is_after || !is_whole {
            return self.note(VerificationFinding::in_entry(FindingKind::Misplaced, entry));
        }
        let LogRecord::Group(group) = record else { return };
        if self.chains.vector.is_closed(&group.chain()) {
            return;
        }
        let bytes = entry.bytes.len() / group.events().count().max(1);
        for event in group.events() {
            let header = event.header();
            self.report.counts.events += 1;
            let key = (header.document.kind(), header.document.name().to_owned());
            self.documents.entry(key).or_default().bytes += bytes;
            self.events.push((Arc::clone(event), entry.position(header.author_seq)));
        }
    }

    /// Reports chains whose log goes beyond the version vector's head or ends in a different event. Shorter ones are
    /// reported as missing elsewhere.
    fn compare_ends(&mut self) {
        let mut wrong = vec![];
        for (chain, seq, id) in self.chains.ends() {
            self.report.counts.chains += 1;
            let head = self.chains.vector.head(&chain);
            let is_forked = head.is_some_and(|head| head.fork_place().is_some());
            let is_beyond = head.is_none_or(|head| seq > head.seq);
            let is_other = head.is_some_and(|head| seq == head.seq && id != Some(head.id));
            if !is_forked && (is_beyond || is_other) {
                let mut finding = VerificationFinding::at(FindingKind::Unlisted, None);
                (finding.chain, finding.seqs) = (Some(chain), Some((seq, seq)));
                wrong.push(finding);
            }
        }
        wrong.into_iter().for_each(|finding| self.note(finding));
    }

    fn note(&mut self, finding: VerificationFinding) {
        self.is_log_damaged |= !matches!(finding.kind, FindingKind::Stranger | FindingKind::KeysUntold);
        self.report.findings_total += 1;
        if self.report.findings.len() < FINDINGS_MAX {
            self.report.findings.push(finding);
        }
    }
}

impl From<RecordFlaw> for FindingKind {
    fn from(flaw: RecordFlaw) -> Self {
        match flaw {
            RecordFlaw::Malformed => Self::Malformed,
            RecordFlaw::Signature => Self::Signature,
            RecordFlaw::Unlinked => Self::Unlinked,
        }
    }
}
