//! Reads what an event changed, and tells operators' edits from the steps that hubs write for rollouts.

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::document::DELETED_PATH;
use driftless_core::event::{Event, RegisterOperation};
use driftless_core::json::canonical::same_value;
use driftless_core::json::pointer::keys;
use driftless_core::name::Kind;
use driftless_core::replica::HistoryEntry;
use driftless_core::resolve::moves::RolloutMove;
use driftless_model::meta::LAST_APPLIED_ANNOTATION;
use serde_json::Value;

use super::slot::channels_in;

const PIN_PATH: &str = "/spec/revision";
const CHANNELS_PATH: &str = "/spec/channels/";
/// Fields of an override that determine a site's configuration hash.
const HASHED_FIELDS: [&str; 5] =
    ["/spec/values", "/spec/objects", "/spec/apps", "/spec/vars", "/spec/selector"];

/// The evidence that a site which runs its desired configuration has received a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DeliveryProof {
    /// The report suffices, because it names the revision, or its hash depends on the change.
    Report,
    /// The change may leave the hash as it is, so only a configuration that was activated later proves it.
    NewerReport,
    /// No report shows the change, so the site must have acknowledged it.
    Acknowledgement,
}

/// One register that an event wrote: its JSON pointer, and its value or `None` for a removal.
pub(super) type RegisterWrite<'a> = (&'a str, Option<Value>);

/// The writes of one event, outside `status`.
pub(super) struct ResourceEdit<'a> {
    kind: Kind,
    writes: Vec<RegisterWrite<'a>>,
}

impl<'a> ResourceEdit<'a> {
    pub(super) fn of(event: &'a Event) -> Self {
        let writes = event.operations().iter().filter(|operation| !is_status(operation.path()));
        let writes = writes.filter_map(|operation| match operation {
            RegisterOperation::Put { path, value } => {
                Some((path.as_str(), Some(serde_json::from_str(value).ok()?)))
            }
            RegisterOperation::Delete { path } => Some((path.as_str(), None)),
            RegisterOperation::Unknown { .. } => None,
        });
        Self { kind: event.header().document.kind(), writes: writes.collect() }
    }

    pub(super) fn is_deletion(&self) -> bool {
        self.writes.iter().any(|(path, value)| *path == DELETED_PATH && value.is_some())
    }

    /// Returns the writes to the content: the spec without the pin and the rollout strategy.
    pub(super) fn content(&self) -> impl Iterator<Item = &RegisterWrite<'a>> {
        self.writes.iter().filter(|(path, _)| {
            path.starts_with("/spec/")
                && *path != PIN_PATH
                && keys(path).nth(1).is_none_or(|key| key != "rollout")
        })
    }

    /// Returns the writes to the content that `resource` still has.
    pub(super) fn content_in(&self, resource: &Value) -> Vec<&RegisterWrite<'a>> {
        self.content().filter(|(path, value)| is_same(resource.pointer(path), value.as_ref())).collect()
    }

    /// Returns whether later changes have overwritten all of the content or, without content, all that was written.
    pub(super) fn is_replaced_in(&self, resource: &Value) -> bool {
        if self.content().next().is_some() {
            return self.content_in(resource).is_empty();
        }
        let is_kept = |(path, value): &RegisterWrite<'_>| is_same(resource.pointer(path), value.as_ref());
        !self.writes.is_empty() && !self.writes.iter().any(is_kept)
    }

    /// Returns the revision that the event pins a profile to, which is empty if it removes the pin.
    pub(super) fn pin(&self) -> Option<&str> {
        let (_, pin) = self.writes.iter().find(|(path, _)| *path == PIN_PATH)?;
        Some(pin.as_ref().and_then(Value::as_str).unwrap_or_default())
    }

    /// Returns the versions that the event asks for in an app's channels.
    ///
    /// `apply --rollout` leaves the spec at the base, so that the version is only in the last-applied annotation.
    pub(super) fn channels(&self) -> BTreeMap<String, String> {
        let text = |value: &Option<Value>| value.as_ref()?.as_str().map(str::to_owned);
        let written = self.writes.iter().filter(|(path, _)| path.starts_with(CHANNELS_PATH));
        let written: BTreeMap<String, String> = written
            .filter_map(|(path, value)| Some((keys(path).last()?.into_owned(), text(value)?)))
            .collect();
        let manifest =
            self.writes.iter().find(|(path, _)| is_last_applied(path)).and_then(|(_, value)| text(value));
        match manifest {
            Some(manifest) if written.is_empty() => channels_in(&manifest),
            _ => written,
        }
    }

    /// Returns whether the event changes more of an app than its channels.
    pub(super) fn changes_app_settings(&self) -> bool {
        self.kind == Kind::App && self.content().any(|(path, _)| !path.starts_with(CHANNELS_PATH))
    }

    /// Returns whether the event writes a label or an annotation that Driftless acts on.
    pub(super) fn writes_own_metadata(&self) -> bool {
        let is_own = |path: &str| keys(path).nth(2).is_some_and(|key| key.starts_with("driftless.dev/"));
        self.writes.iter().any(|(path, _)| path.starts_with("/metadata/") && is_own(path))
    }

    /// Returns the proof that the event needs if it is not one to a profile's content or an app's channels.
    pub(super) fn proof(&self) -> DeliveryProof {
        let writes = |fields: &[&str]| {
            self.writes.iter().any(|(path, _)| fields.iter().any(|field| path.starts_with(field)))
        };
        match self.kind {
            Kind::Profile | Kind::Override if self.is_deletion() => DeliveryProof::Report,
            Kind::Override if writes(&HASHED_FIELDS) => DeliveryProof::Report,
            Kind::Release => DeliveryProof::NewerReport,
            Kind::Site if writes(&["/metadata/labels", "/spec/vars"]) && !self.writes_own_metadata() => {
                DeliveryProof::NewerReport
            }
            _ => DeliveryProof::Acknowledgement,
        }
    }
}

