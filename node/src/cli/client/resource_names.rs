//! Parsing of resource names on the command line: `site/store-17`, `profiles`, `st,prof`.

use driftless_api::{GROUP, GROUP_VERSION, SERVED, ServedKind};
use driftless_core::name::Kind;
use driftless_model::decode;
use driftless_model::request::RequestPath;
use serde::Deserialize;
use serde_json::Value;

use crate::cli::failure::CliError;

/// A kind of resource, as the API serves it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::cli) struct CliResourceType {
    /// The plural name, used in URLs.
    pub(in crate::cli) plural: &'static str,
    /// The singular name.
    pub(in crate::cli) singular: &'static str,
    /// The kind, as manifests name it.
    pub(in crate::cli) kind: &'static str,
    /// Whether the kind's resources belong to namespaces.
    pub(in crate::cli) namespaced: bool,
    root: &'static str,
}

/// The `Namespace` resource type. Namespaces are not documents; the API lists them for Kubernetes clients.
const NAMESPACES: CliResourceType = CliResourceType {
    plural: "namespaces",
    singular: "namespace",
    kind: "Namespace",
    namespaced: false,
    root: "/api/v1",
};

impl CliResourceType {
    fn of(served: &'static ServedKind) -> Self {
        Self {
            plural: served.plural,
            singular: served.singular,
            kind: served.kind.name(),
            namespaced: served.namespaced(),
            root: "/apis/driftless.dev/v1",
        }
    }

    /// Returns the resource type of a kind.
    pub(in crate::cli) fn of_kind(kind: Kind) -> Self {
        Self::of(ServedKind::by_kind(kind))
    }

    /// Finds a resource type by its plural, singular, short or kind name.
    pub(in crate::cli) fn parse(text: &str) -> Result<Self, CliError> {
        let name = text.to_ascii_lowercase();
        let name = name.strip_suffix(".driftless.dev").unwrap_or(&name);
        let is_called = |served: &&ServedKind| {
            served.plural == name
                || served.singular == name
                || served.short.contains(&name)
                || served.kind.name().eq_ignore_ascii_case(name)
        };
        match name {
            "ns" | "namespace" | "namespaces" => Ok(NAMESPACES),
            _ => SERVED.iter().find(is_called).map(Self::of).ok_or_else(|| {
                CliError::Usage(format!(
                    "the server doesn't have a resource type {text:?}\n`driftless api-resources` lists those that it has"
                ))
            }),
        }
    }

    /// Returns the path of one resource, or of the collection.
    pub(in crate::cli) fn path(&self, namespace: Option<&str>, name: Option<&str>) -> RequestPath {
        let mut path = RequestPath::new(self.root);
        if let Some(namespace) = namespace.filter(|_| self.namespaced) {
            path = path.segment("namespaces").segment(namespace);
        }
        path = path.segment(self.plural);
        match name {
            Some(name) => path.segment(name),
            None => path,
        }
    }

    /// Returns the API group; empty for the core group.
    pub(in crate::cli) fn group(&self) -> &'static str {
        if self.kind == NAMESPACES.kind { "" } else { GROUP }
    }

    /// Returns the name that commands print for a changed resource: `site/store-17`.
    pub(in crate::cli) fn reported(&self, name: &str) -> String {
        format!("{}/{name}", self.singular)
    }
}

/// A target named on the command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::cli) enum ResourceArgument {
    /// Every resource of a kind.
    All(CliResourceType),
    /// One resource.
    One(CliResourceType, String),
}

