//! Reads field ownership in its stored encoding, without expanding the set of the manager that owns the rest.
//!
//! That set is as large as the resource. A response only prints it, and most patches leave it as it is.

use driftless_core::document::NODE_ANNOTATIONS;
use driftless_core::json::canonical::same_value;
use driftless_format::time::rfc3339;
use serde_json::{Value, json};

use super::field_set::FieldSet;
use super::stored::{REST, has_status_of_hubs};
use super::structure::{MergeShape, field};
use super::{FIELDS_TYPE, ManagerOperation, UPDATERS_MAX, unowned};
use crate::GROUP_VERSION;
use crate::json_text::{entries, write_json, write_key, write_member};

/// The field ownership of a stored resource whose reserved annotations are all field managers.
pub(crate) struct CompactOwnership<'a> {
    resource: &'a Value,
    /// The managers, in the order of `managedFields`.
    managers: Vec<CompactManager<'a>>,
}

struct CompactManager<'a> {
    operation: ManagerOperation,
    name: &'a str,
    time: &'a str,
    /// The manager's fields; `None` if it owns all that no other manager lists.
    listed: Option<FieldSet>,
}

/// How a merge patch changes the stored ownership.
pub(crate) enum OwnershipEffect {
    /// Every stored entry stays as it is.
    Kept,
    /// The only manager still owns every field, and its entry becomes this text, with a new time.
    Renewed(String),
}

impl<'a> CompactOwnership<'a> {
    /// Parses the stored entries of all managers. Returns `None` for the rare ones that only
    /// [`Ownership`](super::Ownership) reads, such as two managers that each own every field.
    pub(crate) fn parse(resource: &'a Value, texts: impl Iterator<Item = &'a str>) -> Option<Self> {
        let mut managers: Vec<CompactManager<'a>> = vec![];
        for text in texts {
            let ([operation, name, subresource], time, fields): ([&str; 3], &str, Value) =
                serde_json::from_str(text).ok()?;
            let operation = ManagerOperation::parse(operation)?;
            let listed = if fields == REST { None } else { Some(FieldSet::from_json(&fields)?) };
            let is_repeated = managers.iter().any(|other| {
                (other.operation, other.name) == (operation, name)
                    || (other.listed.is_none() && listed.is_none())
            });
            if is_repeated || !subresource.is_empty() || listed.as_ref().is_some_and(FieldSet::is_empty) {
                return None;
            }
            managers.push(CompactManager { operation, name, time, listed });
        }
        managers.sort_unstable_by_key(|manager| (manager.operation, manager.time, manager.name));
        Some(Self { resource, managers })
    }

    /// Returns the effect of a merge patch by `manager` at `time_ms`, or `None` if finding it requires the field sets.
    pub(crate) fn effect_of(&self, manager: &str, patch: &Value, time_ms: u64) -> Option<OwnershipEffect> {
        let effect = match self.managers[..] {
            [] => OwnershipEffect::Kept,
            [
                CompactManager {
                    operation: operation @ ManagerOperation::Update, name, listed: None, ..
                },
            ] if name == manager => {
                let edits = PatchEdits::default().with(self.resource, patch)?;
                // As in `Ownership::update`, a removal alone keeps the time.
                if edits.adds || (edits.removes && edits.replaces) {
                    OwnershipEffect::Renewed(
                        json!([[operation.name(), name, ""], rfc3339(time_ms), REST]).to_string(),
                    )
                } else {
                    OwnershipEffect::Kept
                }
            }
            _ if self.is_kept_by(manager, patch) => OwnershipEffect::Kept,
            _ => return None,
        };
        self.is_normalized().then_some(effect)
    }

    /// Returns whether a merge patch by `manager` leaves the stored ownership as it is: it adds and removes no field,
    /// and changes only values that this manager alone owns.
    fn is_kept_by(&self, manager: &str, patch: &Value) -> bool {
        let is_writer = |found: &&CompactManager<'_>| {
            (found.operation, found.name) == (ManagerOperation::Update, manager)
        };
        let Some(writer) = self.managers.iter().find(is_writer) else { return false };
        let others = listed_by(self.managers.iter().filter(|found| !is_writer(found)));
        replaces_owned(self.resource, patch, writer.listed.as_ref(), &others)
    }

    /// Returns whether a write that changes nothing would store the managers as they are.
    fn is_normalized(&self) -> bool {
        if self.resource.get("status").is_some() && !has_status_of_hubs(self.resource) {
            return false;
        }
        let listed = listed_by(self.managers.iter());
        if listed.is_empty() {
            return true;
        }
        let Some(rest) = self.managers.iter().find(|manager| manager.listed.is_none()) else { return false };
        self.managers.len() <= UPDATERS_MAX
            && listed.below("f:status").is_none()
            && listed.intersection(unowned()).is_empty()
            && self.write_rest(&mut Vec::with_capacity(1_024), rest.operation, &listed) > listed.len()
    }

    /// Appends the member `managedFields` and a comma, unless no field has a manager.
    pub(crate) fn write_managed_fields(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(br#""managedFields":["#);
        for manager in &self.managers {
            let entry_start = out.len();
            out.push(b'{');
            for (key, text) in [
                ("manager", manager.name),
                ("operation", manager.operation.name()),
                ("apiVersion", GROUP_VERSION),
                ("time", manager.time),
                ("fieldsType", FIELDS_TYPE),
            ] {
                write_member(out, key, text);
            }
            write_key(out, "fieldsV1");
            if let Some(listed) = &manager.listed {
                write_json(out, listed);
            } else if self.write_rest(out, manager.operation, &listed_by(self.managers.iter())) == 0 {
                out.truncate(entry_start);
                continue;
            }
            out.extend_from_slice(b"},");
        }
        if out.pop() == Some(b',') { out.extend_from_slice(b"],") } else { out.truncate(start) }
    }

    /// Appends the fields that are not `listed` in the format `FieldsV1`, and returns their number.
    fn write_rest(&self, out: &mut Vec<u8>, operation: ManagerOperation, listed: &FieldSet) -> usize {
        let skips_status = has_status_of_hubs(self.resource);
        let mut fields = entries(self.resource).filter(|(key, _)| !skips_status || *key != "status");
        let mut writer = RestWriter { out, operation, element: String::with_capacity(64) };
        writer.write_map(&mut fields, MergeShape::Resource, false, [Some(unowned()), Some(listed)])
    }
}

