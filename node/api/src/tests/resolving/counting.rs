//! Tests that the cache of resolved sites matches uncached resolution, at a cost proportional to the changes.

use driftless_control::read_model::profile_status::{ProfileReach, ProfileStatusSource};
use driftless_control::read_model::resolved_site::{ResolutionSummary, ResolvedSite};
use driftless_control::read_model::resolved_sites::every_site;
use driftless_control::read_model::site_status::SiteStatusSource;
use driftless_core::testing::random::{Random, seeds};
use driftless_fleet::inputs::{NamespaceInputs, PinnedRevisionCache, SiteFacts};

use crate::tests::*;

const ACME: &str = "/apis/driftless.dev/v1/namespaces/acme";
const MERGE_PATCH: &str = "application/merge-patch+json";
const CLASSES: [&str; 3] = ["store", "tower", "plant"];

#[tokio::test]
async fn cached_sites_and_statuses_match_uncached_resolution() {
    let (mut shared, mut failed) = (0, 0);
    for seed in seeds(16) {
        let mut random = Random::new(seed);
        // An edge reads only the objects that may matter to its one site.
        let (rig, sites) = if seed % 4 == 0 {
            (ApiHarness::of(TestBackend::edge("acme", "s0")), 1)
        } else {
            (ApiHarness::hub(), 8)
        };
        for step in 0..150 {
            // Several changes may come between two readers.
            for _ in 0..=random.below(3) {
                change(&rig, sites, &mut random).await;
            }
            let name = format!("p{}", random.below(4));
            let path = format!("{PROFILES}/{name}");
            let answer = match random.below(3) {
                0 => rig.get(&path).await,
                _ => {
                    let patch = json!({"spec": {"values": {"step": step}}});
                    rig.send_json(Method::PATCH, &path, MERGE_PATCH, &patch).await
                }
            };
            let expected = each_alone(&rig).await;
            let cached = every_site(&rig.api, "acme").await.unwrap();
            let shown = |site: &Arc<ResolvedSite>| {
                format!("{:?} {} {:?}", site.facts.labels(), site.facts.reported_status(), site.outcome)
            };
            let [cached_shown, expected_shown] =
                [cached.values().map(shown).collect::<Vec<_>>(), expected.iter().map(shown).collect()];
            assert_eq!(cached_shown, expected_shown, "seed {seed}, step {step}");
            if answer.status == StatusCode::OK {
                let mut profile = answer.json();
                let status = profile["status"].take();
                profile["status"] =
                    json!({"moves": status["moves"], "since": status["since"], "base": status["base"]});
                let document = Document::new(Kind::Profile, "acme", &name).unwrap();
                let source = ProfileStatusSource::of(&document, &profile);
                let counted = ProfileReach::of(&rig.api, &source, &expected).status(&source);
                assert_eq!(status, counted, "seed {seed}, step {step}");
            }
            shared += cached.values().filter(|site| Arc::strong_count(&site.outcome) > 1).count();
            failed += cached.values().filter(|site| site.outcome.failed.is_some()).count();
        }
    }
    let is_covered = shared > 100 && failed > 100;
    assert!(is_covered || seeds(16).count() < 16, "the cases have {shared} shared and {failed} failed sites");
}

