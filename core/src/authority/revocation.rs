//! Revocations: which events of a revoked key stay valid, and how a `Revocation` resource lists them.
//!
//! A `Revocation` lists a cutoff for each of the key's chains. `spec.stands["<boot>"]["12"] = ["sites/acme/store-17"]`
//! means that the first 12 events of that writer epoch stay valid in this scope. Unlisted events are invalidated.
//!
//! A hub writes in the scope of every site, so its list can exceed the size of one event. The list is then split into
//! *parts*, each in its own `Revocation`. `spec.part` holds a hash of the whole list, the part number and the number of
//! parts.
//!
//! A revocation takes effect only once a replica stores all its parts, so that it never invalidates an event that a
//! missing part lists. The result depends only on the set of events.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::put_value;
use super::revocation_heads::{Heads, SHORT_DIGITS, encode_short_ids};
use crate::event::{ChainId, Event, RegisterOperation, VALUE_BYTES_MAX};
use crate::ids::{Author, EventId, WriterEpoch};
use crate::name::Scope;

/// Maximum size in bytes of the entries in one part, leaving space for the event's other fields.
const PART_BYTES_MAX: usize = VALUE_BYTES_MAX - 1_024;
/// Maximum encoding overhead of a list entry in bytes, in addition to its scope name.
const ENTRY_BYTES: usize = 4;
/// Maximum encoded size in bytes of a writer epoch and a sequence number.
const HEAD_BYTES: usize = 80;
/// Number of hex digits in the hash that identifies a revocation list.
const LIST_DIGITS: usize = 32;

/// For each chain of a revoked key, the last `author_seq` that stays valid, by writer epoch and scope.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RevocationCutoffs(BTreeMap<WriterEpoch, BTreeMap<String, u64>>);

/// Identifies one part of a revocation that is split across several events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RevocationPart {
    /// Hash of the whole list.
    pub list: String,
    /// Number of this part, starting at 1.
    pub number: u32,
    /// Number of parts.
    pub of: u32,
}

/// The cutoffs of a revocation, or of one part of it, in the format of a `Revocation`'s `spec`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RevocationList {
    /// Scope names, by writer epoch and by last valid sequence number.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub stands: BTreeMap<String, BTreeMap<u64, BTreeSet<String>>>,
    /// Which part this is, or `None` if the revocation fits in one event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub part: Option<RevocationPart>,
}

impl RevocationPart {
    /// Returns a copy whose list hash is also derived from `key`, the author of this part.
    ///
    /// This keeps it from being combined with parts that other authors wrote for the same revoked key.
    pub fn said_by(&self, key: &Author) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key("driftless list of a revocation by another v1");
        hasher.update(&key.0).update(self.list.as_bytes());
        Self { list: digits(&hasher), ..*self }
    }
}

fn digits(hasher: &blake3::Hasher) -> String {
    hasher.finalize().to_hex()[..LIST_DIGITS].to_owned()
}

impl RevocationList {
    /// Parses the cutoff list from an event that revokes a key.
    pub fn in_event(event: &Event) -> Self {
        let mut stands: BTreeMap<String, BTreeMap<u64, BTreeSet<String>>> = BTreeMap::new();
        for operation in event.operations() {
            let RegisterOperation::Put { path, value } = operation else { continue };
            let head = path.strip_prefix("/spec/stands/").and_then(|rest| rest.split_once('/'));
            let head = head.and_then(|(boot, last)| Some((boot, last.parse().ok()?)));
            if let (Some((boot, last)), Ok(scopes)) = (head, serde_json::from_str(value)) {
                stands.entry(boot.to_owned()).or_default().insert(last, scopes);
            }
        }
        let field = |name| put_value(event, &format!("/spec/part/{name}"));
        let number = |name| field(name)?.as_u64()?.try_into().ok();
        let part = field("list").and_then(|list| {
            Some(RevocationPart {
                list: list.as_str()?.to_owned(),
                number: number("number")?,
                of: number("of")?,
            })
        });
        Self { stands, part }
    }

    /// Builds `spec.heads`, which pins the ids of the last valid events.
    ///
    /// Includes the events that `id_at` finds, until the size limit of a part is reached.
    pub(crate) fn heads<E>(
        &self,
        mut id_at: impl FnMut(&Scope, WriterEpoch, u64) -> Result<Option<EventId>, E>,
    ) -> Result<Heads, E> {
        let mut heads = Heads::new();
        let mut bytes = 0;
        for (boot, places) in &self.stands {
            let Ok(of_boot) = boot.parse() else { continue };
            for (last, scopes) in places {
                bytes += HEAD_BYTES + scopes.len() * SHORT_DIGITS;
                if bytes > PART_BYTES_MAX {
                    return Ok(heads);
                }
                let id = |scope: &String| {
                    scope.parse::<Scope>().map_or(Ok(None), |scope| id_at(&scope, of_boot, *last))
                };
                let ids = scopes.iter().map(id).collect::<Result<Vec<_>, E>>()?;
                if ids.iter().any(Option::is_some) {
                    heads.entry(boot.clone()).or_default().insert(*last, encode_short_ids(&ids));
                }
            }
        }
        Ok(heads)
    }

