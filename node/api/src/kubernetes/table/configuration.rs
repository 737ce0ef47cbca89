//! The columns of the kinds that configure sites: profiles, overrides, rollouts, apps and releases.
//!
//! Each kind has a view of its spec, so that a table does not copy the configuration trees that it does not show.

use std::collections::BTreeMap;

use driftless_format::time::{human_duration, parse_rfc3339};
use driftless_model::resources::profile_status::ServedProfileStatus;
use driftless_model::resources::rollout::{RolloutDesiredState, RolloutStatus, RolloutSubject};
use driftless_model::resources::view::{AppEntryView, ResourceView};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::{
    TableCells, abbreviated, age_column, count, listed, name_column, number, text, text_or_unknown, wide,
};

type ProfileRow = ResourceView<ProfileSpecColumns, ServedProfileStatus>;
type OverrideRow = ResourceView<OverrideSpecColumns>;
type RolloutRow = ResourceView<RolloutSpecColumns, RolloutStatus>;
type AppRow = ResourceView<AppSpecColumns>;
type ReleaseRow = ResourceView<ReleaseSpecColumns>;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ProfileSpecColumns {
    priority: Option<u64>,
    lifecycle: String,
    revision: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct OverrideSpecColumns {
    priority: Option<u64>,
    values: Value,
    objects: Value,
    vars: BTreeMap<String, IgnoredAny>,
    apps: Vec<AppEntryView>,
    reason: Option<String>,
    owner: Option<String>,
    expires_at: String,
    permanent: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct RolloutSpecColumns {
    subject: Option<RolloutSubject>,
    state: Option<RolloutDesiredState>,
    waves: Option<Vec<IgnoredAny>>,
    coordinator: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct AppSpecColumns {
    channels: BTreeMap<String, String>,
    source: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ReleaseSpecColumns {
    app: Option<String>,
    version: Option<String>,
    digest: String,
    yanked: bool,
    deprecated: bool,
}

pub(super) fn profile_cells(resources: &[Value], now_ms: u64) -> TableCells {
    let columns = [
        name_column(),
        number::<ProfileRow>("Priority", |profile, _| json!(profile.spec.priority)),
        text::<ProfileRow>("Revision", |profile, _| text_or_unknown(profile.status.revision.as_deref())),
        text::<ProfileRow>("Matched", |profile, _| text_or_unknown(profile.status.matched)),
        text::<ProfileRow>("Applied", |profile, _| text_or_unknown(profile.status.applied)),
        age_column(),
        wide::<ProfileRow>("Ambiguous", |profile, _| text_or_unknown(profile.status.ambiguous)),
        wide::<ProfileRow>("Denied", |profile, _| text_or_unknown(profile.status.denied)),
        wide::<ProfileRow>("Failed", |profile, _| text_or_unknown(profile.status.failed)),
        wide::<ProfileRow>("Stale", |profile, _| text_or_unknown(profile.status.stale)),
        wide::<ProfileRow>("Lifecycle", |profile, _| match profile.spec.lifecycle.as_str() {
            "" => json!("Published"),
            lifecycle => json!(lifecycle),
        }),
        wide::<ProfileRow>("Pinned", |profile, _| json!(profile.spec.revision)),
    ];
    TableCells::decoding(&columns, resources, now_ms)
}

pub(super) fn override_cells(resources: &[Value], now_ms: u64) -> TableCells {
    let columns = [
        name_column(),
        text::<OverrideRow>("Layer", |row, _| {
            json!(match row.metadata.name.as_deref().and_then(|name| name.split_once('.')) {
                None => "Selector",
                Some((_, "local")) => "Local",
                Some(_) => "Site",
            })
        }),
        text::<OverrideRow>("Paths", |row, _| Value::String(paths(&row.spec))),
        text::<OverrideRow>("Owner", |row, _| json!(row.spec.owner)),
        text::<OverrideRow>("Expires", |row, now_ms| Value::String(expires(&row.spec, now_ms))),
        age_column(),
        wide::<OverrideRow>("Reason", |row, _| json!(row.spec.reason)),
        wide::<OverrideRow>("Priority", |row, _| json!(row.spec.priority)),
    ];
    TableCells::decoding(&columns, resources, now_ms)
}

pub(super) fn rollout_cells(resources: &[Value], now_ms: u64) -> TableCells {
    let columns = [
        name_column(),
        text::<RolloutRow>("Subject", |rollout, _| match &rollout.spec.subject {
            Some(subject) => json!(format!("{}/{}", subject.kind, subject.name)),
            None => json!("?/?"),
        }),
        text("To", |rollout, _| rollout_target(rollout)),
        text::<RolloutRow>("State", |rollout, _| {
            json!(rollout.spec.state.as_ref().unwrap_or(&RolloutDesiredState::Run))
        }),
        number::<RolloutRow>("Waves", |rollout, _| count(rollout.spec.waves.as_deref())),
        text::<RolloutRow>("Coordinator", |rollout, _| json!(rollout.spec.coordinator)),
        text::<RolloutRow>("Phase", |rollout, _| text_or_unknown(rollout.status.phase.as_str())),
        text::<RolloutRow>("Wave", |rollout, _| json!(rollout.status.wave)),
        age_column(),
    ];
    TableCells::decoding(&columns, resources, now_ms)
}

pub(super) fn app_cells(resources: &[Value], now_ms: u64) -> TableCells {
    let columns = [
        name_column(),
        text::<AppRow>("Channels", |app, _| {
            let pairs = app.spec.channels.iter().map(|(channel, version)| format!("{channel}={version}"));
            Value::String(listed(&pairs.collect::<Vec<_>>()))
        }),
        age_column(),
        wide::<AppRow>("Source", |app, _| json!(app.spec.source.values().next().map_or("", String::as_str))),
    ];
    TableCells::decoding(&columns, resources, now_ms)
}

pub(super) fn release_cells(resources: &[Value], now_ms: u64) -> TableCells {
    let columns = [
        name_column(),
        text::<ReleaseRow>("App", |release, _| json!(release.spec.app)),
        text::<ReleaseRow>("Version", |release, _| json!(release.spec.version)),
        text::<ReleaseRow>("Digest", |release, _| {
            json!(release.spec.digest.chars().take("sha256:".len() + 12).collect::<String>())
        }),
        text::<ReleaseRow>("State", |release, _| {
            json!(match (release.spec.yanked, release.spec.deprecated) {
                (true, _) => "Yanked",
                (false, true) => "Deprecated",
                (false, false) => "Available",
            })
        }),
        age_column(),
    ];
    TableCells::decoding(&columns, resources, now_ms)
}

/// Returns the revision or version that a rollout moves to: the one that it recorded, or else the requested one.
fn rollout_target(rollout: &RolloutRow) -> Value {
    let subject = rollout.spec.subject.as_ref();
    let recorded = Some(&rollout.status.to).filter(|to| !to.is_empty());
    match recorded.or(subject.and_then(|subject| subject.to.as_ref())) {
        Some(to) => json!(to),
        None => abbreviated(subject.and_then(|subject| subject.to_revision.as_deref())),
    }
}

fn expires(spec: &OverrideSpecColumns, now_ms: u64) -> String {
    if spec.permanent {
        return "never".to_owned();
    }
    match parse_rfc3339(&spec.expires_at) {
        Some(time_ms) if time_ms <= now_ms => format!("{} ago", human_duration(now_ms - time_ms)),
        Some(time_ms) => format!("in {}", human_duration(time_ms - now_ms)),
        None => "Unknown".to_owned(),
    }
}

/// Returns the paths that an override sets.
fn paths(spec: &OverrideSpecColumns) -> String {
    let mut found = Vec::new();
    for tree in [&spec.values, &spec.objects] {
        collect_paths(tree, "", &mut found);
    }
    found.extend(spec.vars.keys().map(|name| format!("vars.{name}")));
    found.extend(spec.apps.iter().map(|entry| format!("apps.{}", entry.app)));
    listed(&found)
}

fn collect_paths(value: &Value, path: &str, found: &mut Vec<String>) {
    match value {
        Value::Object(fields) if !fields.is_empty() && !fields.keys().all(|key| key.starts_with('$')) => {
            for (key, value) in fields {
                let key = if key.contains(['.', '[', '"']) { format!("[{key:?}]") } else { key.clone() };
                let dot = if path.is_empty() || key.starts_with('[') { "" } else { "." };
                collect_paths(value, &format!("{path}{dot}{key}"), found);
            }
        }
        _ if path.is_empty() => {}
        _ => found.push(path.to_owned()),
    }
}
