//! A counter CRDT, which keeps all concurrent additions. [`crate::value::counter`] has its stored form.

use std::fmt;

use serde::de::{self, Deserializer, MapAccess, Visitor};
use serde::{Deserialize, Serialize, Serializer};

use crate::value::change::{Nesting, ValueMerge, ValueSlot};
use crate::value::context::{self, MergedType, ReadOrigin};
use crate::value::counter::{changed, keys, sum};
use crate::value::{ObjectKind, ValueNode};

/// A number to which several stores add concurrently.
///
/// After a merge the value includes every addition. [`Counter::set`] replaces what its store has seen, and additions
/// that it has not seen still count: a stocktake of 68 beside one sale gives 67. Assigning [`Counter::new`] does the
/// same. Of two concurrent `set` calls one wins, and the other is listed as a conflict.
#[derive(Debug, Clone, Default)]
pub struct Counter {
    /// The value that the counter was read with, created with or set to.
    base: i64,
    added: i64,
    /// `None` unless `base` was read from a store.
    source: Option<ReadOrigin>,
}

impl Counter {
    /// Creates a counter with a value.
    pub fn new(value: i64) -> Self {
        Self { base: value, added: 0, source: None }
    }

    /// Returns the value, which saturates at the bounds of `i64`.
    pub fn value(&self) -> i64 {
        self.base.saturating_add(self.added)
    }

    /// Adds a number, which may be negative.
    pub fn add(&mut self, number: i64) {
        self.added = self.added.saturating_add(number);
    }

    /// Sets the value. Concurrent additions of other stores count on top of it.
    pub fn set(&mut self, value: i64) {
        *self = Self::new(value);
    }

    pub(crate) fn is_identical(&self, other: &Self) -> bool {
        (self.base, self.added) == (other.base, other.added)
    }

    /// Stores the pending additions in a slot. A counter that was not read there first sets it.
    pub(crate) fn apply(&self, change: &mut ValueMerge<'_>, slot: ValueSlot<'_>) -> ValueNode {
        let stored = slot.stored.and_then(keys);
        let baseline = slot.baseline(self.source.as_ref()).filter(|_| stored.is_some());
        let (offset, added) = match &baseline {
            Some(baseline) => (0, self.added.saturating_sub(baseline.written)),
            None => (self.base.saturating_sub(stored.as_ref().map_or(0, sum)), self.added),
        };
        if let Some(baseline) = baseline {
            change.advance(self.source.as_ref(), baseline.node, self.added);
        }
        match slot.stored {
            Some(node) if stored.is_some() && offset == 0 && added == 0 => node.clone(),
            _ => changed(
                stored.unwrap_or_default(),
                offset,
                added,
                change.writer,
                slot.nesting == Nesting::Register,
            ),
        }
    }
}

impl PartialEq for Counter {
    fn eq(&self, other: &Self) -> bool {
        self.value() == other.value()
    }
}

impl Eq for Counter {}

impl fmt::Display for Counter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.value().fmt(f)
    }
}

impl Serialize for Counter {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if context::is_active() {
            context::send(serializer, MergedType::Counter(self.clone()), &())
        } else {
            serializer.serialize_i64(self.value())
        }
    }
}

impl<'de> Deserialize<'de> for Counter {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !context::is_active() {
            return deserializer.deserialize_any(PlainCounterVisitor);
        }
        let source = context::receive(deserializer, ObjectKind::Counter)?;
        let keys = keys(&source.baseline().node).ok_or_else(|| de::Error::custom("expected a counter"))?;
        Ok(Self { base: sum(&keys), added: 0, source: Some(source) })
    }
}

struct PlainCounterVisitor;

impl<'de> Visitor<'de> for PlainCounterVisitor {
    type Value = Counter;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a counter")
    }

    fn visit_i64<E: de::Error>(self, value: i64) -> Result<Counter, E> {
        Ok(Counter::new(value))
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<Counter, E> {
        i64::try_from(value).map(Counter::new).map_err(E::custom)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Counter, A::Error> {
        let mut sum = 0_i64;
        while let Some((de::IgnoredAny, total)) = map.next_entry::<_, i64>()? {
            sum = sum.saturating_add(total);
        }
        Ok(Counter::new(sum))
    }
}
