//! Lists and resolves conflicts: fields to which concurrent writes gave different values.

use std::collections::BTreeSet;
use std::time::SystemTime;

use driftless_core::document::{DELETED_PATH, DocumentState, Origin as EventOrigin, Stamp};
use driftless_core::event::{Event, RegisterOperation};
use driftless_core::json::pointer;
use driftless_core::name::Document;
use driftless_core::replica::{EntryCommit, EntryWrite, HistoryEntry, Replica, state_from};
use pollster::block_on;
use serde_json::Value;

use super::fields::{counter_key, field_keys, field_name};
use super::time_at;
use crate::home::Home;
use crate::origin::WriteOrigin;
use crate::store::CallMode;
use crate::store::draft::{PendingEntry, TransactionDraft, WithoutOrder, write_error};
use crate::store::entry::{EntryCodec, EntrySnapshot, sides, state_after};
use crate::value::read::{Loser, MergedValue, PathConflict};
use crate::value::{ROOT, ValueNode};
use crate::{Error, Store};

/// Path prefix of the registers that store an entry's labels.
const LABELS: &str = "/metadata/";

/// A field, or a whole entry, for which concurrent writes have different values.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Conflict {
    /// The entry.
    pub key: String,
    /// The field, with dots between the names of nested ones. It is empty for the whole entry.
    pub field: String,
    /// The winning value, which all stores show, and its writer.
    pub shown: Side,
    /// The values that lost.
    pub others: Vec<Side>,
    path: String,
}

/// One of the values in a conflict.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Side {
    /// The value, or `None` if this side removed the field or deleted the entry.
    pub value: Option<Value>,
    /// The store, user or program that wrote.
    pub by: String,
    /// The writer's reason.
    pub reason: String,
    /// The time by the writer's clock.
    pub time: SystemTime,
    /// Whether a trim has dropped the value that this side edited, so that `value` contains at most parts of it.
    pub is_partial: bool,
    stamp: Stamp,
    stored: Option<ValueNode>,
}

impl Store {
    /// Returns the conflicts of the entries whose keys begin with a prefix.
    ///
    /// Every store shows the same winner for each. A conflict is resolved by [`Store::settle`] or by a change of its
    /// field.
    pub fn conflicts(&self, prefix: &str) -> Result<Vec<Conflict>, Error> {
        block_on(self.conflicts_in(CallMode::Blocking, prefix))
    }

    /// Resolves a conflict by giving its field the value of one side, which may restore a deleted entry.
    ///
    /// Fails with [`Error::StaleConflict`] if the field has been written since the conflict was listed, and with
    /// [`Error::PartialSide`] for a side that [is partial](Side::is_partial).
    pub fn settle(&self, conflict: &Conflict, side: &Side, reason: &str) -> Result<(), Error> {
        block_on(self.resolve_in(CallMode::Blocking, conflict, side, reason))
    }

    pub(crate) async fn conflicts_in(&self, mode: CallMode, prefix: &str) -> Result<Vec<Conflict>, Error> {
        self.names().check_readable(prefix)?;
        let (codec, prefix) = (self.codec().clone(), format!("{}{prefix}", self.names().prefix));
        let conflicts = self.read_in(mode, move |home| {
            let mut documents = home.replica().conflicted_entries(&codec.names.namespace, &prefix)?;
            documents
                .extend(codec.invalid_merges().keys().filter(|it| it.name().starts_with(&prefix)).cloned());
            documents.sort_unstable();
            documents.dedup();
            let mut conflicts = vec![];
            for document in documents {
                conflicts.extend(ConflictFinder::new(home.replica(), &codec, document)?.conflicts()?);
            }
            Ok(conflicts)
        });
        conflicts.await
    }

