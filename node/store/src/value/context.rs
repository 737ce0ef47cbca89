//! The side channel between the store and its merged types, for what serde's data model cannot carry.
//!
//! A merged type remembers where and as what it was read. A later write of it then stores only the program's own
//! changes, even if the entry has changed in between. Outside of the store there is no context, and the types
//! serialize as plain numbers, lists and strings.

use std::cell::RefCell;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use serde::de::{Deserializer, Visitor};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;

use super::{ObjectKind, ValueNode};
use crate::merged::{Counter, Text, position};

/// The name of the newtype struct by which a merged type identifies itself to the encoder and the decoder.
pub(super) const MERGED: &str = "$merged";

thread_local! {
    static CONTEXT: RefCell<Option<Context>> = const { RefCell::new(None) };
}

/// What a merged type hands to the encoder.
#[derive(Debug, Clone)]
pub(crate) enum MergedType {
    Counter(Counter),
    Text(Text),
    Set(Option<ReadOrigin>),
    List(Option<ReadOrigin>),
    Map(Option<ReadOrigin>),
}

/// The state of one encoding or decoding.
#[derive(Default)]
pub(super) struct Context {
    /// The merged types that were serialized, by the index that they passed to the encoder.
    pub(super) serialized: Vec<Option<MergedType>>,
    /// The tag with which the reading store marks its insertions into lists.
    pub(super) tag: [u8; position::TAG],
    /// The value that the decoder is handing to a merged type.
    pub(super) offered: Option<ReadOrigin>,
    /// Merged values that serde may have buffered in their plain form, as it does for `flatten` and tagged enums.
    pub(super) buffered: Vec<(Value, ReadOrigin)>,
    /// Required fields that are missing from an object, and that the next attempt reads as empty containers.
    pub(super) absent: Vec<(Location, &'static str)>,
    /// Stored fields that a struct does not declare, each with the struct's name.
    pub(super) ignored: Vec<(&'static str, String)>,
}

/// Runs `work` with a context or without one, and returns the context afterwards.
pub(super) fn scoped<R>(context: Option<Context>, work: impl FnOnce() -> R) -> (R, Option<Context>) {
    /// Restores the outer context, also if the program's code panics.
    struct Outer(Option<Context>);

    impl Drop for Outer {
        fn drop(&mut self) {
            CONTEXT.set(self.0.take());
        }
    }

    let _outer = Outer(CONTEXT.replace(context));
    (work(), CONTEXT.take())
}

/// Runs `work` as if outside of the store.
pub(crate) fn suspended<R>(work: impl FnOnce() -> R) -> R {
    scoped(None, work).0
}

pub(super) fn with<R>(work: impl FnOnce(&mut Context) -> R) -> Option<R> {
    CONTEXT.with_borrow_mut(|context| context.as_mut().map(work))
}

/// Returns whether the store is encoding or decoding on this thread.
pub(crate) fn is_active() -> bool {
    with(|_| ()).is_some()
}

/// Returns the tag with which the store that is decoding marks its insertions into lists.
pub(crate) fn writer_tag() -> Option<String> {
    with(|context| String::from_utf8_lossy(&context.tag).into_owned())
}

/// Passes a merged type to the store's encoder, with its elements if it has any.
pub(crate) fn send<S: Serializer>(
    serializer: S,
    merged: MergedType,
    elements: &impl Serialize,
) -> Result<S::Ok, S::Error> {
    let index = with(|context| {
        context.serialized.push(Some(merged));
        context.serialized.len() - 1
    });
    serializer.serialize_newtype_struct(MERGED, &(index, elements))
}

/// Takes the stored form of a merged type from the store's decoder.
pub(crate) fn receive<'de, D: Deserializer<'de>>(
    deserializer: D,
    kind: ObjectKind,
) -> Result<ReadOrigin, D::Error> {
    deserializer.deserialize_newtype_struct(MERGED, Receiver(kind))
}

struct Receiver(ObjectKind);

impl<'de> Visitor<'de> for Receiver {
    type Value = ReadOrigin;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a stored value")
    }

    fn visit_unit<E: serde::de::Error>(self) -> Result<ReadOrigin, E> {
        with(|context| context.offered.take())
            .flatten()
            .ok_or_else(|| E::custom("no stored value was offered"))
    }

    /// Called by another deserializer, to which serde has copied the value.
    fn visit_newtype_struct<D: Deserializer<'de>>(self, deserializer: D) -> Result<ReadOrigin, D::Error> {
        let plain = Value::deserialize(deserializer)?;
        let original = with(|context| {
            let is_kind = |source: &ReadOrigin| matches!(source.baseline().node, ValueNode::Object(kind, _) if kind == self.0);
            let index = context
                .buffered
                .iter()
                .position(|(buffered, source)| *buffered == plain && is_kind(source))?;
            // It stays available, because serde tries the variants of an untagged enum in turn.
            let found = context.buffered.remove(index);
            context.buffered.push(found.clone());
            Some(found.1)
        });
        Ok(original.flatten().unwrap_or_else(|| ReadOrigin::new(Location::NOWHERE, plain.into())))
    }
}

/// A hash of an entry's identity and of a path within its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Location(u64);

impl Location {
    /// The location of values that are not an entry's present value, and of everything within them.
    pub(crate) const NOWHERE: Self = Self(0);

    /// Returns the root of an entry's value. `identity` differs between entries and between their incarnations.
    pub(crate) fn root(identity: &[u8]) -> Self {
        Self(0xcbf2_9ce4_8422_2325).child(identity)
    }

    /// Continues an FNV-1a hash.
    pub(crate) fn child(self, key: impl AsRef<[u8]>) -> Self {
        let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
        if self == Self::NOWHERE { self } else { Self(key.as_ref().iter().chain(&[0xff]).fold(self.0, step)) }
    }
}

/// The location and stored form from which a merged type was read. Clones of the value share it.
#[derive(Debug, Clone)]
pub(crate) struct ReadOrigin {
    pub(crate) location: Location,
    baseline: Arc<Mutex<Baseline>>,
}

/// The stored form that a value's pending changes are relative to.
#[derive(Debug, Clone)]
pub(crate) struct Baseline {
    pub(crate) node: ValueNode,
    /// The part of the value's changes that earlier writes have stored: a counter's additions or a text's splices.
    pub(crate) written: i64,
}

impl ReadOrigin {
    pub(crate) fn new(location: Location, node: ValueNode) -> Self {
        Self { location, baseline: Arc::new(Mutex::new(Baseline { node, written: 0 })) }
    }

    pub(crate) fn baseline(&self) -> Baseline {
        self.baseline.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Records that a write has stored the value's changes, so that another write does not repeat them.
    pub(crate) fn advance(&self, baseline: Baseline) {
        *self.baseline.lock().unwrap_or_else(PoisonError::into_inner) = baseline;
    }

    pub(crate) fn is_at(&self, location: Location) -> bool {
        self.location == location && location != Location::NOWHERE
    }
}
