//! Resolves pinned revisions: finds the past state of a profile whose spec has the pinned content hash.
//!
//! The search covers the states that authors saw when they wrote ([`each_state`]), so it does not depend on the order
//! in which events arrived. Replicas with the same events therefore find the same content and authors.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use driftless_core::document::{DocumentState, view};
use driftless_core::name::{Document, Kind};
use driftless_core::replica::{HistoryEntry, Replica, ReplicaView, View, attributed, each_state};
use driftless_core::resolve::moves::{REVISION_SLOT, RolloutMoves};
use driftless_core::resolve::{UNKNOWN_REVISION, revision};
use driftless_core::store::StoreError;
use driftless_model::meta::ResourceMut;
use driftless_model::meta::{RawMetadata, RawResource};
use driftless_model::resources::profile::ProfileSpecMut;
use serde_json::{Value, json};

use super::{InputObject, archive};
use crate::rollout::DELETING;

/// Maximum number of cached pinned revisions.
const PINS_MAX: usize = 1_024;

/// Cache of pinned revisions found in profile histories. An entry is valid until that history changes.
#[derive(Debug, Default)]
pub struct PinnedRevisionCache(BTreeMap<(Document, String), CachedRevision>);

#[derive(Debug)]
struct CachedRevision {
    /// The document's version and the replica's authority version for which this entry is valid.
    as_of: (u64, u64),
    /// The revision's content, as an object with the key `spec`.
    root: Arc<Value>,
}

impl PinnedRevisionCache {
    /// Returns an object as it applies to sites. A profile with a pin has the content of the pinned revision.
    pub(super) fn applying(&mut self, replica: &Replica, view: View) -> Result<InputObject, StoreError> {
        self.applying_in(&replica.latest(), view)
    }

    /// Like [`Self::applying`], but in a view of the replica.
    pub(super) fn applying_in(
        &mut self,
        replica: &ReplicaView<'_>,
        view: View,
    ) -> Result<InputObject, StoreError> {
        let mut version = view.version;
        let object =
            InputObject::applying(&view, |wanted| match archived(replica, &view.document, wanted)? {
                Some((spec, archived_at)) => {
                    version = version.max(archived_at);
                    Ok(Arc::new(json!({"spec": spec})))
                }
                None => self.search(replica, &view, wanted),
            })?;
        Ok(InputObject { version, ..object })
    }

    /// Finds a revision in a profile's history, using the cached result if it is still valid.
    fn search(
        &mut self,
        replica: &ReplicaView<'_>,
        view: &View,
        wanted: &str,
    ) -> Result<Arc<Value>, StoreError> {
        if replica.is_rewound(&view.document)? {
            return Ok(pinned(view, &replica.history(&view.document)?, wanted).root);
        }
        let replica = replica.replica();
        let key = (view.document.clone(), wanted.to_owned());
        // A previewed change has no real version, so use that of the stored document.
        let version = replica.get(&key.0)?.map_or(0, |stored| stored.version);
        let as_of = (version, replica.authority().version());
        if let Some(found) = self.0.get(&key).filter(|found| found.as_of == as_of) {
            return Ok(Arc::clone(&found.root));
        }
        let history = replica.history(&key.0)?;
        let root = pinned(view, &history, wanted).root;
        if self.0.len() >= PINS_MAX {
            self.0.clear();
        }
        // A profile without history exists only in a preview. Do not cache it, because the next preview may differ.
        if !history.is_empty() {
            self.0.insert(key, CachedRevision { as_of, root: Arc::clone(&root) });
        }
        Ok(root)
    }

    /// Removes a document's revisions from the cache.
    pub(super) fn forget(&mut self, document: &Document) {
        self.0.retain(|(found, _), _| found != document);
    }
}

