//! Two in-memory hubs with three sites and one subject, `pos`, which the test drives one round at a time.

mod clients;

use std::collections::{BTreeMap, BTreeSet};

use driftless_control::rollouts::{read, with_sites};
use driftless_core::replica::{Replica, View, WriteError};
use driftless_core::resolve::moves::{REVISION_SLOT, RolloutMoves};
use driftless_core::resolve::resolve;
use driftless_fleet::hubs::capabilities::Announcement;
use driftless_fleet::inputs::{NamespaceInputs, PinnedRevisionCache, SiteFacts};
use driftless_fleet::rollout::{Coordinator, DELETING, Rollout, RolloutAdmission, RolloutWriter};
use driftless_model::v1::progress::ChangeProgress;

use super::model::Content;
use crate::tests::*;

pub(super) const SITES: usize = 3;
const HUBS: [&str; 2] = ["hub-eu-1", "hub-us-1"];
const ACME: &str = "/apis/driftless.dev/v1/namespaces/acme";

#[derive(Debug, Clone, Copy)]
pub(super) enum WriteVerb {
    Merge,
    JsonPatch,
    Replace,
    Apply,
}

impl WriteVerb {
    pub(super) const ALL: [Self; 4] = [Self::Merge, Self::JsonPatch, Self::Replace, Self::Apply];
}

/// What an operator sees of the subject at one hub.
pub(super) struct SubjectState {
    pub(super) exists: bool,
    pub(super) has_strategy: bool,
    is_pinned: bool,
    /// The newest content.
    pub(super) content: Content,
    /// What sites outside any rollout run.
    pub(super) base: Content,
}

impl SubjectState {
    pub(super) fn is_held(&self) -> bool {
        self.has_strategy || self.is_pinned
    }
}

#[derive(Clone)]
pub(super) struct OpenRollout {
    name: String,
    pub(super) target: Content,
    /// The index of the last wave that was reached.
    pub(super) wave: Option<usize>,
}

pub(super) struct RolloutFleet {
    pub(super) kind: Kind,
    /// The hub of each site.
    pub(super) homes: [usize; SITES],
    pub(super) phases: BTreeSet<String>,
    hubs: [ApiHarness; 2],
    /// The nodes that sign the reports of the sites.
    edges: [ApiHarness; SITES],
    strategy: Value,
    /// The content of each revision or version that was written.
    contents: BTreeMap<String, Content>,
    log: Vec<String>,
}

impl RolloutFleet {
    pub(super) async fn new(
        seed: u64,
        kind: Kind,
        homes: [usize; SITES],
        has_strategy: bool,
        undoes: bool,
    ) -> Self {
        let hubs = verbs::two_hubs().await;
        let edges = [20, 21, 22].map(|key| ApiHarness::of(TestBackend::with_key([key; 32].into())));
        let wave = |site| json!({"name": format!("wave-{}", site + 1), "selector": {"matchLabels": {"site": format!("s{site}")}}, "approval": "Manual"});
        let on_failure = if undoes { "Rollback" } else { "Pause" };
        let strategy = json!({"waves": [wave(0), wave(1)], "onFailure": on_failure, "allowUnderReplicated": "no content"});
        let log = vec![format!("DRIFTLESS_SEED={seed} DRIFTLESS_CASES=1: {kind}, sites at {homes:?}")];
        let mut fleet = Self {
            kind,
            homes,
            phases: BTreeSet::new(),
            hubs,
            edges,
            strategy,
            contents: BTreeMap::new(),
            log,
        };
        for (hub, name) in fleet.hubs.iter().zip(HUBS) {
            let key = hub.api.read(|held| held.author()).await.unwrap().to_string();
            put_in(&fleet.hubs[0], Kind::Hub, name, json!({"spec": {"key": key, "region": "eu"}})).await;
            put_in(hub, Kind::HubStatus, name, json!({"spec": Announcement::current()})).await;
            let online =
                |site| (format!("s{site}"), SitePresence { is_connected: true, ..Default::default() });
            hub.bench.presences.lock().unwrap().extend((0..SITES).map(online));
        }
        for (site, edge) in fleet.edges.iter().enumerate() {
            let (name, key) =
                (format!("s{site}"), edge.api.read(|held| held.author()).await.unwrap().to_string());
            put_in(
                &fleet.hubs[0],
                Kind::Site,
                &name,
                json!({"metadata": {"labels": {"site": name}}, "spec": {}}),
            )
            .await;
            let member = json!({"spec": {"key": key, "role": "edge", "node": "n1"}});
            put_in(&fleet.hubs[0], Kind::Member, &format!("{name}.n1"), member).await;
            edge.bench.merge_from(&fleet.hubs[0].bench);
        }
        fleet.merge();
        fleet.write(0, WriteVerb::Replace, Content::FIRST, has_strategy).await;
        let apps = if kind == Kind::App { json!([{"app": "pos", "channel": "stable"}]) } else { json!([]) };
        let floor = json!({"spec": {"priority": 0, "selector": {"matchAll": true}, "apps": apps}});
        put_in(&fleet.hubs[0], Kind::Profile, "floor", floor).await;
        fleet.merge();
        for site in 0..SITES {
            fleet.visit(site).await;
        }
        fleet.merge();
        fleet
    }

