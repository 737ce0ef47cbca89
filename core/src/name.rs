//! Names of documents and scopes.
//!
//! A document's name alone determines its scope, and the scope determines which nodes may store it. [`Document::new`]
//! validates every name, so a `Document` is always well-formed.

mod scope;

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use scope::{Scope, ScopeKind};

/// Maximum length of a document name in bytes.
pub const NAME_BYTES_MAX: usize = 253;
/// Maximum length of one DNS label of a name in bytes.
pub const NAME_LABEL_BYTES_MAX: usize = 63;
/// Namespace of documents that belong to the fleet and to no tenant.
pub const FLEET_NAMESPACE: &str = "";

/// The kind of a document, as in Kubernetes. It determines the document's schema, permitted writers and scope.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Kind {
    Hub = 1,
    HubStatus = 2,
    Revocation = 3,
    Setting = 4,
    Profile = 10,
    Override = 11,
    Rollout = 12,
    Site = 20,
    Member = 21,
    SiteStatus = 22,
    Machine = 23,
    DriftReport = 24,
    App = 30,
    Release = 31,
    /// A key-value entry of an embedded store. Releases that predate this kind reject it.
    Entry = 40,
    /// The number of content bytes that a namespace may store at each hub. Only hubs since 0.3.0 receive it.
    ContentQuota = 50,
}

impl Kind {
    /// Every kind except [`Kind::Entry`], in code order.
    pub const ALL: [Self; 15] = [
        Self::Hub,
        Self::HubStatus,
        Self::Revocation,
        Self::Setting,
        Self::Profile,
        Self::Override,
        Self::Rollout,
        Self::Site,
        Self::Member,
        Self::SiteStatus,
        Self::Machine,
        Self::DriftReport,
        Self::App,
        Self::Release,
        Self::ContentQuota,
    ];

    /// Returns the kind with this number in the encoding of events.
    pub fn from_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().chain([Self::Entry]).find(|kind| *kind as u8 == code)
    }

    /// Returns the kind's name, as in the field `kind` of a resource.
    pub fn name(self) -> &'static str {
        match self {
            Self::Hub => "Hub",
            Self::HubStatus => "HubStatus",
            Self::Revocation => "Revocation",
            Self::Setting => "Setting",
            Self::Profile => "Profile",
            Self::Override => "Override",
            Self::Rollout => "Rollout",
            Self::Site => "Site",
            Self::Member => "Member",
            Self::SiteStatus => "SiteStatus",
            Self::Machine => "Machine",
            Self::DriftReport => "DriftReport",
            Self::App => "App",
            Self::Release => "Release",
            Self::Entry => "Entry",
            Self::ContentQuota => "ContentQuota",
        }
    }

    /// Returns whether documents of this kind belong to the fleet and to no namespace.
    pub fn is_fleet_wide(self) -> bool {
        matches!(self, Self::Hub | Self::HubStatus | Self::Revocation | Self::Setting)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Kind {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        Self::ALL
            .into_iter()
            .chain([Self::Entry])
            .find(|kind| kind.name() == text)
            .ok_or_else(|| NameError::Kind(text.chars().take(80).collect()))
    }
}

/// The reason why a name is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// No kind has this name.
    #[error("unknown kind {0:?}")]
    Kind(String),
    /// The name is not an RFC 1123 DNS name.
    #[error(
        "{0:?} is not a DNS name of lower-case letters, digits, '-' and '.' (63 characters a label, 253 in all)"
    )]
    Name(String),
    /// Names of namespaces and sites must be single labels.
    #[error("{0:?} is not a single DNS label of lower-case letters, digits and '-' (63 characters)")]
    Label(String),
    /// The name of a document of a site or an app must start with the name of its owner.
    #[error("a {kind} is named <{owner}>.<name>, found {name:?}")]
    Owner {
        /// The kind whose rule is broken.
        kind: Kind,
        /// The owner whose name must precede the dot.
        owner: &'static str,
        /// The name as given.
        name: String,
    },
    /// The name of an entry must have the form `COLLECTION/KEY`.
    #[error(
        "{0:?} does not name an entry: write COLLECTION/KEY, with a collection of lower-case letters, digits and '-' \
         (63 characters), and a key without control characters (253 bytes with the collection)"
    )]
    Entry(String),
    /// Fleet-wide kinds have no namespace. All other kinds need one.
    #[error("a {0} belongs to {what}", what = if .0.is_fleet_wide() { "the fleet and has no namespace" } else { "a namespace" })]
    Namespace(Kind),
    /// The text does not name a scope.
    #[error("{0:?} is not a scope (fleet, profiles/<ns>, sites/<ns>/<site>, catalog/<ns>/<app>)")]
    Scope(String),
}

