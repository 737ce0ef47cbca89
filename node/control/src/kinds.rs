//! The kinds that the API serves, and their names: one table for discovery, routing and OpenAPI.

use driftless_core::name::Kind;

/// A kind that the API serves, with its names and discovery attributes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ServedKind {
    /// The kind.
    pub kind: Kind,
    /// Name in URLs.
    pub plural: &'static str,
    /// Singular name.
    pub singular: &'static str,
    /// Short names on the command line.
    pub short: &'static [&'static str],
    /// Whether `get all` shows it.
    pub in_all: bool,
    /// Whether clients may write it. Kinds that daemons write are read-only.
    pub writable: bool,
    /// Description in one sentence, for `explain`.
    pub about: &'static str,
}

impl ServedKind {
    /// Returns whether its resources have namespaces.
    pub fn namespaced(&self) -> bool {
        !self.kind.is_fleet_wide()
    }

    /// Returns the verbs that clients may use.
    pub fn verbs(&self) -> &'static [&'static str] {
        if self.writable {
            &["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"]
        } else {
            &["get", "list", "watch"]
        }
    }

    /// Checks that clients may write this kind at all. The error names its writers.
    pub fn may_be_written(&self) -> Result<(), String> {
        if self.writable {
            Ok(())
        } else {
            Err("it is written by daemons and by enrolment, never through this path".to_owned())
        }
    }

    /// Finds a kind by its name in URLs.
    pub fn by_plural(plural: &str) -> Option<&'static Self> {
        SERVED.iter().find(|served| served.plural == plural)
    }

    /// Returns the API description of a kind. [`Kind::Entry`] has one too, although no URL serves it.
    pub fn by_kind(kind: Kind) -> &'static Self {
        SERVED.iter().find(|served| served.kind == kind).unwrap_or(&ENTRY)
    }
}

/// Names of the `Entry` kind, which is not served but appears in histories, conflicts and errors.
const ENTRY: ServedKind = ServedKind {
    kind: Kind::Entry,
    plural: "entries",
    singular: "entry",
    short: &[],
    in_all: false,
    writable: false,
    about: "Entry is a value that a program keeps in a store.",
};

/// Every kind that the API serves.
pub const SERVED: &[ServedKind] = &[
    ServedKind {
        kind: Kind::Profile,
        plural: "profiles",
        singular: "profile",
        short: &["prof"],
        in_all: true,
        writable: true,
        about: "Profile is a layer of configuration for the sites that its selector matches.",
    },
    ServedKind {
        kind: Kind::Override,
        plural: "overrides",
        singular: "override",
        short: &["ovr"],
        in_all: true,
        writable: true,
        about: "Override is an exception to profiles: of one site if its name is <site>.<name>, else of a selector.",
    },
    ServedKind {
        kind: Kind::Rollout,
        plural: "rollouts",
        singular: "rollout",
        short: &["ro"],
        in_all: true,
        writable: true,
        about: "Rollout moves a profile or a channel of an application to another version, wave by wave.",
    },
    ServedKind {
        kind: Kind::Site,
        plural: "sites",
        singular: "site",
        short: &["st"],
        in_all: true,
        writable: true,
        about: "Site is a place of the fleet: a store, a tower, a plant.",
    },
    ServedKind {
        kind: Kind::Machine,
        plural: "machines",
        singular: "machine",
        short: &["mc"],
        in_all: true,
        writable: true,
        about: "Machine is a computer of a site, as the site reports it.",
    },
    ServedKind {
        kind: Kind::DriftReport,
        plural: "driftreports",
        singular: "driftreport",
        short: &["drift"],
        in_all: true,
        writable: true,
        about: "DriftReport lists differences between the observed and the desired state of a site.",
    },
    ServedKind {
        kind: Kind::App,
        plural: "apps",
        singular: "app",
        short: &[],
        in_all: true,
        writable: true,
        about: "App is an application of the catalog and its channels.",
    },
    ServedKind {
        kind: Kind::Release,
        plural: "releases",
        singular: "release",
        short: &["rel"],
        in_all: true,
        writable: true,
        about: "Release is one immutable version of an application.",
    },
    ServedKind {
        kind: Kind::ContentQuota,
        plural: "contentquotas",
        singular: "contentquota",
        short: &["quota"],
        in_all: false,
        writable: true,
        about: "ContentQuota limits the content that a namespace stores at each hub. Its name is default.",
    },
    ServedKind {
        kind: Kind::Member,
        plural: "members",
        singular: "member",
        short: &[],
        in_all: false,
        writable: false,
        about: "Member is the enrolled key of a node of a site.",
    },
    ServedKind {
        kind: Kind::SiteStatus,
        plural: "sitestatuses",
        singular: "sitestatus",
        short: &[],
        in_all: false,
        writable: false,
        about: "SiteStatus is a site's report of itself. The API shows it in the status of the Site.",
    },
    ServedKind {
        kind: Kind::Hub,
        plural: "hubs",
        singular: "hub",
        short: &[],
        in_all: false,
        writable: false,
        about: "Hub is a hub's enrolled key, with which it signs operators' writes.",
    },
    ServedKind {
        kind: Kind::HubStatus,
        plural: "hubstatuses",
        singular: "hubstatus",
        short: &[],
        in_all: false,
        writable: false,
        about: "HubStatus is a hub's report of itself.",
    },
    ServedKind {
        kind: Kind::Revocation,
        plural: "revocations",
        singular: "revocation",
        short: &[],
        in_all: false,
        writable: false,
        about: "Revocation ends the authority of a key, and lists the events of the key that stand.",
    },
    ServedKind {
        kind: Kind::Setting,
        plural: "settings",
        singular: "setting",
        short: &[],
        in_all: false,
        writable: false,
        about: "Setting is a setting of the fleet.",
    },
];

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_kind_has_unique_api_names() {
        for kind in Kind::ALL.into_iter().chain([Kind::Entry]) {
            assert_eq!(ServedKind::by_kind(kind).kind, kind);
        }
        let names = || {
            SERVED.iter().flat_map(|served| {
                [served.plural, served.singular].into_iter().chain(served.short.iter().copied())
            })
        };
        assert_eq!(names().collect::<BTreeSet<_>>().len(), names().count());
    }

    #[test]
    fn by_plural_finds_kind() {
        assert_eq!(ServedKind::by_plural("profiles").unwrap().kind, Kind::Profile);
        assert!(ServedKind::by_plural("pods").is_none());
    }
}