    /// Returns the number of events that stay valid under this list.
    pub fn events(&self) -> u64 {
        let heads = self.stands.values().flatten();
        heads
            .fold(0, |events, (last, scopes)| events.saturating_add(last.saturating_mul(scopes.len() as u64)))
    }
}

/// The parsed payload of one revocation event: its cutoffs and, if split, its part number.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Revoked {
    pub(crate) stands: RevocationCutoffs,
    pub(crate) part: Option<RevocationPart>,
}

impl RevocationCutoffs {
    /// Keeps the events of a chain valid up to and including sequence number `last`.
    pub fn let_stand(&mut self, scope: &Scope, boot: WriterEpoch, last: u64) {
        self.0.entry(boot).or_default().insert(scope.to_string(), last);
    }

    /// Splits these cutoffs into lists that each fit in one `Revocation` event.
    pub fn lists(&self) -> Vec<RevocationList> {
        self.lists_within(PART_BYTES_MAX)
    }

    /// Splits these cutoffs into lists of at most `bytes_max` bytes each.
    pub(crate) fn lists_within(&self, bytes_max: usize) -> Vec<RevocationList> {
        let mut lists = vec![RevocationList::default()];
        let mut bytes = 0;
        for (boot, last, scope) in self.sorted() {
            // Reserve space for the short event id that `spec.heads` stores for each entry.
            let entry = (scope.len() + ENTRY_BYTES).max(SHORT_DIGITS) + HEAD_BYTES;
            if bytes > 0 && bytes + entry > bytes_max {
                lists.push(RevocationList::default());
                bytes = 0;
            }
            let Some(RevocationList { stands, .. }) = lists.last_mut() else { continue };
            let scopes = stands.entry(boot.to_string()).or_default().entry(last).or_default();
            bytes += if scopes.is_empty() { entry } else { entry - HEAD_BYTES };
            scopes.insert(scope.to_owned());
        }
        if let Ok(of @ 2..) = u32::try_from(lists.len()) {
            let list = self.hash();
            for (number, part) in (1..).zip(&mut lists) {
                part.part = Some(RevocationPart { list: list.clone(), number, of });
            }
        }
        lists
    }

    /// Returns all entries sorted by writer epoch, sequence number and scope, so that a part has few distinct keys.
    fn sorted(&self) -> BTreeSet<(WriterEpoch, u64, &str)> {
        let heads = self.0.iter().flat_map(|(boot, scopes)| scopes.iter().map(move |head| (boot, head)));
        heads.map(|(boot, (scope, last))| (*boot, *last, scope.as_str())).collect()
    }

    fn hash(&self) -> String {
        let mut hasher = blake3::Hasher::new_derive_key("driftless list of a revocation v1");
        for (boot, last, scope) in self.sorted() {
            hasher.update(&boot.0).update(&last.to_be_bytes());
            hasher.update(&(scope.len() as u64).to_be_bytes()).update(scope.as_bytes());
        }
        digits(&hasher)
    }

    /// Returns whether an event is at or before the cutoff of its chain.
    fn keeps_valid(&self, scope: &Scope, boot: &WriterEpoch, seq: u64) -> bool {
        self.0.get(boot).and_then(|scopes| scopes.get(scope.as_str())).is_some_and(|last| seq <= *last)
    }
}

impl From<RevocationList> for Revoked {
    /// Parses a list. Malformed entries are skipped, so their events are invalidated.
    fn from(list: RevocationList) -> Self {
        let mut stands = RevocationCutoffs::default();
        for (boot, heads) in &list.stands {
            let Ok(boot) = boot.parse() else { continue };
            for (last, scopes) in heads {
                let scopes = scopes.iter().filter_map(|scope| scope.parse().ok());
                scopes.for_each(|scope: Scope| stands.let_stand(&scope, boot, *last));
            }
        }
        Self { stands, part: list.part }
    }
}

/// Chain and sequence number of an event that enrols or revokes a key.
pub(crate) type StatementPosition = (ChainId, u64);

/// One revocation of a key, assembled from the parts that the replica stores.
#[derive(Debug, Clone, Default)]
struct AssembledRevocation {
    /// The events that contain each part, by its number.
    parts: BTreeMap<u32, BTreeSet<StatementPosition>>,
    of: u32,
    /// The union of the cutoffs in these parts.
    cutoffs: RevocationCutoffs,
}

