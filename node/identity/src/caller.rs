//! Callers of the API, and their authorisation at this node.
//!
//! Three checks are independent:
//!
//! - May this caller do this? The roles of its credential decide.
//! - May the caller's site store this scope? The same rule as for sync sessions decides.
//! - May this node write this document? A hub writes operators' documents, an edge writes its site's own.
//!
//! Each route's access rule combines these checks. They apply only to API requests at this node. The replica decides
//! from signed events alone which events take effect in the fleet.

use std::collections::BTreeSet;

use driftless_core::ids::FleetId;
use driftless_core::name::{Document, Kind, Scope};
use driftless_sync::proto::PeerKind;
use rustls_pki_types::CertificateDer;

#[doc(hidden)]
pub use crate::compat::caller::*;

/// The authenticated origin of a request. Its `name` becomes the `by` of the events that it writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    /// Name as history shows it: `user/mia`, `hub/eu-1`, `ns/default/site/store-17/operator/admin`.
    pub name: String,
    /// Roles from the credential; empty for nodes.
    pub roles: Vec<String>,
    /// Namespace and site of the holder, if it belongs to a site.
    pub site: Option<(String, String)>,
}

/// Rights that roles give. Each right includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Right {
    /// Reading: role `viewer`.
    Read,
    /// Writing resources: role `operator`.
    Write,
    /// Tokens, links, revocations: role `admin`.
    Administer,
}

impl Right {
    /// Returns the right that a role of this name gives, or `None` for an unknown name.
    pub fn of_role(name: &str) -> Option<Self> {
        match name {
            "viewer" => Some(Self::Read),
            "operator" => Some(Self::Write),
            "admin" => Some(Self::Administer),
            _ => None,
        }
    }

    fn verb(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Administer => "administer",
        }
    }
}

/// Returns the namespace to which a role is limited, as in `viewer@acme`, or `None` for a fleet-wide role.
pub fn namespace_of_role(role: &str) -> Option<&str> {
    role.split_once('@').map(|(_, namespace)| namespace)
}

/// The credential that a caller presents.
#[derive(Debug, Clone, Copy)]
pub enum CallerCredential<'a> {
    /// A certificate and its issuer's, both checked by the TLS handshake.
    Certificates(&'a [CertificateDer<'static>]),
    /// An access token.
    Token(&'a str),
}

/// Origin of a caller's credential, from least to most trusted.
///
/// Any hub can issue credentials with any name and role. Operations that must withstand a faulty or compromised other
/// hub therefore require more: this node's secret keys, or a signature of the fleet's authority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CredentialOrigin {
    /// Another hub signed the credential.
    Elsewhere,
    /// This hub signed the credential.
    Here,
    /// The credential's key is stored in this node's own data directory.
    Own,
}

impl Caller {
    /// Returns the caller with the roles that it has at this node.
    ///
    /// A caller of a site keeps its roles at that site's own nodes. Elsewhere its roles count only in the
    /// site's namespace. A site's node has no role, and counts as a viewer there.
    pub fn at(mut self, local: &ServingNode) -> Self {
        if let Some((namespace, _)) = self.site.as_ref().filter(|site| Some(*site) != local.site.as_ref()) {
            if self.roles.is_empty() {
                self.roles.push("viewer".to_owned());
            }
            for role in self.roles.iter_mut().filter(|role| !role.contains('@')) {
                *role = format!("{role}@{namespace}");
            }
        }
        self
    }

    /// Returns the key under which per-caller limits count this caller: its name and the namespaces of its
    /// roles. Two namespaces can each have a user of one name, and must not use up each other's limits.
    pub fn quota_key(&self) -> String {
        let namespaces: BTreeSet<&str> =
            self.roles.iter().filter_map(|role| namespace_of_role(role)).collect();
        namespaces.into_iter().fold(self.name.clone(), |key, namespace| format!("{key}@{namespace}"))
    }

    /// Checks that a role gives the right, everywhere or in the given namespace. The error gives the reason.
    ///
    /// A node has no role. It may read, and it writes events instead of requests.
    pub fn may(&self, right: Right, namespace: Option<&str>) -> Result<(), String> {
        if self.roles.is_empty() && right == Right::Read {
            return Ok(());
        }
        let gives = |role: &String| {
            let (name, only_in) = role.split_once('@').map_or((role.as_str(), None), |(r, at)| (r, Some(at)));
            Right::of_role(name).is_some_and(|held| held >= right)
                && only_in.is_none_or(|only_in| namespace == Some(only_in))
        };
        if self.roles.iter().any(gives) {
            return Ok(());
        }
        let roles = if self.roles.is_empty() {
            "no role".to_owned()
        } else {
            format!("the role {}", self.roles.join(", "))
        };
        let wherein = match namespace {
            Some(namespace) => format!("in namespace {namespace:?}"),
            None if right == Right::Read && self.roles.iter().any(|role| role.contains('@')) => {
                "in all namespaces at once".to_owned()
            }
            None => "here".to_owned(),
        };
        Err(format!("{} has {roles}, which does not let it {} {wherein}", self.name, right.verb()))
    }

