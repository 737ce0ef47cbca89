//! Filters resources for lists and watches, and renders them without a computed status.

use driftless_control::error::StatusError;
use driftless_control::feed::changes::FeedObject;
use driftless_control::feed::{Feed, ResourceType};
use driftless_control::selector::{FieldSelector, ListLabelSelector};
use driftless_core::name::{Document, Kind};
use driftless_core::replica::View;
use driftless_fleet::node_replica::NodeReplica;
use driftless_identity::caller::{Right, ServingNode};
use driftless_model::decode;
use driftless_model::resources::internal_profile::is_internal_profile;
use driftless_model::resources::view::ResourceHeader;
use serde_json::Value;

use crate::http::request::{ListQuery, ResourceTarget};
use crate::{Api, Caller};

/// Filter of a list or watch: kind, namespace, selectors and the caller's read permissions.
#[derive(Debug, Clone)]
pub(crate) struct ListFilter {
    subject: ResourceType,
    namespace: Option<String>,
    labels: ListLabelSelector,
    fields: FieldSelector,
    caller: Caller,
    local: ServingNode,
    hides_internal_profiles: bool,
}

impl ListFilter {
    /// Creates a filter for the resources that a caller may read. Listing across all namespaces requires a fleet-wide
    /// role.
    pub(super) fn new(
        api: &Api,
        caller: Caller,
        target: &ResourceTarget,
        query: &ListQuery,
    ) -> Result<Self, StatusError> {
        let namespace = target.namespace.as_deref();
        let may = if target.served.namespaced() {
            caller.may_list(namespace)
        } else {
            caller.may(Right::Read, None)
        };
        may.map_err(|why| StatusError::forbidden(target.named(namespace.unwrap_or_default()), &why))?;
        let all = Self::of_namespaces(api, caller, query)?;
        Ok(Self {
            subject: ResourceType::Documents(target.served.kind),
            namespace: target.namespace.clone(),
            ..all
        })
    }

    /// Creates a filter for listing namespaces, without checking the caller's permissions.
    pub(super) fn of_namespaces(api: &Api, caller: Caller, query: &ListQuery) -> Result<Self, StatusError> {
        let refused =
            |error: driftless_control::selector::SelectorError| StatusError::bad_request(error.to_string());
        Ok(Self {
            subject: ResourceType::Namespaces,
            namespace: None,
            labels: ListLabelSelector::parse(&query.label_selector).map_err(refused)?,
            fields: FieldSelector::parse(&query.field_selector).map_err(refused)?,
            caller,
            local: api.local().clone(),
            hides_internal_profiles: false,
        })
    }

    /// Leaves out archived revisions and the limits profile if the response is a table, unless one is selected by name.
    pub(super) fn for_table(self, is_table: bool) -> Self {
        let lists_profiles =
            self.subject == ResourceType::Documents(Kind::Profile) && self.fields.name().is_none();
        Self { hides_internal_profiles: is_table && lists_profiles, ..self }
    }

    /// Returns whether a list or watch includes an object of a feed.
    pub(super) fn lists_object(&self, feed: &Feed, object: &FeedObject) -> bool {
        let (namespace, name) = (&*object.name.namespace, &*object.name.name);
        self.namespace.as_deref().is_none_or(|own| own == namespace)
            && self.fields.matches_name(namespace, name)
            && self.labels.matches_labels(|key| object.state.written.label(key))
            && self.may_read(namespace, name)
            && !(self.hides_internal_profiles && is_internal_profile(name, || Some(object.to_json(feed, ""))))
    }

    /// Returns whether a list includes a document.
    pub(super) fn lists_view(&self, view: &View) -> bool {
        self.selects(&view.resource)
            && !(self.hides_internal_profiles
                && is_internal_profile(view.document.name(), || Some(&*view.resource)))
    }

    /// Returns whether the filter covers a resource of its kind. Only its metadata counts.
    pub(crate) fn selects(&self, resource: &Value) -> bool {
        let metadata = decode::<ResourceHeader<'_>>(resource).metadata;
        self.namespace.as_deref().is_none_or(|namespace| namespace == metadata.namespace)
            && self.fields.matches(resource)
            && self.labels.matches(resource)
            && self.may_read(metadata.namespace, metadata.name)
    }

    /// Returns whether the filter could cover a document, judging by its name alone.
    pub(crate) fn is_about(&self, document: &Document) -> bool {
        self.subject == ResourceType::Documents(document.kind())
            && self.namespace.as_deref().is_none_or(|namespace| namespace == document.namespace())
            && self.fields.name().is_none_or(|name| name == document.name())
            && self.may_read(document.namespace(), document.name())
    }

    /// Returns whether the caller may read a document. Only site credentials are restricted to part of a namespace.
    fn may_read(&self, namespace: &str, name: &str) -> bool {
        let (ResourceType::Documents(kind), Some(_)) = (self.subject, &self.caller.site) else { return true };
        let document = Document::new(kind, namespace, name);
        document.is_ok_and(|document| self.caller.may_read_document(&self.local, &document).is_ok())
    }

    /// Returns the only document that the filter can cover, if it fixes one.
    pub(super) fn only_document(&self) -> Option<Document> {
        let ResourceType::Documents(kind) = self.subject else { return None };
        let namespace = self.namespace.as_deref().or(self.fields.fixed("/metadata/namespace"));
        Document::new(kind, namespace.unwrap_or_default(), self.fields.name()?).ok()
    }

    /// Returns the names of up to `limit` candidate documents that sort after `after`, without reading the documents.
    ///
    /// With `by_labels` it uses the label index, whose cost is proportional to the number of documents with the rarest
    /// label.
    pub(super) fn names_after(
        &self,
        held: &NodeReplica,
        after: (&str, &str),
        limit: usize,
        by_labels: bool,
    ) -> Vec<Document> {
        let ResourceType::Documents(kind) = self.subject else { return vec![] };
        let (namespace, labels) = (self.namespace.as_deref(), self.labels.fixed());
        let after = after.max((namespace.unwrap_or_default(), ""));
        let mut names = match labels.is_empty() || !by_labels {
            true => held.names_after(kind, after.0, after.1, limit),
            false => held.names(kind, namespace, &labels),
        };
        names.retain(|name| {
            (name.namespace(), name.name()) > after && namespace.is_none_or(|own| own == name.namespace())
        });
        names.truncate(limit);
        names
    }

    /// Returns whether the filter has a selector.
    pub(crate) fn has_selector(&self) -> bool {
        !self.labels.is_empty() || !self.fields.is_empty()
    }
}