    pub(crate) async fn resolve_in(
        &self,
        mode: CallMode,
        conflict: &Conflict,
        side: &Side,
        reason: &str,
    ) -> Result<(), Error> {
        let (codec, document) = (self.codec().clone(), self.names().document(&conflict.key)?);
        let (conflict, stamp, origin) = (conflict.clone(), side.stamp, self.origin(reason));
        let settled = self.write_in(mode, move |home| {
            let stale = || Error::StaleConflict(conflict.key.clone());
            let mut finder = ConflictFinder::new(home.replica(), &codec, document)?;
            let is_same = |now: &Conflict| now.path == conflict.path && now.stamps().eq(conflict.stamps());
            let now = finder.conflicts()?.into_iter().find(is_same).ok_or_else(stale)?;
            let side = [&now.shown]
                .into_iter()
                .chain(&now.others)
                .find(|side| side.stamp == stamp)
                .ok_or_else(stale)?;
            if side.is_partial {
                return Err(Error::PartialSide(conflict.key.clone()));
            }
            let mut pending = PendingEntry::new(finder.entry);
            if now.path.starts_with(LABELS) {
                return resolve_label(
                    home,
                    &codec,
                    pending.read.document.clone(),
                    (now.path.clone(), side),
                    origin,
                );
            }
            let keys = field_keys(&now.path).unwrap_or_default();
            let root = pending.value.take().unwrap_or(ValueNode::NULL);
            pending.value = root.with(&keys, side.stored.clone());
            (pending.is_written, pending.confirmed) = (true, vec![now.path.clone()]);
            let mut draft = TransactionDraft::default();
            draft.entries.insert(pending.read.document.clone(), pending);
            draft.commit(home, &codec.names, origin, WithoutOrder::Commit).map(drop)
        });
        settled.await
    }
}

fn resolve_label(
    home: &mut dyn Home,
    codec: &EntryCodec,
    document: Document,
    (path, side): (String, &Side),
    WriteOrigin { by, reason, time_ms }: WriteOrigin,
) -> Result<(), Error> {
    let operation = match &side.stored {
        Some(label) => RegisterOperation::Put { path, value: label.to_json().into() },
        None => RegisterOperation::Delete { path },
    };
    home.prepare()?;
    let writes = vec![EntryWrite { document, operations: vec![operation] }];
    let commit =
        home.replica_mut().commit_entries(EntryCommit { writes, by, reason, time_ms, is_ordered: false });
    commit.map(drop).map_err(|error| write_error(&codec.names, error))
}

impl Conflict {
    fn stamps(&self) -> impl Iterator<Item = Stamp> {
        [&self.shown].into_iter().chain(&self.others).map(|side| side.stamp)
    }
}

/// Returns the origin of the last write in an earlier incarnation that was concurrent with the entry's deletion.
fn unseen_edit(history: &[HistoryEntry], incarnation: u32) -> Option<EventOrigin> {
    let state = state_from(history, &|row| row.event.header().incarnation <= incarnation).ok()??.state;
    let values = state.registers().filter(|(path, _)| *path != DELETED_PATH).flat_map(|(_, values)| values);
    state.origin(&values.map(|value| value.stamp).max()?.id).cloned()
}

/// Finds the conflicts of one entry. It reads the history only for sides whose value is not fully in the registers.
struct ConflictFinder<'a> {
    replica: &'a Replica,
    codec: &'a EntryCodec,
    entry: EntrySnapshot,
    history: Option<Vec<HistoryEntry>>,
    /// The edits whose whole value the history no longer has.
    partial: Vec<Stamp>,
    /// Snapshots that replace a trimmed edit, each with that edit's origin.
    trimmed: Vec<(Stamp, EventOrigin)>,
}

impl<'a> ConflictFinder<'a> {
    fn new(replica: &'a Replica, codec: &'a EntryCodec, document: Document) -> Result<Self, Error> {
        let entry = EntrySnapshot::load(replica, document)?;
        Ok(Self { replica, codec, entry, history: None, partial: vec![], trimmed: vec![] })
    }