    /// Checks that the caller may list one namespace, or all. The error gives the reason, and how to list an
    /// allowed namespace.
    pub fn may_list(&self, namespace: Option<&str>) -> Result<(), String> {
        let has_one = || self.roles.iter().any(|role| role.contains('@'));
        self.may(Right::Read, namespace).map_err(|why| match namespace {
            None if has_one() => {
                format!("{why}: ask for one namespace of the role (`-n NAMESPACE`, `/namespaces/NAMESPACE/`)")
            }
            _ => why,
        })
    }

    /// Checks that the caller may read a document here. The error gives the reason.
    ///
    /// At nodes outside its site, a site's caller may read `Site` documents, and otherwise only the scopes that its
    /// site may replicate.
    pub fn may_read_document(&self, local: &ServingNode, document: &Document) -> Result<(), String> {
        self.may(Right::Read, Some(document.namespace()).filter(|namespace| !namespace.is_empty()))?;
        match document.kind() {
            Kind::Site => Ok(()),
            _ => self.may_see(local, &document.scope()),
        }
    }

    /// Checks that the caller's site may replicate a scope. Callers of this node's own site, or of no site, always
    /// pass. The error gives the reason.
    pub fn may_see(&self, local: &ServingNode, scope: &Scope) -> Result<(), String> {
        let away = self.site.as_ref().filter(|site| Some(*site) != local.site.as_ref());
        let Some((namespace, site)) = away.cloned() else { return Ok(()) };
        let node = PeerKind::Site { namespace, site, node: String::new() };
        if node.may_hold(scope) {
            Ok(())
        } else {
            Err(format!("{} may not read the resources of other sites", self.name))
        }
    }

    /// Checks that a role gives the right, and that the caller belongs to no other site. The error gives the
    /// reason.
    pub fn may_at_home(
        &self,
        local: &ServingNode,
        right: Right,
        namespace: Option<&str>,
    ) -> Result<(), String> {
        self.may(right, namespace)?;
        self.is_at_home(local)
    }

    /// Checks that the caller has the right in at least one namespace here. The error gives the reason.
    pub fn may_somewhere(&self, local: &ServingNode, right: Right) -> Result<(), String> {
        let namespaces = self.roles.iter().filter_map(|role| role.split_once('@')).map(|(_, at)| Some(at));
        let mut outcomes = std::iter::once(None).chain(namespaces).map(|at| self.may(right, at));
        let first = outcomes.next().unwrap_or(Ok(()));
        if first.is_err() && !outcomes.any(|outcome| outcome.is_ok()) {
            return first;
        }
        match right {
            Right::Read => Ok(()),
            Right::Write | Right::Administer => self.is_at_home(local),
        }
    }

    /// Checks that the caller may change links, tokens and keys, which belong to no namespace. The error
    /// gives the reason.
    pub fn may_administer(&self, local: &ServingNode) -> Result<(), String> {
        self.may_at_home(local, Right::Administer, None)
    }

    /// Checks that the caller may write anything at all here. The error gives the reason.
    pub fn may_write(&self, local: &ServingNode) -> Result<(), String> {
        self.may_somewhere(local, Right::Write)
    }

    /// Checks that the caller may write this document at this node. The error gives the reason.
    pub fn may_write_document(&self, local: &ServingNode, document: &Document) -> Result<(), String> {
        self.may_write_kind(local, document.kind(), document.namespace())?;
        local.may_write(document)
    }

    /// Checks that the caller's roles let it write a kind in a namespace at this node. The error gives the reason.
    pub fn may_write_kind(&self, local: &ServingNode, kind: Kind, namespace: &str) -> Result<(), String> {
        if kind == Kind::ContentQuota {
            // Tenants must not raise their own quota.
            self.may(Right::Write, None)
                .map_err(|why| format!("{why}: changing a quota requires a role for the whole fleet"))?;
        }
        self.may_at_home(local, Right::Write, Some(namespace).filter(|namespace| !namespace.is_empty()))
    }

    /// Checks that the caller does not belong to another site. Callers of a site write only at that site's
    /// nodes.
    fn is_at_home(&self, local: &ServingNode) -> Result<(), String> {
        match (&self.site, &local.site) {
            (Some(theirs), Some(ours)) if theirs == ours => Ok(()),
            (None, _) => Ok(()),
            (Some((_, site)), _) => Err(format!(
                "{} belongs to site {site:?} and writes at that site's own nodes only",
                self.name
            )),
        }
    }
}

impl ServingNode {
    /// Checks that this node may write this document. The error names the nodes that may.
    pub fn may_write(&self, document: &Document) -> Result<(), String> {
        let Some((namespace, site)) = &self.site else {
            return if document.is_site_written() {
                Err(format!(
                    "only the nodes of site {:?} write such a resource; write it at one of them",
                    document.owner().unwrap_or_default()
                ))
            } else {
                Ok(())
            };
        };
        if !document.is_site_written() {
            return Err(format!(
                "this node is an edge of site {site:?}, and {} resources are written at a hub",
                document.kind()
            ));
        }
        if document.owner() == Some(site) && document.namespace() == namespace {
            Ok(())
        } else {
            Err(format!("this node writes for site {site:?} of namespace {namespace:?} only"))
        }
    }
}

