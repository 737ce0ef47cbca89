//! Offline consistency check (`fsck`) of a whole store: every invariant that the rest of the code relies on.
//!
//! | what | checked against |
//! | --- | --- |
//! | every store record | its checksum, and the set of known keys |
//! | log entries | their signatures, position order, chain links and dependencies |
//! | version vectors | the chain heads in the log |
//! | documents | a replay of their events |
//! | document indexes | the log |
//! | positions | the highest assigned position |
//! | interrupted operations | completed, as the next start would |
//!
//! The store is opened as at a normal start, but through an [`OverlayStore`], so that nothing is changed. The data is
//! read by the same code as in normal operation, and by [`super::scrub`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::ControlFlow;

use crate::document::DocumentState;
use crate::event::ChainId;
use crate::event::record::LogRecord;
use crate::ids::EventId;
use crate::log::LogEntry;
use crate::name::{Document, Scope};
use crate::replica::documents::{DocumentLayer, REBUILDS_PER_SCAN};
use crate::replica::merge::quarantine::LostRange;
use crate::replica::storage::ReplicaStorage;
use crate::replica::storage::entries::NameRange;
use crate::replica::storage::history::LogAccess;
use crate::replica::storage::record_check::id_at;
use crate::replica::{OpenError, Replica, ReplicaConfig};
use crate::store::{OverlayStore, ScanOrder, Store, StoreError, keys, scan_around};

/// Number of log bytes read at a time.
const READ_BYTES: usize = 1 << 20;
/// Maximum number of defects listed. Further ones are only counted.
const FINDINGS_MAX: usize = 1_000;

/// The result of `fsck`: how much was checked, and the defects found.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FsckReport {
    /// Number of store records checked.
    pub records: u64,
    /// Number of scopes checked.
    pub scopes: u64,
    /// Number of events whose bytes and signatures were checked.
    pub events: u64,
    /// Number of documents that were replayed and compared.
    pub documents: u64,
    /// The defects, in the order in which they were found.
    pub findings: Vec<Defect>,
    /// Number of further defects that are not listed.
    pub more: u64,
}

/// A defect that `fsck` found in a store. Its message says how it gets repaired.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Defect {
    /// A store record that fails its checksum or cannot be decoded.
    Damaged {
        /// The record's store key.
        key: Vec<u8>,
    },
    /// A store record whose key this release does not recognise.
    Unknown {
        /// The record's store key.
        key: Vec<u8>,
    },
    /// Events that the store once had and has lost.
    Lost(LostRange),
    /// Quarantined events, which wait for lost events that they depend on.
    SetAside {
        /// The scope of the quarantined events.
        scope: Scope,
        /// Number of quarantined events.
        events: u64,
    },
    /// Events that the version vector includes but the log lacks.
    Missing(LostRange),
    /// A log entry that is invalid or out of order.
    Log {
        /// The scope whose log contains the entry.
        scope: Scope,
        /// Position of the entry.
        position: u64,
        /// What is wrong.
        what: LogFlaw,
    },
    /// A document whose stored state differs from a replay of its events.
    Document {
        /// The affected document.
        document: Document,
    },
}

/// What is wrong with an entry of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFlaw {
    /// The entry cannot be decoded.
    Unreadable,
    /// The entry's position is not after the previous one or was never assigned, or it belongs to another scope.
    Position,
    /// Earlier events of the entry's chain are missing.
    Jump,
    /// The entry does not link to the previous event of its chain.
    Link,
    /// An event in the entry depends on one that does not precede it in the log.
    Dependency,
    /// The entry's chain goes beyond the version vector's head, or ends in a different event.
    Vector,
}

impl Replica {
    /// Checks a scope's whole log, and returns its flaws with their positions.
    ///
    /// Every entry must follow its dependencies, so that a new peer can read the log in one pass, and the chains must
    /// end where the version vector says.
    pub fn log_flaws(&self, scope: &Scope) -> Result<Vec<(u64, LogFlaw)>, StoreError> {
        LogOrderCheck::flaws(self.storage(), scope)
    }
}