    fn conflicts(&mut self) -> Result<Vec<Conflict>, Error> {
        let state = self.entry.state.clone();
        if let Some(deletion) = state.values(DELETED_PATH).first() {
            let edits =
                state.registers().filter(|(path, _)| *path != DELETED_PATH).flat_map(|(_, values)| values);
            let edited = self.edited(&edits.map(|stamped| stamped.stamp).collect(), &[])?;
            return Ok(Vec::from_iter(
                edited.map(|side| self.conflict(ROOT, (deletion.stamp, None), vec![side])),
            ));
        }
        let shown = MergedValue::of(&state);
        let mut conflicts = Vec::from_iter(self.invalid_merge(shown.root.as_ref())?);
        if conflicts.is_empty() {
            conflicts.extend(self.edits_of_predecessor(shown.root.as_ref())?);
            for contest in &shown.conflicts {
                conflicts.push(self.contested(contest, shown.root.as_ref())?);
            }
        }
        for lost in state.conflicts().into_iter().filter(|lost| lost.path.starts_with(LABELS)) {
            let value = |it: &driftless_core::document::Stamped| {
                (it.stamp, Some(ValueNode::parse(it.value.as_bytes())))
            };
            let others =
                lost.losers.iter().map(value).chain(lost.removals.iter().map(|stamp| (*stamp, None)));
            conflicts.push(self.conflict(&lost.path, value(&lost.winner), others.collect()));
        }
        Ok(conflicts)
    }

    /// Returns the conflict between whole values that a read has recorded: see [`Store::checked_value`].
    fn invalid_merge(&mut self, merged: Option<&ValueNode>) -> Result<Option<Conflict>, Error> {
        let (document, state) = (&self.entry.document, self.entry.state.clone());
        let mut invalid = self.codec.invalid_merges();
        if invalid.get(document).is_none_or(|heads| heads != state.heads()) {
            invalid.remove(document);
            return Ok(None);
        }
        drop(invalid);
        let mut sides =
            sides(self.history()?, &state, merged).into_iter().map(|(stamp, node)| (stamp, Some(node)));
        Ok(sides.next().map(|shown| self.conflict(ROOT, shown, sides.collect())))
    }

    /// Returns the conflict between a recreated entry and edits of its previous incarnation that were concurrent with
    /// the deletion.
    fn edits_of_predecessor(&mut self, merged: Option<&ValueNode>) -> Result<Option<Conflict>, Error> {
        let state = self.entry.state.clone();
        if state.incarnation() < 2 || state.heads().len() < 2 {
            return Ok(None);
        }
        let heads = self
            .history()?
            .iter()
            .filter(|row| row.effect.is_effective() && state.heads().contains(&row.event.id()));
        let (earlier, present): (Vec<_>, Vec<_>) =
            heads.map(|row| &row.event).partition(|event| event.header().incarnation < state.incarnation());
        let deletes =
            |event: &Event| event.operations().iter().any(|operation| operation.path() == DELETED_PATH);
        let (snapshots, writes): (Vec<_>, Vec<_>) =
            earlier.into_iter().cloned().partition(|it| it.is_snapshot());
        let mut edits: BTreeSet<Stamp> =
            writes.iter().filter(|it| !deletes(it)).map(|it| Stamp::of(it)).collect();
        let shown = present.into_iter().map(|event| Stamp::of(event)).max();
        for snapshot in snapshots {
            if let Some(origin) = unseen_edit(self.history()?, snapshot.header().incarnation) {
                edits.insert(Stamp::of(&snapshot));
                self.trimmed.push((Stamp::of(&snapshot), origin));
            }
        }
        // The registers have nothing of the previous incarnation, so they cannot substitute for trimmed history.
        let edited = self.edited(&edits, &[])?;
        let sides =
            shown.zip(edited.map(|(stamp, node)| (stamp, node.filter(|_| !self.partial.contains(&stamp)))));
        Ok(sides.map(|(shown, edited)| self.conflict(ROOT, (shown, merged.cloned()), vec![edited])))
    }