/// Returns the document state that is in effect for sites. For a pinned profile, this is the pinned revision's, which
/// requires reading its history.
pub fn applying_state(
    replica: &Replica,
    document: &Document,
) -> Result<Option<Arc<DocumentState>>, StoreError> {
    let Some(state) = replica.attributed_state(document)? else { return Ok(None) };
    if document.kind() != Kind::Profile {
        return Ok(Some(state));
    }
    let Some(pin) = pin(&view::resource(document, &state)) else { return Ok(Some(state)) };
    Ok(state_at(replica, document, &pin)?.or(Some(state)))
}

/// Searches a profile's history for the last state with the given revision.
pub fn state_at(
    replica: &Replica,
    profile: &Document,
    wanted: &str,
) -> Result<Option<Arc<DocumentState>>, StoreError> {
    let history = replica.history(profile)?;
    Ok(at_revision(profile, &history, wanted).map(|(_, state)| attributed(Arc::new(state), &history)))
}

/// Returns a profile's spec at a revision. An empty string means the current one.
pub(crate) fn spec_at(replica: &Replica, profile: &View, wanted: &str) -> Result<Option<Value>, StoreError> {
    let document = &profile.document;
    if revision(profile.spec()).starts_with(wanted) {
        return Ok(Some(profile.spec().clone()));
    }
    if let Some(spec) = deletion_target(&profile.resource, wanted) {
        return Ok(Some(spec));
    }
    match archived(&replica.latest(), document, wanted)? {
        Some((spec, _)) => Ok(Some(spec)),
        None => Ok(at_revision(document, &replica.history(document)?, wanted).map(|(spec, _)| spec)),
    }
}

/// Returns the spec to which a profile's deletion moves its sites, if that has the `wanted` revision.
pub(super) fn deletion_target(profile: &Value, wanted: &str) -> Option<Value> {
    RawMetadata::of(profile).annotation(DELETING)?;
    Some(archive::retired(RawResource::new(profile).spec())).filter(|spec| revision(spec).starts_with(wanted))
}

/// Returns the spec in the archive of a revision, and the version of that archive.
fn archived(
    replica: &ReplicaView<'_>,
    profile: &Document,
    wanted: &str,
) -> Result<Option<(Value, u64)>, StoreError> {
    let Some(name) = archive::name(profile, wanted) else { return Ok(None) };
    Ok(replica.get(&name)?.and_then(|view| Some((archive::unpacked(&view.resource, wanted)?, view.version))))
}

/// Returns the base revision of a profile, which a pin or a rollout strategy sets, unless it is the profile's current revision.
pub fn pin(profile: &Value) -> Option<String> {
    let spec = RawResource::new(profile).spec();
    let moves = RolloutMoves::of(profile);
    let pin = moves.base(REVISION_SLOT);
    let is_own = pin.is_empty() || revision(spec).starts_with(pin);
    (!is_own).then(|| pin.to_owned())
}

/// A profile at the revision that it pins.
#[derive(Debug)]
pub(super) struct Pinned {
    /// The revision's content, as an object with the key `spec`.
    pub(super) root: Arc<Value>,
    /// The last state with that revision.
    pub(super) state: Option<Arc<DocumentState>>,
}

/// Resolves a profile at a pinned revision.
///
/// If the pin matches no revision or several, the returned spec makes resolution fail for the sites that the profile
/// previously selected, so that they keep their active configuration.
pub(super) fn pinned(view: &View, history: &[HistoryEntry], pin: &str) -> Pinned {
    let (spec, state) = match at_revision(&view.document, history, pin) {
        Some((mut spec, state)) => {
            // The old spec may contain another pin, which does not apply.
            ProfileSpecMut::new(&mut spec).pin(pin);
            (spec, Some(attributed(Arc::new(state), history)))
        }
        None => {
            let mut spec = last_applying(&view.document, history).unwrap_or_else(|| selecting(view.spec()));
            spec[UNKNOWN_REVISION] = json!(pin);
            (spec, None)
        }
    };
    Pinned { root: Arc::new(json!({"spec": spec})), state }
}

