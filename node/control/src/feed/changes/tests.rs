#![allow(clippy::unwrap_used)]
use driftless_core::testing::random::{Random, seeds};
use serde_json::{Value, json};

use super::*;
use crate::feed::object::EncodedResource;

/// Reference model of a feed: each object with its tier, its document's content and its status.
type FeedModel = BTreeMap<FeedKey, ModelObject>;

#[derive(Debug, Clone, PartialEq)]
struct ModelObject {
    uid: u64,
    tier: u64,
    content: u64,
    status: u64,
    /// Log position of the last write.
    position: u64,
}

impl ModelObject {
    fn state(&self) -> FeedObjectState {
        let metadata = json!({"uid": self.uid.to_string(), "labels": {"tier": self.tier.to_string()}});
        FeedObjectState {
            position: self.position,
            written: Arc::new(EncodedResource::new(
                &json!({"metadata": metadata, "spec": self.content}),
                true,
            )),
            status: Some(status(self.status)),
        }
    }
}

/// Model of a Kubernetes informer, which lists once and then applies watch events, possibly with a long lag.
struct ModelInformer {
    /// The only tier that the client selects, or all.
    tier: Option<u64>,
    number: u64,
    objects: BTreeMap<FeedKey, Value>,
}

impl ModelInformer {
    fn list(changes: &FeedState, tier: Option<u64>) -> Self {
        let selected = changes.objects(None).filter(|object| selects(tier, object));
        let objects = selected.map(|object| (object.name.clone(), shown(object))).collect();
        Self { tier, number: changes.last(), objects }
    }

    /// Applies up to `limit` events, asserting that each event type is consistent with the informer's cache.
    fn watch(&mut self, changes: &FeedState, limit: usize) {
        for change in changes.after(self.number).unwrap().take(limit) {
            assert!(change.number > self.number, "versions ascend");
            self.number = change.number;
            let Some((event, object)) = change.event(|object| selects(self.tier, object)) else { continue };
            let held = match event {
                EventType::Deleted => {
                    let held = self.objects.remove(&object.name);
                    assert_eq!(held.as_ref(), Some(&shown(object)), "a deleted object comes as it was");
                    held
                }
                EventType::Added | EventType::Modified => {
                    let held = self.objects.insert(object.name.clone(), shown(object));
                    assert_ne!(held.as_ref(), Some(&shown(object)), "an event shows a change");
                    held
                }
            };
            assert_eq!(held.is_none(), event == EventType::Added);
        }
    }
}

fn selects(tier: Option<u64>, object: &FeedObject) -> bool {
    tier.is_none_or(|tier| object.state.written.label("tier") == Some(&tier.to_string()))
}

fn status(value: u64) -> ComputedStatus {
    ComputedStatus::Release(Arc::default(), value.to_string().into())
}

fn shown(object: &FeedObject) -> Value {
    let mut text = String::new();
    object.state.write_to(&mut text, "{\"metadata\":{\"resourceVersion\":\"", "");
    serde_json::from_str(&text).unwrap()
}

fn name(number: u64) -> FeedKey {
    FeedKey::new("acme", &format!("store-{number}"))
}

/// Changes one object at random, in the model and in the feed.
fn change(
    random: &mut Random,
    position: u64,
    model: &mut FeedModel,
    changes: &mut FeedState,
    numbers: &ChangeCounter,
) {
    let name = name(random.below(8));
    let known = model.get(&name).cloned();
    let next = match (known, random.below(8)) {
        (Some(_), 0) => None,
        (Some(known), 1..=3) => Some(ModelObject { status: random.below(3), ..known }),
        (Some(known), 4) => Some(ModelObject { position, ..known }),
        (Some(known), 5..=6) => {
            Some(ModelObject { tier: random.below(3), content: random.below(3), position, ..known })
        }
        // The feed may see a deletion and a new object of the same name at once.
        _ => Some(ModelObject { uid: position, tier: random.below(3), content: 0, status: 0, position }),
    };
    changes.set(numbers, position, name.clone(), next.as_ref().map(ModelObject::state));
    match next {
        Some(next) => drop(model.insert(name, next)),
        None => drop(model.remove(&name)),
    }
}

#[test]
fn informer_cache_converges_to_list() {
    for seed in seeds(300) {
        let mut random = Random::new(seed);
        let numbers = ChangeCounter::default();
        let mut changes = FeedState::new(&numbers, 0);
        let mut model = FeedModel::new();
        let mut informers: Vec<ModelInformer> = Vec::new();
        for position in 1..200 {
            change(&mut random, position, &mut model, &mut changes, &numbers);
            if random.chance(50) {
                let tier = Some(random.below(3)).filter(|_| random.chance(700));
                informers.push(ModelInformer::list(&changes, tier));
            }
            for informer in &mut informers {
                let limit = random.below(4) as usize;
                informer.watch(&changes, limit);
            }
        }
        for informer in &mut informers {
            informer.watch(&changes, usize::MAX);
            let selected =
                model.iter().filter(|(_, known)| informer.tier.is_none_or(|tier| tier == known.tier));
            let expected: BTreeMap<FeedKey, Value> = selected
                .map(|(name, known)| {
                    let metadata =
                        json!({"resourceVersion": "", "uid": known.uid.to_string(), "labels": {"tier": known.tier.to_string()}});
                    (
                        name.clone(),
                        json!({"metadata": metadata, "spec": known.content, "status": known.status}),
                    )
                })
                .collect();
            assert_eq!(informer.objects, expected, "seed {seed}");
        }
    }
}

