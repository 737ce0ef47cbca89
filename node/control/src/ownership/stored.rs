//! Compact stored encoding of field ownership.
//!
//! Most resources have one manager for nearly all fields. Its set is encoded as `all`, or as `rest` for the fields that
//! no other manager owns, so a small change to a resource does not rewrite a large field set.

use std::cell::OnceCell;

use driftless_model::meta::{RawMetadata, RawResource};
use serde_json::{Value, json};

use super::field_set::FieldSet;
use super::structure::{MergeShape, every_field, field, fields_below};
use super::{FieldManager, ManagerOperation, OwnedFields, Ownership, unowned};

/// Encoding of the set of all fields of the resource.
const ALL: &str = "all";
/// Encoding of the set of fields that no other manager owns.
pub(super) const REST: &str = "rest";

impl Ownership {
    /// Encodes each manager as a pair of strings: its identity, and its whole entry.
    pub(crate) fn to_texts(&self, resource: &Value) -> Vec<(String, String)> {
        let largest = self.0.iter().max_by_key(|(_, owned)| owned.fields.len());
        let largest = largest.map(|(manager, _)| manager);
        let [applied, updated] = [const { OnceCell::new() }; 2];
        let text = |(manager, owned): (&FieldManager, &OwnedFields)| {
            let all = if manager.operation == ManagerOperation::Apply { &applied } else { &updated };
            let all: &FieldSet =
                all.get_or_init(|| all_fields(resource, RawMetadata::of(resource).json(), manager.operation));
            let is_rest = || match self.0.len() {
                1 => owned.fields == *all,
                _ => owned.fields == all.difference(&self.fields_of_others(manager)),
            };
            let fields = if largest == Some(manager) && is_rest() {
                json!(REST)
            } else if owned.fields == *all {
                json!(ALL)
            } else {
                owned.fields.to_json()
            };
            let name = json!([manager.operation.name(), manager.name, manager.subresource]);
            (name.to_string(), json!([name, owned.time, fields]).to_string())
        };
        self.0.iter().map(text).collect()
    }

    /// Decodes the entries of all managers, skipping any that it cannot parse, such as those of a newer release.
    ///
    /// `metadata` replaces the resource's own, and must be in the form that clients see.
    pub(crate) fn from_texts<'a>(
        texts: impl Iterator<Item = &'a str>,
        resource: &Value,
        metadata: &Value,
    ) -> Self {
        let mut owners = Self::default();
        let mut rest = None;
        for text in texts {
            let Some((manager, time, fields)) = parsed(text) else { continue };
            let fields = match fields.as_str() {
                Some(ALL) => all_fields(resource, metadata, manager.operation),
                Some(REST) => {
                    rest = Some((manager, time));
                    continue;
                }
                _ => FieldSet::from_json(&fields).unwrap_or_default(),
            };
            owners.0.insert(manager, OwnedFields { fields, time });
        }
        if let Some((manager, time)) = rest {
            let mut fields = all_fields(resource, metadata, manager.operation);
            fields.remove(&owners.fields_of_others(&manager));
            owners.0.insert(manager, OwnedFields { fields, time });
        }
        owners.0.retain(|_, owned| !owned.fields.is_empty());
        owners
    }

    fn fields_of_others(&self, manager: &FieldManager) -> FieldSet {
        let others = self.0.iter().filter(|(other, _)| *other != manager);
        others.fold(FieldSet::default(), |all, (_, owned)| all.union(&owned.fields))
    }
}

fn parsed(text: &str) -> Option<(FieldManager, Option<String>, Value)> {
    let entry: Value = serde_json::from_str(text).ok()?;
    let name = |index: usize| entry[0][index].as_str();
    let manager = FieldManager {
        operation: ManagerOperation::parse(name(0)?)?,
        name: name(1)?.to_owned(),
        subresource: name(2)?.to_owned(),
    };
    Some((manager, entry[1].as_str().map(str::to_owned), entry[2].clone()))
}

/// Returns the fields that a manager owns if it wrote the whole resource.
fn all_fields(resource: &Value, metadata: &Value, operation: ManagerOperation) -> FieldSet {
    let mut fields = FieldSet::default();
    for (key, value) in resource.as_object().into_iter().flatten() {
        let value = match key.as_str() {
            "status" if has_status_of_hubs(resource) => continue,
            "metadata" => metadata,
            _ => value,
        };
        let element = field(key);
        let below = match operation {
            ManagerOperation::Apply => fields_below(&element, value, MergeShape::Resource),
            ManagerOperation::Update => every_field(value, MergeShape::Resource.below(&element).0),
        };
        fields.put(element, below);
    }
    fields.remove(unowned());
    fields
}

/// Returns whether hubs write a resource's status for rollouts, so that no manager owns it.
pub(super) fn has_status_of_hubs(resource: &Value) -> bool {
    matches!(RawResource::new(resource).kind(), Some("Profile" | "App" | "Rollout"))
}