/// Returns whether the value at a register's path is the one that was written there.
pub(super) fn is_same(found: Option<&Value>, written: Option<&Value>) -> bool {
    found
        .zip(written)
        .map_or(found.is_none() && written.is_none(), |(found, written)| same_value(found, written))
}

/// Returns whether an event is a hub's record of progress, rather than an operator's change.
pub(crate) fn is_rollout_step(event: &Event) -> bool {
    let header = event.header();
    let paths = || event.operations().iter().map(RegisterOperation::path);
    if !matches!(header.document.kind(), Kind::Profile | Kind::App | Kind::Release) || !paths().any(is_status)
    {
        return false;
    }
    // A finish writes the same registers as an operator who sets the base, so only the stored reason tells them apart.
    let sets_base = |path: &str| {
        header.reason.starts_with("rollout ") && (path == PIN_PATH || path.starts_with(CHANNELS_PATH))
    };
    paths().all(|path| is_status(path) || sets_base(path))
}

/// Returns the names of the rollouts that began with or after the last edit of a profile's or an app's spec.
///
/// `history` is in causal order.
pub(crate) fn rollouts_since_edit(history: &[HistoryEntry]) -> Vec<String> {
    let (mut seen, mut started) = (BTreeSet::new(), vec![]);
    for HistoryEntry { event, .. } in history.iter().filter(|entry| entry.effect.is_effective()) {
        let is_intent =
            |path: &str| path == DELETED_PATH || path.starts_with("/spec/") || is_last_applied(path);
        if !is_rollout_step(event) && event.operations().iter().any(|operation| is_intent(operation.path())) {
            started.clear();
        }
        for operation in event.operations() {
            let RegisterOperation::Put { path, value } = operation else { continue };
            let Some(rollout) = keys(path).nth(2).filter(|_| path.starts_with("/status/moves/")) else {
                continue;
            };
            // Resolution also skips a register that is not a list of steps.
            let steps: Vec<RolloutMove> = serde_json::from_str(value).unwrap_or_default();
            let begun = steps.into_iter().filter(|step| seen.insert(step.id.clone()));
            started.extend(begun.map(|_| rollout.to_string()));
        }
    }
    started
}

fn is_status(path: &str) -> bool {
    path == "/status" || path.starts_with("/status/")
}

fn is_last_applied(path: &str) -> bool {
    path.starts_with("/metadata/annotations/")
        && keys(path).nth(2).is_some_and(|key| key == LAST_APPLIED_ANNOTATION)
}
