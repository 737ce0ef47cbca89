//! Tests that compare `revert` with simple models, over random histories of one profile.
//!
//! Every written value is a unique number, which identifies its write.

use std::collections::BTreeMap;

use driftless_core::testing::random::{Random, seeds};

use super::{TestResponse, *};
use crate::testing::second_hub;

const BASE: &str = "/apis/driftless.dev/v1/namespaces/acme/profiles/store-base";
/// Number of changes in one history.
const STEPS: u64 = 10;

/// Values by path, without empty maps.
type Leaves = BTreeMap<String, Value>;

/// One user changes the profile, deletes it, and reverts arbitrary earlier changes.
#[tokio::test]
async fn revert_undoes_only_values_still_in_effect() {
    for seed in seeds(60) {
        let mut random = Random::new(seed);
        let mut next = 0;
        let rig = ApiHarness::hub();
        let mut steps: Vec<HistoryStep> = vec![];
        for step in 0..STEPS {
            let before = leaves_of(&rig).await;
            let expected = match (random.below(10), &before) {
                (_, None) if steps.is_empty() => None,
                (0..5, Some(_)) => {
                    let patch = json!({"spec": {"values": tree(&mut random, 2, true, &mut next)}});
                    say(&rig, Method::PATCH, BASE, &patch).await;
                    None
                }
                (5, Some(_)) => {
                    say(&rig, Method::DELETE, BASE, &Value::Null).await;
                    None
                }
                _ => {
                    let undone = random.below(steps.len() as u64) as usize;
                    let answer =
                        say(&rig, Method::POST, &format!("/v1/revert/{}", steps[undone].event), &Value::Null)
                            .await;
                    let expected = without(&steps, undone, before.as_ref());
                    assert_eq!(
                        answer.status.is_success(),
                        expected.is_some(),
                        "seed {seed}, step {step}: {}",
                        answer.text
                    );
                    // An empty map counts as a write, but no leaf shows it.
                    let is_told = steps[undone..].iter().all(|step| step.is_bare);
                    is_told.then(|| expected.unwrap_or_else(|| before.clone()))
                }
            };
            if steps.is_empty() && before.is_none() {
                let mut profile = store_base();
                profile["spec"]["values"] = tree(&mut random, 2, false, &mut next);
                rig.create("profiles", &profile).await;
            }
            let after = leaves_of(&rig).await;
            if let Some(expected) = expected {
                let history = rig.get("/v1/history/profiles/acme/store-base").await.text;
                assert_eq!(after, expected, "seed {seed}, step {step}, from {before:?}: {history}");
            }
            let event = last_event(&rig).await;
            if steps.last().is_none_or(|last| last.event != event) {
                let is_bare = !rig.get(BASE).await.text.contains("{}");
                steps.push(HistoryStep { event, before, after, is_bare });
            }
        }
    }
}

/// Two hubs change the profile concurrently. Then one of the changes is reverted.
#[tokio::test]
async fn revert_preserves_concurrent_writes_of_other_hub() {
    for seed in seeds(60) {
        let mut random = Random::new(seed);
        let mut next = 0;
        let hubs = two_hubs().await;
        let [first, second] = &hubs;
        let mut profile = store_base();
        profile["spec"]["values"] = tree(&mut random, 2, false, &mut next);
        first.create("profiles", &profile).await;
        second.bench.merge_from(&first.bench);
        let mut events = vec![];
        for hub in &hubs {
            for _ in 0..=random.below(2) {
                if random.chance(100) && leaves_of(hub).await.is_some() {
                    say(hub, Method::DELETE, BASE, &Value::Null).await;
                } else {
                    let patch = json!({"spec": {"values": tree(&mut random, 2, true, &mut next)}});
                    say(hub, Method::PATCH, BASE, &patch).await;
                }
                events.push(last_event(hub).await);
            }
        }
        first.bench.merge_from(&second.bench);
        let event = random.pick(&events).unwrap();
        let own = written_by(first, event).await;
        let listed = [shown_values(first).await, lost_values(first).await].concat();
        let answer = say(first, Method::POST, &format!("/v1/revert/{event}"), &Value::Null).await;
        let told = numbers(&answer.json()["settled"]);
        let now = [shown_values(first).await, lost_values(first).await, told].concat();
        for value in listed.iter().filter(|value| !own.contains(value)) {
            assert!(now.contains(value), "seed {seed}: {value} is gone after {}", answer.text);
        }
    }
}