/// Returns the fields of a spec that determine which sites it applies to.
fn selecting(spec: &Value) -> Value {
    let fields = ["selector", "lifecycle"]
        .into_iter()
        .filter_map(|key| Some((key.to_owned(), spec.get(key)?.clone())));
    Value::Object(fields.collect())
}

/// Returns the selector and lifecycle that were last in effect, or `None` if the profile never existed. Edits made
/// while a profile is pinned are not in effect.
fn last_applying(document: &Document, history: &[HistoryEntry]) -> Option<Value> {
    struct PastRevision {
        revision: String,
        pin: Option<String>,
        selecting: Value,
    }
    let mut all: Vec<PastRevision> = vec![];
    let visited = each_state(history, &mut |state| {
        if state.is_live() {
            let resource = view::resource(document, state);
            let spec = RawResource::new(&resource).spec();
            all.push(PastRevision {
                revision: revision(spec),
                pin: pin(&resource),
                selecting: selecting(spec),
            });
        }
    });
    visited.ok()?;
    let at = |pin: &str| {
        let found: Vec<&PastRevision> = all.iter().filter(|had| had.revision.starts_with(pin)).collect();
        found.last().copied().filter(|last| found.iter().all(|had| had.revision == last.revision))
    };
    let mut unknown = BTreeSet::new();
    let applying = all.iter().rev().find_map(|had| match &had.pin {
        None => Some(had),
        Some(pin) if unknown.insert(pin) => at(pin),
        Some(_) => None,
    });
    applying.or(all.last()).map(|had| had.selecting.clone())
}

