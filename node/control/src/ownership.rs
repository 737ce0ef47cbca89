//! Field ownership for server-side apply: which field manager last set each field of a resource.
//!
//! A manager that applies a configuration owns its fields, and may change those of other managers only with `force`.
//! Fields that it no longer applies are removed, unless another manager also owns them. Any other write takes ownership
//! of the fields that it changes.
//!
//! The rules are those of Kubernetes (`structured-merge-diff` and `apimachinery/pkg/util/managedfields`). All functions
//! are pure: the caller supplies the time. `structure.rs` defines how resources merge.

mod compact;
mod field_set;
mod stored;
mod structure;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use driftless_model::decode;
use driftless_model::meta::{
    LAST_APPLIED_ANNOTATION as LAST_APPLIED, MetadataField, MetadataMut, RawMetadata, RawResource,
};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Value, json};

use crate::GROUP_VERSION;
use field_set::FieldSet;
use structure::{FieldDiff, MergeShape, compare, fields_of, merged, with_named, without};

pub(crate) use compact::{CompactOwnership, OwnershipEffect};

/// Maximum number of `Update` managers per resource. Beyond it, the oldest are merged.
const UPDATERS_MAX: usize = 10;
/// Name of the manager into which the oldest `Update` managers are merged.
const ANCIENT: &str = "ancient-changes";
/// Manager of the fields that a resource had before the first write with a manager.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";
/// kubectl's manager name for server-side apply. Such applies also update its last-applied annotation.
const KUBECTL: &str = "kubectl";
/// The only format of field sets that Kubernetes defines.
const FIELDS_TYPE: &str = "FieldsV1";

/// Field manager, identified by name and operation. A client that both applies and updates counts as two.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FieldManager {
    pub(crate) operation: ManagerOperation,
    pub(crate) name: String,
    /// Subresource through which the manager writes; empty for the resource itself.
    pub(crate) subresource: String,
}

/// Kind of write through which a manager owns its fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ManagerOperation {
    /// Server-side apply.
    Apply,
    /// Any other write.
    Update,
}

impl ManagerOperation {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Apply => "Apply",
            Self::Update => "Update",
        }
    }

    fn parse(text: &str) -> Option<Self> {
        [Self::Apply, Self::Update].into_iter().find(|operation| operation.name() == text)
    }
}

impl FieldManager {
    fn new(operation: ManagerOperation, name: &str) -> Self {
        Self { operation, name: name.to_owned(), subresource: String::new() }
    }
}

/// Fields that one manager owns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OwnedFields {
    fields: FieldSet,
    /// Time at which the set of fields last changed, as RFC 3339.
    time: Option<String>,
}

impl OwnedFields {
    /// Returns a manager's new set of fields, updating the timestamp only if the set differs from `last`.
    fn since(last: Option<Self>, fields: FieldSet, now: &str) -> Self {
        match last {
            Some(last) if last.fields == fields => last,
            _ => Self { fields, time: Some(now.to_owned()) },
        }
    }
}

/// Field ownership of a resource, equivalent to its `metadata.managedFields`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ownership(BTreeMap<FieldManager, OwnedFields>);

/// Server-side apply conflict: a field that the apply would change but another manager owns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FieldConflict {
    /// The owning manager, formatted for error messages.
    pub(crate) manager: String,
    /// Path of the field: `.spec.values.port`.
    pub(crate) field: String,
}

/// Parameters of one server-side apply.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ApplyParams<'a> {
    pub(crate) config: &'a Value,
    pub(crate) manager: &'a str,
    /// Whether to take over fields that other managers own.
    pub(crate) is_forced: bool,
    /// The present time, as RFC 3339.
    pub(crate) now: &'a str,
}

impl Ownership {
    /// Parses `metadata.managedFields`. Returns `None` if it is malformed.
    pub(crate) fn from_json(entries: &Value) -> Option<Self> {
        let mut owners = BTreeMap::new();
        for entry in entries.as_array()? {
            let entry: SentManagedFields<'_> = decode(entry);
            if entry.fields_type != FIELDS_TYPE || entry.api_version.is_empty() {
                return None;
            }
            let manager = FieldManager {
                operation: ManagerOperation::parse(entry.operation)?,
                name: entry.manager.to_owned(),
                subresource: entry.subresource.to_owned(),
            };
            let fields = FieldSet::from_json(&entry.fields_v1)?;
            let time = entry.time.as_str().map(str::to_owned);
            // Entries for other API versions do not refer to fields of this one.
            if entry.api_version == GROUP_VERSION && !fields.is_empty() {
                owners.insert(manager, OwnedFields { fields, time });
            }
        }
        Some(Self(owners))
    }

    /// Returns `metadata.managedFields`.
    pub(crate) fn to_json(&self) -> Value {
        json!(self)
    }

