//! Kubernetes API discovery: the kinds that a cluster serves, and their URL paths.

use std::collections::BTreeSet;

use driftless_core::schema::objects::ObjectKey;
use driftless_model::decode;
use serde::Deserialize;
use serde_json::Value;

use super::views::{KubeKindName, KubeMetadata};
use super::{ClusterUnavailable, Kubernetes, Verb};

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
        let metadata = KubeMetadata::of(object);
        ObjectKey::new(&self.group, &self.kind, metadata.namespace, metadata.name)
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
        let server: KubeServerVersion = decode(&read(Verb::Get, "/version").await?);
        let mut found = Self { version: server.git_version, ..Self::default() };
        for path in ["/api", "/apis"] {
            let response = read(Verb::Discover, path).await?;
            let groups: GroupDiscoveryList<'_> = decode(&response);
            if groups.kind != "APIGroupDiscoveryList" {
                let message =
                    format!("the cluster runs Kubernetes {}; Driftless needs 1.27 or later", found.version);
                return Err(ClusterUnavailable { message, needs_person: true });
            }
            for group in &groups.items {
                group.versions.iter().for_each(|version| found.add(group.metadata.name, version));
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

    fn add(&mut self, group: &str, served: &VersionDiscovery<'_>) {
        let version = served.version;
        let api_version = if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") };
        if served.freshness == "Stale" {
            self.stale.insert(group.to_owned());
        }
        for resource in &served.resources {
            let kind = resource.response_kind.kind;
            self.api_versions.insert(format!("{api_version}/{kind}"));
            if ["list", "delete"].iter().all(|verb| resource.verbs.contains(verb)) {
                self.resources.push(KubeApiResource {
                    group: group.into(),
                    kind: kind.into(),
                    version: version.into(),
                    plural: resource.resource.into(),
                    is_namespaced: resource.scope == "Namespaced",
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

/// The response to `GET /version`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct KubeServerVersion {
    git_version: String,
}

/// The response of aggregated discovery (`apidiscovery.k8s.io`).
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct GroupDiscoveryList<'a> {
    kind: &'a str,
    #[serde(borrow)]
    items: Vec<GroupDiscovery<'a>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct GroupDiscovery<'a> {
    #[serde(borrow)]
    metadata: KubeMetadata<'a>,
    /// The served versions, the preferred one first.
    #[serde(borrow)]
    versions: Vec<VersionDiscovery<'a>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct VersionDiscovery<'a> {
    version: &'a str,
    /// `Current`, or `Stale` if the group's aggregated API server is not responding.
    freshness: &'a str,
    #[serde(borrow)]
    resources: Vec<ResourceDiscovery<'a>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ResourceDiscovery<'a> {
    /// The plural name.
    resource: &'a str,
    #[serde(borrow)]
    response_kind: KubeKindName<'a>,
    scope: &'a str,
    #[serde(borrow)]
    verbs: Vec<&'a str>,
}
