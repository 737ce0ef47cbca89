//! Selects the profiles and overrides that apply to a site, and sorts them.
//!
//! Selection reads all selectors, but whole specs only of matching objects. An object with an unreadable
//! selector might apply to the site. Resolution of the site therefore fails, and the site keeps its active
//! configuration.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::enforced::EnforcedWrites;
use super::path::ValuePath;
use super::writes::{Descend, ListKeys, PathSet, PathStep, Relation, TreeWrite, print, walk, walk_objects};
use super::{Inputs, Layer, ObjectInput, ResolutionFailure, SiteInput};
use crate::schema::FieldError;
use crate::schema::names::owner_of;
use crate::schema::specs::{ClusterSpec, Lifecycle, OverrideSpec, ProfileSpec, SiteSpec};

/// The label that holds a site's region.
pub const REGION_LABEL: &str = "driftless.dev/region";

/// Field of a placeholder spec, for a profile whose pinned revision is not available. It holds the pin.
///
/// The placeholder also has `selector` and `lifecycle`. Only the sites that they select fail.
pub const UNKNOWN_REVISION: &str = "unknownRevision";

/// Suffix in the name of a site's local override, `<site>.local`.
const LOCAL: &str = "local";

/// The objects that apply to a site, lowest layer first.
pub(crate) struct SelectedLayers<'a> {
    pub(crate) namespace: &'a str,
    pub(crate) site: &'a str,
    pub(crate) region: &'a str,
    pub(crate) labels: Cow<'a, BTreeMap<String, String>>,
    pub(crate) claims: &'a BTreeMap<String, String>,
    pub(super) site_vars: Option<&'a Map<String, Value>>,
    pub(super) layers: Vec<SelectedLayer<'a>>,
    pub(super) list_keys: ListKeys<'a>,
    /// The paths that a local override may change. `None` if it may change nothing.
    pub(super) local_paths: Option<PathSet>,
}

/// One profile or override that applies to the site.
pub(super) struct SelectedLayer<'a> {
    pub(super) layer: Layer,
    pub(super) name: &'a str,
    pub(super) priority: u16,
    pub(super) spec: &'a Value,
    pub(super) values: Option<&'a Map<String, Value>>,
    pub(super) cluster: ClusterSpec<'a>,
    pub(super) variables: &'a [Value],
    pub(super) vars: Option<&'a Map<String, Value>>,
    pub(super) apps: &'a [Value],
    /// Keyed lists that this profile declares.
    list_keys: Vec<(&'a str, &'a str)>,
    /// The paths that this profile enforces, unparsed.
    enforced_paths: Vec<&'a str>,
    /// The parsed enforced paths, or `None` if there are none.
    pub(super) enforced: Option<PathSet>,
}

impl<'a> SelectedLayer<'a> {
    /// Calls `visit` for each write of the values, and then of the objects.
    pub(super) fn walk<F>(&self, keys: &ListKeys<'a>, mut visit: F) -> Result<(), ResolutionFailure>
    where
        F: FnMut(&[PathStep<'a>], TreeWrite<'a>) -> Result<Descend, ResolutionFailure>,
    {
        let walked = self.values.map_or(Ok(()), |values| walk(values, keys, &mut visit));
        let walked =
            walked.and_then(|()| self.cluster.objects.map_or(Ok(()), |objects| walk_objects(objects, visit)));
        walked.map_err(|failure| failure.of(self.title()))
    }

    /// Returns the object as `profile/<name>` or `override/<name>`.
    pub(super) fn title(&self) -> String {
        title(self.layer, self.name)
    }

    pub(super) fn is_profile(&self) -> bool {
        self.layer == Layer::Profile
    }
}

pub(super) fn title(layer: Layer, name: &str) -> String {
    format!("{}/{name}", layer.kind().to_lowercase())
}

/// Returns the labels of a site, including its region.
pub(super) fn labels_of<'a>(site: &SiteInput<'a>, region: &str) -> Cow<'a, BTreeMap<String, String>> {
    if region.is_empty() {
        return Cow::Borrowed(site.labels);
    }
    let mut labels = site.labels.clone();
    labels.insert(REGION_LABEL.to_owned(), region.to_owned());
    Cow::Owned(labels)
}

/// Reads the site's spec.
pub(super) fn site_spec<'a>(inputs: &Inputs<'a>) -> Result<SiteSpec<'a>, ResolutionFailure> {
    SiteSpec::read(inputs.site.spec)
        .map_err(|error| invalid("InvalidSite", &error, format!("site/{}", inputs.site.name)))
}

