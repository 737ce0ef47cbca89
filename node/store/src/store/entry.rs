//! An entry as it was read from the replica, and its conversion to the program's type.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};

use driftless_core::document::{DocumentState, Stamp};
use driftless_core::ids::EventId;
use driftless_core::name::Document;
use driftless_core::replica::{HistoryEntry, PastError, Replica, StoredEntry, state_from};
use serde::de::DeserializeOwned;

use super::CallMode;
use crate::home::KeyMapping;
use crate::merged::position;
use crate::value::ValueNode;
use crate::value::change::IgnoredFields;
use crate::value::context::Location;
use crate::value::decode::decode;
use crate::value::read::MergedValue;
use crate::{Error, Store};

/// Maximum number of ignored fields, and of invalid merges, that a store tracks. Further ones are not recorded.
const REMEMBERED_MAX: usize = 16_384;

/// The version of an entry, for [`Transaction::expect`](crate::Transaction::expect).
///
/// It changes with every write, and is equal at all stores that have the same writes of the entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Version(u64);

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for Version {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let parsed = u64::from_str_radix(text, 16).ok().filter(|_| text.len() == 16);
        parsed
            .map(Self)
            .ok_or_else(|| Error::Parse { text: text.chars().take(80).collect(), expected: "version" })
    }
}

/// The registers of an entry at one moment. They are empty if the entry never existed.
#[derive(Debug, Clone)]
pub(crate) struct EntrySnapshot {
    pub(crate) document: Document,
    /// The position in the replica's log at which the entry last changed, or 0.
    pub(crate) position: u64,
    pub(crate) state: Arc<DocumentState>,
}

impl EntrySnapshot {
    pub(crate) fn load(replica: &Replica, document: Document) -> Result<Self, Error> {
        Ok(match replica.entry(&document)? {
            Some(stored) => Self::of((document, stored)),
            None => Self { document, position: 0, state: Arc::default() },
        })
    }

    pub(crate) fn of((document, stored): (Document, StoredEntry)) -> Self {
        Self { document, position: stored.version, state: stored.state }
    }

    /// Returns the version, or `None` if the entry does not exist.
    pub(crate) fn version(&self) -> Option<Version> {
        let digest =
            |digest: u64, head: &EventId| digest ^ u64::from_be_bytes(std::array::from_fn(|at| head.0[at]));
        self.state.is_live().then(|| Version(self.state.heads().iter().fold(0, digest)))
    }
}

/// Converts between entries and the program's values, for as long as a store is open.
#[derive(Debug)]
pub(crate) struct EntryCodec {
    pub(crate) names: KeyMapping,
    /// Unique name under which this store adds to counters and edits texts until it is closed.
    pub(crate) writer: String,
    tag: [u8; position::TAG],
    fleet: Location,
    ignored: RwLock<IgnoredFields>,
    /// Entries whose merged value was found to be invalid, each with the heads that it had.
    invalid_merges: Mutex<BTreeMap<Document, Vec<EventId>>>,
}

impl EntryCodec {
    pub(crate) fn new(names: KeyMapping, writer: String, fleet: &[u8]) -> Self {
        let tag = position::tag();
        let tag = std::array::from_fn(|at| tag.as_bytes()[at]);
        let fleet = Location::root(fleet).child(&names.namespace);
        Self { names, writer, tag, fleet, ignored: RwLock::default(), invalid_merges: Mutex::default() }
    }

    pub(crate) fn location(&self, entry: &EntrySnapshot) -> Location {
        self.location_of(&entry.document, entry.state.incarnation())
    }

    pub(crate) fn location_of(&self, document: &Document, incarnation: u32) -> Location {
        self.fleet.child(document.name()).child(incarnation.to_be_bytes())
    }

    pub(crate) fn ignored(&self) -> RwLockReadGuard<'_, IgnoredFields> {
        self.ignored.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn invalid_merges(&self) -> MutexGuard<'_, BTreeMap<Document, Vec<EventId>>> {
        self.invalid_merges.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Deserializes a value of an entry, and remembers the fields that the type ignores so that a `put` keeps them.
    pub(crate) fn decode<T: DeserializeOwned>(
        &self,
        document: &Document,
        node: Option<&ValueNode>,
        location: Location,
    ) -> Result<T, Error> {
        let decoded = decode(node, location, self.tag);
        let decoded = decoded.map_err(|source| Error::Decode { key: self.names.key_of(document), source })?;
        if !decoded.ignored.iter().all(|field| self.ignored().contains(field)) {
            let mut ignored = self.ignored.write().unwrap_or_else(PoisonError::into_inner);
            let capacity = REMEMBERED_MAX.saturating_sub(ignored.len());
            ignored.extend(decoded.ignored.into_iter().take(capacity));
        }
        Ok(decoded.value)
    }
}

impl Store {
    /// Limits the memory in which `get` keeps the values that it has read, 64 MiB by default, and empties it.
    ///
    /// An entry takes about the size of its key and its JSON, plus 100 bytes. The store of a site has no such cache.
    pub fn set_cache_limit(&self, bytes: usize) {
        if let Some(own) = &self.shared.standalone {
            own.cache.set_limit(bytes);
        }
    }