impl fmt::Display for LogFlaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unreadable => "cannot be read",
            Self::Position => "is at an invalid position",
            Self::Jump => "follows events of its chain that are missing",
            Self::Link => "is not linked to the event before it",
            Self::Dependency => "depends on an event that does not precede it",
            Self::Vector => "disagrees with the version vector",
        })
    }
}

impl fmt::Display for Defect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let places = |f: &mut fmt::Formatter<'_>, lost: &LostRange| {
            let LostRange { scope, chain, from_seq, to_seq } = lost;
            write!(f, "events {from_seq} to {to_seq} of {} in {scope}, boot {}", chain.author, chain.boot)
        };
        match self {
            Self::Damaged { key } => write!(
                f,
                "record {} cannot be read; its content is rebuilt or fetched from peers at the next start",
                key.escape_ascii()
            ),
            Self::Unknown { key } => {
                write!(f, "record {} has an unknown type; did a newer version write it?", key.escape_ascii())
            }
            Self::Lost(lost) => {
                places(f, lost)?;
                f.write_str(" are lost; a peer that has them restores them, otherwise write them again")
            }
            Self::SetAside { scope, events } => {
                write!(
                    f,
                    "{events} events of {scope} are quarantined until the lost events are restored; no action \
                     is needed"
                )
            }
            Self::Missing(lost) => {
                places(f, lost)?;
                f.write_str(
                    " are not in the store; start the node where it reaches a peer, and it fetches them",
                )
            }
            Self::Log { scope, position, what } => write!(
                f,
                "the entry at position {position} of the log of {scope} {what}; start the node where it \
                 reaches a peer, and if this persists, recreate its store from that peer"
            ),
            Self::Document { document } => {
                write!(f, "{document} differs from a replay of its events; the node rebuilds it when it runs")
            }
        }
    }
}

impl FsckReport {
    fn note(&mut self, finding: Defect) {
        if self.findings.len() < FINDINGS_MAX { self.findings.push(finding) } else { self.more += 1 }
    }

    /// Scrubs a scope, counting its events and reporting a defective document index.
    fn scrub(&mut self, replica: &mut Replica, scope: &Scope) -> Result<(), StoreError> {
        let Some(mut scrub) = replica.begin_scrub(scope) else { return Ok(()) };
        self.events += loop {
            if let Some(found) = replica.scrub_part(&mut scrub, usize::MAX)? {
                break found.events;
            }
        };
        let index = keys::ScopeTable::DocumentIndex.key(scope, &[]);
        let is_of_index =
            |defect: &Defect| matches!(defect, Defect::Damaged { key } if key.starts_with(&index));
        if (scrub.is_index_wrong() || scrub.is_index_unreadable()) && !self.findings.iter().any(is_of_index) {
            self.note(Defect::Damaged { key: index });
        }
        Ok(())
    }

    /// Compares each stored document of a scope with a replay of its events.
    fn compare_documents(&mut self, documents: &DocumentLayer, scope: &Scope) -> Result<(), StoreError> {
        if scope.is_entries() {
            return self.compare_entries(documents, scope);
        }
        let Some(state) = documents.storage.catalog.scope(scope) else { return Ok(()) };
        let listed = state.listed().map(|(document, _)| document);
        let listed: Vec<Document> = listed.filter(|document| !documents.is_outdated(document)).collect();
        for part in listed.chunks(REBUILDS_PER_SCAN) {
            let mut histories =
                documents.storage.read_histories(scope, &part.iter().collect(), LogAccess::FullScan)?;
            for document in part {
                let history = histories.remove(document).unwrap_or_default();
                let events = history.iter().map(|entry| (&*entry.event, entry.effect));
                let executed = DocumentState::rebuild_from(
                    documents.storage.catalog.history_completeness(document),
                    events,
                )
                .ok();
                let held = match recorded(&documents.storage, document) {
                    Ok(held) => held,
                    Err(StoreError::Damaged { .. }) => None,
                    Err(error) => return Err(error),
                };
                self.documents += 1;
                if executed.is_none() || held != executed {
                    self.note(Defect::Document { document: document.clone() });
                }
            }
        }
        Ok(())
    }

