//! Settings that the first start fixes permanently: a hub's name and region, and an edge's namespace, site and node
//! name.
//!
//! The first start checks them against the join token before contacting a hub, so a mismatch does not consume a use of
//! the token. Later starts check them against the identity, and refuse a mismatch. Older releases ignored mismatches,
//! so a node enrolled by one of them only logs a warning: its unit file may always have been wrong.

use driftless_core::store::{StoreEngine, StoreError};
use driftless_fleet::node_replica::NodeReplica;
use driftless_identity::{JoinToken, NodeIdentity, NodeRole, TokenPurpose};
use serde::{Deserialize, Serialize};

use super::DaemonError;
use super::extras::ExtraOptions;
use crate::options::{DEFAULT_REGION, EdgeOptions, HubOptions};

/// Name of the local record that holds the [`StartRecord`].
pub(super) const RECORD: &str = "start";

/// The fixed settings that a start was given explicitly.
#[derive(Debug, Default)]
pub(super) struct FixedSettings<'a> {
    is_hub: bool,
    /// The name of the hub, or of the node within its site.
    name: Option<&'a str>,
    region: Option<&'a str>,
    namespace: Option<&'a str>,
    site: Option<&'a str>,
    join: Option<&'a str>,
}

/// The result of comparing the fixed settings with the identity.
#[derive(Debug)]
pub(super) enum StartCheck {
    /// This start created the identity.
    First,
    /// The identity existed. Each entry describes a setting that contradicts it.
    Later(Vec<String>),
}

/// Node-local record of the store's engine and of how strictly settings are checked at startup. Included in snapshots.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct StartRecord {
    /// Name of the store's engine, which a restore uses again.
    pub(crate) engine: String,
    /// Whether the first start checked the fixed settings, so that later starts may refuse a difference.
    pub(crate) is_strict: bool,
}

impl<'a> FixedSettings<'a> {
    pub(super) fn of_hub(options: &'a HubOptions, extras: &ExtraOptions) -> Self {
        let is_explicit = extras.is_region_explicit || options.region != DEFAULT_REGION;
        let region = is_explicit.then_some(options.region.as_str());
        Self {
            is_hub: true,
            name: options.name.as_deref(),
            region,
            join: options.join.as_deref(),
            ..Self::default()
        }
    }

    pub(super) fn of_edge(options: &'a EdgeOptions, extras: &'a ExtraOptions) -> Self {
        Self {
            name: options.node.as_deref(),
            namespace: extras.namespace.as_deref(),
            site: options.site.as_deref(),
            join: options.join.as_deref(),
            ..Self::default()
        }
    }

    /// Refuses a join token that contradicts the settings. The hub checks the site.
    pub(super) fn check_token(&self, token: &JoinToken) -> Result<(), DaemonError> {
        let spec = token.spec();
        let differs = |flag: &str, given: Option<&str>, of_token: &str| {
            let given = given.filter(|given| *given != of_token)?;
            Some(format!(
                "--{flag} is {given:?}, but the join token is for the {flag} {of_token:?}: create a token with \
                 `--{flag} {given}`, or omit --{flag}"
            ))
        };
        let why = match (&spec.purpose, self.is_hub) {
            (TokenPurpose::Hub, true) => differs("region", self.region, &spec.region),
            (TokenPurpose::Edge { namespace, .. }, false) => differs("namespace", self.namespace, namespace),
            (TokenPurpose::Hub, false) => Some("the join token is for a hub: use `driftless hub`".to_owned()),
            (TokenPurpose::Edge { .. }, true) => {
                Some("the join token is for an edge: use `driftless edge`".to_owned())
            }
        };
        why.map_or(Ok(()), |why| Err(DaemonError::Stopped(format!("{why}. The token was not used"))))
    }

    /// Compares the settings with the identity of an earlier start, and returns both.
    pub(super) fn compare(&self, identity: NodeIdentity) -> (NodeIdentity, StartCheck) {
        let pairs = match &identity.role {
            NodeRole::Hub { name, region } => {
                vec![("name", self.name, name), ("region", self.region, region)]
            }
            NodeRole::Edge { namespace, site, node, .. } => {
                vec![
                    ("namespace", self.namespace, namespace),
                    ("site", self.site, site),
                    ("node", self.name, node),
                ]
            }
        };
        let differences = pairs.into_iter().filter_map(|(flag, given, fixed)| {
            let given = given.filter(|given| given != fixed)?;
            Some(format!("--{flag} is {given:?}, but the first start fixed the {flag} as {fixed:?}"))
        });
        let contradictions = differences.chain(self.compare_token(&identity)).collect();
        (identity, StartCheck::Later(contradictions))
    }

    /// Returns a contradiction if a later start has a join token of another fleet. Other tokens are only logged,
    /// because operators reuse one file for the tokens of several nodes.
    fn compare_token(&self, identity: &NodeIdentity) -> Option<String> {
        let token = JoinToken::parse(self.join?).ok()?;
        if token.fleet() != identity.fleet {
            return Some(
                "--join has a token of another fleet than the one that this node belongs to".to_owned(),
            );
        }
        let is_for_this_node = match (&token.spec().purpose, &identity.role) {
            (TokenPurpose::Hub, NodeRole::Hub { region, .. }) => token.spec().region == *region,
            (
                TokenPurpose::Edge { namespace: allowed, site: sites, .. },
                NodeRole::Edge { namespace, site, .. },
            ) => allowed == namespace && sites.allows(site),
            _ => false,
        };
        let node = identity.principal().to_string();
        if is_for_this_node {
            tracing::info!(node, "--join is not used, because the node has joined already");
        } else {
            tracing::warn!(
                node,
                "--join is ignored: its token is for another site, region or role; to use it, start with an empty data directory"
            );
        }
        None
    }
}

impl StartCheck {
    /// Fails on settings that contradict the identity (or only warns, for a node enrolled by an older release), and
    /// updates the [`StartRecord`].
    pub(super) fn enforce(self, replica: &mut NodeReplica, engine: StoreEngine) -> Result<(), DaemonError> {
        let before = StartRecord::read(replica);
        let is_strict = matches!(self, Self::First) || before.is_strict;
        if let Self::Later(contradictions) = self
            && !contradictions.is_empty()
        {
            let why = contradictions.join("; ");
            let advice = "correct or remove the setting, or join again with an empty data directory";
            if is_strict {
                return Err(DaemonError::Stopped(format!("{why}: {advice}")));
            }
            tracing::warn!("a setting is ignored: {why}: {advice}");
        }
        let record = StartRecord { engine: engine.name().to_owned(), is_strict };
        if record == before {
            return Ok(());
        }
        let bytes = serde_json::to_vec(&record).expect("strings and booleans are valid JSON");
        match replica.set_local(RECORD, Some(bytes)) {
            // A full disk must not prevent the start.
            Err(error @ StoreError::NoRoom(_)) => tracing::warn!(%error, "the start was not recorded"),
            stored => stored?,
        }
        Ok(())
    }
}

impl StartRecord {
    /// Reads the record. A missing or damaged one gives the default, so that it never prevents a start.
    pub(super) fn read(replica: &NodeReplica) -> Self {
        let bytes =
            replica.local(RECORD).inspect_err(|error| tracing::warn!(%error, "the start record is damaged"));
        bytes.ok().flatten().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
    }
}