/// Returns the spec of a revision and the last state with it. Returns `None` if no revision or several match
/// the pin.
fn at_revision(document: &Document, history: &[HistoryEntry], pin: &str) -> Option<(Value, DocumentState)> {
    let mut found: Option<(String, Value, DocumentState)> = None;
    let mut is_ambiguous = false;
    let visited = each_state(history, &mut |state| {
        let mut resource = view::resource(document, state);
        let spec =
            deletion_target(&resource, pin).unwrap_or_else(|| ResourceMut::new(&mut resource).spec().take());
        let own = revision(&spec);
        if state.is_live() && own.starts_with(pin) {
            is_ambiguous |= found.as_ref().is_some_and(|(other, ..)| *other != own);
            found = Some((own, spec, state.clone()));
        }
    });
    // If the events cannot be replayed into a document, there is no state.
    visited.ok()?;
    found.filter(|_| !is_ambiguous).map(|(_, spec, state)| (spec, state))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use driftless_core::replica::{ChangeRequest, DocumentWrite};
    use driftless_core::resolve::resolve;
    use driftless_core::store::MemoryStore;
    use driftless_core::testing::{carry, enrolled, open};

    use super::super::tests::{NOW_MS, fleet, profile, put, replicas};
    use super::super::{NamespaceInputs, SiteFacts};
    use super::*;

    fn base() -> Document {
        Document::new(Kind::Profile, "acme", "base").unwrap()
    }

    #[test]
    fn a_pinned_profile_stays_at_its_revision_while_it_is_edited() {
        let mut replica = fleet();
        let first = revision(&profile(2, "")["spec"]);
        put(&mut replica, Kind::Profile, "base", profile(3, ""));
        assert_eq!(replicas(&replica), 3);
        put(&mut replica, Kind::Profile, "base", profile(4, &first[..12]));
        assert_eq!(replicas(&replica), 2);
        let fourth = revision(&profile(4, "")["spec"]);
        put(&mut replica, Kind::Profile, "base", profile(5, &fourth));
        assert_eq!(replicas(&replica), 4, "which was pinned to another revision while it was edited");
        put(&mut replica, Kind::Profile, "base", profile(4, ""));
        assert_eq!(replicas(&replica), 4);
    }

    #[test]
    fn unknown_revision_fails_resolution() {
        let mut replica = fleet();
        let pins = &mut PinnedRevisionCache::default();
        let mut fails = |replica: &Replica<MemoryStore>| {
            let site = Document::new(Kind::Site, "acme", "store-17").unwrap();
            let site = SiteFacts::collect(replica, &site).unwrap().unwrap();
            let desired = NamespaceInputs::collect(replica, "acme", pins).unwrap();
            resolve(&desired.inputs(&site)).failed.is_some()
        };
        let wanted = revision(&profile(7, "")["spec"]);
        put(&mut replica, Kind::Profile, "base", profile(3, &wanted));
        assert!(fails(&replica));
        // A pin does not affect sites that the profile did not select before.
        let elsewhere = |selector: Value, pin: &str| {
            let mut profile = profile(3, pin);
            profile["spec"]["selector"] = selector;
            profile
        };
        put(&mut replica, Kind::Profile, "base", elsewhere(json!({"matchLabels": {"class": "plant"}}), ""));
        put(&mut replica, Kind::Profile, "base", elsewhere(json!({"matchAll": true}), &wanted));
        assert!(!fails(&replica));
        put(&mut replica, Kind::Profile, "base", profile(3, ""));
        put(&mut replica, Kind::Profile, "base", profile(7, ""));
        put(&mut replica, Kind::Profile, "base", profile(3, &wanted));
        assert!(!fails(&replica), "the missing revision is there now");
    }

    #[test]
    fn pin_resolves_to_same_content_and_author_in_any_event_order() {
        let fleet = enrolled(&[("hub-a", 1), ("hub-b", 2)], &[]);
        let mut hubs = [1, 2].map(|number| open(MemoryStore::new(), number, u64::from(number)));
        hubs.iter_mut().for_each(|hub| drop(carry(&fleet, hub)));
        let [mut a, mut b] = hubs;
        put(&mut a, Kind::Profile, "base", profile(2, ""));
        carry(&a, &mut b);
        // Two hubs change the profile concurrently. Each hub's state must be a valid revision on both.
        let edit = |hub: &mut Replica<MemoryStore>, by: &str, patch: Value| {
            let change = ChangeRequest::MergePatch(json!({"spec": patch}));
            hub.write(DocumentWrite::new(base(), change, by, NOW_MS)).unwrap();
            hub.commit().unwrap();
        };
        edit(&mut a, "ann", json!({"values": {"pos": {"replicas": 5}}}));
        edit(&mut b, "bob", json!({"values": {"pos": {"tills": 6}}}));
        let pins = [&a, &b].map(|hub| revision(&hub.get(&base()).unwrap().unwrap().resource["spec"]));
        carry(&a, &mut b);
        carry(&b, &mut a);
        let by = |hub: &Replica<MemoryStore>, pointer: &str| {
            let state = applying_state(hub, &base()).unwrap().unwrap();
            let id = state.values(pointer).first()?.stamp.id;
            state.origin(&id).map(|origin| origin.by.to_string())
        };
        for (pin, replicas, tills) in [(&pins[0], 5, None), (&pins[1], 2, Some("bob"))] {
            edit(&mut a, "cleo", json!({"revision": pin, "values": {"pos": {"replicas": 9, "tills": 9}}}));
            carry(&a, &mut b);
            for hub in [&a, &b] {
                let view = hub.get(&base()).unwrap().unwrap();
                let object = PinnedRevisionCache::default().applying(hub, view).unwrap();
                let values = &object.root["spec"]["values"]["pos"];
                assert_eq!(values["replicas"], replicas);
                assert_eq!(values.get("tills").is_some(), tills.is_some());
                assert_eq!(by(hub, "/spec/values/pos/tills").as_deref(), tills);
                let writer = by(hub, "/spec/values/pos/replicas").unwrap();
                assert_ne!(writer, "cleo", "the author of a value does not apply");
            }
        }
    }
}
