//! The pending writes of one transaction, and their commit on the thread that owns the replica.

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::capability::Capability;
use driftless_core::document::view::FlattenError;
use driftless_core::event::RegisterOperation;
use driftless_core::event::record::group::GROUP_EVENTS_MAX;
use driftless_core::name::Document;
use driftless_core::replica::{CHANGE_BYTES_MAX, CommitId, EntryCommit, EntryWrite, WriteError};

use super::entry::{EntryCodec, EntrySnapshot};
use crate::home::{Home, KeyMapping};
use crate::origin::WriteOrigin;
use crate::value::change::{Nesting, ValueMerge, ValueSlot};
use crate::value::context::{Baseline, ReadOrigin};
use crate::value::counter;
use crate::value::encode::Encoded;
use crate::value::read::MergedValue;
use crate::value::registers::MARKER;
use crate::value::write;
use crate::value::{ROOT, ValueNode};
use crate::{Access, Error};

/// Maximum number of events that one transaction appends to one log.
const APPENDS_MAX: usize = 16_384;

/// The read set and the buffered writes of a transaction.
#[derive(Default)]
pub(crate) struct TransactionDraft {
    pub(crate) entries: BTreeMap<Document, PendingEntry>,
    /// The JSON texts for each log.
    pub(crate) appends: BTreeMap<Document, Vec<String>>,
}

/// An entry within a transaction: its state as read, and its buffered new value.
pub(crate) struct PendingEntry {
    pub(crate) read: EntrySnapshot,
    pub(crate) shown: MergedValue,
    pub(crate) exists: bool,
    pub(crate) value: Option<ValueNode>,
    pub(crate) is_written: bool,
    /// Paths whose conflicts the write resolves even if it leaves their values unchanged.
    pub(crate) confirmed: Vec<String>,
    /// Previous baselines of the merged types that were written, which are restored if the transaction does not commit.
    undo: Vec<(ReadOrigin, Baseline)>,
}

impl PendingEntry {
    pub(crate) fn new(read: EntrySnapshot) -> Self {
        let exists = read.state.is_live();
        let shown = if exists { MergedValue::of(&read.state) } else { MergedValue::default() };
        Self {
            value: shown.root.clone(),
            read,
            shown,
            exists,
            is_written: false,
            confirmed: vec![],
            undo: vec![],
        }
    }

    /// Returns the value after a change by the program, with the new baselines of its merged types.
    pub(crate) fn changed(
        &self,
        codec: &EntryCodec,
        before: Option<&Encoded>,
        after: &Encoded,
    ) -> (ValueNode, Vec<(ReadOrigin, Baseline)>) {
        let mut change = ValueMerge { writer: &codec.writer, ignored: &codec.ignored(), baselines: vec![] };
        let location = codec.location(&self.read);
        let node = change.apply(
            ValueSlot { stored: self.value.as_ref(), before, location, nesting: Nesting::Field },
            after,
        );
        (node, change.baselines)
    }

    pub(crate) fn set(&mut self, (value, baselines): (ValueNode, Vec<(ReadOrigin, Baseline)>)) {
        (self.value, self.exists, self.is_written) = (Some(value), true, true);
        for (source, baseline) in baselines {
            self.undo.push((source.clone(), source.baseline()));
            source.advance(baseline);
        }
    }

    pub(crate) fn delete(&mut self, names: &KeyMapping) -> Result<(), Error> {
        if !self.exists {
            return Err(Error::NotFound(names.key_of(&self.read.document)));
        }
        (self.value, self.exists, self.is_written) = (None, false, true);
        Ok(())
    }

    fn operations(&self) -> Result<Vec<RegisterOperation>, FlattenError> {
        match &self.value {
            _ if !self.is_written => Ok(vec![]),
            Some(value) => write::operations(&self.read.state, &self.shown, value, &self.confirmed),
            None if self.read.state.is_live() || !self.confirmed.is_empty() => {
                Ok(write::deletion(&self.read.state))
            }
            None => Ok(vec![]),
        }
    }
}

impl Drop for PendingEntry {
    fn drop(&mut self) {
        self.undo.drain(..).rev().for_each(|(source, baseline)| source.advance(baseline));
    }
}

