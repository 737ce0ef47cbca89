//! Computes the register operations for the difference between two values.

use std::collections::BTreeMap;

use driftless_core::document::view::FlattenError;
use driftless_core::document::{DELETED_PATH, DOCUMENT_BYTES_MAX, DOCUMENT_VALUES_MAX, DocumentState};
use driftless_core::event::{RegisterOperation, VALUE_BYTES_MAX};
use driftless_core::json::pointer::below;
use serde_json::json;

use super::read::MergedValue;
use super::registers::{MARKER, chunk_path, chunks_of, kind_path};
use super::{Children, ONE, ObjectKind, ROOT, ValueNode, text};

/// Bytes of JSON text in one chunk. Escaping it as a string at most doubles them.
const CHUNK_BYTES: usize = 15 << 10;

/// Returns the operations that turn the merged value of an entry into `wanted`, or create the entry.
///
/// `confirmed` names paths that are written even if they are unchanged, which resolves their conflicts. An entry may
/// exceed the size limits after a merge, and may then still shrink.
pub(crate) fn operations(
    state: &DocumentState,
    shown: &MergedValue,
    wanted: &ValueNode,
    confirmed: &[String],
) -> Result<Vec<RegisterOperation>, FlattenError> {
    let empty = DocumentState::new();
    let state = if state.is_live() { state } else { &empty };
    let mut writer = RegisterDiffer { state, confirmed, changes: BTreeMap::new() };
    writer.diff(ROOT, shown.root.as_ref().filter(|_| state.is_live()), Some(wanted));
    for contest in &shown.conflicts {
        if confirmed.contains(&contest.path) || writer.is_touched(&contest.path) {
            contest.hidden.iter().for_each(|path| writer.delete(path));
        }
    }
    writer.check_size()?;
    let operation = |(path, value): (String, Option<String>)| match value {
        Some(value) => RegisterOperation::Put { path, value: value.into() },
        None => RegisterOperation::Delete { path },
    };
    Ok(writer.changes.into_iter().map(operation).collect())
}

/// Returns the operations that delete an entry, or that confirm its deletion against concurrent writes.
pub(crate) fn deletion(state: &DocumentState) -> Vec<RegisterOperation> {
    let mark = state
        .is_live()
        .then(|| RegisterOperation::Put { path: DELETED_PATH.to_owned(), value: "true".into() });
    let paths = state.registers().map(|(path, _)| path).filter(|path| *path != DELETED_PATH);
    mark.into_iter().chain(paths.map(|path| RegisterOperation::Delete { path: path.to_owned() })).collect()
}

struct RegisterDiffer<'a> {
    state: &'a DocumentState,
    confirmed: &'a [String],
    /// New values by path. `None` deletes a register.
    changes: BTreeMap<String, Option<String>>,
}

/// Returns the children of a node if they have registers of their own.
fn split(node: Option<&ValueNode>) -> Option<(ObjectKind, &Children)> {
    match node {
        Some(ValueNode::Object(kind, children)) if !kind.is_one_register() => Some((*kind, children)),
        _ => None,
    }
}