    /// Returns the value of an entry, from the cache if it is there.
    pub(crate) async fn get_in<T: DeserializeOwned>(
        &self,
        mode: CallMode,
        document: Document,
    ) -> Result<Option<T>, Error> {
        let (codec, cache) = (self.codec(), self.shared.standalone.as_ref().map(|own| &own.cache));
        if let Some((incarnation, node)) = cache.and_then(|cache| cache.get(&document)) {
            // A value of another type, or an invalid merge, needs the entry's registers.
            if let Ok(value) =
                codec.decode(&document, node.as_ref(), codec.location_of(&document, incarnation))
            {
                return Ok(Some(value));
            }
        }
        let cache = cache.cloned();
        let live = self.read_in(mode, move |home| {
            let entry = EntrySnapshot::load(home.replica(), document)?;
            Ok(entry.state.is_live().then(|| {
                let merged = (entry.state.incarnation(), MergedValue::of(&entry.state).root);
                cache.inspect(|cache| cache.insert(entry.document.name(), &merged));
                (entry, merged.1)
            }))
        });
        live.await?.map(|(entry, node)| Ok(self.checked_value(&entry, node.as_ref())?.0)).transpose()
    }

    /// Returns the value of an entry, or `None` if it does not exist.
    pub(crate) fn value<T: DeserializeOwned>(&self, entry: &EntrySnapshot) -> Result<Option<T>, Error> {
        entry.state.is_live().then(|| self.live_value(entry)).transpose()
    }

    pub(crate) fn live_value<T: DeserializeOwned>(&self, entry: &EntrySnapshot) -> Result<T, Error> {
        Ok(self.checked_value(entry, MergedValue::of(&entry.state).root.as_ref())?.0)
    }

    /// Deserializes the merged value of an entry.
    ///
    /// A type can have invariants that the store cannot see. If the value of each concurrent side meets them and only
    /// their merge does not, this returns the latest side instead, with its node, and records a conflict.
    pub(crate) fn checked_value<T: DeserializeOwned>(
        &self,
        entry: &EntrySnapshot,
        merged: Option<&ValueNode>,
    ) -> Result<(T, Option<ValueNode>), Error> {
        let (codec, document) = (self.codec(), &entry.document);
        let decode = |node: Option<&ValueNode>| codec.decode::<T>(document, node, codec.location(entry));
        let error = match decode(merged) {
            Ok(value) => return Ok((value, None)),
            Err(error) if entry.state.heads().len() < 2 => return Err(error),
            Err(error) => error,
        };
        let of = document.clone();
        let history = self.read(move |home| home.replica().history(&of))??;
        let sides = sides(&history, &entry.state, merged);
        let Some((_, latest)) = sides.first() else { return Err(error) };
        if sides.iter().any(|(_, side)| decode(Some(side)).is_err()) {
            return Err(error);
        }
        let mut invalid = codec.invalid_merges();
        if invalid.len() < REMEMBERED_MAX {
            invalid.insert(document.clone(), entry.state.heads().to_vec());
        }
        Ok((decode(Some(latest))?, Some(latest.clone())))
    }
}

/// Returns the value at each head of an entry, the latest first, with the merged counters, sets, lists and texts.
pub(crate) fn sides(
    history: &[HistoryEntry],
    state: &DocumentState,
    merged: Option<&ValueNode>,
) -> Vec<(Stamp, ValueNode)> {
    let heads =
        history.iter().filter(|row| state.heads().contains(&row.event.id()) && row.effect.is_effective());
    let side = |row: &HistoryEntry| {
        let past = state_after(history, &[row.event.id()]).ok()?;
        let node = MergedValue::of(&past)
            .root
            .filter(|_| past.is_live() && past.incarnation() == state.incarnation())?;
        Some((Stamp::of(&row.event), with_merged_types(node, merged)))
    };
    let mut sides: Vec<_> = heads.filter_map(side).collect();
    sides.sort_by_key(|(stamp, _)| std::cmp::Reverse(state.precedence(*stamp)));
    sides
}

/// Returns the state of an entry after only these events and their causal ancestors.
pub(crate) fn state_after(history: &[HistoryEntry], events: &[EventId]) -> Result<DocumentState, PastError> {
    let mut wanted = BTreeSet::from_iter(events.iter().copied());
    // The history is in causal order, so each event is met before its dependencies.
    for row in history.iter().rev() {
        if wanted.contains(&row.event.id()) {
            wanted.extend(&row.event.header().dependencies);
        }
    }
    Ok(state_from(history, &|row| wanted.contains(&row.event.id()))?
        .map(|past| past.state)
        .unwrap_or_default())
}

fn with_merged_types(side: ValueNode, merged: Option<&ValueNode>) -> ValueNode {
    match (&side, merged) {
        (ValueNode::Object(kind, _), Some(merged @ ValueNode::Object(other, _)))
            if !kind.is_plain() && kind == other =>
        {
            merged.clone()
        }
        (ValueNode::Object(kind, children), Some(ValueNode::Object(_, merged))) if kind.is_plain() => {
            let child = |(key, child): (&String, &ValueNode)| {
                (key.clone(), with_merged_types(child.clone(), merged.get(key)))
            };
            ValueNode::object(*kind, children.iter().map(child).collect())
        }
        _ => side,
    }
}