    #[track_caller]
    pub(super) fn check(&self, holds: bool, rule: &str) {
        assert!(holds, "broken rule: {rule}\n{}", self.log.join("\n"));
    }

    /// Lets the hubs exchange their events until they have the same.
    pub(super) fn merge(&mut self) {
        let before = self.positions();
        self.hubs[0].bench.merge_from(&self.hubs[1].bench);
        self.hubs[1].bench.merge_from(&self.hubs[0].bench);
        self.log.extend((self.positions() != before).then(|| "merge".to_owned()));
    }

    /// Runs one round of a hub's background tasks.
    pub(super) async fn reconcile(&mut self, hub: usize) {
        let subject = self.document();
        self.as_hub(hub, move |writer| writer.follow_subject(&subject)).await;
        for document in self.rollouts(hub).await.into_iter().map(|rollout| rollout.view.document) {
            let followed = document.clone();
            self.as_hub(hub, move |writer| writer.follow(&followed)).await;
            let api = &self.hubs[hub].api;
            let rollout = read(api, &document).await.unwrap().unwrap();
            self.phases.insert(format!("{:?}", rollout.phase()));
            let Some(moved) =
                rollout.running().filter(|_| rollout.programme.coordinator == HUBS[hub]).cloned()
            else {
                continue;
            };
            let decided = with_sites(api, &rollout, move |rollout, sites, _| {
                Coordinator::default().decide(&rollout.programme, &moved, sites, 0)
            });
            let decision = decided.await.unwrap();
            let shown: String = format!("{decision:?}").chars().take(60).collect();
            self.log.push(format!("  hub {hub} decides for {}: {shown}", document.name()));
            self.as_hub(hub, move |writer| writer.carry_out(&rollout, &decision)).await;
        }
    }

    /// Lets a site resolve at its hub, apply the result and report. Returns what it runs.
    pub(super) async fn visit(&mut self, site: usize) -> Content {
        let hub = &self.hubs[self.homes[site]];
        let (config, taken_up) = hub.api.read(move |held| resolved(held, site)).await.unwrap();
        self.check(
            config["values"].is_object() && config["configHash"] != "" && config["configHash"].is_string(),
            &format!("a site resolves: {config}"),
        );
        let (content, hash) = (content_in(&config), &config["configHash"]);
        let applied = if content.is_bad() { ("False", "HookFailed") } else { ("True", "Applied") };
        let status = json!({
            "takenUp": taken_up,
            "active": {"configHash": hash, "profiles": config["profiles"]},
            "desired": {"configHash": hash, "resolver": Announcement::current()},
            "hook": {"configHash": hash, "exitCode": u8::from(content.is_bad())},
            "conditions": [{"type": "Applied", "status": applied.0, "reason": applied.1}, {"type": "Healthy", "status": "True"}],
        });
        put_in(&self.edges[site], Kind::SiteStatus, &format!("s{site}"), json!({"status": status})).await;
        hub.bench.merge_from(&self.edges[site].bench);
        self.log.push(format!("  site {site} runs {}", text(content)));
        content
    }

    /// Returns the content that a hub resolves each site to.
    pub(super) async fn desired(&self, hub: usize) -> [Content; SITES] {
        self.hubs[hub]
            .api
            .read(|held| std::array::from_fn(|site| content_in(&resolved(held, site).0)))
            .await
            .unwrap()
    }

    /// Returns at how many sites a hub reports the newest content as applied, and whether `wait` would succeed.
    pub(super) async fn claim(&mut self, hub: usize) -> (usize, bool) {
        let response = self.hubs[hub].get(&format!("/v1/progress/{}/acme/pos", self.plural())).await;
        self.check(response.status.is_success(), &response.text);
        let progress: ChangeProgress = serde_json::from_str(&response.text).unwrap();
        self.log.push(format!(
            "  hub {hub} claims {:?} {:?}",
            progress.states.0,
            progress.obstacle.as_ref().map(|found| &found.reason)
        ));
        let is_complete = progress.states.sum(|state| state.is_complete()) == progress.counts.interested;
        (progress.counts.applied, is_complete && progress.obstacle.is_none())
    }

    pub(super) async fn has_conflict(&self, hub: usize) -> bool {
        self.hubs[hub].get("/v1/conflicts?name=pos").await.json()["items"] != json!([])
    }

