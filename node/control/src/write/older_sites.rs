//! Rejects a write that would send `spec.objects` or `spec.closed` to a node without the `cluster-objects` capability.
//!
//! Such a node fails to resolve at an unknown field, and then applies no changes at all.

use driftless_core::capability::Capability;
use driftless_core::name::{Document, Kind};
use driftless_core::resolve::{SelectorReach, SiteAttributes};
use driftless_core::store::StoreError;
use driftless_fleet::hubs::capabilities::{NodeVersion, lacking};
use driftless_fleet::inputs::SiteFacts;
use driftless_fleet::node_replica::NodeReplica;
use driftless_model::meta::RawResource;
use serde_json::Value;

use crate::Control;
use crate::error::StatusCause;

const FIELDS: [&str; 2] = ["objects", "closed"];
const REMEDY: &str = "upgrade first";

/// Returns why a document may not change from `before` to `after`, if so. It reads sites only if the set of sites that
/// get the field may change.
pub(super) fn refusal(
    control: &Control,
    held: &NodeReplica,
    document: &Document,
    before: Option<&Value>,
    after: &Value,
) -> Result<Option<StatusCause>, StoreError> {
    if document.kind() == Kind::Site {
        return of_site(control, held, document, after);
    }
    let (kind, name) = (document.kind(), document.name());
    let Some((field, new)) = reach(kind, name, RawResource::new(after).spec()) else { return Ok(None) };
    let old =
        before.and_then(|before| reach(kind, name, RawResource::new(before).spec())).map(|(_, reach)| reach);
    if old.as_ref() == Some(&new) {
        return Ok(None);
    }
    let sites = control.model().sites(held, document.namespace(), usize::MAX)?.unwrap_or_default();
    let is_new =
        |site: &SiteAttributes<'_>| new.includes(site) && !old.as_ref().is_some_and(|old| old.includes(site));
    let reached = sites.values().filter(|site| is_new(&site.subject()));
    Ok(lacking(reached.flat_map(|site| nodes(site)), Capability::ClusterObjects).map(|older| StatusCause {
        field: format!("spec.{field}"),
        message: format!("would reach sites that cannot resolve it: {older}; {REMEDY}"),
    }))
}

fn of_site(
    control: &Control,
    held: &NodeReplica,
    document: &Document,
    after: &Value,
) -> Result<Option<StatusCause>, StoreError> {
    let Some(old) = SiteFacts::collect(held, document)? else { return Ok(None) };
    let Some(older) = lacking(nodes(&old), Capability::ClusterObjects) else { return Ok(None) };
    let new = old.clone().with(after.clone());
    let desired = control.inputs(held, document.namespace())?;
    let inputs = desired.inputs(&new);
    let profiles = inputs.profiles.iter().map(|object| (Kind::Profile, object));
    let mut objects = profiles.chain(inputs.overrides.iter().map(|object| (Kind::Override, object)));
    Ok(objects.find_map(|(kind, object)| {
        let (field, reach) = reach(kind, object.name, object.spec)?;
        (reach.includes(&new.subject()) && !reach.includes(&old.subject())).then(|| StatusCause {
            field: "metadata.labels".to_owned(),
            message: format!(
                "{kind} {:?} would bring spec.{field} to the site, but {older}; {REMEDY}",
                object.name
            ),
        })
    }))
}

/// Returns the first field of a spec that release 0.1.0 does not know, and the sites that the spec selects.
fn reach<'a>(kind: Kind, name: &'a str, spec: &'a Value) -> Option<(&'static str, SelectorReach<'a>)> {
    let field = FIELDS.into_iter().find(|field| spec.get(field).is_some())?;
    match kind {
        Kind::Profile => Some((field, SelectorReach::of_profile(spec))),
        Kind::Override => Some((field, SelectorReach::of_override(name, spec))),
        _ => None,
    }
}

fn nodes(site: &SiteFacts) -> impl Iterator<Item = NodeVersion> {
    site.report
        .iter()
        .flat_map(|report| NodeVersion::of_site(site.document.name(), RawResource::new(report).status()))
}