impl RegisterDiffer<'_> {
    /// Writes what differs at and below a path. Returns whether anything does.
    fn diff(&mut self, path: &str, old: Option<&ValueNode>, new: Option<&ValueNode>) -> bool {
        let is_confirmed = self.confirmed.iter().any(|confirmed| confirmed == path);
        let has_confirmed = is_confirmed || self.confirmed.iter().any(|confirmed| is_below(confirmed, path));
        if old == new && !has_confirmed {
            return false;
        }
        let none = Children::new();
        let (old_kind, old_children) =
            split(old).map_or((None, &none), |(kind, children)| (Some(kind), children));
        let (new_kind, new_children) =
            split(new).map_or((None, &none), |(kind, children)| (Some(kind), children));
        let mut has_removed = false;
        for (key, child) in old_children.iter().filter(|(key, _)| !new_children.contains_key(*key)) {
            has_removed |= self.diff(&below(path, key), Some(child), None);
        }
        for key in
            self.confirmed.iter().filter_map(|it| it.rsplit_once('/')).filter(|(parent, _)| *parent == path)
        {
            self.delete(&format!("{path}/{}", key.1));
        }
        for (key, child) in new_children {
            self.diff(&below(path, key), old_children.get(key), Some(child));
        }
        self.write_kind(path, old_kind, new_kind, new_children);
        match (new, new_kind) {
            (None, _) => self.delete(path),
            (Some(node), None) => self.put_value(path, node),
            (Some(_), Some(kind)) => {
                let stored = self.state.values(path);
                let is_other = stored.iter().any(|stamped| *stamped.value != *MARKER);
                // A container that concurrent removals may empty needs a register of its own.
                let may_vanish =
                    stored.is_empty() && (has_removed || new_children.is_empty() || kind.tag().is_some());
                // The marker is the evidence of an edit against a concurrent removal: see `super::read`.
                let is_evidence = path != ROOT && kind.tag().is_none() && self.state.is_live();
                if is_other
                    || may_vanish
                    || is_evidence
                    || is_confirmed
                    || !self.state.removals(path).is_empty()
                {
                    self.put(path, MARKER.to_owned());
                }
            }
        }
        true
    }

    /// Writes the registers that say what kind an object is.
    fn write_kind(
        &mut self,
        path: &str,
        old: Option<ObjectKind>,
        new: Option<ObjectKind>,
        children: &Children,
    ) {
        let (old_tag, new_tag) = (old.and_then(ObjectKind::tag), new.and_then(ObjectKind::tag));
        match new_tag {
            Some(tag) if old_tag != new_tag => self.put(&kind_path(path), format!("\"{tag}\"")),
            None if old_tag.is_some() => self.delete(&kind_path(path)),
            _ => {}
        }
        if new == Some(ObjectKind::Text) {
            let base = below(path, text::BASE);
            if let Some(node) = children.get(text::BASE).filter(|_| self.state.values(&base).len() > 1) {
                self.put_value(&base, node);
            }
            self.put(&below(path, text::EDITED), json!(text::generation(children)).to_string());
        } else if old == Some(ObjectKind::Text) {
            self.delete(&below(path, text::EDITED));
        }
    }

    fn put_value(&mut self, path: &str, node: &ValueNode) {
        let json = node.to_register().to_string();
        if json.len() <= VALUE_BYTES_MAX {
            return self.put(path, json);
        }
        let id = blake3::Hasher::new().update(path.as_bytes()).update(json.as_bytes()).finalize().to_hex();
        let (id, mut rest, mut count) = (&id[..16], json.as_str(), 0);
        while !rest.is_empty() {
            let end = (0..=CHUNK_BYTES.min(rest.len())).rfind(|end| rest.is_char_boundary(*end)).unwrap_or(0);
            self.put(&chunk_path(id, count), json!(rest[..end]).to_string());
            (rest, count) = (&rest[end..], count + 1);
        }
        self.put(path, json!([ONE, "chunks", [id, count]]).to_string());
    }

    fn put(&mut self, path: &str, json: String) {
        self.delete(path);
        self.changes.insert(path.to_owned(), Some(json));
    }

    /// Deletes a register and the chunks of its values, unless this write puts them.
    fn delete(&mut self, path: &str) {
        let state = self.state;
        for (id, count) in state.values(path).iter().filter_map(|stamped| chunks_of(&stamped.value)) {
            let chunks = (0..count).map(|index| chunk_path(&id, index));
            for chunk in chunks.take_while(|chunk| !state.values(chunk).is_empty()) {
                self.changes.entry(chunk).or_default();
            }
        }
        self.changes.entry(path.to_owned()).or_default();
    }

    /// Returns whether this write changes something at or below a path, or removes or replaces an object around it.
    fn is_touched(&self, path: &str) -> bool {
        let mut later = self.changes.range(format!("{path}/")..);
        let mut ancestors = path.match_indices('/').filter_map(|(end, _)| self.changes.get(&path[..end]));
        self.changes.contains_key(path)
            || later.next().is_some_and(|(changed, _)| is_below(changed, path))
            || ancestors.any(|value| value.as_deref() != Some(MARKER))
    }

    fn check_size(&self) -> Result<(), FlattenError> {
        let size = |path: &str, value: Option<&str>| value.map_or(0, |value| path.len() + value.len());
        let winners = self.state.registers().map(|(path, values)| size(path, Some(&values[0].value)));
        let (old_count, old_bytes) = winners.fold((0, 0), |(count, bytes), size| (count + 1, bytes + size));
        let (mut count, mut bytes) = (old_count, old_bytes);
        for (path, value) in &self.changes {
            let old = self.state.values(path).first().map(|stamped| &*stamped.value);
            count = count + usize::from(value.is_some()) - usize::from(old.is_some());
            bytes = bytes + size(path, value.as_deref()) - size(path, old);
        }
        match () {
            () if bytes > DOCUMENT_BYTES_MAX.max(old_bytes) => Err(FlattenError::TooLarge),
            () if count > DOCUMENT_VALUES_MAX.max(old_count) => Err(FlattenError::TooManyValues),
            () => Ok(()),
        }
    }
}

fn is_below(path: &str, ancestor: &str) -> bool {
    path.strip_prefix(ancestor).is_some_and(|rest| rest.starts_with('/'))
}
