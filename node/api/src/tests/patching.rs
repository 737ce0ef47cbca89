//! Compares the shortcuts of the write path with the general way: merge patches that are applied to the stored form, and
//! responses that are printed without expanding field ownership.

use driftless_control::feed::encode::write_served;
use driftless_control::feed::object::render_stored;
use driftless_core::document::{DocumentState, view};
use driftless_core::testing::random::{Random, seeds};

use super::*;

const MERGE_PATCH: &str = "application/merge-patch+json";
const STEPS: usize = 30;

#[test]
fn patch_of_stored_form_matches_general_path() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let (mut shortcuts, mut refusals) = (0, 0);
    for seed in seeds(80) {
        let mut random = Random::new(seed);
        let hubs = [ApiHarness::hub(), ApiHarness::hub()];
        hubs.iter().for_each(|hub| runtime.block_on(create(hub, seed)));
        for step in 0..STEPS {
            let (query, media_type, patch) = request(&mut random);
            let path = format!("{PROFILES}/store-base?{query}");
            // Naming the kind changes nothing, except that the patch takes the general path.
            let mut named = patch.clone();
            named["kind"] = json!("Profile");
            let [(direct, direct_cost), (general, general_cost)] = [(&hubs[0], &patch), (&hubs[1], &named)]
                .map(|(hub, patch)| {
                    hub.bench.pass(400);
                    let mut response = None;
                    let cost = allocation_counter::measure(|| {
                        response =
                            Some(runtime.block_on(hub.send_json(Method::PATCH, &path, media_type, patch)));
                    });
                    ((visible(&response.unwrap()), runtime.block_on(checked_state(hub))), cost.count_total)
                });
            assert_eq!(direct, general, "seed {seed}, step {step}: {query} {patch}");
            shortcuts += usize::from(direct_cost + 50 < general_cost);
            refusals += usize::from(direct.0.0.is_client_error());
        }
    }
    let cases = seeds(80).count();
    assert!(
        cases < 8 || (shortcuts > 2 * cases && refusals > cases),
        "{shortcuts} shortcuts, {refusals} refusals"
    );
}

/// Creates the profile without managers, by a server-side apply, or by a POST.
async fn create(hub: &ApiHarness, seed: u64) {
    let response = match seed % 4 {
        0 => return put_directly(hub, Kind::Profile, "store-base", store_base()).await,
        1 => {
            let path = format!("{PROFILES}/store-base?fieldManager=ann");
            hub.send_json(Method::PATCH, &path, "application/apply-patch+yaml", &store_base()).await
        }
        _ => hub.post(&format!("{PROFILES}?fieldManager=mia"), &store_base()).await,
    };
    assert_eq!(response.status, StatusCode::CREATED, "{}", response.text);
}

/// Returns the query, media type and body of a random patch.
fn request(random: &mut Random) -> (String, &'static str, Value) {
    let manager = if random.chance(800) { "mia" } else { random.pick(&["ann", "bob"]).unwrap() };
    let option =
        random.pick(&["", "", "", "dryRun=All", "fieldValidation=Warn", "fieldValidation=Strict"]).unwrap();
    let query = format!("fieldManager={manager}&{option}");
    let values =
        json!([1, 1.0, 2, 3, "x", "y", "not a label", true, [1], [null], u64::MAX, null, {}, {"k": 1}]);
    let value = random.pick(values.as_array().unwrap()).unwrap();
    let mut sometimes = |value: Value| random.chance(400).then_some(value);
    let rare = [
        json!({"metadata": {"finalizers": sometimes(json!(["a.com/b"]))}}),
        json!({"metadata": {"annotations": {"note": sometimes(json!("n"))}}}),
        json!({"metadata": {"labels": {"driftless.dev/window": value}}}),
        json!({"spec": {"rollout": sometimes(json!({}))}}),
        json!({"spec": {"unknown": value}}),
        json!({"spec": value}),
        json!({"status": {"base": value}}),
    ];
    let patch = match random.below(16) {
        0 => return (format!("{query}&force=true"), "application/apply-patch+yaml", store_base()),
        1..=3 => random.pick(&rare).unwrap().clone(),
        4 | 5 => json!({"metadata": {"labels": {"team": value}}}),
        6 => json!({"spec": {"priority": value}}),
        7 => json!({"spec": {"selector": {"matchLabels": {"class": value}}}}),
        8 | 9 => json!({"spec": {"values": {"pos-\"/": value}}}),
        11 => json!({"spec": {"values": {"pos": {"replicas": value, "version": null}}}}),
        10 => json!({"spec": {"values": {"pos": {"replicas": 2, "version": value}}}}),
        _ => json!({"spec": {"values": {"pos": {"replicas": value}}}}),
    };
    (query, MERGE_PATCH, patch)
}

/// Returns a response without the `resourceVersion`, whose tag is random.
fn visible(response: &TestResponse) -> (StatusCode, HeaderMap, Value) {
    let mut body = response.json();
    body["metadata"]["resourceVersion"].take();
    let mut headers = response.headers.clone();
    headers.remove(header::CONTENT_LENGTH);
    (response.status, headers, body)
}

/// Checks the profile's cached view and its served text, and returns its state, which includes the ids of its events.
async fn checked_state(hub: &ApiHarness) -> Arc<DocumentState> {
    let document = Document::new(Kind::Profile, "acme", "store-base").unwrap();
    let read = hub
        .api
        .read(move |held| (held.get(&document).unwrap().unwrap(), held.state(&document).unwrap().unwrap()));
    let (cached, state) = read.await.unwrap();
    assert_eq!(*cached.resource, view::resource(&cached.document, &state));
    let expanded = render_stored(&hub.api, &cached);
    let mut text =
        format!(r#"{{"metadata":{{"resourceVersion":{},"#, expanded["metadata"]["resourceVersion"]);
    write_served(&mut text, &cached, true);
    let served: Value = serde_json::from_str(&(text + "}")).unwrap();
    assert_eq!(served, json!({"metadata": expanded["metadata"], "spec": expanded["spec"]}));
    state
}