/// The validated identity of a document: kind, namespace and name. It sorts in that order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Document {
    kind: Kind,
    namespace: Arc<str>,
    name: Arc<str>,
}

impl Document {
    /// Checks a name and creates the document. `namespace` must be empty for fleet-wide kinds, and only for
    /// these.
    pub fn new(kind: Kind, namespace: &str, name: &str) -> Result<Self, NameError> {
        if kind.is_fleet_wide() != namespace.is_empty() {
            return Err(NameError::Namespace(kind));
        }
        if !namespace.is_empty() && !is_label(namespace) {
            return Err(NameError::Label(clip(namespace)));
        }
        if kind == Kind::Entry {
            return if is_entry(name) {
                Ok(Self { kind, namespace: namespace.into(), name: name.into() })
            } else {
                Err(NameError::Entry(clip(name)))
            };
        }
        if !is_name(name) {
            return Err(NameError::Name(clip(name)));
        }
        let dotted = name.contains('.');
        let owner = |owner| NameError::Owner { kind, owner, name: clip(name) };
        match kind {
            Kind::Site | Kind::SiteStatus | Kind::App if dotted => Err(NameError::Label(clip(name))),
            Kind::Member | Kind::Machine | Kind::DriftReport if !dotted => Err(owner("site")),
            Kind::Release if !dotted => Err(owner("app")),
            _ => Ok(Self { kind, namespace: namespace.into(), name: name.into() }),
        }
    }

    /// Returns the lower bound for a range scan over names that start with `prefix`. It may not be a valid name.
    pub(crate) fn least(kind: Kind, namespace: &str, prefix: &str) -> Self {
        Self { kind, namespace: namespace.into(), name: prefix.into() }
    }

    /// Returns a document of the same kind and namespace, without checking the name.
    pub(crate) fn sibling(&self, name: &str) -> Self {
        Self { kind: self.kind, namespace: Arc::clone(&self.namespace), name: name.into() }
    }

    /// Returns the kind.
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Returns the namespace, which is empty for fleet-wide kinds.
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// Returns the name within kind and namespace.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the site, app or collection at the start of the name, for kinds that belong to one.
    pub fn owner(&self) -> Option<&str> {
        match self.kind {
            Kind::Site | Kind::SiteStatus | Kind::App => Some(&self.name),
            Kind::Entry => self.name.split_once('/').map(|(collection, _)| collection),
            _ => self.name.split_once('.').map(|(owner, _)| owner),
        }
    }

    /// Returns the document's scope. It depends only on the name.
    pub fn scope(&self) -> Scope {
        let namespace = &self.namespace;
        match (self.kind, self.owner()) {
            (Kind::Hub | Kind::HubStatus | Kind::Revocation | Kind::Setting, _) => Scope::fleet(),
            (Kind::Profile | Kind::Rollout, _) | (Kind::Override, None) => Scope::profiles(namespace),
            (Kind::ContentQuota, _) => Scope::quotas(namespace),
            (Kind::App | Kind::Release, Some(app)) => Scope::catalog(namespace, app),
            (Kind::Entry, Some(collection)) => Scope::entries(namespace, collection),
            (_, Some(site)) => Scope::site(namespace, site),
            (kind, None) => unreachable!("a {kind} without an owner is refused by Document::new"),
        }
    }

