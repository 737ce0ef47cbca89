//! Model-based random test of a site, with profile changes, failed resolutions, missing content, other writers, outages
//! and crashes.

use driftless_core::testing::random::{Random, seeds};
use driftless_fleet::desired::goal::{ADOPT, DELETE_CLAIMS, RECREATE};

use super::server::name_of;
use super::*;
use crate::kubernetes::ClusterUnavailable;

const APPS: [&str; 3] = ["a", "b", "c"];
const VERSIONS: u64 = 3;

/// The test's own model of a site, independent of the reconciler.
struct ClusterSimulation {
    site: ClusterTestSite,
    random: Random,
    /// The digest and the objects of each release.
    releases: BTreeMap<String, (String, BTreeSet<String>)>,
    /// The releases of the last profile that resolved.
    named: Vec<String>,
    goal: Option<Arc<DesiredClusterState>>,
    /// Content that the edge lacks.
    late: BTreeMap<String, Vec<u8>>,
}

#[test]
fn reconciler_deletes_only_its_own_obsolete_objects() {
    let mut deletions = 0;
    for seed in seeds(40) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        deletions += runtime.unwrap().block_on(live(seed));
    }
    assert!(deletions > 0);
}

async fn live(seed: u64) -> usize {
    let mut life = ClusterSimulation::new(seed);
    let mut process = life.site.start_for(usize::MAX);
    let mut deletions = 0;
    for step in 0..40 {
        life.disturb();
        if life.random.chance(300) || *process.writes_left.borrow() == 0 {
            process = life.site.start_for(life.random.within(1..20) as usize);
        }
        process.goals.send_replace(life.goal.clone());
        pass(life.random.within(1..30)).await;
        let deleted = std::mem::take(&mut life.site.server.state().deleted);
        for (name, is_ours) in &deleted {
            assert!(is_ours, "seed {seed}, step {step}: {name} was another's");
            assert!(!life.wanted().contains(name), "seed {seed}, step {step}: {name} is wanted");
            let is_known = life.named.iter().all(|release| life.has_been_read(release, &process));
            assert!(
                is_known && life.goal.is_some(),
                "seed {seed}, step {step}: {name} went without a whole goal"
            );
        }
        deletions += deleted.len();
    }
    drop(process);
    life.ends_with_what_is_wanted(seed).await;
    deletions
}

impl ClusterSimulation {
    fn new(seed: u64) -> Self {
        let (mut site, mut random) = (ClusterTestSite::new(), Random::new(seed));
        let mut releases = BTreeMap::new();
        for (place, app) in APPS.into_iter().enumerate() {
            let needs = &APPS[..place.min(random.below(2) as usize)];
            for version in 0..VERSIONS {
                let mut objects: Vec<Value> = pool().into_iter().filter(|_| random.chance(300)).collect();
                if objects.iter().any(|object| object["kind"] == "Scale") {
                    objects.push(definition());
                }
                objects.push(settings(&format!("of-{app}"), &version.to_string()));
                let mut names = BTreeSet::new();
                for object in &mut objects {
                    if object["kind"] != "CustomResourceDefinition" {
                        let namespace = object["metadata"]["namespace"].as_str().unwrap_or("pos").to_owned();
                        names.insert(format!("Namespace/{namespace}"));
                        object["metadata"]["namespace"] = json!(namespace);
                    }
                    names.insert(name_of(object));
                }
                releases.insert(
                    format!("{app}={version}"),
                    (site.release(app, &version.to_string(), needs, &objects), names),
                );
            }
        }
        Self { site, random, releases, named: vec![], goal: None, late: BTreeMap::new() }
    }

