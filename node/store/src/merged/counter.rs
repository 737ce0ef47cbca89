//! A PN-counter that can also be set. Its value is the sum of its keys:
//!
//! | key | value | written by |
//! | --- | --- | --- |
//! | `$=` | the offset that makes the sum equal to a value that was set | any store; the later write wins |
//! | `$+WRITER`, `$-WRITER` | all additions or all subtractions of one run of a store | that run only |
//! | `$*STORE` | the folded totals of a store's earliest runs | that store only |
//! | 16 hex digits | the total of a run of release 0.2.0 | that run only |

use std::fmt;

use serde::de::{self, Deserializer, MapAccess, Visitor};
use serde::{Deserialize, Serialize, Serializer};

use crate::value::change::{Change, Nesting, Slot};
use crate::value::context::{self, Source};
use crate::value::encode::Merged;
use crate::value::{Children, Kind, Node};

const OFFSET: &str = "$=";
const FOLDED: &str = "$*";
/// Characters at the start of a writer's name that identify its store. The time of its start follows.
pub(crate) const STORE_CHARS: usize = 8;
/// Number of one store's totals above which it folds the older half.
///
/// The newer half stays, because a copy of the store's directory may still be running under one of them.
const TOTALS_MAX: usize = 64;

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
    source: Option<Source>,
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
    pub(crate) fn apply(&self, change: &mut Change<'_>, slot: Slot<'_>) -> Node {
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
            _ => changed(stored.unwrap_or_default(), offset, added, change.writer, slot.nesting),
        }
    }
}

/// Adds a number to a stored counter or integer. Returns `None` if the node is neither.
pub(crate) fn add(node: Option<&Node>, number: i64, writer: &str, nesting: Nesting) -> Option<Node> {
    Some(changed(node.map_or(Some(Children::new()), keys)?, 0, number, writer, nesting))
}

fn changed(mut keys: Children, offset: i64, added: i64, writer: &str, nesting: Nesting) -> Node {
    let total = format!("${}{writer}", if added < 0 { '-' } else { '+' });
    // Totals within a register are joined by key, which would bring folded ones back.
    if added != 0 && !keys.contains_key(&total) && nesting != Nesting::Register {
        fold(&mut keys, &writer[..STORE_CHARS]);
    }
    raise(&mut keys, OFFSET, offset);
    raise(&mut keys, &total, added);
    if !is_counter(&keys) {
        // This key makes the object recognisable as a counter.
        keys.insert("$+".to_owned(), Node::Scalar(0.into()));
    }
    Node::object(Kind::Counter, keys)
}

fn fold(keys: &mut Children, store: &str) {
    let is_own = |key: &&String| is_total(key) && key[2..].starts_with(store);
    let mut own: Vec<String> = keys.keys().filter(is_own).cloned().collect();
    if own.len() >= TOTALS_MAX {
        own.sort_by(|a, b| a[2..].cmp(&b[2..]));
        let folded: Children =
            own[..TOTALS_MAX / 2].iter().filter_map(|key| keys.remove_entry(key)).collect();
        raise(keys, &format!("{FOLDED}{store}"), sum(&folded));
    }
}

fn raise(keys: &mut Children, key: &str, by: i64) {
    if by != 0 {
        let number = keys.get(key).and_then(number).unwrap_or(0).saturating_add(by);
        keys.insert(key.to_owned(), Node::Scalar(number.into()));
    }
}

/// Returns the keys of a counter in any stored form, including a plain integer.
fn keys(node: &Node) -> Option<Children> {
    match node {
        Node::Object(Kind::Counter, keys) => Some(Children::clone(keys)),
        Node::Object(Kind::Whole | Kind::Split, keys) => {
            let is_run = |key: &str| key.len() == 16 && key.bytes().all(|byte| byte.is_ascii_hexdigit());
            keys.iter()
                .all(|(key, node)| is_run(key) && number(node).is_some())
                .then(|| Children::clone(keys))
        }
        _ => number(node).map(|_| Children::from([(OFFSET.to_owned(), node.clone())])),
    }
}

fn number(node: &Node) -> Option<i64> {
    node.scalar()?.as_i64()
}

pub(crate) fn sum(keys: &Children) -> i64 {
    let sum: i128 = keys.values().filter_map(number).map(i128::from).sum();
    i64::try_from(sum).unwrap_or(if sum < 0 { i64::MIN } else { i64::MAX })
}

/// Returns whether a key holds a total that only moves away from zero.
pub(crate) fn is_total(key: &str) -> bool {
    let writer = key.strip_prefix("$+").or_else(|| key.strip_prefix("$-"));
    writer.is_some_and(|writer| writer.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Returns whether a key is one that only counters have.
pub(crate) fn is_key(key: &str) -> bool {
    key == OFFSET || is_total(key) || key.starts_with(FOLDED)
}

pub(crate) fn is_counter(keys: &Children) -> bool {
    keys.keys().take_while(|key| key.starts_with('$')).any(|key| is_key(key))
        && keys.values().all(|node| number(node).is_some())
}

/// Returns the later of two values of one total.
pub(crate) fn join_totals(a: &Node, b: &Node) -> Option<Node> {
    Some(if number(a)?.unsigned_abs() >= number(b)?.unsigned_abs() { a } else { b }.clone())
}

/// Joins two concurrent values of a register, or returns `None` if they differ in more than their counters' totals.
pub(crate) fn join(a: &Node, b: &Node) -> Option<Node> {
    match (a, b) {
        _ if a == b => Some(a.clone()),
        (Node::Sequence(a), Node::Sequence(b)) if a.len() == b.len() => {
            a.iter().zip(b.iter()).map(|(a, b)| join(a, b)).collect::<Option<_>>().map(Node::Sequence)
        }
        (Node::Object(Kind::Counter, _), _) | (_, Node::Object(Kind::Counter, _)) => {
            let (mut a, b) = (keys(a)?, keys(b)?);
            let shared = |keys: &Children| keys.clone().into_iter().filter(|(key, _)| !is_total(key));
            if !shared(&a).eq(shared(&b)) {
                return None;
            }
            for (key, total) in b {
                let total = a.get(&key).and_then(|own| join_totals(own, &total)).unwrap_or(total);
                a.insert(key, total);
            }
            Some(Node::object(Kind::Counter, a))
        }
        (Node::Object(kind, a), Node::Object(other, b)) if kind == other && a.keys().eq(b.keys()) => {
            let joined = a.iter().zip(b.values()).map(|((key, a), b)| Some((key.clone(), join(a, b)?)));
            Some(Node::object(*kind, joined.collect::<Option<_>>()?))
        }
        _ => None,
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
            context::send(serializer, Merged::Counter(self.clone()), &())
        } else {
            serializer.serialize_i64(self.value())
        }
    }
}

impl<'de> Deserialize<'de> for Counter {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !context::is_active() {
            return deserializer.deserialize_any(Plain);
        }
        let source = context::receive(deserializer, Kind::Counter)?;
        let keys = keys(&source.baseline().node).ok_or_else(|| de::Error::custom("expected a counter"))?;
        Ok(Self { base: sum(&keys), added: 0, source: Some(source) })
    }
}

struct Plain;

impl<'de> Visitor<'de> for Plain {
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
