//! The members of a fleet of stores, as its documents describe them.
//!
//! | document | written by | meaning |
//! | --- | --- | --- |
//! | `Hub MEMBER` | the first store | the key replicates and writes everything |
//! | `Member devices/all.MEMBER` | the first store | the key replicates only the listed spaces |
//! | `Member default/SPACE.MEMBER` | the first store | the key may write that space, as a site's node may its site's |
//! | `HubStatus MEMBER` | that member | its capabilities, and the members whose handshake announced none |

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::capability::{Capabilities, Capability};
use driftless_core::ids::Author;
use driftless_core::name::{Document, Kind, NameError, Scope};
use driftless_core::replica::{Labels, Replica};
use driftless_core::store::StoreError;
use driftless_sync::proto::Interest;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::identity::{Access, Identity, Spaces, member_name};
use crate::store::NAMESPACE;

/// The namespace and the site under which the stores with limited access are enrolled.
const DEVICES: (&str, &str) = ("devices", "all");

/// The `spec` of a document that enrols a store.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct StoreEnrolment {
    pub(crate) key: String,
    #[serde(default)]
    pub(crate) name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) region: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) spaces: Option<Spaces>,
    /// The inviting store's capabilities, which are assumed for the invited one until it publishes its own.
    #[serde(default)]
    pub(crate) capabilities: Vec<String>,
}

/// The `status` of a member's `HubStatus`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoreMemberStatus {
    #[serde(default)]
    pub(crate) capabilities: Vec<String>,
    /// The members that this one has seen run release 0.2.0, which writes no status.
    #[serde(default)]
    pub(crate) older: BTreeSet<String>,
}

/// The stores that are enrolled and not removed.
#[derive(Debug, Default)]
pub(crate) struct Roster {
    members: Vec<(Author, StoreEnrolment)>,
    statuses: BTreeMap<String, StoreMemberStatus>,
}

impl Roster {
    pub(crate) fn read(replica: &Replica) -> Result<Self, StoreError> {
        let mut members = vec![];
        let devices = documents::<StoreEnrolment>(replica, Kind::Member, DEVICES.0, "spec")?;
        let devices = devices.into_iter().filter(|(_, device)| device.spaces.is_some());
        for (_, enrolment) in
            documents::<StoreEnrolment>(replica, Kind::Hub, "", "spec")?.into_iter().chain(devices)
        {
            let key = enrolment.key.parse().ok().filter(|key| !replica.authority().is_revoked(key));
            members.extend(key.map(|key| (key, enrolment)));
        }
        Ok(Self {
            members,
            statuses: documents(replica, Kind::HubStatus, "", "status")?.into_iter().collect(),
        })
    }

    /// Returns whether a change of a scope can change the roster.
    pub(crate) fn is_in(scope: &Scope) -> bool {
        *scope == Scope::fleet() || scope.namespace() == Some(DEVICES.0)
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.members.iter().map(|(_, enrolment)| enrolment.name.as_str())
    }

    pub(crate) fn keys_of(&self, name: &str) -> Vec<Author> {
        self.members.iter().filter(|(_, enrolment)| enrolment.name == name).map(|(key, _)| *key).collect()
    }

    pub(crate) fn member(&self, key: &Author) -> Option<&StoreEnrolment> {
        self.members.iter().find(|(member, _)| member == key).map(|(_, enrolment)| enrolment)
    }

    pub(crate) fn status(&self, key: &Author) -> Option<&StoreMemberStatus> {
        self.statuses.get(&member_name(key))
    }

    /// Returns the names of the members that are known to lack a capability.
    pub(crate) fn lacking(&self, capability: Capability) -> Vec<String> {
        let older: BTreeSet<&String> = self.statuses.values().flat_map(|status| &status.older).collect();
        let lacks = |(key, enrolment): &&(Author, StoreEnrolment)| {
            let capabilities = match self.status(key) {
                Some(status) => &status.capabilities,
                None if older.contains(&member_name(key)) => return true,
                None => &enrolment.capabilities,
            };
            !capabilities.iter().any(|name| name == capability.name())
        };
        self.members.iter().filter(lacks).map(|(_, enrolment)| enrolment.name.clone()).collect()
    }
}

/// Returns the names of this release's capabilities.
pub(crate) fn capabilities() -> Vec<String> {
    Capabilities::CURRENT.iter().map(|capability| capability.name().to_owned()).collect()
}

/// Returns the documents that enrol a store.
pub(crate) fn enrolling(identity: &Identity) -> Result<Vec<(Document, StoreEnrolment)>, NameError> {
    let (member, spaces) = (identity.member(), identity.spaces.clone());
    let (key, name, region) =
        (identity.author().to_string(), identity.name.clone(), Some("store".to_owned()));
    let whole = StoreEnrolment { key, name, region, spaces, capabilities: capabilities() };
    let Some(spaces) = &identity.spaces else {
        return Ok(vec![(Document::new(Kind::Hub, "", &member)?, whole)]);
    };
    let writer = StoreEnrolment { region: None, spaces: None, capabilities: vec![], ..whole.clone() };
    let mut documents =
        vec![(Document::new(Kind::Member, DEVICES.0, &format!("{}.{member}", DEVICES.1))?, whole)];
    for (space, _) in spaces.iter().filter(|(_, access)| **access == Access::Write) {
        documents
            .push((Document::new(Kind::Member, NAMESPACE, &format!("{space}.{member}"))?, writer.clone()));
    }
    Ok(documents)
}

/// Returns the scopes that all of these stores replicate. Each is given by its spaces, or `None` if it has all.
pub(crate) fn interest<'a>(limits: impl IntoIterator<Item = Option<&'a Spaces>>) -> Interest {
    let limits = limits.into_iter().flatten().map(|spaces| BTreeSet::from_iter(spaces.keys()));
    let Some(spaces) = limits.reduce(|common, spaces| &common & &spaces) else { return Interest::All };
    let scopes = spaces
        .into_iter()
        .flat_map(|space| [Scope::site(NAMESPACE, space), Scope::entries(NAMESPACE, space)]);
    Interest::Scopes(scopes.chain([Scope::fleet(), Scope::site(DEVICES.0, DEVICES.1)]).collect())
}

/// Reads one part of every document of a kind. A document in which it is malformed describes no member.
fn documents<T: DeserializeOwned>(
    replica: &Replica,
    kind: Kind,
    namespace: &str,
    part: &str,
) -> Result<Vec<(String, T)>, StoreError> {
    let mut parts = vec![];
    replica.get_each(&replica.names(kind, Some(namespace), &Labels::new()), &mut |view| {
        parts.extend(
            T::deserialize(&view.resource[part]).ok().map(|part| (view.document.name().to_owned(), part)),
        );
        Ok(())
    })?;
    Ok(parts)
}
