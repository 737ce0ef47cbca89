//! Two in-memory hubs with three sites and one subject, `pos`, which the test drives one round at a time.

use std::collections::{BTreeMap, BTreeSet};

use driftless_control::rollouts::{read, with_sites};
use driftless_core::replica::{Replica, View, WriteError};
use driftless_core::resolve::moves::{REVISION_SLOT, RolloutMoves};
use driftless_core::resolve::{resolve, revision, short};
use driftless_fleet::hubs::capabilities::Announcement;
use driftless_fleet::inputs::{NamespaceInputs, PinnedRevisionCache, SiteFacts};
use driftless_fleet::rollout::{Coordinator, DELETING, Rollout, RolloutAdmission, RolloutWriter};
use driftless_model::v1::progress::ChangeProgress;

use super::model::Content;
use crate::tests::*;

pub(super) const SITES: usize = 3;
const HUBS: [&str; 2] = ["hub-eu-1", "hub-us-1"];
const ACME: &str = "/apis/driftless.dev/v1/namespaces/acme";
const MERGE_PATCH: &str = "application/merge-patch+json";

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

    /// Writes content, with or without the strategy. A missing subject is created.
    pub(super) async fn write(&mut self, hub: usize, verb: WriteVerb, content: Content, has_strategy: bool) {
        let mut spec = self.spec(hub, content).await;
        spec["rollout"] = if has_strategy { self.strategy.clone() } else { Value::Null };
        let patch = json!({"spec": spec});
        spec.as_object_mut().unwrap().retain(|_, value| !value.is_null());
        let whole = json!({"apiVersion": "driftless.dev/v1", "kind": self.kind.name(), "metadata": {"name": "pos"}, "spec": spec});
        let path = self.path();
        match verb {
            _ if !self.subject(hub).await.exists => {
                self.send(hub, Method::POST, path.trim_end_matches("/pos"), "application/json", whole).await
            }
            WriteVerb::Merge => self.send(hub, Method::PATCH, &path, MERGE_PATCH, patch).await,
            WriteVerb::Replace => self.send(hub, Method::PUT, &path, "application/json", whole).await,
            WriteVerb::JsonPatch => {
                let field = if self.kind == Kind::App { "channels" } else { "values" };
                let patch =
                    json!([{"op": "replace", "path": format!("/spec/{field}"), "value": spec[field]}]);
                self.send(hub, Method::PATCH, &path, "application/json-patch+json", patch).await
            }
            WriteVerb::Apply => {
                let path = format!("{path}?fieldManager=test&force=true");
                self.send(hub, Method::PATCH, &path, "application/apply-patch+yaml", whole).await
            }
        };
    }

    /// Pins the profile, writes content and starts its rollout, as `apply --rollout` does.
    pub(super) async fn write_and_start(&mut self, hub: usize, content: Content) -> bool {
        let live = self.stored(hub).await.unwrap();
        let pin = Some(RolloutMoves::of(&live.resource).written(REVISION_SLOT).to_owned())
            .filter(|pin| !pin.is_empty());
        let mut spec = self.spec(hub, content).await;
        spec["revision"] = json!(pin.unwrap_or_else(|| short(&revision(live.spec())).to_owned()));
        self.send(hub, Method::PATCH, &self.path(), MERGE_PATCH, json!({"spec": spec})).await
            && self.retry(hub).await
    }

    /// Starts a rollout of the newest content that replaces the open ones, unless that content is the base.
    pub(super) async fn retry(&mut self, hub: usize) -> bool {
        let state = self.subject(hub).await;
        if state.content == state.base {
            return false;
        }
        let mut spec = self.strategy.clone();
        spec["coordinator"] = json!(HUBS[hub]);
        spec["subject"] = match self.kind {
            Kind::App => {
                json!({"kind": "App", "name": "pos", "channel": "stable", "to": text(state.content)})
            }
            _ => json!({"kind": "Profile", "name": "pos"}),
        };
        let open: Vec<String> =
            self.open_rollouts(hub).await.into_iter().map(|rollout| rollout.name).collect();
        let metadata = json!({"name": format!("r{}", self.log.len()), "annotations": {"driftless.dev/replaces": open.join(",")}});
        self.send(
            hub,
            Method::POST,
            &format!("{ACME}/rollouts"),
            "application/json",
            json!({"metadata": metadata, "spec": spec}),
        )
        .await
    }

    /// Reverts one of the last writes of clients.
    pub(super) async fn revert(&mut self, hub: usize, skipped: u64) {
        let document = self.document();
        let history = self.hubs[hub].api.read(move |held| held.history(&document)).await.unwrap().unwrap();
        let mut edits =
            history.iter().rev().filter(|entry| !entry.event.header().reason.starts_with("rollout "));
        let Some(edit) = edits.nth(skipped as usize) else { return };
        // Sites that use an app do not resolve without it.
        if self.kind == Kind::Profile || edit.event.id() != history[0].event.id() {
            self.send(
                hub,
                Method::POST,
                &format!("/v1/revert/{}", edit.event.id()),
                "application/json",
                json!({}),
            )
            .await;
        }
    }

    pub(super) async fn delete(&mut self, hub: usize) {
        self.send(hub, Method::DELETE, &self.path(), "application/json", json!({})).await;
    }

    pub(super) async fn unpin(&mut self, hub: usize) {
        self.send(hub, Method::PATCH, &self.path(), MERGE_PATCH, json!({"spec": {"revision": null}})).await;
    }

    pub(super) async fn steer(&mut self, hub: usize, rollout: &OpenRollout, spec: Value) {
        self.send(
            hub,
            Method::PATCH,
            &format!("{ACME}/rollouts/{}", rollout.name),
            MERGE_PATCH,
            json!({"spec": spec}),
        )
        .await;
    }

    pub(super) async fn delete_rollout(&mut self, hub: usize, rollout: &OpenRollout) {
        self.send(
            hub,
            Method::DELETE,
            &format!("{ACME}/rollouts/{}", rollout.name),
            "application/json",
            json!({}),
        )
        .await;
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

    /// Returns the spec that has some content, and creates the release that an app needs for it.
    async fn spec(&mut self, hub: usize, content: Content) -> Value {
        let version = text(content);
        if self.kind == Kind::Profile {
            let spec = json!({"priority": 1, "selector": {"matchAll": true}, "values": {"pos": version}});
            self.contents.insert(short(&revision(&spec)).to_owned(), content);
            return spec;
        }
        let digest = format!("sha256:{}", blake3::hash(version.as_bytes()).to_hex());
        let release = json!({"spec": {"app": "pos", "version": version, "digest": digest}});
        put_in(&self.hubs[hub], Kind::Release, &format!("pos.{version}"), release).await;
        self.contents.insert(version.clone(), content);
        json!({"channels": {"stable": version}})
    }

    /// A revision that no client wrote is the target of a deletion.
    fn content_of(&self, revision_or_version: &str) -> Content {
        self.contents.get(revision_or_version).copied().unwrap_or(Content::Deleted)
    }

    /// Sends a client's request, and returns whether the hub accepted it.
    async fn send(
        &mut self,
        hub: usize,
        method: Method,
        path: &str,
        media_type: &str,
        mut body: Value,
    ) -> bool {
        self.hubs.iter().for_each(|hub| hub.bench.pass(1_000));
        let response = self.hubs[hub].send_json(method.clone(), path, media_type, &body).await;
        if let Some(waves) = body.pointer_mut("/spec/rollout").filter(|strategy| strategy.is_object()) {
            *waves = json!("waves");
        }
        let shown = body.get("spec").unwrap_or(&body);
        self.log.push(format!(
            "hub {hub}: {method} {} {shown}: {}",
            path.trim_start_matches(ACME),
            response.status
        ));
        self.check(!response.status.is_server_error(), &response.text);
        response.status.is_success()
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