#[tokio::test]
async fn conflicts_list_paginates_with_continue_token() {
    let [first, second] = two_hubs().await;
    let names = ["a", "b", "c"];
    for (hub, value) in [(&first, 1), (&second, 2)] {
        for name in names {
            let mut profile = store_base();
            profile["metadata"]["name"] = json!(name);
            profile["spec"]["values"] = json!({"a": value});
            hub.create("profiles", &profile).await;
        }
    }
    first.bench.merge_from(&second.bench);
    let listed = async |query: &str| {
        let answer = first.get(&format!("/v1/conflicts{query}")).await;
        let items = answer.json()["items"].as_array().cloned().unwrap_or_default();
        (answer.status.as_u16(), items.iter().map(|item| item["name"].to_string()).collect::<String>())
    };
    assert_eq!(listed("").await, (200, r#""a""b""c""#.to_owned()));
    assert_eq!(listed("?continue=Profile/acme/a").await, (200, r#""b""c""#.to_owned()));
    assert_eq!(listed("?continue=Profile/acme/a&kind=Site").await, (200, String::new()));
    assert_eq!(listed("?continue=7").await, (400, String::new()));
}

/// One change in a random history.
struct HistoryStep {
    event: String,
    before: Option<Leaves>,
    after: Option<Leaves>,
    /// Whether the change left no empty map.
    is_bare: bool,
}

impl HistoryStep {
    /// Returns the paths whose value the change set or removed.
    fn touched(&self) -> Vec<&String> {
        let at = |leaves: &Option<Leaves>, path: &String| {
            leaves.as_ref().and_then(|leaves| leaves.get(path).cloned())
        };
        let all = self.before.iter().chain(&self.after).flat_map(BTreeMap::keys);
        all.filter(|path| at(&self.before, path) != at(&self.after, path)).collect()
    }
}

/// Returns the expected values after a change is reverted; `None` if the revert is refused.
fn without(steps: &[HistoryStep], undone: usize, shown: Option<&Leaves>) -> Option<Option<Leaves>> {
    let step = &steps[undone];
    let last_born = steps.iter().rposition(|step| step.before.is_none() && step.after.is_some()).unwrap_or(0);
    if step.after.is_none() {
        // The change was a deletion, and another profile of this name may exist since.
        return Some(shown.cloned().or_else(|| step.before.clone()));
    }
    if undone < last_born || shown.is_none() {
        return None;
    }
    let shown = shown?;
    let last_touch = |path: &String| steps.iter().rposition(|step| step.touched().contains(&path));
    if step.before.is_none() {
        let is_untouched =
            step.after.as_ref() == Some(shown) && shown.keys().all(|path| last_touch(path) == Some(undone));
        return Some((!is_untouched).then(|| shown.clone()));
    }
    let mut result = shown.clone();
    for path in step.touched() {
        let near =
            |other: &String| other.starts_with(&format!("{path}/")) || path.starts_with(&format!("{other}/"));
        let is_others = |other: &String| last_touch(other) != Some(undone);
        if is_others(path) || shown.keys().any(|other| near(other) && is_others(other)) {
            continue;
        }
        match step.before.as_ref().and_then(|before| before.get(path)) {
            Some(value) => drop(result.insert(path.clone(), value.clone())),
            None => drop(result.remove(path)),
        }
    }
    Some(Some(result))
}

/// Returns two hubs that know of each other.
pub(super) async fn two_hubs() -> [ApiHarness; 2] {
    let hubs = [ApiHarness::hub(), ApiHarness::of(TestBackend::second_hub())];
    let key = Author(second_hub().verifying_key().to_bytes());
    enrol(&hubs[0], json!({"spec": {"key": key.to_string(), "region": "eu"}})).await;
    hubs[1].bench.merge_from(&hubs[0].bench);
    hubs
}

async fn enrol(rig: &ApiHarness, hub: Value) {
    use driftless_core::replica::{ChangeRequest, DocumentWrite};
    let document = Document::new(Kind::Hub, "", "hub-us-1").unwrap();
    let change = ChangeRequest::Put(write::with_identity(&document, hub));
    let write = DocumentWrite::new(document, change, "hub-eu-1", NOON_MS);
    rig.bench.write(Box::new(move |held| drop(held.write(write).unwrap()))).await.unwrap();
}

async fn say(rig: &ApiHarness, method: Method, path: &str, body: &Value) -> TestResponse {
    rig.bench.pass(1_000);
    let media_type =
        if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
    rig.send_json(method, path, media_type, body).await
}

async fn last_event(rig: &ApiHarness) -> String {
    let history = rig.get("/v1/history/profiles/acme/store-base").await.json();
    history["entries"].as_array().unwrap().last().unwrap()["event"].as_str().unwrap().to_owned()
}

/// Returns the numbers that an event wrote.
async fn written_by(rig: &ApiHarness, event: &str) -> Vec<u64> {
    let history = rig.get("/v1/history/profiles/acme/store-base").await.json();
    let entries = history["entries"].as_array().unwrap();
    numbers(&entries.iter().find(|entry| entry["event"] == event).unwrap()["operations"])
}

async fn leaves_of(rig: &ApiHarness) -> Option<Leaves> {
    let answer = rig.get(BASE).await;
    answer.status.is_success().then(|| {
        let mut leaves = Leaves::new();
        flatten(&answer.json()["spec"]["values"], "", &mut leaves);
        leaves
    })
}

async fn shown_values(rig: &ApiHarness) -> Vec<u64> {
    leaves_of(rig).await.unwrap_or_default().values().flat_map(numbers).collect()
}

/// Returns the losing values that `conflicts` lists.
async fn lost_values(rig: &ApiHarness) -> Vec<u64> {
    let conflicts = rig.get("/v1/conflicts?namespace=acme").await.json();
    let all = conflicts["items"]
        .as_array()
        .into_iter()
        .flatten()
        .flat_map(|item| item["conflicts"].as_array().unwrap());
    all.flat_map(|conflict| numbers(&conflict["losers"])).collect()
}

/// Returns the numbers under `value` in a list, or the number itself.
fn numbers(value: &Value) -> Vec<u64> {
    match value {
        Value::Number(number) => number.as_u64().into_iter().collect(),
        Value::Array(items) => items.iter().flat_map(numbers).collect(),
        Value::Object(fields) => fields.get("value").map(numbers).unwrap_or_default(),
        _ => vec![],
    }
}

fn flatten(value: &Value, at: &str, out: &mut Leaves) {
    match value {
        Value::Object(map) => map.iter().for_each(|(key, value)| flatten(value, &format!("{at}/{key}"), out)),
        Value::Null => {}
        value => drop(out.insert(at.to_owned(), value.clone())),
    }
}

fn tree(random: &mut Random, depth: u64, is_patch: bool, next: &mut u64) -> Value {
    let mut map = serde_json::Map::new();
    for key in ["a", "b"] {
        if random.chance(700) {
            *next += 1;
            let value = match random.below(10) {
                0..4 if depth > 0 => tree(random, depth - 1, is_patch, next),
                4 | 5 if is_patch => Value::Null,
                _ => json!(*next),
            };
            map.insert(key.to_owned(), value);
        }
    }
    Value::Object(map)
}