    /// Checks that the records of entries include all their events in the log, and equal a replay of those events.
    fn compare_entries(&mut self, documents: &DocumentLayer, scope: &Scope) -> Result<(), StoreError> {
        let held = &documents.storage;
        let (mut wrong, mut after) = (BTreeSet::new(), Some(0));
        while let Some(position) = after {
            let read = held.log.read(scope, position, READ_BYTES)?;
            for entry in &read.entries {
                if let Ok(record) = LogRecord::decode(held.fleet, &entry.bytes) {
                    wrong.extend(held.stale_entries(entry, &record)?);
                }
            }
            after = (!read.end).then_some(read.next);
        }
        let mut outcome = Ok(());
        held.scan_entries(scope, &NameRange::after(None), ScanOrder::Ascending, &mut |document, _| {
            self.documents += 1;
            match documents.is_entry_sound(&document) {
                Ok(true) => {}
                Ok(false) => drop(wrong.insert(document)),
                Err(error) => outcome = Err(error),
            }
            if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        wrong.into_iter().for_each(|document| self.note(Defect::Document { document }));
        outcome
    }
}

/// Checks a whole store for defects without changing it. Takes about 100 µs per event.
pub fn check<S: Store>(store: S, config: ReplicaConfig) -> Result<FsckReport, OpenError> {
    check_boxed(Box::new(store), config)
}

fn check_boxed(store: Box<dyn Store>, config: ReplicaConfig) -> Result<FsckReport, OpenError> {
    let mut checked = FsckReport::default();
    let _all = scan_around(&*store, (vec![], vec![u8::MAX]), ScanOrder::Ascending, &mut |key, value| {
        checked.records += 1;
        if value.is_none() {
            checked.note(Defect::Damaged { key: key.to_vec() });
        } else if !keys::is_known(key) {
            checked.note(Defect::Unknown { key: key.to_vec() });
        }
        ControlFlow::Continue(())
    })?;
    let replica: &mut Replica = &mut Replica::open(OverlayStore::new(store), config)?;
    let mut damaged = replica.damaged_records().to_vec();
    damaged.retain(|key| !checked.findings.contains(&Defect::Damaged { key: key.clone() }));
    damaged.into_iter().for_each(|key| checked.note(Defect::Damaged { key }));
    replica.lost().into_iter().for_each(|lost| checked.note(Defect::Lost(lost)));
    for (scope, events) in replica.set_aside() {
        checked.note(Defect::SetAside { scope, events });
    }
    let listed: BTreeSet<Scope> = replica.scopes().cloned().collect();
    let staged = replica.documents.feed.staged_scopes().clone();
    let mut last = None;
    while let Some(scope) = replica.documents.recover_next_scope(last.as_ref())? {
        let is_behind = replica.documents.feed.staged_scopes().contains(&scope) && !staged.contains(&scope);
        if is_behind || !listed.contains(&scope) {
            checked.note(Defect::Log { scope: scope.clone(), position: 0, what: LogFlaw::Vector });
        }
        last = Some(scope);
    }
    replica.commit()?;
    for scope in replica.scopes().cloned().collect::<Vec<_>>() {
        checked.scopes += 1;
        for (position, what) in replica.log_flaws(&scope)? {
            checked.note(Defect::Log { scope: scope.clone(), position, what });
        }
        checked.compare_documents(&replica.documents, &scope)?;
        checked.scrub(replica, &scope)?;
        for fault in replica.storage().missing.ranges(&scope) {
            let chain = fault.chain;
            let from_seq = fault.from_seq;
            let to_seq = fault.to_seq;
            checked.note(Defect::Missing(LostRange { scope: scope.clone(), chain, from_seq, to_seq }));
        }
    }
    Ok(checked)
}

/// The state of a scan that checks the order and links of a scope's log entries.
#[derive(Default)]
struct LogOrderCheck {
    position: u64,
    seen: BTreeSet<EventId>,
    heads: BTreeMap<ChainId, (u64, Option<EventId>)>,
    /// The last event of each chain that is present in full, not just as an id.
    last_present: BTreeMap<ChainId, (u64, EventId)>,
}

impl LogOrderCheck {
    /// Checks a scope's whole log, and returns its flaws with their positions: see [`Replica::log_flaws`].
    fn flaws(held: &ReplicaStorage, scope: &Scope) -> Result<Vec<(u64, LogFlaw)>, StoreError> {
        let mut followed = Self::default();
        let mut flaws = vec![];
        let mut after = 0;
        loop {
            let read = held.log.read(scope, after, READ_BYTES)?;
            for entry in &read.entries {
                flaws.extend(followed.follow(held, scope, entry).map(|flaw| (entry.last, flaw)));
            }
            after = read.next;
            if read.end {
                break;
            }
        }
        let vector = held.catalog.vector(scope);
        for (chain, (seq, id)) in &followed.last_present {
            let is_so = vector.head(chain).is_some_and(|head| match head.fork_place() {
                Some(_) => true,
                // If the log ends before the vector's head, a scrub reports the missing events.
                None => head.seq > *seq || (head.seq == *seq && *id == head.id),
            });
            if !is_so {
                flaws.push((followed.position, LogFlaw::Vector));
            }
        }
        Ok(flaws)
    }

    fn follow(&mut self, held: &ReplicaStorage, scope: &Scope, entry: &LogEntry) -> Option<LogFlaw> {
        let Ok(record) = LogRecord::decode(held.fleet, &entry.bytes) else {
            return Some(LogFlaw::Unreadable);
        };
        let is_placed = entry.last > self.position && entry.last <= held.log.position();
        self.position = entry.last.max(self.position);
        if !is_placed || record.scope() != scope {
            return Some(LogFlaw::Position);
        }
        if held.catalog.is_fenced(scope, &record.chain()) || record.chain().is_closing() {
            return None;
        }
        let is_forked =
            held.catalog.vector(scope).head(&record.chain()).is_some_and(|head| head.fork_place().is_some());
        let (seq, id) = self.heads.get(&record.chain()).copied().unwrap_or((0, None));
        let mut flaw = match record {
            LogRecord::Fork(_) => return None,
            _ if is_forked => None,
            _ if record.first_seq() > seq + 1 => Some(LogFlaw::Jump),
            _ => id.zip(id_at(&record, seq)).filter(|(held, named)| held != named).map(|_| LogFlaw::Link),
        };
        if record.last().seq > seq {
            let id = id_at(&record, record.last().seq);
            self.heads.insert(record.chain(), (record.last().seq, id));
        }
        let LogRecord::Group(group) = record else { return flaw };
        if let Some(last) = group.events().last() {
            self.last_present.insert(group.chain(), (last.header().author_seq, last.id()));
        }
        self.seen.extend(group.items().iter().map(crate::event::record::group::GroupItem::id));
        // Checkpoints prune history, so only operator-written documents must have all their dependencies.
        let mut kept = group.events().filter(|event| !event.header().document.is_site_written());
        if !held.trims.is_trimmed(scope)
            && kept.any(|event| event.header().dependencies.iter().any(|id| !self.seen.contains(id)))
        {
            flaw = flaw.or(Some(LogFlaw::Dependency));
        }
        flaw
    }
}

/// Returns a document's state from its stored record, or from memory if it is dirty. `None` if the record is stale.
fn recorded(held: &ReplicaStorage, document: &Document) -> Result<Option<DocumentState>, StoreError> {
    if let Some(state) = held.catalog.state(document).filter(|_| held.catalog.is_dirty(document)) {
        return Ok(Some(DocumentState::clone(&state)));
    }
    let version = held.catalog.entry(document).map_or(0, |entry| entry.version);
    let stored = held.stored(document)?.filter(|(stored, _)| *stored >= version);
    Ok(stored.map(|(_, state)| state))
}

#[cfg(test)]
mod tests;
