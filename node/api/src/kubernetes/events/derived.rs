//! Derives Kubernetes events from the state of a resource.

use std::collections::BTreeMap;

use driftless_control::read_model::resolved_site::ResolvedSite;
use driftless_control::resource_version::LAST_APPLIED;
use driftless_control::stopped_rollouts::RolloutStop;
use driftless_core::document::{DocumentState, RegisterConflict, Stamp, Stamped, is_node_annotation, view};
use driftless_core::name::Document;
use driftless_core::replica::View;
use driftless_core::resolve::path::ValuePath;
use driftless_fleet::rollout::RolloutPhase;
use driftless_format::time::rfc3339;
use driftless_model::meta::{Condition, ConditionStatus, ObjectMeta};
use driftless_model::resources::event::KubernetesEventType::{self, Normal, Warning};
use driftless_model::resources::event::{InvolvedObjectReference, KubernetesEvent, KubernetesEventSource};
use driftless_model::resources::site_status::SiteAppState;

use crate::GROUP_VERSION;

/// Name of the program that reports the events.
const COMPONENT: &str = "driftless";
/// Maximum number of change events per resource. The newest are kept.
const CHANGES_MAX: usize = 20;
/// Maximum number of fields that a message names.
const FIELDS_NAMED_MAX: usize = 4;
/// Maximum length of a value in a message, in characters.
const VALUE_CHARS_MAX: usize = 60;
/// Maximum length of a message, in characters. Kubernetes has the same limit.
const MESSAGE_CHARS_MAX: usize = 1_024;

/// Fields common to all events of a response.
pub(super) struct EventReporter {
    /// Name of the serving node.
    pub(super) node: String,
    /// `resourceVersion` of the response.
    pub(super) version: String,
}

/// Returns events for a resource's creation, its last change, the changes whose values still win, and its conflicts.
pub(super) fn of_document(
    document: &Document,
    state: &DocumentState,
    source: &EventReporter,
) -> Vec<KubernetesEvent> {
    let uid = ObjectMeta::of(&view::resource(document, state)).uid;
    let subject = InvolvedObject { document, uid, source };
    let mut changes: BTreeMap<Stamp, Vec<&str>> = BTreeMap::new();
    for stamp in state.first().into_iter().chain(state.last()) {
        changes.entry(stamp).or_default();
    }
    for (path, values) in
        state.registers().filter(|(path, _)| *path != LAST_APPLIED && !is_node_annotation(path))
    {
        if let Some(winner) = values.first() {
            changes.entry(winner.stamp).or_default().push(path);
        }
    }
    let newest = changes.iter().skip(changes.len().saturating_sub(CHANGES_MAX));
    let changes = newest.filter_map(|(stamp, paths)| subject.change(state, stamp, paths));
    let conflicts = state.conflicts();
    let conflicts = conflicts.iter().filter(|conflict| conflict.path != LAST_APPLIED);
    changes.chain(conflicts.filter_map(|conflict| subject.conflict(state, conflict))).collect()
}

/// Returns events for a site that failed to apply its configuration, is unhealthy, has drifted or been restored, or has
/// a failed app.
pub(super) fn of_site(site: &ResolvedSite, now_ms: u64, source: &EventReporter) -> Vec<KubernetesEvent> {
    let event = |id: &str, class, reason: &str, message: &str| {
        let uid = site.facts.uid().map(str::to_owned);
        InvolvedObject { document: &site.facts.document, uid, source }
            .event(id, class, reason, message, now_ms)
    };
    let why_false = |found: Condition| (found.status == ConditionStatus::False).then_some(found.message);
    let compliant = site.compliant(true);
    let found = [
        (Warning, "Failed", site.failure()),
        (Warning, "Unhealthy", site.healthy().and_then(why_false)),
        (Warning, "Drifted", compliant.clone().and_then(why_false)),
        (Normal, "Restored", compliant.filter(|found| found.reason == "Restored").map(|found| found.message)),
    ];
    let found = found
        .into_iter()
        .filter_map(|(class, reason, why)| Some(event(&reason.to_lowercase(), class, reason, &why?)));
    let apps = site.cluster().unwrap_or_default().apps.into_iter();
    let failed = apps.filter(|(_, app)| app.state == SiteAppState::Failed).map(|(name, app)| {
        let [version, reason, message] =
            [app.version, app.reason, app.message].map(Option::unwrap_or_default);
        let id = format!("app-{}", name.to_lowercase());
        event(&id, Warning, "AppFailed", &format!("{name} {version}: {reason}: {message}"))
    });
    found.chain(failed).collect()
}

/// Returns the event of a stopped rollout for `involved`, which is the `Rollout` or its subject.
pub(super) fn of_stop(stop: &RolloutStop, involved: &View, source: &EventReporter) -> KubernetesEvent {
    let reason = match stop.phase {
        RolloutPhase::Paused => "RolloutPaused",
        RolloutPhase::Undone => "RolloutUndone",
        _ => "RolloutBlocked",
    };
    let message = if involved.document == stop.rollout.document {
        stop.message.clone()
    } else {
        format!("rollout {}: {}", stop.rollout.document.name(), stop.message)
    };
    let uid = ObjectMeta::of(&involved.resource).uid;
    let object = InvolvedObject { document: &involved.document, uid, source };
    // The message is not clipped, because the cause comes last. The coordinator has limited its length.
    KubernetesEvent { message, ..object.event(&stop.id, Warning, reason, "", stop.since_ms) }
}

