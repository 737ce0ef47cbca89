//! Names of documents and scopes.
//!
//! A document's name alone determines its scope, and the scope determines which nodes may store it. [`Document::new`]
//! validates every name, so a `Document` is always well-formed.

mod scope;

use std::fmt;
use std::sync::Arc;

pub use driftless_kinds::{Kind, NameError, Placement, Writers};
pub use scope::{Scope, ScopeKind};

/// Maximum length of a document name in bytes.
pub const NAME_BYTES_MAX: usize = 253;
/// Maximum length of one DNS label of a name in bytes.
pub const NAME_LABEL_BYTES_MAX: usize = 63;
/// Namespace of documents that belong to the fleet and to no tenant.
pub const FLEET_NAMESPACE: &str = "";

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
        let placement = kind.definition().placement;
        if placement == Placement::Collection {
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
        match placement {
            Placement::Site | Placement::App if dotted => Err(NameError::Label(clip(name))),
            Placement::WithinSite if !dotted => Err(owner("site")),
            Placement::WithinApp if !dotted => Err(owner("app")),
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
        match self.kind.definition().placement {
            Placement::Site | Placement::App => Some(&self.name),
            Placement::Collection => self.name.split_once('/').map(|(collection, _)| collection),
            _ => self.name.split_once('.').map(|(owner, _)| owner),
        }
    }

    /// Returns the document's scope. It depends only on the name.
    pub fn scope(&self) -> Scope {
        let namespace = &self.namespace;
        match (self.kind.definition().placement, self.owner()) {
            (Placement::Fleet, _) => Scope::fleet(),
            (Placement::Profiles, _) | (Placement::ProfilesOrSite, None) => Scope::profiles(namespace),
            (Placement::Quotas, _) => Scope::quotas(namespace),
            (Placement::App | Placement::WithinApp, Some(app)) => Scope::catalog(namespace, app),
            (Placement::Collection, Some(collection)) => Scope::entries(namespace, collection),
            (Placement::Site | Placement::WithinSite | Placement::ProfilesOrSite, Some(site)) => {
                Scope::site(namespace, site)
            }
            (_, None) => unreachable!("a {} without an owner is refused by Document::new", self.kind),
        }
    }

    /// Returns whether this is a site's single local override, which the site itself writes.
    pub fn is_local_override(&self) -> bool {
        self.kind == Kind::Override && self.name.split_once('.').is_some_and(|(_, rest)| rest == "local")
    }

    /// Returns whether only the site's own nodes write this document.
    pub fn is_site_written(&self) -> bool {
        self.kind.definition().writers == Writers::OwnSite || self.is_local_override()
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
