//! Status reports of lightweight edges, with the fields that the agent writes after a successful `--on-change` command.

use anyhow::Context as _;
use driftless_core::name::{Document, Kind};
use driftless_core::replica::{ChangeRequest, DocumentWrite, Replica};
use driftless_core::resolve::resolve;
use driftless_fleet::clock::now_ms;
use driftless_fleet::desired::profile_revisions;
use driftless_fleet::hubs::capabilities::Announcement;
use driftless_fleet::inputs::{NamespaceInputs, RelevantObjects, SiteFacts};
use serde_json::json;

use crate::rig::{fleet_profile, workload};

/// Reports each revision of the [`fleet_profile`] as applied. Without that profile, it writes nothing.
pub(super) struct SiteReporter {
    site: Document,
    profile: Document,
    relevant: RelevantObjects,
    /// The profile's value at the last report.
    reported: Option<u64>,
}

impl SiteReporter {
    pub(super) fn new(namespace: &str, site: &str) -> anyhow::Result<Self> {
        Ok(Self {
            site: Document::new(Kind::Site, namespace, site)?,
            profile: Document::new(Kind::Profile, namespace, fleet_profile::NAME)?,
            relevant: RelevantObjects::default(),
            reported: None,
        })
    }

    /// Resolves the site's configuration and stages a report, if the profile has changed. Returns whether it did.
    pub(super) fn report(&mut self, replica: &mut Replica) -> anyhow::Result<bool> {
        let value = replica.get(&self.profile)?.and_then(|profile| workload::value(&profile.resource));
        if value == self.reported || !replica.authority().is_enrolled(&replica.author()) {
            return Ok(false);
        }
        let Some(site) = SiteFacts::collect(replica, &self.site)? else { return Ok(false) };
        let resolution =
            resolve(&NamespaceInputs::collect_for(replica, &site, &mut self.relevant)?.inputs(&site));
        let (namespace, name, hash) = (self.site.namespace(), self.site.name(), &resolution.config_hash);
        let now = format!("{:.0}", jiff::Timestamp::now());
        let report = json!({
            "apiVersion": "driftless.dev/v1", "kind": "SiteStatus",
            "metadata": {"name": name, "namespace": namespace},
            "status": {
                "node": "n1",
                "active": {"appliedAt": now, "configHash": hash, "profiles": profile_revisions(&resolution)},
                "desired": {"configHash": hash, "resolver": Announcement::current()},
                "hook": {"configHash": hash, "exitCode": 0},
                "conditions": [
                    {"type": "Applied", "status": "True", "reason": "Applied", "message": "the site runs what it should"},
                    {"type": "Compliant", "status": "True", "reason": "Compliant", "message": ""},
                    {"type": "Healthy", "status": "Unknown", "reason": "NoCheck", "message": ""},
                ],
            },
        });
        let document = Document::new(Kind::SiteStatus, namespace, name)?;
        let by = format!("ns/{namespace}/site/{name}/node/n1");
        let write = DocumentWrite::new(document, ChangeRequest::Put(report), &by, now_ms());
        replica.write(write).with_context(|| format!("the report of {name}"))?;
        self.reported = value;
        Ok(true)
    }
}