    /// Returns whether no field has a manager.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Transfers to `manager` the fields that its non-apply write changed. `before` is `None` for a new resource.
    ///
    /// An existing resource without any managers stays untracked until the first server-side apply.
    pub(crate) fn update(&mut self, before: Option<&Value>, after: &Value, manager: &str, now: &str) {
        if before.is_some() && self.0.is_empty() {
            return;
        }
        let manager = FieldManager::new(ManagerOperation::Update, manager);
        let FieldDiff { removed, changed } = compare(before, Some(after), MergeShape::Resource);
        let touched = removed.union(&changed);
        let changed = changed.difference(unowned());
        // Update the timestamp only if the set of fields changes.
        let same = self.0.get(&manager).filter(|own| own.fields.intersection(&touched) == changed);
        let time = same.map_or_else(|| Some(now.to_owned()), |own| own.time.clone());
        self.take(&touched);
        if !changed.is_empty() {
            let mut fields = self.0.remove(&manager).map(|owned| owned.fields).unwrap_or_default();
            fields.add(&changed);
            self.0.insert(manager, OwnedFields { fields, time });
            self.join_oldest();
        }
    }

    /// Performs a server-side apply on a resource without `managedFields`, and returns the new resource.
    ///
    /// `live` is `None` if the resource does not exist. On conflicts, it returns them and applies nothing.
    pub(crate) fn apply(
        &mut self,
        live: Option<&Value>,
        applied: ApplyParams<'_>,
    ) -> Result<Value, Vec<FieldConflict>> {
        if let (true, Some(live)) = (self.0.is_empty(), live) {
            self.update(None, live, BEFORE_FIRST_APPLY, applied.now);
        }
        let none = json!({});
        let live = live.unwrap_or(&none);
        let resource = match self.applied(live, applied) {
            Err(conflicts) if applied.manager == KUBECTL => {
                let allowed = last_applied(live).unwrap_or_default().paths();
                let left: Vec<FieldConflict> =
                    conflicts.into_iter().filter(|conflict| !allowed.contains(&conflict.field)).collect();
                if !left.is_empty() {
                    return Err(left);
                }
                self.applied(live, ApplyParams { is_forced: true, ..applied })
            }
            other => other,
        };
        let mut resource = resource?;
        let annotations = RawMetadata::of(&resource).annotations();
        if applied.manager == KUBECTL && annotations.is_some_and(|all| all.contains_key(LAST_APPLIED)) {
            let manifest = format!("{}\n", without_last_applied(applied.config));
            MetadataMut::of(&mut resource).annotations().insert(LAST_APPLIED.to_owned(), manifest.into());
        }
        Ok(resource)
    }

    fn applied(&mut self, live: &Value, applied: ApplyParams<'_>) -> Result<Value, Vec<FieldConflict>> {
        let manager = FieldManager::new(ManagerOperation::Apply, applied.manager);
        let mut owners = self.clone();
        let last = owners.0.remove(&manager);
        let fields = fields_of(applied.config, MergeShape::Resource);
        let resource = merged(live, applied.config, MergeShape::Resource);
        let resource = match &last {
            Some(last) if !last.fields.is_subset(&fields) => owners.pruned(resource, &last.fields, &fields),
            _ => resource,
        };
        let FieldDiff { removed, changed } = compare(Some(live), Some(&resource), MergeShape::Resource);
        let conflicts = owners.conflicts(&changed);
        if !applied.is_forced && !conflicts.is_empty() {
            return Err(conflicts);
        }
        owners.take(&removed.union(&changed));
        let fields = fields.difference(unowned());
        if !fields.is_empty() {
            owners.0.insert(manager, OwnedFields::since(last, fields, applied.now));
        }
        *self = owners;
        Ok(resource)
    }

    /// Removes the fields that a manager applied last time and not this time, unless others own them.
    fn pruned(&self, merged: Value, last: &FieldSet, applied: &FieldSet) -> Value {
        let shape = MergeShape::Resource;
        let named = |fields: &FieldSet| with_named(fields, shape);
        let owned = self.0.values().fold(applied.clone(), |all, owned| all.union(&owned.fields));
        let all = named(&fields_of(&merged, shape));
        // Removing a map removes all of its contents, so first add back the fields that others own.
        let left = without(&merged, &named(last), shape);
        let kept = named(&fields_of(&left, shape)).union(&named(&owned));
        let left = without(&merged, &all.difference(&kept), shape);
        let lost = all.difference(&named(&fields_of(&left, shape)));
        without(&merged, &lost.intersection(&named(last)), shape)
    }

    /// Returns a conflict for each field in `changed` that a manager owns.
    fn conflicts(&self, changed: &FieldSet) -> Vec<FieldConflict> {
        let of_manager = |(manager, owned): (&FieldManager, &OwnedFields)| {
            let name = manager.shown();
            let fields = owned.fields.intersection(changed).paths();
            fields.into_iter().map(move |field| FieldConflict { manager: name.clone(), field })
        };
        self.0.iter().flat_map(of_manager).collect()
    }