#[tokio::test]
async fn statuses_by_difference_match_counting_from_scratch() {
    let mut wide = 0;
    for seed in seeds(4) {
        let (mut random, rig) = (Random::new(seed), ApiHarness::hub());
        // The first eight sites change, so the stores are sometimes few and sometimes many.
        for number in 8..71 {
            put_directly(&rig, Kind::Site, &format!("s{number}"), site("", "nl")).await;
        }
        for step in 0..60 {
            for _ in 0..=random.below(3) {
                change(&rig, 8, &mut random).await;
            }
            let name = format!("s{}", random.below(8));
            rig.bench.set_presence(
                "acme",
                &name,
                SitePresence { is_connected: random.chance(500), ..Default::default() },
            );
            // A list refreshes presence only once a second, or after a write.
            report(&rig, "s70", json!({"active": {"configHash": step.to_string()}})).await;
            let paths = [
                PROFILES.to_owned(),
                format!("{PROFILES}/p{}", random.below(4)),
                format!("{ACME}/sites"),
                format!("{ACME}/sites/{name}"),
            ];
            let answer = rig.get(random.pick(&paths).unwrap()).await.json();
            let expected = each_alone(&rig).await;
            for object in answer["items"].as_array().map_or(std::slice::from_ref(&answer), Vec::as_slice) {
                let Some(name) = object["metadata"]["name"].as_str() else { continue };
                let status = match expected.iter().find(|site| site.facts.document.name() == name) {
                    Some(site) => SiteStatusSource::now(&rig.api, site).to_json(),
                    None => {
                        let document = Document::new(Kind::Profile, "acme", name).unwrap();
                        let source = ProfileStatusSource::of(&document, object);
                        ProfileReach::of(&rig.api, &source, &expected).status(&source)
                    }
                };
                assert_eq!(object["status"], status, "seed {seed}, step {step}, {name}");
                wide += usize::from(status["matched"].as_u64() > Some(64));
            }
        }
    }
    assert!(wide > 10 || seeds(4).count() < 4, "{wide} profiles had many sites");
}

#[tokio::test]
async fn site_limit_counts_the_sites_that_resolving_each_one_finds() {
    let mut refused = 0;
    for seed in seeds(4) {
        let (mut random, rig) = (Random::new(seed), ApiHarness::hub());
        for step in 0..80 {
            change(&rig, 8, &mut random).await;
            let mut profile = store_base();
            profile["spec"] =
                json!({"priority": step % 3, "selector": {"matchAll": true}, "values": {"a": 1}});
            let each = rig.post("/v1/impact", &json!({"namespace": "acme", "apply": [profile]})).await.json();
            let answer = rig.post(&format!("{PROFILES}?dryRun=All&maxSites=0"), &profile).await;
            let counted =
                answer.text.split_once("would change what ").and_then(|(_, rest)| rest.split(' ').next());
            assert_eq!(
                counted.unwrap_or("0"),
                each["changed"].to_string(),
                "seed {seed}, step {step}: {each}"
            );
            refused += usize::from(counted.is_some());
        }
    }
    assert!(refused > 0);
}

