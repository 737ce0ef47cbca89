//! Determines which sites a change to a profile, or to an override with a selector, affects.
//!
//! Such a change is replicated to every site of the namespace, but matters only to those that the resource selects now
//! or selected before.

use driftless_core::document::DELETED_PATH;
use driftless_core::event::{Event, RegisterOperation};
use driftless_core::name::{Document, Kind};
use driftless_core::replica::before;
use driftless_core::resolve::SelectorReach;
use driftless_core::store::StoreError;
use driftless_fleet::node_replica::NodeReplica;
use driftless_model::meta::RawResource;
use serde_json::Value;

use crate::provenance::is_related;
use crate::read_model::resolved_site::ResolvedSite;

/// Paths that determine which sites a resource selects.
const DECIDING: [&str; 2] = ["/spec/selector", "/spec/lifecycle"];

/// A resource's current spec, plus its previous one if the change altered which sites it selects.
pub struct ChangeSelection {
    document: Document,
    specs: Vec<Value>,
    changes_pin: bool,
}

impl ChangeSelection {
    /// Returns the selection of an event, or `None` if it may affect all sites of its scope.
    pub fn of(held: &NodeReplica, event: &Event) -> Result<Option<Self>, StoreError> {
        let document = event.header().document.clone();
        let changes =
            |is: &dyn Fn(&str) -> bool| event.operations().iter().map(RegisterOperation::path).any(is);
        let selects = document.kind() == Kind::Profile
            || (document.kind() == Kind::Override && document.owner().is_none());
        if !selects {
            return Ok(None);
        }
        let mut views: Vec<_> = match held.get(&document) {
            // The selector of a damaged document is unknown.
            Err(StoreError::Damaged { key: Some(_), .. }) => return Ok(None),
            view => view?.into_iter().collect(),
        };
        let decides =
            |path: &str| path == DELETED_PATH || DECIDING.iter().any(|deciding| is_related(path, deciding));
        if !event.header().dependencies.is_empty() && changes(&decides) {
            let Ok(past) = before(&held.history(&document)?, &event.id()) else { return Ok(None) };
            views.extend(past.and_then(|past| past.view(&document)));
        }
        let specs = views.iter().map(|view| RawResource::new(&view.resource).spec().clone()).collect();
        Ok(Some(Self { specs, document, changes_pin: changes(&|path| path == "/spec/revision") }))
    }

    /// Returns whether the change sets or removes a pin, and so also affects the sites of the revision pinned before.
    pub(crate) fn changes_pin(&self) -> bool {
        self.changes_pin
    }

    /// Returns a predicate for whether the change may affect a site.
    pub fn predicate(&self) -> impl Fn(&ResolvedSite) -> bool {
        let (name, is_profile) = (self.document.name(), self.document.kind() == Kind::Profile);
        let reach = |spec| {
            if is_profile { SelectorReach::of_profile(spec) } else { SelectorReach::of_override(name, spec) }
        };
        let reaches: Vec<SelectorReach<'_>> = self.specs.iter().map(reach).collect();
        move |site| {
            site.outcome.has_unknown_labels()
                || (is_profile && site.outcome.profiles.iter().any(|profile| profile == name))
                || reaches.iter().any(|reach| reach.includes(&site.facts.subject()))
        }
    }
}