/// The node that serves an API request, as authorisation checks see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServingNode {
    /// Name of the node.
    pub node: String,
    /// Namespace and site, for an edge.
    pub site: Option<(String, String)>,
    /// Region of the node.
    pub region: String,
    /// Namespace of requests that name none.
    pub namespace: String,
    /// Fleet of the node.
    pub fleet: FleetId,
    /// [`driftless_core::replica::Replica::tag`] of the node's replica.
    pub log_tag: u64,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use driftless_core::ids::FleetId;
    use driftless_core::name::Kind;

    use super::*;

    fn hub() -> ServingNode {
        ServingNode {
            node: "hub-eu-1".into(),
            site: None,
            region: "eu".into(),
            namespace: "default".into(),
            fleet: FleetId([1; 32]),
            log_tag: 1,
        }
    }

    fn edge() -> ServingNode {
        let site = Some(("acme".into(), "store-17".into()));
        ServingNode { node: "store-17-a".into(), site, ..hub() }
    }

    fn document(kind: Kind, name: &str) -> Document {
        Document::new(kind, "acme", name).unwrap()
    }

    fn mia(roles: &[&str]) -> Caller {
        Caller {
            name: "user/mia".into(),
            roles: roles.iter().map(|role| (*role).to_owned()).collect(),
            site: None,
        }
    }

    #[test]
    fn an_edge_refers_a_writer_of_a_profile_to_a_hub() {
        let refusal = mia(&["operator"])
            .may_write_document(&edge(), &document(Kind::Profile, "store-base"))
            .unwrap_err();
        assert!(refusal.contains("are written at a hub"), "{refusal}");
        mia(&["operator"]).may_write_document(&hub(), &document(Kind::Profile, "store-base")).unwrap();
    }

    #[test]
    fn the_local_override_is_written_at_the_site_and_nowhere_else() {
        let local = document(Kind::Override, "store-17.local");
        mia(&["operator"]).may_write_document(&edge(), &local).unwrap();
        assert!(mia(&["operator"]).may_write_document(&hub(), &local).is_err());
        let neighbour = document(Kind::Override, "store-18.local");
        assert!(mia(&["operator"]).may_write_document(&edge(), &neighbour).is_err());
    }

    #[test]
    fn namespaced_role_gives_no_rights_in_other_namespaces() {
        let mia = mia(&["viewer", "operator@acme"]);
        mia.may_write(&hub()).unwrap();
        mia.may_write_document(&hub(), &document(Kind::Profile, "store-base")).unwrap();
        let elsewhere = Document::new(Kind::Profile, "umbrella", "store-base").unwrap();
        let refusal = mia.may_write_document(&hub(), &elsewhere).unwrap_err();
        assert!(refusal.contains("\"umbrella\"") && refusal.contains("operator@acme"), "{refusal}");
        assert!(mia.may_administer(&hub()).is_err());
        mia.may(Right::Read, Some("umbrella")).unwrap();
        let guest = Caller { roles: vec!["viewer@acme".into()], ..mia };
        guest.may(Right::Read, Some("acme")).unwrap();
        assert!(guest.may(Right::Read, Some("umbrella")).is_err() && guest.may(Right::Read, None).is_err());
    }

    #[test]
    fn a_caller_of_a_site_reads_nothing_of_other_namespaces_at_a_hub() {
        for roles in [&[][..], &["admin"]] {
            let of_site = Caller { site: Some(("acme".into(), "store-17".into())), ..mia(roles) };
            let at_hub = of_site.clone().at(&hub());
            at_hub.may(Right::Read, Some("acme")).unwrap();
            assert!(
                at_hub.may(Right::Read, Some("umbrella")).is_err() && at_hub.may(Right::Read, None).is_err()
            );
            assert_eq!(of_site.clone().at(&edge()), of_site);
        }
        assert_eq!(mia(&["admin"]).at(&hub()), mia(&["admin"]));
    }

    #[test]
    fn operators_write_and_admins_administer() {
        mia(&["admin"]).may_administer(&hub()).unwrap();
        let refusal = mia(&["operator"]).may_administer(&hub()).unwrap_err();
        assert!(refusal.contains("administer"), "{refusal}");
    }

    #[test]
    fn viewers_and_callers_of_other_sites_cannot_write() {
        assert!(mia(&["viewer"]).may_write(&hub()).is_err());
        assert!(mia(&[]).may_write(&hub()).is_err(), "a node writes events, not requests");
        assert!(mia(&["root"]).may_write(&hub()).is_err(), "an unknown role gives no rights");
        mia(&["viewer", "operator"]).may_write(&hub()).unwrap();
        let operator = Caller { site: Some(("acme".into(), "store-17".into())), ..mia(&["admin"]) };
        operator.may_write(&edge()).unwrap();
        assert!(operator.may_write(&hub()).is_err());
    }
}
