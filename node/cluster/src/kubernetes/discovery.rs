//! Kubernetes API discovery: the kinds that a cluster serves, and their URL paths.

use std::collections::BTreeSet;

use driftless_core::schema::objects::ObjectKey;
use serde_json::Value;

use super::{ClusterUnavailable, Kubernetes, Verb};
use crate::fields::{items, text};

/// One served version of a Kubernetes kind, as reported by API discovery.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KubeApiResource {
    pub(crate) group: String,
    pub(crate) kind: String,
    pub(crate) version: String,
    pub(crate) plural: String,
    pub(crate) is_namespaced: bool,
}

/// Result of API discovery: the cluster's version and the kinds that it serves.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Discovery {
    /// The version of Kubernetes.
    pub(crate) version: String,
    /// The kinds that can be listed and deleted. The preferred version of each comes first.
    pub(crate) resources: Vec<KubeApiResource>,
    /// Groups whose aggregated API server is not responding. Their kinds may be missing from `resources`.
    pub(crate) stale: BTreeSet<String>,
    /// Every `GROUP/VERSION` and `GROUP/VERSION/KIND`, as charts expect in `.Capabilities.APIVersions`.
    pub(crate) api_versions: BTreeSet<String>,
}

impl KubeApiResource {
    /// Returns the API resource of a built-in kind at version `v1`, without discovery.
    pub(crate) fn built_in(group: &str, kind: &str, is_namespaced: bool) -> Self {
        let plural = format!("{}s", kind.to_lowercase());
        Self { group: group.into(), kind: kind.into(), version: "v1".into(), plural, is_namespaced }
    }

    /// Returns the URL path of this kind's collection in `namespace`, or in all namespaces if that is empty.
    pub(crate) fn collection(&self, namespace: &str) -> String {
        let Self { group, version, plural, .. } = self;
        let root =
            if group.is_empty() { format!("/api/{version}") } else { format!("/apis/{group}/{version}") };
        match namespace {
            "" => format!("{root}/{plural}"),
            _ => format!("{root}/namespaces/{}/{plural}", escaped(namespace)),
        }
    }

    pub(crate) fn path(&self, key: &ObjectKey) -> String {
        format!("{}/{}", self.collection(&key.namespace), escaped(&key.name))
    }

    pub(crate) fn key_of(&self, object: &Value) -> ObjectKey {
        let metadata = &object["metadata"];
        ObjectKey::new(&self.group, &self.kind, text(&metadata["namespace"]), text(&metadata["name"]))
    }
}

impl Discovery {
    /// Runs API discovery. Fails unless the server is ready, because one that is still starting omits custom resources.
    pub(crate) async fn fetch(kubernetes: &dyn Kubernetes) -> Result<Self, ClusterUnavailable> {
        let read = async |verb, path| {
            let response = kubernetes.send(verb, path, &Value::Null).await?;
            response.map_err(|refusal| {
                ClusterUnavailable::of(&format!("the API server is not ready ({path})"), &refusal)
            })
        };
        read(Verb::Get, "/readyz").await?;
        let mut found = Self {
            version: text(&read(Verb::Get, "/version").await?["gitVersion"]).into(),
            ..Self::default()
        };
        for path in ["/api", "/apis"] {
            let groups = read(Verb::Discover, path).await?;
            if groups["kind"] != "APIGroupDiscoveryList" {
                let message =
                    format!("the cluster runs Kubernetes {}; Driftless needs 1.27 or later", found.version);
                return Err(ClusterUnavailable { message, needs_person: true });
            }
            for group in items(&groups["items"]) {
                items(&group["versions"])
                    .for_each(|version| found.add(text(&group["metadata"]["name"]), version));
            }
        }
        Ok(found)
    }

    /// Looks up a kind at the given version, or at the preferred version for `None`.
    pub(crate) fn find(&self, group: &str, kind: &str, version: Option<&str>) -> Option<&KubeApiResource> {
        let is_it = |found: &&KubeApiResource| found.kind == kind && found.group == group;
        self.resources
            .iter()
            .filter(is_it)
            .find(|found| version.is_none_or(|version| found.version == version))
    }

    fn add(&mut self, group: &str, served: &Value) {
        let version = text(&served["version"]);
        let api_version = if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") };
        if served["freshness"] == "Stale" {
            self.stale.insert(group.to_owned());
        }
        for resource in items(&served["resources"]) {
            let kind = text(&resource["responseKind"]["kind"]);
            self.api_versions.insert(format!("{api_version}/{kind}"));
            if ["list", "delete"].iter().all(|verb| items(&resource["verbs"]).any(|found| found == verb)) {
                self.resources.push(KubeApiResource {
                    group: group.into(),
                    kind: kind.into(),
                    version: version.into(),
                    plural: text(&resource["resource"]).into(),
                    is_namespaced: resource["scope"] == "Namespaced",
                });
            }
        }
        self.api_versions.insert(api_version);
    }
}

/// Percent-encodes a string for use in a URL path or query.
pub(crate) fn escaped(text: &str) -> String {
    text.bytes().fold(String::new(), |mut out, byte| {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' | b'_' => out.push(char::from(byte)),
            _ => out.push_str(&format!("%{byte:02X}")),
        }
        out
    })
}