/// Prints the fields of a resource as the set that a manager owns if it wrote all of them.
struct RestWriter<'a> {
    out: &'a mut Vec<u8>,
    operation: ManagerOperation,
    /// Reusable buffer for one path element.
    element: String,
}

impl RestWriter<'_> {
    /// Appends the set of a map's fields without the members of the `excluded` sets, and returns its size.
    fn write_map(
        &mut self,
        fields: &mut dyn Iterator<Item = (&String, &Value)>,
        shape: MergeShape,
        is_member: bool,
        excluded: [Option<&FieldSet>; 2],
    ) -> usize {
        self.out.push(b'{');
        let start = self.out.len();
        if is_member {
            self.out.extend_from_slice(br#"".":{},"#);
        }
        let members: usize = fields.map(|(key, value)| self.write_field(key, value, shape, excluded)).sum();
        self.out.truncate(if members == 0 { start } else { self.out.len() - 1 });
        self.out.push(b'}');
        members + usize::from(is_member)
    }

    fn write_field(
        &mut self,
        key: &str,
        value: &Value,
        parent: MergeShape,
        excluded: [Option<&FieldSet>; 2],
    ) -> usize {
        let is_annotations = parent == MergeShape::Metadata && key == "annotations";
        let mut fields = entries(value)
            .filter(|(key, _)| !is_annotations || !key.starts_with(NODE_ANNOTATIONS))
            .peekable();
        let is_leaf = fields.peek().is_none();
        if is_annotations && is_leaf {
            return 0;
        }
        self.element.clear();
        self.element.extend(["f:", key]);
        let (shape, is_named) = parent.below(&self.element);
        let excluded = excluded.map(|set| set?.below(&self.element));
        let is_member = (self.operation == ManagerOperation::Update || !is_named || is_leaf)
            && !excluded.into_iter().flatten().any(FieldSet::has_root);
        let start = self.out.len();
        write_key(self.out, &self.element);
        let members = self.write_map(&mut fields, shape, is_member, excluded);
        if members == 0 {
            self.out.truncate(start)
        } else {
            self.out.push(b',')
        }
        members
    }
}

/// What a merge patch does to the fields of a resource.
#[derive(Default)]
struct PatchEdits {
    adds: bool,
    removes: bool,
    replaces: bool,
}

impl PatchEdits {
    /// Adds the edits of `value`. Returns `None` if a map replaces another type, or the reverse.
    fn with(mut self, value: &Value, patch: &Value) -> Option<Self> {
        match (value, patch) {
            (Value::Object(map), Value::Object(patch)) => {
                for (key, patch) in patch {
                    match map.get(key) {
                        None => self.adds |= !patch.is_null(),
                        Some(_) if patch.is_null() => self.removes = true,
                        Some(value) => self = self.with(value, patch)?,
                    }
                }
            }
            (Value::Object(_), _) | (_, Value::Object(_)) => return None,
            _ => self.replaces |= !same_value(value, patch),
        }
        Some(self)
    }
}

/// Returns whether a patch only replaces existing values, of which the changed ones are in `own` and not in `others`.
/// Without `own`, the writer owns all fields that others do not.
fn replaces_owned(value: &Value, patch: &Value, own: Option<&FieldSet>, others: &FieldSet) -> bool {
    match (value, patch) {
        (Value::Object(map), Value::Object(patch)) => patch.iter().all(|(key, patch)| {
            let nothing = FieldSet::default();
            let element = field(key);
            let own = own.map(|own| own.below(&element).unwrap_or(&nothing));
            let others = others.below(&element).unwrap_or(&nothing);
            map.get(key).is_some_and(|value| replaces_owned(value, patch, own, others))
        }),
        (Value::Object(_), _) | (_, Value::Object(_) | Value::Null) => false,
        _ => (own.is_none_or(FieldSet::has_root) && !others.has_root()) || same_value(value, patch),
    }
}

fn listed_by<'a>(managers: impl Iterator<Item = &'a CompactManager<'a>>) -> FieldSet {
    let mut all = FieldSet::default();
    managers.filter_map(|manager| manager.listed.as_ref()).for_each(|listed| all.add(listed));
    all
}
