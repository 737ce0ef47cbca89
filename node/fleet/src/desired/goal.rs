//! The goal of a site's cluster: all that `driftless cluster` needs to know, beside the content of releases.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use driftless_content::oci::MANIFEST;
use driftless_content::release::{CHART, MANIFESTS, Release};
use driftless_core::authority::Enrolment;
use driftless_core::json::canonical::canonical_json;
use driftless_core::name::{Document, Kind, Scope};
use driftless_core::replica::{Replica, ReplicaView};
use driftless_core::resolve::path::Path;
use driftless_core::resolve::{Resolution, short};
use driftless_core::schema::names::check_dns_label;
use driftless_core::schema::objects::ObjectKey;
use driftless_identity::principal::Place;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::Background;
use crate::drift::MODES;
use crate::window::setting;

/// Annotation of a profile: the apps and objects that may take over what exists already.
pub const ADOPT: &str = "driftless.dev/adopt";
/// Annotation of a profile: the apps and objects that may be deleted and made again for an immutable field.
pub const RECREATE: &str = "driftless.dev/recreate";
/// Annotation of a profile: the apps and objects whose volume claims pruning deletes.
pub const DELETE_CLAIMS: &str = "driftless.dev/delete-claims";

/// What a site's cluster should run.
///
/// Its JSON has `configHash`, `profiles` and the versions of `apps` where a configuration has them. So holds, windows
/// and rollouts treat both alike.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Goal {
    /// A hash of the apps, the objects, the closed kinds and the site's configuration.
    #[serde(rename = "configHash")]
    pub hash: String,
    /// The namespace of the site in the fleet.
    pub namespace: String,
    /// The site.
    pub site: String,
    /// The node whose edge made the goal.
    pub node: String,
    /// The apps by name.
    pub apps: BTreeMap<String, App>,
    /// The apps as the cluster last applied them. They stand in for releases that cannot be rendered.
    pub before: BTreeMap<String, App>,
    /// Patches and objects by key, as resolution gives them.
    pub objects: Map<String, Value>,
    /// The kinds that profiles close.
    pub closed: BTreeSet<String>,
    /// Name and revision of each profile.
    pub profiles: Vec<Value>,
    /// The annotations of profiles that concern the cluster, highest profile first. They wait for no window.
    pub rules: Vec<Arc<Value>>,
    /// How far the node knew the fleet.
    pub known: Knowledge,
    /// Whether the site's window is closed. A new node has a goal then too, and must not displace another node.
    pub is_outside_window: bool,
}

/// One app of a goal.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct App {
    /// The version of its release.
    pub version: String,
    /// The namespace for its objects that name none.
    pub namespace: String,
    /// The apps that have to be ready before it changes.
    pub needs: BTreeSet<String>,
    /// The values for its chart.
    pub values: Value,
    /// The artifacts of its release that may hold objects.
    pub sources: Vec<Source>,
    /// Whether only overrides name it.
    pub is_added: bool,
}

/// An artifact, by digest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Source {
    /// A file of manifests.
    Manifests(String),
    /// A packed chart.
    Chart(String),
    /// The manifest of an image or a chart from a registry. Only its bytes tell which.
    Oci(String),
}

/// The number of events that a node holds of each hub, by scope and the start of the hub's key.
///
/// A hub's events reach a node in their order. So a node with a smaller number lacks some of them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Knowledge(pub BTreeMap<String, BTreeMap<String, u64>>);

impl Goal {
    /// Makes the goal of a resolution. Returns `None` if it failed or no profile selects the site.
    pub fn of(
        held: &Replica,
        place: &Place,
        resolution: &Resolution,
        background: &Background,
    ) -> Option<Self> {
        Self::of_view(&held.latest(), place, resolution, background)
    }

    /// Does the same as [`Goal::of`] for a resolution that was made from a view of the replica.
    pub fn of_view(
        held: &ReplicaView<'_>,
        place: &Place,
        resolution: &Resolution,
        background: &Background,
    ) -> Option<Self> {
        if resolution.failed.is_some() || resolution.profiles.is_empty() {
            return None;
        }
        let mut scopes = vec![Scope::profiles(&place.namespace), Scope::site(&place.namespace, &place.site)];
        let mut apps = BTreeMap::new();
        for name in resolution.apps.as_object()?.keys() {
            let document = Document::new(Kind::App, &place.namespace, name).ok()?;
            scopes.push(document.scope());
            apps.insert(name.clone(), App::of(&document, resolution, background));
        }
        let profiles =
            background.inputs.profiles(resolution.profiles.iter().rev().map(|profile| &*profile.name));
        let closed = background.cluster.closed.clone();
        let hashed = canonical_json(&json!([resolution.config_hash, apps, closed])).ok()?;
        Some(Self {
            hash: blake3::hash(&hashed).to_hex().to_string(),
            namespace: place.namespace.clone(),
            site: place.site.clone(),
            node: place.node.clone(),
            apps,
            objects: background.cluster.objects.clone(),
            closed,
            profiles: resolution
                .profiles
                .iter()
                .map(|profile| json!({"name": profile.name, "revision": short(&profile.revision)}))
                .collect(),
            rules: rules(&profiles),
            known: Knowledge::of(held, &scopes),
            ..Self::default()
        })
    }