#[test]
fn precondition_survives_status_only_changes() {
    for seed in seeds(300) {
        let mut random = Random::new(seed);
        let numbers = ChangeCounter::default();
        let mut changes = FeedState::new(&numbers, 0);
        let mut model = FeedModel::new();
        let mut reads: Vec<(FeedKey, u64, ModelObject)> = Vec::new();
        for position in 1..100 {
            change(&mut random, position, &mut model, &mut changes, &numbers);
            let name = name(random.below(8));
            if let Some(object) = changes.object(&name) {
                reads.push((name.clone(), object.number, model[&name].clone()));
            }
            for (name, number, then) in &reads {
                let written = |known: &ModelObject| (known.uid, known.tier, known.content);
                let now = model.get(name);
                let position = changes.read_at(name, *number);
                if let Some(position) = position {
                    // The replica compares this position with that of the document.
                    assert_eq!(Some(position), now.map(|known| known.position), "seed {seed}");
                    assert_eq!(now.map(written), Some(written(then)), "seed {seed}");
                }
                let is_untouched = now.is_some_and(|now| now.position == then.position);
                assert!(position.is_some() || !is_untouched, "seed {seed}: a conflict without a write");
            }
        }
    }
}

#[test]
fn only_visible_differences_create_changes() {
    let numbers = ChangeCounter::default();
    let mut changes = FeedState::new(&numbers, 0);
    let known = ModelObject { uid: 1, tier: 1, content: 1, status: 1, position: 1 };
    changes.set(&numbers, 1, name(1), Some(known.state()));
    changes.set(&numbers, 2, name(1), Some(ModelObject { position: 2, ..known }.state()));
    let object = Arc::clone(changes.object(&name(1)).unwrap());
    changes.set_status(&numbers, 3, &object, status(1));
    changes.set(&numbers, 3, name(2), None);
    assert_eq!((changes.last(), changes.after(0).unwrap().count()), (1, 1));
}

#[test]
fn old_versions_expire_and_retained_ones_map_to_log_positions() {
    let numbers = ChangeCounter::default();
    let mut changes = FeedState::new(&numbers, 7);
    assert_eq!(changes.position_of(0), Some(7));
    let known = ModelObject { uid: 1, tier: 1, content: 1, status: 1, position: 1 };
    let count = CHANGES_MAX as u64 + 10;
    for position in 1..=count {
        let state = ModelObject { status: position, ..known.clone() }.state();
        changes.set(&numbers, position, name(1), Some(state));
    }
    assert_eq!(changes.after(9).err(), Some(VersionExpired));
    assert_eq!(changes.after(10).unwrap().count(), CHANGES_MAX);
    assert_eq!((changes.position_of(10), changes.position_of(11)), (None, Some(11)));
}

#[test]
fn large_objects_evict_old_changes_earlier() {
    let numbers = ChangeCounter::default();
    let mut changes = FeedState::new(&numbers, 0);
    let large = "x".repeat(EARLIER_BYTES_MAX / 10);
    for round in 0..100 {
        let written = EncodedResource::new(&json!({"metadata": {"uid": 1}, "spec": [round, large]}), true);
        let state = FeedObjectState { position: round, written: Arc::new(written), status: None };
        changes.set(&numbers, round, name(1), Some(state));
    }
    let kept = changes.after(changes.last() - 9).unwrap().count();
    assert_eq!((kept, changes.after(changes.last() - 11).err()), (9, Some(VersionExpired)));
}

#[test]
fn slow_reader_cannot_restore_an_older_state() {
    let numbers = ChangeCounter::default();
    let mut changes = FeedState::new(&numbers, 0);
    let at = |position| Some(ModelObject { uid: 1, tier: 1, content: position, status: 0, position }.state());
    changes.set(&numbers, 1, name(1), at(1));
    let old = Arc::clone(changes.object(&name(1)).unwrap());
    changes.set(&numbers, 3, name(1), at(3));
    let new = Arc::clone(changes.object(&name(1)).unwrap());
    changes.set(&numbers, 2, name(1), at(2));
    changes.set_status(&numbers, 4, &old, status(1));
    changes.set_status(&numbers, 2, &new, status(1));
    assert_eq!(changes.last(), new.number);
    changes.set(&numbers, 5, name(1), None);
    changes.set(&numbers, 4, name(1), at(4));
    changes.complete_to(&numbers, 7, 0);
    changes.set(&numbers, 6, name(2), at(6));
    assert_eq!(changes.object_count(), 0);
}