/// Selects and sorts the objects that apply to the site.
pub(super) fn select<'a>(inputs: &'a Inputs<'a>) -> Result<SelectedLayers<'a>, ResolutionFailure> {
    let spec = site_spec(inputs)?;
    let labels = labels_of(&inputs.site, spec.region);
    let profiles = inputs.profiles.iter().map(|input| select_profile(input, &labels, &inputs.claims));
    let overrides = inputs
        .overrides
        .iter()
        .map(|input| select_override(input, inputs.site.name, &labels, &inputs.claims));
    let mut layers = Vec::new();
    let mut failed: Option<ResolutionFailure> = None;
    for selected in profiles.chain(overrides) {
        match selected {
            Ok(layer) => layers.extend(layer),
            Err(failure) => failed = Some(failure.first(failed)),
        }
    }
    if let Some(failure) = failed {
        return Err(failure);
    }
    layers.sort_by_key(|layer| (layer.layer, layer.priority, layer.name));
    let mut selected = SelectedLayers {
        namespace: inputs.site.namespace,
        site: inputs.site.name,
        region: spec.region,
        labels,
        claims: &inputs.claims,
        site_vars: spec.vars,
        layers,
        list_keys: ListKeys::default(),
        local_paths: None,
    };
    if let Some(paths) = spec.local_paths {
        let set = path_set(&paths, "spec.localOverride.paths", 0);
        let title = || format!("site/{}", inputs.site.name);
        selected.local_paths = Some(set.map_err(|error| invalid("InvalidSite", &error, title()))?);
    }
    selected.read_profiles()?;
    Ok(selected)
}

impl SelectedLayers<'_> {
    /// Returns the index of the highest profile that closes the kind of the object that `path` starts in.
    pub(super) fn closed_by(&self, path: &[PathStep<'_>]) -> Option<usize> {
        let [PathStep::Object(key), ..] = path else { return None };
        let closes = |layer: &SelectedLayer<'_>| {
            layer.cluster.closed.iter().any(|closed| key.parse().is_ok_and(|key| closed.contains(&key)))
        };
        self.layers.iter().rposition(closes)
    }

    /// Reads keyed lists and enforced paths, lowest profile first, so that the highest one wins.
    fn read_profiles(&mut self) -> Result<(), ResolutionFailure> {
        for (index, layer) in self.layers.iter_mut().enumerate().filter(|(_, layer)| layer.is_profile()) {
            let kind = layer.layer;
            let name = layer.name;
            let fault = |error: FieldError| invalid("InvalidProfile", &error, title(kind, name));
            let enforced = path_set(&layer.enforced_paths, "spec.enforced", index).map_err(fault)?;
            layer.enforced = (!layer.enforced_paths.is_empty()).then_some(enforced);
            for (path, key_field) in &layer.list_keys {
                let path = parse(path, "spec.listKeys").map_err(fault)?;
                self.list_keys.declare(&path, key_field);
            }
        }
        Ok(())
    }
}

/// Returns the enforced paths of a profile whose value is an empty map or keyed list, and which therefore block no
/// override.
///
/// `{$replace: {}}` does block overrides.
pub fn unprotected(spec: &Value) -> Vec<String> {
    let mut found = Vec::new();
    if spec.get("enforced").is_none() {
        return found;
    }
    let Ok(spec) = ProfileSpec::read(spec) else { return found };
    let (Ok(paths), Some(values)) = (path_set(&spec.enforced, "spec.enforced", 0), spec.values) else {
        return found;
    };
    let mut keys = ListKeys::default();
    for (path, key_field) in &spec.list_keys {
        if let Ok(path) = ValuePath::parse(path) {
            keys.declare(&path, key_field);
        }
    }
    let mut writes = EnforcedWrites::new(&paths, 0);
    let none_higher = PathSet::default();
    // Ignore walk errors: validation rejects such a tree, or resolution reports it.
    let _ = walk(values, &keys, |path, write| {
        let is_within = matches!(paths.relate(path), Relation::Within(_));
        if is_within && !writes.contain(path, write, &none_higher) {
            found.push(print(path));
        }
        Ok(Descend::Walk)
    });
    found
}