    /// Returns whether this is a site's single local override, which the site itself writes.
    pub fn is_local_override(&self) -> bool {
        self.kind == Kind::Override && self.name.split_once('.').is_some_and(|(_, rest)| rest == "local")
    }

    /// Returns whether only the site's own nodes write this document.
    pub fn is_site_written(&self) -> bool {
        matches!(self.kind, Kind::SiteStatus | Kind::Machine | Kind::DriftReport) || self.is_local_override()
    }
}

impl fmt::Display for Document {
    /// Writes `Kind/namespace/name`, or `Kind/name` for fleet-wide kinds.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.namespace.is_empty() {
            write!(f, "{}/{}", self.kind, self.name)
        } else {
            write!(f, "{}/{}/{}", self.kind, self.namespace, self.name)
        }
    }
}

/// Returns whether `text` is a lower-case label of RFC 1123.
pub fn is_label(text: &str) -> bool {
    let bytes = text.as_bytes();
    let alphanumeric = |byte: &u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    (1..=NAME_LABEL_BYTES_MAX).contains(&bytes.len())
        && bytes.iter().all(|byte| alphanumeric(byte) || *byte == b'-')
        && bytes.first().is_some_and(alphanumeric)
        && bytes.last().is_some_and(alphanumeric)
}

/// Returns whether `text` consists of lower-case labels of RFC 1123, joined by dots.
pub fn is_name(text: &str) -> bool {
    text.len() <= NAME_BYTES_MAX && text.split('.').all(is_label)
}

/// Returns whether `text` is the name of an entry: a collection, a slash and a key.
fn is_entry(text: &str) -> bool {
    text.len() <= NAME_BYTES_MAX
        && text.split_once('/').is_some_and(|(collection, key)| {
            is_label(collection) && !key.is_empty() && !key.chars().any(char::is_control)
        })
}

fn clip(text: &str) -> String {
    text.chars().take(80).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn scope_of(kind: Kind, name: &str) -> String {
        Document::new(kind, "acme", name).unwrap().scope().to_string()
    }

    #[test]
    fn names_decide_scopes() {
        assert_eq!(scope_of(Kind::Profile, "store-base"), "profiles/acme");
        assert_eq!(scope_of(Kind::Profile, "store.base"), "profiles/acme");
        assert_eq!(scope_of(Kind::Override, "all-stores"), "profiles/acme");
        assert_eq!(scope_of(Kind::Override, "store-17.replicas"), "sites/acme/store-17");
        assert_eq!(scope_of(Kind::Machine, "store-17.pos.1"), "sites/acme/store-17");
        assert_eq!(scope_of(Kind::Release, "pos.2.3.1"), "catalog/acme/pos");
        assert_eq!(Document::new(Kind::Hub, "", "hub-eu-1").unwrap().scope(), Scope::fleet());
        assert_eq!(scope_of(Kind::ContentQuota, "default"), "quotas/acme");
        assert_eq!(scope_of(Kind::Entry, "tills/Köln/17.b"), "entries/acme/tills");
    }

    #[test]
    fn malformed_names_are_refused() {
        for (kind, namespace, name) in [
            (Kind::Site, "acme", "a.b"),
            (Kind::Machine, "acme", "no-owner"),
            (Kind::Release, "acme", "no-owner"),
            (Kind::Profile, "", "x"),
            (Kind::Hub, "acme", "x"),
            (Kind::Profile, "acme", "Upper"),
            (Kind::Profile, "acme", "-x"),
            (Kind::Profile, "acme", "a..b"),
            (Kind::Profile, "acme", "../etc"),
            (Kind::Profile, "a.b", "x"),
            (Kind::Entry, "acme", "tills"),
            (Kind::Entry, "acme", "tills/"),
            (Kind::Entry, "acme", "/17"),
            (Kind::Entry, "acme", "Tills/17"),
            (Kind::Entry, "acme", "tills/1\n7"),
        ] {
            assert!(Document::new(kind, namespace, name).is_err(), "{kind} {namespace} {name}");
        }
    }
}
