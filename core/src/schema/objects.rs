//! Kubernetes objects in profiles and overrides: their keys, the lists that merge by element, and their validation.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use serde_json::{Map, Value};

use super::errors::{Errors, join};
use super::names::{check_dns_label, check_name, type_with_article};
use super::values::{DELETE, REPLACE};

#[doc(hidden)]
pub use crate::compat::schema_objects::*;

/// Field of a Secret that maps each key to the site-local file or Secret that supplies its value.
pub const DATA_FROM: &str = "dataFrom";

/// The name of an object, written as `[GROUP/]KIND/[NAMESPACE/]NAME`.
///
/// A kind begins with a capital letter, and a group does not. So each object has one spelling.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectKey {
    /// The API group. It is empty for the core group.
    pub group: String,
    /// The Kubernetes kind, such as `Deployment`.
    pub kind: String,
    /// The namespace, or empty for a cluster-scoped kind.
    pub namespace: String,
    /// The object's `metadata.name`.
    pub name: String,
}

/// A Kubernetes kind of which overrides may add or change no object, in one namespace or all. Written as
/// `[GROUP/]KIND[/NAMESPACE]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClosedKind(ObjectKey);

impl ObjectKey {
    /// Creates a key from its parts, without validation.
    pub fn new(group: &str, kind: &str, namespace: &str, name: &str) -> Self {
        Self { group: group.into(), kind: kind.into(), namespace: namespace.into(), name: name.into() }
    }

    /// Returns whether the object has this group and kind.
    pub fn is(&self, group: &str, kind: &str) -> bool {
        self.group == group && self.kind == kind
    }
}

impl FromStr for ObjectKey {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = |why: String| {
            format!("{text:?} is not [GROUP/]KIND/[NAMESPACE/]NAME, as in apps/Deployment/pos/till: {why}")
        };
        let (group, kind, rest) = split_kind(text).map_err(wrong)?;
        let (namespace, name) = match rest[..] {
            [name] => ("", name),
            [namespace, name] => (check_dns_label(namespace).map(|()| namespace).map_err(wrong)?, name),
            _ => return Err(wrong("a name or a namespace and a name follow the kind".into())),
        };
        if matches!(name, "" | "." | "..") || name.contains(['%', '$']) {
            return Err(wrong(format!("{name:?} is not a valid name (keys cannot contain variables)")));
        }
        Ok(Self::new(group, kind, namespace, name))
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for part in [&self.group, &self.kind, &self.namespace].into_iter().filter(|part| !part.is_empty()) {
            write!(f, "{part}/")?;
        }
        f.write_str(&self.name)
    }
}

impl ClosedKind {
    /// Returns whether an object has the closed kind and namespace.
    pub fn contains(&self, key: &ObjectKey) -> bool {
        key.is(&self.0.group, &self.0.kind)
            && (self.0.namespace.is_empty() || self.0.namespace == key.namespace)
    }
}

impl FromStr for ClosedKind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = |why: String| {
            format!(
                "{text:?} is not [GROUP/]KIND[/NAMESPACE], as in networking.k8s.io/NetworkPolicy/pos: {why}"
            )
        };
        let (group, kind, rest) = split_kind(text).map_err(wrong)?;
        let namespace = match rest[..] {
            [] => "",
            [namespace] => check_dns_label(namespace).map(|()| namespace).map_err(wrong)?,
            _ => return Err(wrong("only a namespace follows the kind".into())),
        };
        Ok(Self(ObjectKey::new(group, kind, namespace, "")))
    }
}

/// Returns the field that identifies an element of an object's list, and the element's name in paths.
///
/// Containers, volumes and env go by `name`. Ports go by number and protocol, as in `53/UDP`.
pub fn element_of<'v>(list: &str, element: &'v Value) -> Option<(&'static str, Cow<'v, str>)> {
    match list {
        "containers" | "initContainers" | "ephemeralContainers" | "volumes" | "env" => {
            Some(("name", element.get("name")?.as_str()?.into()))
        }
        "ports" => {
            let field = ["containerPort", "port"].into_iter().find(|field| element.get(field).is_some())?;
            let number = match &element[field] {
                Value::String(variable) => variable.clone(),
                number => number.as_u64()?.to_string(),
            };
            Some((field, format!("{number}/{}", element["protocol"].as_str().unwrap_or("TCP")).into()))
        }
        _ => None,
    }
}

/// Returns whether a list of an object merges by element. Custom kinds may use such a name for plain values.
pub fn is_keyed(list: &str, elements: &[Value]) -> bool {
    let sample = serde_json::json!({"name": "", "port": 0});
    match elements {
        [] => element_of(list, &sample).is_some(),
        _ => elements.iter().all(|element| element_of(list, element).is_some()),
    }
}