    fn disturb(&mut self) {
        let Self { site, random, .. } = self;
        let server = Arc::clone(&site.server);
        let existing: Vec<String> = site.objects().into_iter().collect();
        let some = random.pick(&existing).cloned().unwrap_or_default();
        server.state().away = random.chance(100).then(|| ClusterUnavailable::new("away"));
        match random.below(12) {
            0..5 => {
                let apps =
                    APPS.map(|app| random.chance(600).then(|| format!("{app}={}", random.below(VERSIONS))));
                let permits = [ADOPT, RECREATE, DELETE_CLAIMS].into_iter().filter(|_| random.chance(400));
                self.named = apps.into_iter().flatten().collect();
                site.profile(&self.named.join(" "), permits.map(|key| (key, "*")).collect(), json!({}));
            }
            5 => site.profile("a=missing", json!({}), json!({})),
            6 => site.put(
                Kind::Profile,
                "base",
                json!({}),
                json!({"priority": 1, "selector": {"matchLabels": {"no": "site"}}}),
            ),
            7 => {
                let releases: Vec<_> = self.releases.values().collect();
                let digest = &random.pick(&releases).unwrap().0;
                let mut blobs = site.blobs.0.lock().unwrap();
                match blobs.remove_entry(digest) {
                    Some((digest, bytes)) => drop(self.late.insert(digest, bytes)),
                    None => blobs.append(&mut self.late),
                }
            }
            8 => drop(server.state().remove(&some)),
            9 => {
                // A user creates an object with labels and annotations copied from another.
                let copied = &server.get(&some)["metadata"];
                let mut object = random.pick(&pool()).unwrap().clone();
                object["metadata"]["namespace"] =
                    object["metadata"].get("namespace").cloned().unwrap_or(json!("pos"));
                ["labels", "annotations"]
                    .into_iter()
                    .for_each(|field| object["metadata"][field] = copied[field].clone());
                let name = name_of(&object);
                let is_renamed = copied["annotations"]["driftless.dev/object"]
                    .as_str()
                    .is_none_or(|key| !key.ends_with(&name));
                let has_kind = object["kind"] != "Scale" || site.has(&name_of(&definition()));
                if !site.has(&name) && is_renamed && has_kind {
                    server.edit(
                        &format!("Namespace/{}", object["metadata"]["namespace"].as_str().unwrap()),
                        "kubectl",
                        &json!({}),
                    );
                    server.edit(&name, "kubectl", &object);
                }
            }
            10 if !some.is_empty() => {
                server.edit(&some, "kubectl", &json!({"metadata": {"labels": {"by": "hand"}}}))
            }
            _ if random.chance(200) => {
                server.state().away = Some(ClusterUnavailable::new("the data is lost"));
                server.state().objects.clear();
            }
            _ => {}
        }
        // An edge keeps its last desired cluster state while the site fails to resolve or has no profile.
        self.goal = self.site.goal("a").map(Arc::new).or(self.goal.take());
    }

    fn wanted(&self) -> BTreeSet<String> {
        self.named.iter().flat_map(|release| self.releases[release].1.clone()).collect()
    }

    /// Returns whether the reconciler can know a release's objects. It caches renderings even if the edge has lost the
    /// content.
    fn has_been_read(&self, release: &str, process: &ReconcilerProcess) -> bool {
        let app = process.report().status.apps.remove(&release[..1]);
        !self.late.contains_key(&self.releases[release].0)
            || app.is_none_or(|app| app.reason != "Prefetching")
    }

    async fn ends_with_what_is_wanted(&mut self, seed: u64) {
        self.site.server.state().away = None;
        self.site.blobs.0.lock().unwrap().append(&mut self.late);
        self.named = vec!["a=0".to_owned(), "c=1".to_owned()];
        self.site.profile("a=0 c=1", json!({ADOPT: "*", DELETE_CLAIMS: "*"}), json!({}));
        let process = self.site.start().await;
        pass(60).await;
        assert!(
            process.report().status.apps.values().all(|app| app.state == Readiness::Ready),
            "seed {seed}: {:?}",
            process.report()
        );
        let (wanted, objects) = (self.wanted(), self.site.objects());
        assert!(objects.is_superset(&wanted), "seed {seed}");
        for name in objects
            .difference(&wanted)
            .filter(|name| self.site.server.state().objects[*name].is_made_by_applier)
        {
            assert!(
                process.warnings().contains(&format!("{name} stays: it holds")),
                "seed {seed}: {name} is left"
            );
        }
    }
}

/// Returns the pool of objects from which apps and simulated users choose.
fn pool() -> Vec<Value> {
    let mut elsewhere = settings("far", "1");
    elsewhere["metadata"]["namespace"] = json!("other");
    let service = object("v1", "Service", "till", json!({}));
    vec![
        settings("x", "1"),
        settings("y", "1"),
        elsewhere,
        deployment("till", "till"),
        service,
        claim("data"),
        scale("front"),
        scale("back"),
    ]
}