fn select_profile<'a>(
    input: &ObjectInput<'a>,
    labels: &BTreeMap<String, String>,
    claims: &BTreeMap<String, String>,
) -> Result<Option<SelectedLayer<'a>>, ResolutionFailure> {
    const KNOWN: [&str; 12] = [
        "priority",
        "lifecycle",
        "revision",
        "rollout",
        "selector",
        "variables",
        "values",
        "listKeys",
        "enforced",
        "apps",
        "objects",
        "closed",
    ];
    let layer = Layer::Profile;
    let fault = |error: FieldError| invalid("InvalidProfile", &error, title(layer, input.name));
    if ProfileSpec::read_lifecycle(input.spec).map_err(fault)? != Lifecycle::Published {
        return Ok(None);
    }
    if !ProfileSpec::read_selector(input.spec).map_err(fault)?.selects(labels, claims) {
        return Ok(None);
    }
    if let Some(pin) = input.spec.get(UNKNOWN_REVISION) {
        let message = format!("pins {pin}, which matches no revision of the profile, or more than one");
        return Err(fault(FieldError::new("spec.revision", message)));
    }
    check_known(input.spec, &KNOWN).map_err(|error| unsupported(&error, title(layer, input.name)))?;
    let spec = ProfileSpec::read(input.spec).map_err(fault)?;
    if !spec.pinned.is_empty() && !super::revision(input.spec).starts_with(spec.pinned) {
        let message = format!("pins revision {}, but this node has only a different revision", spec.pinned);
        return Err(ResolutionFailure::new("PinnedRevisionMissing", message).of(title(layer, input.name)));
    }
    Ok(Some(SelectedLayer {
        layer,
        name: input.name,
        priority: spec.priority,
        spec: input.spec,
        values: spec.values,
        cluster: ClusterSpec::read(input.spec).map_err(fault)?,
        variables: spec.variables,
        vars: None,
        apps: spec.apps,
        list_keys: spec.list_keys,
        enforced_paths: spec.enforced,
        enforced: None,
    }))
}

fn select_override<'a>(
    input: &ObjectInput<'a>,
    site: &str,
    labels: &BTreeMap<String, String>,
    claims: &BTreeMap<String, String>,
) -> Result<Option<SelectedLayer<'a>>, ResolutionFailure> {
    const KNOWN: [&str; 11] = [
        "priority",
        "selector",
        "values",
        "vars",
        "apps",
        "objects",
        "reason",
        "owner",
        "expiresAt",
        "permanent",
        "expired",
    ];
    let layer = match owner_of(input.name) {
        None => Layer::SelectorOverride,
        Some((owner, _)) if owner != site => return Ok(None),
        Some((_, LOCAL)) => Layer::LocalOverride,
        Some(_) => Layer::SiteOverride,
    };
    let fault = |error: FieldError| invalid("InvalidOverride", &error, title(layer, input.name));
    if layer == Layer::SelectorOverride {
        let selector = OverrideSpec::read_selector(input.spec).map_err(fault)?;
        if !selector.selects(labels, claims) {
            return Ok(None);
        }
    }
    let spec = OverrideSpec::read(input.spec).map_err(fault)?;
    check_known(input.spec, &KNOWN).map_err(|error| unsupported(&error, title(layer, input.name)))?;
    if spec.is_expired {
        return Ok(None);
    }
    Ok(Some(SelectedLayer {
        layer,
        name: input.name,
        priority: spec.priority,
        spec: input.spec,
        values: spec.values,
        cluster: ClusterSpec::read(input.spec).map_err(fault)?,
        variables: &[],
        vars: spec.vars,
        apps: spec.apps,
        list_keys: Vec::new(),
        enforced_paths: Vec::new(),
        enforced: None,
    }))
}

/// Refuses fields that this version does not implement, because ignoring them could give a wrong
/// configuration.
fn check_known(spec: &Value, known: &[&str]) -> Result<(), FieldError> {
    let mut keys = spec.as_object().into_iter().flat_map(Map::keys);
    match keys.find(|key| !known.contains(&key.as_str())) {
        Some(key) => {
            Err(FieldError::new(format!("spec.{key}"), "is a feature that this version does not implement"))
        }
        None => Ok(()),
    }
}

fn path_set(paths: &[&str], field: &str, owner: usize) -> Result<PathSet, FieldError> {
    let mut set = PathSet::default();
    for text in paths {
        set.insert(parse(text, field)?.keys().iter().map(String::as_str), owner);
    }
    Ok(set)
}

fn parse(text: &str, field: &str) -> Result<ValuePath, FieldError> {
    ValuePath::parse(text).map_err(|error| FieldError::new(field, format!("{text:?} is not a path: {error}")))
}

fn invalid(reason: &'static str, error: &FieldError, object: String) -> ResolutionFailure {
    ResolutionFailure::new(reason, error.to_string()).of(object)
}

fn unsupported(error: &FieldError, object: String) -> ResolutionFailure {
    invalid("UnsupportedFeature", error, object)
}