/// The `involvedObject` of the events being built.
struct InvolvedObject<'a> {
    document: &'a Document,
    uid: Option<String>,
    source: &'a EventReporter,
}

impl InvolvedObject<'_> {
    /// Builds the event that says who made a change, and why.
    fn change(&self, state: &DocumentState, stamp: &Stamp, paths: &[&str]) -> Option<KubernetesEvent> {
        let origin = state.origin(&stamp.id)?;
        let (reason, what) = if paths.contains(&"") {
            ("Deleted", "deleted it".to_owned())
        } else if state.first().is_some_and(|first| first.id == stamp.id) {
            ("Created", "created it".to_owned())
        } else {
            ("Changed", format!("changed {}", fields(paths)))
        };
        let why = if origin.reason.is_empty() { String::new() } else { format!(": {}", origin.reason) };
        let message = format!("{} {what}{why}", origin.by);
        Some(self.event(&short(stamp), Normal, reason, &message, origin.time_ms))
    }

    /// Builds the warning event that says which value won a conflict and which lost.
    fn conflict(&self, state: &DocumentState, conflict: &RegisterConflict) -> Option<KubernetesEvent> {
        let by = |stamp: &Stamp| {
            state.origin(&stamp.id).map_or("an unknown writer", |origin| &*origin.by).to_owned()
        };
        let value = |stamped: &Stamped| {
            format!("{} of {}", clip(&stamped.value, VALUE_CHARS_MAX), by(&stamped.stamp))
        };
        let removals = conflict.removals.iter().map(|stamp| format!("the removal by {}", by(stamp)));
        let losers: Vec<String> = conflict.losers.iter().map(value).chain(removals).collect();
        let winner = if state.is_deleted() {
            format!("the deletion by {}", by(&conflict.winner.stamp))
        } else {
            value(&conflict.winner)
        };
        let message = format!("{}: {winner} won over {}", dotted(&conflict.path), losers.join(", "));
        let stamps = conflict.losers.iter().map(|loser| &loser.stamp).chain(&conflict.removals);
        let newest = stamps.chain([&conflict.winner.stamp]).max()?;
        let time_ms = state.origin(&newest.id).map(|origin| origin.time_ms)?;
        let id = blake3::hash(format!("{}{}", conflict.path, newest.id).as_bytes()).to_hex();
        Some(self.event(&id[..16], Warning, "Conflict", &message, time_ms))
    }

    fn event(
        &self,
        id: &str,
        class: KubernetesEventType,
        reason: &str,
        message: &str,
        time_ms: u64,
    ) -> KubernetesEvent {
        let Self { document, uid, source } = self;
        let name = format!("{}.{id}", document.name());
        let time = rfc3339(time_ms);
        // As in Kubernetes, events of non-namespaced resources go in the `default` namespace.
        let namespace = Some(document.namespace()).filter(|namespace| !namespace.is_empty());
        KubernetesEvent {
            api_version: "v1".to_owned(),
            kind: "Event".to_owned(),
            metadata: ObjectMeta {
                uid: Some(format!("{}.{name}", document.kind())),
                name,
                namespace: namespace.unwrap_or("default").to_owned(),
                resource_version: Some(source.version.clone()),
                creation_timestamp: Some(time.clone()),
                ..Default::default()
            },
            involved_object: InvolvedObjectReference {
                api_version: GROUP_VERSION.to_owned(),
                kind: document.kind().name().to_owned(),
                namespace: document.namespace().to_owned(),
                name: document.name().to_owned(),
                uid: uid.clone(),
                ..Default::default()
            },
            r#type: class,
            reason: reason.to_owned(),
            message: clip(message, MESSAGE_CHARS_MAX),
            count: 1,
            first_timestamp: time.clone(),
            last_timestamp: time,
            source: KubernetesEventSource {
                component: COMPONENT.to_owned(),
                host: source.node.clone(),
                ..Default::default()
            },
            reporting_component: COMPONENT.to_owned(),
            reporting_instance: source.node.clone(),
            ..Default::default()
        }
    }
}

fn short(stamp: &Stamp) -> String {
    stamp.id.to_string().chars().take(16).collect()
}

fn fields(paths: &[&str]) -> String {
    let named: Vec<String> = paths.iter().take(FIELDS_NAMED_MAX).map(|path| dotted(path)).collect();
    match paths.len().saturating_sub(FIELDS_NAMED_MAX) {
        0 if named.is_empty() => "it".to_owned(),
        0 => named.join(", "),
        more => format!("{} and {more} more fields", named.join(", ")),
    }
}

fn dotted(pointer: &str) -> String {
    ValuePath::from_pointer(pointer).map_or_else(|_| pointer.to_owned(), |path| path.to_string())
}

fn clip(text: &str, chars_max: usize) -> String {
    if text.chars().count() <= chars_max {
        return text.to_owned();
    }
    text.chars().take(chars_max - 1).chain(['…']).collect()
}