#[test]
fn patch_allocations_do_not_grow_with_site_count() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let allocations = |sites: usize| {
        let rig = ApiHarness::hub();
        let patch = async |value: u64| {
            let patch = json!({"spec": {"values": {"pos": {"replicas": value}}}});
            let answer =
                rig.send_json(Method::PATCH, &format!("{PROFILES}/store-base"), MERGE_PATCH, &patch).await;
            assert!(answer.text.contains(r#""matched":20"#), "{}", answer.text);
        };
        runtime.block_on(async {
            for number in 0..sites {
                let labels = json!({"class": if number < 20 { "store" } else { "tower" }});
                put_directly(
                    &rig,
                    Kind::Site,
                    &format!("s{number}"),
                    json!({"metadata": {"labels": labels}, "spec": {}}),
                )
                .await;
            }
            rig.create("profiles", &store_base()).await;
            patch(3).await;
        });
        let counted = allocation_counter::measure(|| runtime.block_on(patch(4)));
        let sites = runtime.block_on(every_site(&rig.api, "acme")).unwrap();
        let store = sites.values().find(|site| !site.outcome.profiles.is_empty()).unwrap();
        // Each thread resolves its own share of the sites.
        assert!(Arc::strong_count(&store.outcome) > 10);
        counted.count_total
    };
    let (few, many) = (allocations(100), allocations(1_000));
    assert!(many <= few + 10 && many <= 1_500, "{few} allocations with 100 sites, {many} with 1,000");
}

/// Makes a random change, also one that the API would refuse.
async fn change(rig: &ApiHarness, sites: u64, random: &mut Random) {
    let mut pick = |end: u64| usize::try_from(random.below(end)).unwrap();
    let site = format!("s{}", pick(sites));
    let profile = format!("p{}", pick(4));
    let selector = match pick(6) {
        0 => json!({"matchAll": true}),
        1 => json!({"claims": [{"key": "gpu", "operator": "Exists"}]}),
        _ => json!({"matchLabels": {"class": CLASSES[pick(3)]}}),
    };
    let path = format!("{PROFILES}/{profile}");
    let patch = async |spec: Value| {
        drop(rig.send_json(Method::PATCH, &path, MERGE_PATCH, &json!({"spec": spec})).await)
    };
    match pick(16) {
        0..=2 => {
            let spec = [
                json!({}),
                json!({"region": "eu"}),
                json!({"localOverride": {"allow": true, "paths": ["a"]}}),
            ][pick(3)]
            .clone();
            put_directly(
                rig,
                Kind::Site,
                &site,
                json!({"metadata": {"labels": {"class": CLASSES[pick(3)]}}, "spec": spec}),
            )
            .await;
        }
        3 | 4 => {
            let spec = json!({"priority": pick(2), "selector": selector, "values": {"a": pick(2)}});
            put_directly(rig, Kind::Profile, &profile, json!({"spec": spec})).await;
        }
        // At some sites a map is merged with a number, so they fail to resolve.
        5 => {
            patch(json!({"values": {"a": if pick(3) == 0 { json!({"b": 1}) } else { json!(pick(2)) }}})).await
        }
        6 => {
            patch(json!({"variables": [{"name": "id", "from": "site.name"}], "values": {"id": "${id}"}}))
                .await
        }
        7 => patch(json!({"variables": null, "values": {"id": null}, "enforced": &["a"][..pick(2)]})).await,
        8 => patch(json!({"lifecycle": (["Published", "Draft"][pick(2)])})).await,
        9 | 10 => {
            let name = [format!("{site}.ops"), format!("{site}.local"), "wide".to_owned()][pick(3)].clone();
            let mut spec = json!({"values": {"a": 5}, "reason": "r", "owner": "o", "permanent": true});
            if name == "wide" {
                spec["selector"] = selector;
            }
            put_directly(rig, Kind::Override, &name, json!({"spec": spec})).await;
        }
        11..=13 => {
            let sites = each_alone(rig).await;
            let own = sites.iter().find(|found| found.facts.document.name() == site);
            let hash = own.map_or("", |own| own.outcome.config_hash.as_str());
            let claims = if pick(3) == 0 { json!({"gpu": "1"}) } else { json!({}) };
            report(rig, &site, json!({"active": {"configHash": hash}, "claims": claims})).await;
        }
        _ => {
            let gone = [
                format!("sites/{site}"),
                format!("profiles/{profile}"),
                format!("overrides/{site}.ops"),
                "overrides/wide".into(),
            ];
            rig.fetch(Request::delete(format!("{ACME}/{}", gone[pick(4)])).body(Body::empty()).unwrap())
                .await;
        }
    }
}

/// Resolves each site from the replica, with all objects and without any cache.
async fn each_alone(rig: &ApiHarness) -> Vec<Arc<ResolvedSite>> {
    let read = rig.api.read(|held| {
        let inputs = NamespaceInputs::collect(held, "acme", &mut PinnedRevisionCache::default()).unwrap();
        let resolve = |site| {
            let facts = Arc::new(SiteFacts::collect(held, &site).unwrap().unwrap());
            Arc::new(ResolvedSite { outcome: Arc::new(ResolutionSummary::of(&inputs.inputs(&facts))), facts })
        };
        held.names(Kind::Site, Some("acme"), &Default::default()).into_iter().map(resolve).collect()
    });
    read.await.unwrap()
}