    /// Returns whether an annotation of a profile names an object, its app, or `*`.
    pub fn permits(&self, annotation: &str, app: &str, key: &ObjectKey) -> bool {
        let key = key.to_string();
        let lists = self.rules.iter().filter_map(|profile| setting(profile, annotation));
        lists.flat_map(names).any(|name| ["*", app, &key].contains(&name))
    }
}

/// Checks the text of [`ADOPT`], [`RECREATE`] or [`DELETE_CLAIMS`].
pub fn check_permit(text: &str) -> Result<(), String> {
    names(text).filter(|name| *name != "*").try_for_each(|name| match name.contains('/') {
        true => name.parse::<ObjectKey>().map(drop),
        false if name == "true" => Err("name apps or objects, or * for all".to_owned()),
        false => check_dns_label(name),
    })
}

impl App {
    fn of(document: &Document, resolution: &Resolution, background: &Background) -> Self {
        let name = document.name();
        let spec = background.inputs.spec(document).unwrap_or(&Value::Null);
        let run = &resolution.apps[name];
        let is_run = |release: &&Arc<Value>| {
            let spec = &release["spec"];
            spec["app"] == name && spec["version"] == run["version"] && spec["digest"] == run["digest"]
        };
        // The edge verifies only releases with content, so one without must not stand in for such a release.
        let release =
            background.inputs.releases().filter(is_run).min_by_key(|found| !Release::has_content(found));
        let release = release.and_then(|release| Release::read(release));
        let artifacts = release.into_iter().flat_map(|release| release.artifacts);
        let sources = artifacts.filter(|artifact| artifact.subject.is_none()).filter_map(|artifact| {
            let digest = artifact.descriptor.digest.to_string();
            match &*artifact.descriptor.media_type {
                MANIFESTS => Some(Source::Manifests(digest)),
                CHART => Some(Source::Chart(digest)),
                MANIFEST => Some(Source::Oci(digest)),
                _ => None,
            }
        });
        let values = match spec["valuesPath"].as_str().unwrap_or(name) {
            "." => Some(&resolution.values),
            path => Path::parse(path).ok().and_then(|path| resolution.values.pointer(&path.to_pointer())),
        };
        Self {
            version: run["version"].as_str().unwrap_or_default().to_owned(),
            namespace: spec["namespace"].as_str().unwrap_or("default").to_owned(),
            needs: BTreeSet::deserialize(&spec["needs"]).unwrap_or_default(),
            values: values.cloned().unwrap_or_else(|| json!({})),
            sources: sources.collect(),
            is_added: background.cluster.added_apps.contains(name),
        }
    }
}

impl Knowledge {
    fn of(held: &ReplicaView<'_>, scopes: &[Scope]) -> Self {
        let mut known = Self::default();
        for scope in scopes {
            let of_scope = known.0.entry(scope.to_string()).or_default();
            for (chain, head) in held.vector(scope).iter().filter(|(chain, _)| !chain.is_closing()) {
                if held
                    .replica()
                    .authority()
                    .enrolments(&chain.author)
                    .any(|role| matches!(role, Enrolment::Hub { .. }))
                {
                    let count =
                        of_scope.entry(chain.author.to_string().chars().take(12).collect()).or_default();
                    *count = count.saturating_add(head.last_place());
                }
            }
        }
        known
    }

    /// Returns a scope of which `other` knows an event that this lacks. Only the scopes of both count.
    pub fn lacks<'a>(&'a self, other: &Self) -> Option<&'a str> {
        let lacks = |(scope, own): &(&String, &BTreeMap<String, u64>)| {
            other.0.get(*scope).into_iter().flatten().any(|(hub, count)| own.get(hub).unwrap_or(&0) < count)
        };
        self.0.iter().find(lacks).map(|(scope, _)| &**scope)
    }
}

/// Returns the profiles with only what decides about the cluster.
fn rules(profiles: &[Arc<Value>]) -> Vec<Arc<Value>> {
    let has_modes = profiles.iter().any(|profile| setting(profile, MODES).is_some());
    let rule = |profile: &Arc<Value>| {
        let keys = [MODES, ADOPT, RECREATE, DELETE_CLAIMS].into_iter();
        let annotations: BTreeMap<_, _> =
            keys.filter_map(|key| Some((key, setting(profile, key)?))).collect();
        let mut rule = json!({"metadata": {"annotations": annotations}});
        if has_modes {
            rule["spec"] = json!({"objects": profile["spec"]["objects"], "apps": profile["spec"]["apps"]});
        }
        (has_modes || !annotations.is_empty()).then(|| Arc::new(rule))
    };
    profiles.iter().filter_map(rule).collect()
}

fn names(text: &str) -> impl Iterator<Item = &str> {
    text.split([',', ';', ' ', '\n', '\r']).filter(|name| !name.is_empty())
}