/// Returns the field at a path of an object. The path names the elements of keyed lists as [`element_of`] does.
pub fn field_at<'v>(object: &'v Value, path: &[String]) -> Option<&'v Value> {
    let mut list = "";
    path.iter().try_fold(object, |value, key| match (value, std::mem::replace(&mut list, key)) {
        (Value::Array(elements), list) => {
            elements.iter().find(|element| element_of(list, element).is_some_and(|(_, name)| name == *key))
        }
        _ => value.get(key),
    })
}

/// Returns whether a field of an object is exempt from variable substitution. ConfigMap data is, because scripts
/// contain strings like `${HOME}`.
pub(crate) fn is_verbatim(key: &str, field: &str) -> bool {
    key.starts_with("ConfigMap/") && matches!(field, "data" | "binaryData")
}

/// Validates the keys of `spec.objects`, their consistency with the objects, and that Secrets contain no data.
pub(super) fn check_objects(spec: &Map<String, Value>, errors: &mut Errors) {
    for (text, object) in spec.get("objects").and_then(Value::as_object).into_iter().flatten() {
        let at = join("spec.objects", text);
        let object = object.get(REPLACE).unwrap_or(object);
        match text.parse::<ObjectKey>() {
            Err(why) => errors.push(at, why),
            Ok(_) if !object.is_object() => {
                errors.push(at, format!("expected a map, found {}", type_with_article(object)))
            }
            Ok(key) => {
                check_identity(&key, object, &at, errors);
                if key.is("", "Secret") {
                    check_secret(object, &at, errors);
                }
            }
        }
    }
}

/// Checks that an object does not contradict its key.
fn check_identity(key: &ObjectKey, object: &Value, at: &str, errors: &mut Errors) {
    let metadata = object["metadata"].get(REPLACE).unwrap_or(&object["metadata"]);
    let group = object["apiVersion"].as_str().map(|text| text.rsplit_once('/').unwrap_or_default().0);
    for (field, found, wanted) in [
        ("apiVersion", group, &key.group),
        ("kind", object["kind"].as_str(), &key.kind),
        ("metadata.namespace", metadata["namespace"].as_str(), &key.namespace),
        ("metadata.name", metadata["name"].as_str(), &key.name),
    ] {
        if let Some(found) = found.filter(|found| found != wanted) {
            errors.push(format!("{at}.{field}"), format!("is {found:?}, but the key specifies {wanted:?}"));
        }
    }
}

fn check_secret(object: &Value, at: &str, errors: &mut Errors) {
    let is_removal = |value: &Value| value.get(DELETE).is_some();
    for field in ["data", "stringData"] {
        let Some(data) = object.get(field) else { continue };
        if !is_removal(data) && !data.as_object().is_some_and(|keys| keys.values().all(is_removal)) {
            errors.push(
                format!("{at}.{field}"),
                "is refused, because every edge would keep it: name a file or a Secret of the site, as in \
                 dataFrom: {password: {file: db-password}}",
            );
        }
    }
    let Some(sources) = object.get(DATA_FROM).map(|sources| sources.get(REPLACE).unwrap_or(sources)) else {
        return;
    };
    let at = format!("{at}.{DATA_FROM}");
    let Some(sources) = sources.as_object() else {
        return errors.push(at, "expected a map of the Secret's keys");
    };
    for (key, source) in sources.iter().filter(|(key, source)| *key != DELETE && !is_removal(source)) {
        let source = source.get(REPLACE).unwrap_or(source);
        let fields: Vec<&str> =
            source.as_object().into_iter().flat_map(Map::keys).map(String::as_str).collect();
        let is_known = matches!(fields[..], ["file"] | ["secret"] | ["key", "secret"]);
        if !is_known || !fields.iter().all(|field| source[field].is_string()) {
            errors.push(
                join(&at, key),
                "expected {file: NAME}, or {secret: NAMESPACE/NAME} with an optional key",
            );
        }
    }
}

/// Splits an object key into group, kind and the remaining segments.
fn split_kind(text: &str) -> Result<(&str, &str, Vec<&str>), String> {
    let is_kind = |part: &str| {
        part.starts_with(|c: char| c.is_ascii_uppercase()) && part.bytes().all(|b| b.is_ascii_alphanumeric())
    };
    match &text.split('/').collect::<Vec<_>>()[..] {
        [kind, rest @ ..] if is_kind(kind) => Ok(("", kind, rest.to_vec())),
        ["" | "core" | "v1", kind, ..] if is_kind(kind) => {
            Err(format!("the core group has no name; begin with {kind}"))
        }
        [group, kind, rest @ ..] if is_kind(kind) => {
            check_name(group).map(|()| (*group, *kind, rest.to_vec()))
        }
        _ => Err("the kind must begin with a capital letter, and must not be preceded by a version".into()),
    }
}