/// Parses `KIND`, `KIND,KIND`, `KIND NAME…`, `KIND/NAME…` or `all`.
pub(in crate::cli) fn parse_named(arguments: &[String]) -> Result<Vec<ResourceArgument>, CliError> {
    let Some((first, rest)) = arguments.split_first() else {
        return Err(CliError::Usage("name a kind, as in `sites` or `site/store-17`".to_owned()));
    };
    if arguments.iter().any(|argument| argument.contains('/')) {
        return arguments
            .iter()
            .map(|argument| parse_one(argument))
            .map(|one| one.map(ResourceArgument::from))
            .collect();
    }
    let kinds: Vec<CliResourceType> = match first.as_str() {
        "all" => SERVED.iter().filter(|served| served.in_all).map(CliResourceType::of).collect(),
        kinds => kinds.split(',').map(CliResourceType::parse).collect::<Result<_, _>>()?,
    };
    if rest.is_empty() {
        return Ok(kinds.into_iter().map(ResourceArgument::All).collect());
    }
    if first == "all" {
        return Err(CliError::Usage("all cannot be combined with a name; specify the kind".to_owned()));
    }
    let each = |kind: CliResourceType| rest.iter().map(move |name| ResourceArgument::One(kind, name.clone()));
    Ok(kinds.into_iter().flat_map(each).collect())
}

/// Parses `KIND/NAME`.
pub(in crate::cli) fn parse_one(argument: &str) -> Result<(CliResourceType, String), CliError> {
    match argument.split_once('/') {
        Some((kind, name)) if !name.is_empty() && !name.contains('/') => {
            Ok((CliResourceType::parse(kind)?, name.to_owned()))
        }
        _ => Err(CliError::Usage(format!("{argument:?} is not KIND/NAME, as in site/store-17"))),
    }
}

/// Parses `KIND/NAME…` or `KIND NAME…`. It needs at least one name and refuses collections.
pub(in crate::cli) fn parse_several(
    arguments: &[String],
) -> Result<Vec<(CliResourceType, String)>, CliError> {
    let one = |named| match named {
        ResourceArgument::One(resource, name) => Ok((resource, name)),
        ResourceArgument::All(resource) => Err(CliError::Usage(format!(
            "which {}? name one, as in {}/NAME",
            resource.plural, resource.singular
        ))),
    };
    parse_named(arguments)?.into_iter().map(one).collect()
}

impl CliResourceType {
    /// Returns the kind's name with its article: `a site`, `an override`.
    fn with_article(self) -> String {
        let article = if self.singular.starts_with(['a', 'e', 'i', 'o']) { "an" } else { "a" };
        format!("{article} {}", self.singular)
    }
}

/// Parses `KIND/NAME` or a bare `NAME`, and refuses other kinds.
pub(in crate::cli) fn parse_of_kind(argument: &str, kind: Kind) -> Result<String, CliError> {
    let wanted = CliResourceType::of_kind(kind);
    match argument.split_once('/') {
        None if !argument.is_empty() => Ok(argument.to_owned()),
        _ => match parse_one(argument)? {
            (found, name) if found == wanted => Ok(name),
            (found, _) => Err(CliError::Usage(format!(
                "{argument:?} is {}; this is about {}: {}/NAME",
                found.with_article(),
                wanted.with_article(),
                wanted.singular
            ))),
        },
    }
}

/// Returns the resource type, the namespace if given, and the name from a manifest.
pub(in crate::cli) fn of_manifest(
    manifest: &Value,
) -> Result<(CliResourceType, Option<String>, String), String> {
    let header: ManifestHeader = decode(manifest);
    let Some(version) = Some(header.api_version).filter(|version| !version.is_empty()) else {
        return Err(format!("apiVersion is missing; write apiVersion: {GROUP_VERSION}"));
    };
    let Some(kind) = Some(header.kind).filter(|kind| !kind.is_empty()) else {
        return Err("kind is missing".to_owned());
    };
    if version != GROUP_VERSION {
        return Err(format!("{kind} of apiVersion {version} is not known here; ours is {GROUP_VERSION}"));
    }
    let Some(served) = SERVED.iter().find(|served| served.kind.name() == kind) else {
        let known: Vec<_> =
            SERVED.iter().filter(|served| served.writable).map(|served| served.kind.name()).collect();
        return Err(format!("kind {kind:?} is not known; it is one of {}", known.join(", ")));
    };
    let ManifestName { name, namespace } = header.metadata;
    if name.is_empty() {
        return Err(format!("metadata.name of this {kind} is missing"));
    }
    Ok((CliResourceType::of(served), namespace.as_str().map(str::to_owned), name))
}