    pub(super) async fn subject(&self, hub: usize) -> SubjectState {
        let resource = self.stored(hub).await.map(|view| view.resource).unwrap_or_default();
        let (spec, moves) = (&resource["spec"], RolloutMoves::of(&resource));
        let has_strategy = spec["rollout"].is_object();
        let content = match self.kind {
            Kind::App => parsed(&spec["channels"]["stable"]),
            _ if has_strategy && resource["metadata"]["annotations"][DELETING].is_string() => {
                Content::Deleted
            }
            _ if has_strategy && spec["revision"].is_string() => {
                self.content_of(spec["revision"].as_str().unwrap())
            }
            _ => parsed(&spec["values"]["pos"]),
        };
        let base = moves.base(if self.kind == Kind::App { "stable" } else { REVISION_SLOT });
        let is_pinned =
            !base.is_empty() && (self.kind == Kind::Profile || moves.slots_in_status().next().is_some());
        let base = if base.is_empty() { content } else { self.content_of(base) };
        SubjectState { exists: spec.is_object(), has_strategy, is_pinned, content, base }
    }

    pub(super) async fn open_rollouts(&self, hub: usize) -> Vec<OpenRollout> {
        let all = self.rollouts(hub).await.into_iter();
        let open = all.filter(|rollout| !rollout.phase().is_over()).map(|rollout| OpenRollout {
            name: rollout.view.document.name().to_owned(),
            target: self.content_of(&rollout.status().to),
            wave: rollout
                .moved()
                .and_then(|moved| moved.waves.len().checked_sub(1))
                .filter(|wave| *wave < SITES - 1),
        });
        open.collect()
    }

    /// Returns the targets of the rollouts that can still determine what a site runs.
    pub(super) async fn targets(&self, hub: usize) -> Vec<Content> {
        let rollouts = self.rollouts(hub).await;
        rollouts.iter().filter_map(|rollout| Some(self.content_of(&rollout.moved()?.to))).collect()
    }

    pub(super) fn positions(&self) -> [u64; 2] {
        self.hubs.each_ref().map(|hub| *hub.bench.positions().borrow())
    }

    /// A revision that no client wrote is the target of a deletion.
    fn content_of(&self, revision_or_version: &str) -> Content {
        self.contents.get(revision_or_version).copied().unwrap_or(Content::Deleted)
    }

    async fn as_hub(
        &self,
        hub: usize,
        act: impl FnOnce(&mut RolloutWriter<'_>) -> Result<(), WriteError> + Send + 'static,
    ) {
        let api = &self.hubs[hub].api;
        let now_ms = api.now_ms();
        let written = api
            .write(move |held| act(&mut RolloutWriter { replica: held, hub: HUBS[hub], by: "hub", now_ms }));
        written.await.unwrap().unwrap();
    }

    async fn rollouts(&self, hub: usize) -> Vec<Rollout> {
        let read = self.hubs[hub].api.read(|held| {
            let views = held.list(Kind::Rollout, None, &BTreeMap::new()).unwrap();
            views.into_iter().map(|view| Rollout::of(held, view).unwrap()).collect()
        });
        read.await.unwrap()
    }

    async fn stored(&self, hub: usize) -> Option<View> {
        let document = self.document();
        self.hubs[hub].api.read(move |held| held.get(&document)).await.unwrap().unwrap()
    }

    fn document(&self) -> Document {
        Document::new(self.kind, "acme", "pos").unwrap()
    }

    fn plural(&self) -> &'static str {
        if self.kind == Kind::App { "apps" } else { "profiles" }
    }

    fn path(&self) -> String {
        format!("{ACME}/{}/pos", self.plural())
    }
}

/// Returns a site's configuration, and the rollout steps that it has accepted with it.
fn resolved(replica: &Replica, site: usize) -> (Value, BTreeMap<String, u64>) {
    let inputs = NamespaceInputs::collect(replica, "acme", &mut PinnedRevisionCache::default()).unwrap();
    let document = Document::new(Kind::Site, "acme", &format!("s{site}")).unwrap();
    let facts = SiteFacts::collect(replica, &document).unwrap().unwrap();
    let resolution = resolve(&inputs.inputs(&facts));
    let taken_up = RolloutAdmission::of(&inputs, &facts, &resolution).taken_up;
    (resolution.to_json(), taken_up.unwrap_or_else(|| facts.taken_up().clone()))
}

async fn put_in(hub: &ApiHarness, kind: Kind, name: &str, resource: Value) {
    let (namespace, name) = (if kind.is_fleet_wide() { "" } else { "acme" }, name.to_owned());
    let written =
        hub.api.write(move |held| drop(driftless_core::testing::put(held, kind, namespace, &name, resource)));
    written.await.unwrap();
}

fn content_in(config: &Value) -> Content {
    parsed(config["values"].get("pos").unwrap_or(&config["apps"]["pos"]["version"]))
}

fn text(content: Content) -> String {
    match content {
        Content::Version { number, is_bad } => format!("{number}{}", if is_bad { "-bad" } else { "" }),
        Content::Deleted => "nothing".to_owned(),
    }
}

fn parsed(text: &Value) -> Content {
    text.as_str().map_or(Content::Deleted, |text| Content::Version {
        number: text.trim_end_matches("-bad").parse().unwrap(),
        is_bad: text.ends_with("-bad"),
    })
}