/// What a commit does if some replica cannot order concurrent transactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WithoutOrder {
    /// It is refused if it writes fields of several entries that could conflict.
    Refuse,
    /// Each entry chooses its own winner.
    Commit,
}

impl TransactionDraft {
    /// Returns whether nothing that the transaction has read has changed since.
    pub(crate) fn is_current(&self, home: &dyn Home) -> Result<bool, Error> {
        for (document, pending) in &self.entries {
            if home.replica().entry(document)?.map_or(0, |entry| entry.version) != pending.read.position {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Stages the writes. Returns `None` if they change nothing.
    pub(crate) fn commit(
        mut self,
        home: &mut dyn Home,
        names: &KeyMapping,
        origin: WriteOrigin,
        without_order: WithoutOrder,
    ) -> Result<Option<CommitId>, Error> {
        let writes = self.writes()?;
        let scopes: BTreeSet<_> = writes.iter().map(|write| write.document.owner()).collect();
        if scopes.len() > 1 {
            return Err(too_large(format!("{} spaces", scopes.len())));
        }
        if writes.len() > GROUP_EVENTS_MAX {
            return Err(too_large(format!("{} writes", writes.len())));
        }
        if self.entries.values().any(|pending| pending.is_written) || !self.appends.is_empty() {
            home.prepare()?;
        }
        let stores = if writes.len() > 1 { home.lacking(Capability::Transactions) } else { vec![] };
        let is_ordered = stores.is_empty();
        if !is_ordered
            && without_order == WithoutOrder::Refuse
            && writes.iter().filter(|it| may_conflict(it)).count() > 1
        {
            return Err(Error::Unsupported { capability: Capability::Transactions.name(), stores });
        }
        let (WriteOrigin { by, reason, time_ms }, is_single) = (origin, writes.len() == 1);
        let staged =
            home.replica_mut().commit_entries(EntryCommit { writes, by, reason, time_ms, is_ordered });
        let commit = staged.map_err(|error| match error {
            WriteError::TooLarge { what, limit, found }
                if !is_single && [CHANGE_BYTES_MAX, GROUP_EVENTS_MAX].contains(&limit) =>
            {
                too_large(format!("{found} {what}"))
            }
            error => write_error(names, error),
        })?;
        self.entries.values_mut().for_each(|pending| pending.undo.clear());
        Ok(commit)
    }

    fn writes(&self) -> Result<Vec<EntryWrite>, Error> {
        let mut writes = vec![];
        for (document, pending) in &self.entries {
            let operations = pending.operations().map_err(WriteError::from)?;
            writes.extend(
                (!operations.is_empty()).then(|| EntryWrite { document: document.clone(), operations }),
            );
        }
        for (document, events) in &self.appends {
            if events.len() > APPENDS_MAX {
                return Err(too_large(format!(
                    "{} events for one log, of at most {APPENDS_MAX}",
                    events.len()
                )));
            }
            let operations =
                events.iter().zip(0..).map(|(json, index)| RegisterOperation::append(index, json)).collect();
            writes.push(EntryWrite { document: document.clone(), operations });
        }
        Ok(writes)
    }
}

/// Returns whether a write does more than append to a log or add to counters.
fn may_conflict(write: &EntryWrite) -> bool {
    write.operations.iter().any(|operation| match operation {
        RegisterOperation::Put { path, value } => {
            let is_total = path.rsplit('/').next().is_some_and(counter::is_total);
            !(is_total || (**value == *MARKER && path.starts_with(ROOT)))
        }
        RegisterOperation::Delete { .. } => true,
        RegisterOperation::Unknown { .. } => false,
    })
}

fn too_large(found: String) -> Error {
    Error::Group { writes_max: GROUP_EVENTS_MAX, bytes_max: CHANGE_BYTES_MAX, found }
}

/// Converts an error of the replica to the program's terms.
pub(crate) fn write_error(names: &KeyMapping, error: WriteError) -> Error {
    match error {
        WriteError::NotFound(document) => Error::NotFound(names.key_of(&document)),
        WriteError::Forbidden(document) if names.readable.is_some() => {
            Error::Forbidden { space: document.owner().unwrap_or_default().to_owned(), access: Access::Write }
        }
        error => error.into(),
    }
}