    /// Removes `fields` from every manager's ownership.
    fn take(&mut self, fields: &FieldSet) {
        for owned in self.0.values_mut() {
            owned.fields.remove(fields);
        }
        self.0.retain(|_, owned| !owned.fields.is_empty());
    }

    /// Merges the oldest `Update` managers into one while there are too many.
    fn join_oldest(&mut self) {
        let is_update = |manager: &&FieldManager| manager.operation == ManagerOperation::Update;
        while self.0.keys().filter(is_update).count() > UPDATERS_MAX {
            let mut updaters: Vec<(Option<String>, FieldManager)> = self
                .0
                .iter()
                .filter(|(manager, _)| is_update(manager))
                .map(|(manager, owned)| (owned.time.clone(), manager.clone()))
                .collect();
            updaters.sort();
            let oldest = updaters.into_iter().take(2).filter_map(|(_, manager)| self.0.remove(&manager));
            let joined = oldest
                .reduce(|one, next| OwnedFields { fields: one.fields.union(&next.fields), time: next.time });
            if let Some(joined) = joined {
                self.0.insert(FieldManager::new(ManagerOperation::Update, ANCIENT), joined);
            }
        }
    }
}

/// Writes `metadata.managedFields`.
impl Serialize for Ownership {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut owners: Vec<(&FieldManager, &OwnedFields)> = self.0.iter().collect();
        owners.sort_by_key(|(manager, owned)| (manager.operation, &owned.time, &manager.name));
        serializer.collect_seq(owners.into_iter().map(|(manager, owned)| ManagedFieldsEntry {
            manager: &manager.name,
            operation: manager.operation.name(),
            api_version: GROUP_VERSION,
            time: owned.time.as_deref(),
            fields_type: FIELDS_TYPE,
            fields_v1: &owned.fields,
            subresource: &manager.subresource,
        }))
    }
}

/// One entry of `metadata.managedFields`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ManagedFieldsEntry<'a> {
    manager: &'a str,
    operation: &'a str,
    api_version: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    time: Option<&'a str>,
    fields_type: &'a str,
    fields_v1: &'a FieldSet,
    #[serde(skip_serializing_if = "str::is_empty")]
    subresource: &'a str,
}

/// One entry of `metadata.managedFields` as a client sent it.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct SentManagedFields<'a> {
    manager: &'a str,
    operation: &'a str,
    api_version: &'a str,
    /// The time of the entry; ignored unless it is a string.
    time: Value,
    fields_type: &'a str,
    #[serde(default = "no_fields")]
    fields_v1: Value,
    subresource: &'a str,
}

fn no_fields() -> Value {
    json!({})
}

impl FieldManager {
    /// Formats the manager as Kubernetes does in conflict errors.
    fn shown(&self) -> String {
        let subresource = match self.subresource.as_str() {
            "" => String::new(),
            subresource => format!(" with subresource {subresource:?}"),
        };
        let version = match self.operation {
            ManagerOperation::Apply => String::new(),
            ManagerOperation::Update => format!(" using {GROUP_VERSION}"),
        };
        format!("{:?}{subresource}{version}", self.name)
    }
}

/// Returns the fields that no manager owns: those that identify the resource, and those that the server sets.
fn unowned() -> &'static FieldSet {
    static UNOWNED: LazyLock<FieldSet> = LazyLock::new(|| {
        let member = |field: &str| (format!("f:{field}"), FieldSet::at_root(true));
        let fields =
            [MetadataField::Name, MetadataField::Namespace].iter().chain(MetadataField::SERVER_MANAGED);
        let fields = fields.map(|field| member(field.key())).collect();
        let metadata = ("f:metadata".to_owned(), FieldSet::with_root(fields));
        FieldSet::with_root([member("apiVersion"), member("kind"), metadata].into())
    });
    &UNOWNED
}

/// Returns the fields that kubectl's last client-side apply set and that are unchanged since.
fn last_applied(live: &Value) -> Option<FieldSet> {
    let text = RawMetadata::of(live).annotation(LAST_APPLIED)?;
    let applied: Value = serde_json::from_str(text).ok()?;
    if RawResource::new(&applied).api_version() != Some(GROUP_VERSION) {
        return None;
    }
    let FieldDiff { removed, changed } = compare(Some(&applied), Some(live), MergeShape::Resource);
    Some(fields_of(&applied, MergeShape::Resource).difference(&removed).difference(&changed))
}

fn without_last_applied(config: &Value) -> Value {
    let mut config = config.clone();
    if let Some(mut metadata) = MetadataMut::existing(&mut config) {
        metadata.remove_annotation(LAST_APPLIED);
    }
    config
}
