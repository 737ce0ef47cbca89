//! Determines the effect of a change at a site that has stored it, and the reason if the site does not run it.

use driftless_core::event::SCHEMA_VERSION;
use driftless_core::name::Kind;
use driftless_core::resolve::path::ValuePath;
use driftless_core::resolve::{
    DeniedOverrideWrite, ExplainError, Inputs, Layer, WhyNot, explain, moves, resolve, why_not,
};
use driftless_fleet::inputs::NamespaceInputs;
use driftless_format::time::parse_rfc3339;
use driftless_model::decode;
use driftless_model::meta::Condition;
use driftless_model::resources::overrides::OverrideExpiryView;
use driftless_model::resources::site_policy::SitePolicyView;
use driftless_model::v1::trace::PropagationState;

use super::subject::{OperationsEffect, TracedChange, is_configuration};
use super::verdict::{TraceReason, TraceVerdict};
use crate::read_model::resolved_site::ResolvedSite;

/// JSON pointers of the value trees in a profile or an override.
const TREES: [&str; 2] = ["/spec/values", "/spec/objects"];
/// Other fields of a profile or an override, whose effects do not map to paths of the configuration.
const BESIDE_VALUES: [&str; 4] = ["/spec/vars", "/spec/apps", "/spec/enforced", "/spec/closed"];

/// Returns the verdict for a change that is durable at a site, based on this node's resolution of the site and the
/// site's last report.
pub(crate) fn outcome(
    subject: &TracedChange,
    desired: &NamespaceInputs,
    site: &ResolvedSite,
    now_ms: u64,
) -> TraceVerdict {
    if let Some(why) = subject.void.as_ref().or(without_effect(subject).as_ref()) {
        return TraceVerdict::of(PropagationState::Durable, why);
    }
    if !is_configuration(subject.document().kind()) {
        let message = format!("held; {} changes no configuration", subject.document().kind().with_article());
        return TraceVerdict::new(PropagationState::Durable, "Held", message);
    }
    let inputs = desired.inputs(&site.facts);
    let why = not_applying(subject, site, &inputs)
        .or_else(|| not_admitted(subject, desired, site, &inputs))
        .or_else(|| unresolved(site))
        .or_else(|| masked(subject, &inputs))
        .or_else(|| on_hold(site, now_ms));
    match why {
        Some(why) => TraceVerdict::of(PropagationState::Durable, &why),
        None => applied(site),
    }
}

/// Returns a verdict based only on whether the site runs its desired configuration. Large fleets use this instead of a
/// full explanation.
pub(crate) fn applied(site: &ResolvedSite) -> TraceVerdict {
    let condition: Condition = decode(&site.applied());
    let state = if condition.is_true() { PropagationState::Applied } else { PropagationState::Durable };
    TraceVerdict::new(state, &condition.reason, condition.message)
}

fn without_effect(subject: &TracedChange) -> Option<TraceReason> {
    if let Some(version) = subject.needs_version {
        let message = format!(
            "stored, but not applied: it needs schema version {version}, and this release supports up to {SCHEMA_VERSION}"
        );
        return Some(TraceReason::new("NeedsVersion", message));
    }
    match &subject.fate {
        OperationsEffect::Superseded(why) => Some(why.clone()),
        OperationsEffect::InEffect(_) => None,
    }
}

/// Returns why a profile or an override does not apply to the site at all.
fn not_applying(subject: &TracedChange, site: &ResolvedSite, inputs: &Inputs<'_>) -> Option<TraceReason> {
    let document = subject.document();
    match document.kind() {
        Kind::Profile => match why_not(inputs, document.name()) {
            WhyNot::Matches => None,
            WhyNot::Unknown => Some(TraceReason::new("Deleted", "there is no such profile any more")),
            WhyNot::Lifecycle(lifecycle) => {
                Some(TraceReason::new("NotPublished", format!("the profile is {lifecycle:?}, not Published")))
            }
            WhyNot::Selector(term) => {
                Some(TraceReason::new("NotSelected", format!("the profile does not select the site: {term}")))
            }
            WhyNot::Invalid(message) => Some(TraceReason::new("Invalid", message)),
        },
        Kind::Override => {
            let resolution = resolve(inputs);
            if let Some(why) = denied(subject, &resolution.denied) {
                return Some(why);
            }
            if resolution.failed.is_some() || resolution.overrides.iter().any(|name| name == document.name())
            {
                return None;
            }
            let spec = subject.resource.as_deref().map(OverrideExpiryView::of).unwrap_or_default();
            let ends = [spec.expired, site.facts.passed(document.name())];
            let is_expired = ends.into_iter().flatten().any(|end| spec.expires_at == Some(end));
            Some(match (is_expired, document.is_local_override()) {
                (true, _) => TraceReason::new("Expired", "the override has expired"),
                (false, true) => TraceReason::new(
                    "Expired",
                    "the local override has ended: it expired, or is older than the site allows",
                ),
                (false, false) => TraceReason::new("NotSelected", "the override does not select the site"),
            })
        }
        _ => None,
    }
}