/// The fields that identify a manifest. An import reads them from each resource, so the rest is not decoded.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ManifestHeader {
    api_version: String,
    kind: String,
    metadata: ManifestName,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ManifestName {
    name: String,
    /// The namespace as the user wrote it, which may not be a string.
    namespace: Value,
}

impl From<(CliResourceType, String)> for ResourceArgument {
    fn from((resource, name): (CliResourceType, String)) -> Self {
        Self::One(resource, name)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    fn arguments(text: &str) -> Vec<String> {
        text.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn resource_types_parse_from_all_their_names() {
        let site = CliResourceType::of_kind(Kind::Site);
        for name in ["st", "site", "sites", "Site", "sites.driftless.dev"] {
            assert_eq!(CliResourceType::parse(name).unwrap(), site, "{name}");
        }
        let unknown = CliResourceType::parse("pods").unwrap_err();
        let said = unknown.report().unwrap();
        // kubectl prints the first line, and scripts look for it.
        assert_eq!(said.lines().next(), Some("error: the server doesn't have a resource type \"pods\""));
        assert_eq!(unknown.exit_code(), 1);
        assert_eq!(parse_named(&arguments("st,prof")).unwrap().len(), 2);
        assert_eq!(
            parse_named(&arguments("site a b")).unwrap(),
            [ResourceArgument::One(site, "a".into()), ResourceArgument::One(site, "b".into())]
        );
        assert_eq!(parse_named(&arguments("site/a profile/b")).unwrap().len(), 2);
        for wrong in ["site/", "site/a/b", "site/a b", "/a", "all x"] {
            assert!(parse_named(&arguments(wrong)).is_err(), "{wrong}");
        }
        assert!(parse_several(&arguments("sites")).is_err());
    }

    #[test]
    fn paths_have_a_namespace_where_the_kind_has_one() {
        let site = CliResourceType::of_kind(Kind::Site);
        let path = site.path(Some("acme"), Some("store-17"));
        assert_eq!(path.as_str(), "/apis/driftless.dev/v1/namespaces/acme/sites/store-17");
        assert_eq!(site.path(None, None).as_str(), "/apis/driftless.dev/v1/sites");
        let hub = CliResourceType::of_kind(Kind::Hub);
        assert_eq!(hub.path(Some("acme"), Some("eu")).as_str(), "/apis/driftless.dev/v1/hubs/eu");
    }

    #[test]
    fn manifest_yields_its_kind_namespace_and_name() {
        let good = json!({"apiVersion": "driftless.dev/v1", "kind": "Site", "metadata": {"name": "a"}});
        assert_eq!(of_manifest(&good).unwrap(), (CliResourceType::of_kind(Kind::Site), None, "a".into()));
        for (path, value, says) in [
            ("/apiVersion", json!("v1"), "not known here"),
            ("/apiVersion", json!(null), "apiVersion is missing"),
            ("/kind", json!("Pod"), "one of Profile"),
            ("/kind", json!(null), "kind is missing"),
            ("/metadata/name", json!(""), "metadata.name"),
        ] {
            let mut bad = good.clone();
            *bad.pointer_mut(path).unwrap() = value;
            let said = of_manifest(&bad).unwrap_err();
            assert!(said.contains(says), "{said}");
        }
    }

    #[test]
    fn argument_of_another_kind_is_rejected() {
        assert_eq!(parse_of_kind("site/a", Kind::Site).unwrap(), "a");
        assert_eq!(parse_of_kind("a", Kind::Site).unwrap(), "a");
        let refused = parse_of_kind("site/a", Kind::Override).unwrap_err().report().unwrap();
        assert!(refused.contains("is a site; this is about an override: override/NAME"), "{refused}");
        assert!(parse_of_kind("", Kind::Site).is_err());
    }
}