    fn contested(&mut self, contest: &PathConflict, root: Option<&ValueNode>) -> Result<Conflict, Error> {
        let keys = field_keys(&contest.path).unwrap_or_default();
        let mut others = vec![];
        let mut edits = BTreeSet::new();
        for (stamp, loser) in &contest.losers {
            match loser {
                Loser::Value(node) => others.push((*stamp, Some(node.clone()))),
                Loser::Removal => others.push((*stamp, None)),
                Loser::Edit => drop(edits.insert(*stamp)),
            }
        }
        others.extend(self.edited(&edits, &keys)?);
        let shown = root.and_then(|root| root.at(&keys)).cloned();
        let mut conflict = self.conflict(&contest.path, (contest.winner, shown), others);
        // The offset of a counter means nothing by itself, so each side shows the value that it gives the counter.
        if let Some(((field, _), root)) = counter_key(&contest.path).zip(root) {
            conflict.field = field;
            for side in conflict.others.iter_mut().chain([&mut conflict.shown]) {
                let root = root.with(&keys, side.stored.clone());
                side.value = root.and_then(|root| root.at(&keys[..keys.len() - 1]).map(ValueNode::plain));
            }
        }
        Ok(conflict)
    }

    /// Combines edits into one side of a conflict: the latest one's stamp, and their merged value at a path.
    ///
    /// If a trim has removed their history, the side is partial.
    fn edited(
        &mut self,
        edits: &BTreeSet<Stamp>,
        keys: &[String],
    ) -> Result<Option<(Stamp, Option<ValueNode>)>, Error> {
        let Some(latest) = edits.last().copied() else { return Ok(None) };
        let state = self.entry.state.clone();
        let history = self.history()?;
        // A large write ends with the last of its continuations.
        let writes = history.chunk_by(|_, next| next.event.continues_write());
        let writes = writes.filter(|write| write.iter().any(|row| edits.contains(&Stamp::of(&row.event))));
        let ends: Vec<_> = writes.map(|write| write[write.len() - 1].event.id()).collect();
        let past = state_after(history, &ends).ok().filter(DocumentState::is_live);
        self.partial.extend(past.is_none().then_some(latest));
        Ok(Some((
            latest,
            MergedValue::of(past.as_ref().unwrap_or(&state)).root.and_then(|root| root.at(keys).cloned()),
        )))
    }

    fn history(&mut self) -> Result<&[HistoryEntry], Error> {
        Ok(match &mut self.history {
            Some(history) => history,
            none => none.insert(self.replica.history(&self.entry.document)?),
        })
    }

    fn conflict(
        &self,
        path: &str,
        shown: (Stamp, Option<ValueNode>),
        others: Vec<(Stamp, Option<ValueNode>)>,
    ) -> Conflict {
        let side = |(stamp, stored): (Stamp, Option<ValueNode>)| {
            let (by, reason, time_ms) = self.origin(stamp).unwrap_or_default();
            Side {
                value: stored.as_ref().map(ValueNode::plain),
                by,
                reason,
                time: time_at(time_ms),
                is_partial: self.partial.contains(&stamp),
                stamp,
                stored,
            }
        };
        Conflict {
            key: self.codec.names.key_of(&self.entry.document),
            field: field_name(path).unwrap_or_else(|| Vec::from_iter(pointer::keys(path)).join(".")),
            shown: side(shown),
            others: others.into_iter().map(side).collect(),
            path: path.to_owned(),
        }
    }

    fn origin(&self, stamp: Stamp) -> Option<(String, String, u64)> {
        let trimmed = self.trimmed.iter().find(|(snapshot, _)| *snapshot == stamp).map(|(_, origin)| origin);
        let origin = trimmed.or_else(|| self.entry.state.origin(&stamp.id));
        origin.map(|it| (it.by.to_string(), it.reason.to_string(), it.time_ms)).or_else(|| {
            let header = self.history.iter().flatten().find(|row| row.event.id() == stamp.id)?.event.header();
            Some((header.by.clone(), header.reason.clone(), header.time_ms))
        })
    }
}