/// Returns the reason if a rollout has not yet admitted the site to the change, or has been undone.
fn not_admitted(
    subject: &TracedChange,
    desired: &NamespaceInputs,
    site: &ResolvedSite,
    inputs: &Inputs<'_>,
) -> Option<TraceReason> {
    let (document, OperationsEffect::InEffect(paths)) = (subject.document(), &subject.fate) else {
        return None;
    };
    let newest = desired.moves(document)?.counting().next()?;
    let run = desired.content_at(document, &newest.slot, &site.facts).filter(|run| *run != newest.to)?;
    let written = subject.resource.as_deref()?;
    let profile = inputs
        .profiles
        .iter()
        .find(|profile| document.kind() == Kind::Profile && profile.name == document.name());
    let is_undone = newest.state == moves::RolloutMoveState::Undo;
    let is_missing = |path: &str| match path.strip_prefix("/spec") {
        Some(within) => profile.is_some_and(|profile| profile.spec.pointer(within) != written.pointer(path)),
        None => path.starts_with("/status/moves/") && !is_undone,
    };
    let what = if is_undone { "was undone" } else { "has not admitted the site" };
    let message = format!("rollout {} {what}; the site stays at {run}", newest.rollout);
    paths.iter().any(|(path, _)| is_missing(path)).then(|| TraceReason::new("NotAdmitted", message))
}

/// Returns why resolution denies all writes of an override, if it does.
fn denied(subject: &TracedChange, denied: &[DeniedOverrideWrite]) -> Option<TraceReason> {
    let OperationsEffect::InEffect(paths) = &subject.fate else { return None };
    let own = format!("override/{}", subject.document().name());
    let denied: Vec<&DeniedOverrideWrite> = denied.iter().filter(|denied| denied.object == own).collect();
    let mut values = paths.iter().filter_map(|(path, _)| in_tree(path)).peekable();
    values.peek()?;
    let covers = |denied: &&&DeniedOverrideWrite, path: &str| {
        path.strip_prefix(denied.path.as_str())
            .is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
    };
    let mut last = None;
    for pointer in values {
        let path = ValuePath::from_pointer(pointer).ok()?.to_string();
        last = Some(denied.iter().find(|denied| covers(denied, &path))?);
    }
    last.map(|denied| match &denied.profile {
        Some(profile) => {
            TraceReason::new("MaskedByEnforced", format!("{} is enforced by profile/{profile}", denied.path))
        }
        None => TraceReason::new("Denied", format!("the site allows no local override of {}", denied.path)),
    })
}

/// Returns a write's JSON pointer relative to `/spec/values` or `/spec/objects`, or `None` if it is in neither.
fn in_tree(pointer: &str) -> Option<&str> {
    TREES.into_iter().find_map(|tree| pointer.strip_prefix(tree))
}

fn unresolved(site: &ResolvedSite) -> Option<TraceReason> {
    if let Some((reason, message)) = &site.outcome.failed {
        return Some(TraceReason::new("ResolutionFailed", format!("{reason}: {message}")));
    }
    let empty_is_allowed = SitePolicyView::of(&site.facts.resource).allow_empty;
    let mut conditions = site.outcome.conditions.iter().map(decode::<Condition>);
    let message = conditions.find(|condition| condition.r#type == "NoProfile")?.message;
    (!empty_is_allowed)
        .then(|| TraceReason::new("NoProfile", format!("{message}; the site keeps what it runs")))
}

/// Returns the reason if higher layers mask every value that the change sets.
fn masked(subject: &TracedChange, inputs: &Inputs<'_>) -> Option<TraceReason> {
    let (document, OperationsEffect::InEffect(paths)) = (subject.document(), &subject.fate) else {
        return None;
    };
    if !matches!(document.kind(), Kind::Profile | Kind::Override)
        || paths.iter().any(|(path, _)| BESIDE_VALUES.iter().any(|beside| path.starts_with(beside)))
    {
        return None;
    }
    let mut first = None;
    let values = paths.iter().filter_map(|(path, is_set)| Some((in_tree(path)?, *is_set)));
    for (pointer, is_set) in values {
        // A removal is effective if the path is absent.
        let mask = is_set.then(|| mask_of(document.kind(), document.name(), pointer, inputs)).flatten()?;
        first.get_or_insert(mask);
    }
    first
}

/// Returns the reason if another object's value takes precedence over this object's at `pointer`.
fn mask_of(kind: Kind, name: &str, pointer: &str, inputs: &Inputs<'_>) -> Option<TraceReason> {
    let path = ValuePath::from_pointer(pointer).ok()?.to_string();
    let source = match explain(inputs, &path) {
        Ok(explanation) => explanation.source,
        Err(ExplainError::Path(_) | ExplainError::Unset(_) | ExplainError::Failed(_)) => return None,
    };
    if source.kind == kind.name() && source.name == name {
        return None;
    }
    let by = format!("{}/{}", source.kind.to_lowercase(), source.name);
    let (reason, how) = match source.layer {
        Layer::Profile => ("MaskedByProfile", "which has a higher priority"),
        Layer::SelectorOverride => ("MaskedByOverride", "an override of a selector"),
        Layer::SiteOverride => ("MaskedByOverride", "an override of the site"),
        Layer::LocalOverride => ("MaskedByOverride", "the local override of the site"),
        Layer::Enforced => ("MaskedByEnforced", "which enforces it"),
    };
    Some(TraceReason::new(reason, format!("at {path} the site has what {by} sets, {how}")))
}

/// Returns the reason if a hold prevents the site from applying its desired configuration.
fn on_hold(site: &ResolvedSite, now_ms: u64) -> Option<TraceReason> {
    let hold = SitePolicyView::of(&site.facts.resource).hold?;
    let until = hold.until.as_deref();
    let is_over = until.and_then(parse_rfc3339).is_some_and(|until_ms| until_ms <= now_ms);
    if is_over || site.is_applied() == Some(true) {
        return None;
    }
    let until = until.map_or_else(String::new, |until| format!(" until {until}"));
    let because = if hold.reason.is_empty() { String::new() } else { format!(": {}", hold.reason) };
    Some(TraceReason::new("Held", format!("the site is on hold{until} and keeps what it runs{because}")))
}