/// Identifies a revocation of a key: by its only event, or by the list hash and part count of its parts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum RevocationId {
    Event(StatementPosition),
    List(String, u32),
}

/// Every revocation of one key.
#[derive(Debug, Clone, Default)]
pub(super) struct Revocations(BTreeMap<RevocationId, AssembledRevocation>);

impl Revocations {
    fn id_of(position: StatementPosition, revoked: &Revoked) -> (RevocationId, u32) {
        match &revoked.part {
            Some(RevocationPart { list, number, of }) => (RevocationId::List(list.clone(), *of), *number),
            None => (RevocationId::Event(position), 1),
        }
    }

    /// Records a revocation event. Returns false if it was already recorded.
    pub(super) fn add(&mut self, position: StatementPosition, revoked: &Revoked) -> bool {
        let (name, number) = Self::id_of(position, revoked);
        let revocation = self.0.entry(name).or_default();
        revocation.of = revoked.part.as_ref().map_or(1, |part| part.of);
        for (boot, scopes) in &revoked.stands.0 {
            let known = revocation.cutoffs.0.entry(*boot).or_default();
            known.extend(scopes.iter().map(|(scope, last)| (scope.clone(), *last)));
        }
        revocation.parts.entry(number).or_default().insert(position)
    }

    pub(super) fn knows(&self, position: StatementPosition, revoked: &Revoked) -> bool {
        let (name, number) = Self::id_of(position, revoked);
        let parts = self.0.get(&name).and_then(|revocation| revocation.parts.get(&number));
        parts.is_some_and(|places| places.contains(&position))
    }

    /// Removes a revocation event that the replica no longer stores.
    pub(super) fn remove(&mut self, position: StatementPosition, revoked: &Revoked) {
        let (name, number) = Self::id_of(position, revoked);
        let Some(revocation) = self.0.get_mut(&name) else { return };
        let Some(places) = revocation.parts.get_mut(&number) else { return };
        places.remove(&position);
        if places.is_empty() {
            revocation.parts.remove(&number);
            // Each cutoff occurs in only one part, so no other part still needs it.
            for (boot, scopes) in &revoked.stands.0 {
                let known = revocation.cutoffs.0.entry(*boot).or_default();
                known.retain(|scope, _| !scopes.contains_key(scope));
            }
        }
        if revocation.parts.is_empty() {
            self.0.remove(&name);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the positions of all recorded revocation events.
    pub(super) fn positions(&self) -> impl Iterator<Item = &StatementPosition> {
        self.0.values().flat_map(|revocation| revocation.parts.values().flatten())
    }

    /// Returns whether any revocation has all its parts, considering only events for which `is_in_force` is true.
    pub(super) fn any(&self, is_in_force: impl Fn(&StatementPosition) -> bool) -> bool {
        self.complete(is_in_force).next().is_some()
    }

    /// Returns the positions of all events in force that belong to a complete revocation.
    pub(super) fn positions_in_force(
        &self,
        is_in_force: impl Fn(&StatementPosition) -> bool,
    ) -> BTreeSet<StatementPosition> {
        let places = self.complete(&is_in_force).flat_map(|revocation| revocation.parts.values().flatten());
        places.filter(|position| is_in_force(position)).copied().collect()
    }

    /// Returns one effective event for each part of every complete revocation, shortest revocation first.
    pub(super) fn proofs(
        &self,
        is_in_force: impl Fn(&StatementPosition) -> bool,
    ) -> Vec<Vec<StatementPosition>> {
        let of_each = |revocation: &AssembledRevocation| {
            revocation.parts.values().filter_map(|places| places.iter().copied().find(&is_in_force)).collect()
        };
        let mut proofs: Vec<Vec<StatementPosition>> = self.complete(&is_in_force).map(of_each).collect();
        proofs.sort_by_key(Vec::len);
        proofs
    }

    /// Returns whether an event stays valid under every revocation whose parts are all in force.
    pub(super) fn keep_valid(
        &self,
        (scope, boot, seq): (&Scope, &WriterEpoch, u64),
        is_in_force: impl Fn(&StatementPosition) -> bool,
    ) -> bool {
        self.complete(is_in_force).all(|revocation| revocation.cutoffs.keeps_valid(scope, boot, seq))
    }

    fn complete(
        &self,
        is_in_force: impl Fn(&StatementPosition) -> bool,
    ) -> impl Iterator<Item = &AssembledRevocation> {
        self.0.values().filter(move |revocation| {
            let held = revocation.parts.values().filter(|places| places.iter().any(&is_in_force));
            held.count() >= revocation.of as usize
        })
    }
}
