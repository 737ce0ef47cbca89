//! Decides whether higher layers hide every value that a change to a profile or an override sets.
//!
//! Explaining a value costs a resolution, so it is done only at sites where another layer writes the same path, and
//! once for each combination of such layers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use driftless_core::json::pointer::keys;
use driftless_core::name::{Document, Kind};
use driftless_core::resolve::path::ValuePath;
use driftless_core::resolve::{DeniedOverrideWrite, Inputs, Layer, explain};
use driftless_fleet::inputs::NamespaceInputs;
use serde_json::Value;

use super::edit::RegisterWrite;
use super::reason::TraceReason;
use crate::read_model::resolved_site::ResolvedSite;

/// JSON pointers of the value trees in a profile or an override.
const TREES: [&str; 2] = ["/spec/values", "/spec/objects"];
/// Other fields of a profile or an override, whose effects do not map to paths of the configuration.
const BESIDE_VALUES: [&str; 4] = ["/spec/vars", "/spec/apps", "/spec/enforced", "/spec/closed"];

/// The values that one change sets, with the results for the sites tested so far.
pub(super) struct MaskCheck {
    document: Document,
    /// JSON pointers of the values in the resource; never empty.
    pointers: Vec<String>,
    inputs: Arc<NamespaceInputs>,
    memo: Mutex<MaskMemo>,
}

#[derive(Default)]
struct MaskMemo {
    /// Whether each profile and each override writes the first of the values.
    overlaps: [BTreeMap<String, bool>; 2],
    /// The result by the overlapping layers of a site.
    masks: BTreeMap<Vec<(Kind, String)>, Option<TraceReason>>,
}

impl MaskCheck {
    /// Returns `None` if no layer can hide the writes, because they set no value or do more than that.
    pub(super) fn new(
        document: &Document,
        writes: &[&RegisterWrite<'_>],
        inputs: Arc<NamespaceInputs>,
    ) -> Option<Self> {
        // A removal is effective wherever the path is absent.
        let is_always_effective = |(path, value): &&RegisterWrite<'_>| {
            BESIDE_VALUES.iter().any(|beside| path.starts_with(beside))
                || (in_tree(path).is_some() && value.is_none())
        };
        let values = writes.iter().filter(|(path, _)| in_tree(path).is_some());
        let pointers: Vec<String> = values.map(|(path, _)| (*path).to_owned()).collect();
        let can_be_hidden = matches!(document.kind(), Kind::Profile | Kind::Override)
            && !pointers.is_empty()
            && !writes.iter().any(is_always_effective);
        can_be_hidden.then(|| Self { document: document.clone(), pointers, inputs, memo: Mutex::default() })
    }

    /// Returns the reason if the site has none of the values from the changed layer.
    pub(super) fn at(&self, site: &ResolvedSite) -> Option<TraceReason> {
        let outcome = &site.outcome;
        if let Some(why) = denied(&self.document, self.pointers.iter().map(String::as_str), &outcome.denied) {
            return Some(why);
        }
        let layers = [(Kind::Profile, &outcome.profiles), (Kind::Override, &outcome.overrides)];
        let is_own = |kind: Kind, name: &str| kind == self.document.kind() && name == self.document.name();
        if !layers.iter().any(|(kind, names)| names.iter().any(|name| is_own(*kind, name))) {
            return None;
        }
        let memo = &mut *self.memo.lock().unwrap_or_else(PoisonError::into_inner);
        let mut overlapping = vec![];
        for ((kind, names), overlaps) in layers.into_iter().zip(&mut memo.overlaps) {
            for name in names.iter().filter(|name| !is_own(kind, name)) {
                let known = overlaps.get(name).copied();
                if known.unwrap_or_else(|| *overlaps.entry(name.clone()).or_insert(self.overlaps(kind, name)))
                {
                    overlapping.push((kind, name.clone()));
                }
            }
        }
        if overlapping.is_empty() {
            return None;
        }
        memo.masks
            .entry(overlapping)
            .or_insert_with(|| self.explain(&self.inputs.inputs(&site.facts)))
            .clone()
    }

    /// Returns whether a layer sets the first value, or replaces or removes a map that contains it.
    fn overlaps(&self, kind: Kind, name: &str) -> bool {
        let Ok(layer) = Document::new(kind, self.document.namespace(), name) else { return false };
        self.inputs.specs(&layer).any(|spec| {
            let mut node = spec;
            for key in keys(&self.pointers[0]).skip(1) {
                let Value::Object(fields) = node else { return true };
                match fields.get(&*key) {
                    _ if fields.keys().any(|field| field.starts_with('$')) => return true,
                    Some(below) => node = below,
                    None => return false,
                }
            }
            true
        })
    }

    fn explain(&self, inputs: &Inputs<'_>) -> Option<TraceReason> {
        let mut first = None;
        for pointer in self.pointers.iter().filter_map(|pointer| in_tree(pointer)) {
            first.get_or_insert(mask_of(&self.document, pointer, inputs)?);
        }
        first
    }
}

/// Returns why resolution denies all values that an override sets at these JSON pointers, if it does.
pub(crate) fn denied<'a>(
    document: &Document,
    pointers: impl Iterator<Item = &'a str>,
    denied: &[DeniedOverrideWrite],
) -> Option<TraceReason> {
    if document.kind() != Kind::Override || denied.is_empty() {
        return None;
    }
    let covers = |denied: &DeniedOverrideWrite, path: &str| {
        let rest = path.strip_prefix(denied.path.as_str());
        denied.object.strip_prefix("override/") == Some(document.name())
            && rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
    };
    let mut last = None;
    for pointer in pointers.filter_map(in_tree) {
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

/// Returns the reason if another layer's value takes precedence over that of `document` at `pointer`.
fn mask_of(document: &Document, pointer: &str, inputs: &Inputs<'_>) -> Option<TraceReason> {
    let path = ValuePath::from_pointer(pointer).ok()?.to_string();
    let source = explain(inputs, &path).ok()?.source;
    if source.kind == document.kind().name() && source.name == document.name() {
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
