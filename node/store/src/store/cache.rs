//! A cache of merged values in front of the replica.
//!
//! Without it a `get` takes the replica's lock, usually loads a page of sled, decodes the entry's registers and merges
//! them. The writer removes what each commit changes before anyone hears of that commit, so a hit is never stale.

use std::collections::HashMap;
use std::sync::{PoisonError, RwLock, RwLockWriteGuard};

use bincode::Options as _;
use driftless_core::name::Document;
use driftless_core::replica::Replica;
use serde::de::DeserializeOwned;

use super::entry::Entry;
use super::{Mode, Store};
use crate::Error;
use crate::value::Node;
use crate::value::read::Shown;

/// The default limit of the cache's memory.
const BYTES_MAX: usize = 64 << 20;
/// Bytes that the hash table and the allocator add to each key and value.
const OVERHEAD_BYTES: usize = 96;

/// The incarnation of a live entry, and its merged value.
type Merged = (u32, Option<Node>);

/// Recently read values by the name of their entry. It starts again empty when it reaches its limit.
#[derive(Debug)]
pub(crate) struct ValueCache(RwLock<Values>);

#[derive(Debug)]
struct Values {
    /// Each is a [`Merged`] in bincode, which takes a tenth of the memory.
    by_name: HashMap<Box<str>, Box<[u8]>>,
    bytes: usize,
    bytes_max: usize,
    /// The position of the replica's log up to which changed entries are removed.
    position: u64,
}

impl ValueCache {
    pub(crate) fn new(position: u64) -> Self {
        Self(RwLock::new(Values { by_name: HashMap::new(), bytes: 0, bytes_max: BYTES_MAX, position }))
    }

    /// Removes the entries that have changed, all at once, so that no reader sees a part of a transaction.
    pub(crate) fn invalidate(&self, replica: &Replica) {
        let mut values = self.lock();
        match replica.changed(std::mem::replace(&mut values.position, replica.position())) {
            _ if values.by_name.is_empty() => {}
            Ok(changed) => changed.for_each(|document| values.remove(document.name())),
            Err(_expired) => values.clear(),
        }
    }

    pub(crate) fn clear(&self) {
        self.lock().clear();
    }

    fn get(&self, document: &Document) -> Option<Merged> {
        let values = self.0.read().unwrap_or_else(PoisonError::into_inner);
        bincode::options().deserialize(values.by_name.get(document.name())?).ok()
    }

    /// Adds a value. The caller holds the replica, so no commit can have come between reading and adding it.
    fn insert(&self, name: &str, merged: &Merged) {
        let Ok(packed) = bincode::options().serialize(merged) else { return };
        let (mut values, bytes) = (self.lock(), size(name, &packed));
        values.remove(name);
        if values.bytes + bytes > values.bytes_max {
            values.clear();
        }
        if bytes <= values.bytes_max {
            values.bytes += bytes;
            values.by_name.insert(name.into(), packed.into());
        }
    }

    fn lock(&self) -> RwLockWriteGuard<'_, Values> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Values {
    fn remove(&mut self, name: &str) {
        self.bytes -= self.by_name.remove(name).map_or(0, |packed| size(name, &packed));
    }

    fn clear(&mut self) {
        (self.by_name, self.bytes) = (HashMap::new(), 0);
    }
}

fn size(name: &str, packed: &[u8]) -> usize {
    name.len() + packed.len() + OVERHEAD_BYTES
}

impl Store {
    /// Limits the memory in which `get` keeps the values that it has read, 64 MiB by default, and empties it.
    ///
    /// An entry takes about the size of its key and its JSON, plus 100 bytes. The store of a site has no such cache.
    pub fn set_cache_limit(&self, bytes: usize) {
        if let Some(own) = &self.shared.own {
            let mut values = own.cache.lock();
            values.clear();
            values.bytes_max = bytes;
        }
    }

    /// Returns the value of an entry, from the cache if it is there.
    pub(crate) async fn get_in<T: DeserializeOwned>(
        &self,
        mode: Mode,
        document: Document,
    ) -> Result<Option<T>, Error> {
        let (codec, cache) = (self.codec(), self.shared.own.as_ref().map(|own| &own.cache));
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
            let entry = Entry::load(home.replica(), document)?;
            Ok(entry.state.is_live().then(|| {
                let merged = (entry.state.incarnation(), Shown::of(&entry.state).root);
                cache.inspect(|cache| cache.insert(entry.document.name(), &merged));
                (entry, merged.1)
            }))
        });
        live.await?.map(|(entry, node)| Ok(self.checked_value(&entry, node.as_ref())?.0)).transpose()
    }
}

/// The form of a scalar in bincode, which cannot describe a `serde_json::Value`.
pub(crate) mod scalar {
    use std::borrow::Cow;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};
    use serde_json::Value;

    #[derive(Serialize, Deserialize)]
    enum Scalar<'a> {
        Null,
        Bool(bool),
        Unsigned(u64),
        Signed(i64),
        Float(f64),
        String(Cow<'a, str>),
    }

    pub(crate) fn serialize<S: Serializer>(value: &Value, serializer: S) -> Result<S::Ok, S::Error> {
        let scalar = match value {
            Value::Null => Some(Scalar::Null),
            Value::Bool(value) => Some(Scalar::Bool(*value)),
            Value::String(text) => Some(Scalar::String(text.into())),
            _ => (value.as_u64().map(Scalar::Unsigned))
                .or(value.as_i64().map(Scalar::Signed))
                .or(value.as_f64().map(Scalar::Float)),
        };
        scalar.ok_or_else(|| serde::ser::Error::custom("not a scalar"))?.serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Value, D::Error> {
        Ok(match Scalar::deserialize(deserializer)? {
            Scalar::Null => Value::Null,
            Scalar::Bool(value) => value.into(),
            Scalar::Unsigned(number) => number.into(),
            Scalar::Signed(number) => number.into(),
            Scalar::Float(number) => number.into(),
            Scalar::String(text) => text.into_owned().into(),
        })
    }
}
