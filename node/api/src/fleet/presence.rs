//! Presence of sites: phases, and the part of a site's status that says when and where it was heard.
//!
//! A connected site is heard all the time. So its status names no times, and stays the same while nothing happens.
//! Tables always show the times.

use std::collections::BTreeMap;

use driftless_core::name::{Document, Kind};
use driftless_format::time::rfc3339;
use serde_json::{Value, json};

use crate::http::status_error::StatusError;
use crate::{Api, Presence};

/// Limit of the phase `Fresh`. A site without a session counts as moving to another hub until then.
const FRESH_MS: u64 = 5_000;
/// Limit of the phase `Stale`. A session with a dead site lasts longer.
const STALE_MS: u64 = 10_000;
/// Limit of the phase `Unreachable`.
const UNREACHABLE_MS: u64 = 24 * 3_600_000;
/// All phases.
const PHASES: [&str; 5] = ["Fresh", "Stale", "Unreachable", "Lost", "Unknown"];
/// Maximum difference of two readings of one time, in milliseconds. The clocks of node and engine drift apart.
const DRIFT_MS_MAX: u64 = 1_500;

/// Presence of a site at the time when its status was computed.
#[derive(Debug, Clone)]
pub(crate) struct ShownPresence {
    pub(super) presence: Presence,
    pub(super) phase: &'static str,
    /// Whether the status names times: the site is away, or the hub that reports it is.
    names_times: bool,
}

impl ShownPresence {
    /// Reads the present presence of a site.
    pub(crate) fn now(api: &Api, site: &Document) -> Self {
        let presence = api.backend().presence(site.namespace(), site.name());
        let now_ms = api.now_ms();
        let phase = presence.phase(now_ms);
        let is_old = presence.as_of_ms.is_some_and(|as_of_ms| now_ms.saturating_sub(as_of_ms) >= FRESH_MS);
        Self { phase, names_times: phase != "Fresh" || is_old, presence }
    }

    /// Returns whether nothing happened between two readings. Time alone moves `asOf`.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        let facts = |shown: &Self| {
            let Presence { hub, synced, why, cut_by_operator, .. } = shown.presence.clone();
            (shown.phase, shown.names_times, hub, synced, why, cut_by_operator)
        };
        let is_heard_alike = match (self.presence.last_seen_ms, other.presence.last_seen_ms) {
            (Some(one), Some(two)) => !self.names_times || one.abs_diff(two) <= DRIFT_MS_MAX,
            (one, two) => one == two,
        };
        is_heard_alike && facts(self) == facts(other)
    }

    pub(super) fn to_json(&self, api: &Api) -> Value {
        let mut shown = json!({"phase": self.phase});
        if self.presence.last_seen_ms.is_some() {
            let local = api.local();
            shown["hub"] = json!(self.presence.hub.as_ref().or(local.site.is_none().then_some(&local.node)));
        }
        if self.names_times {
            add_times(&self.presence, &mut shown);
        }
        if self.presence.cut_by_operator {
            shown["phase"] = json!("CutByOperator");
        }
        shown
    }
}

/// Adds the present times to a `Site` resource, for a table.
pub(crate) fn with_times(api: &Api, mut site: Value) -> Value {
    let name = |key: &str| site["metadata"][key].as_str().unwrap_or_default();
    let presence = api.backend().presence(name("namespace"), name("name"));
    if let Some(shown) = site.pointer_mut("/status/presence") {
        add_times(&presence, shown);
    }
    site
}

fn add_times(presence: &Presence, shown: &mut Value) {
    for (key, time_ms) in [("lastSeen", presence.last_seen_ms), ("asOf", presence.as_of_ms)] {
        if let Some(time_ms) = time_ms {
            shown[key] = json!(rfc3339(time_ms));
        }
    }
}

/// Counts sites by phase, for the metrics.
pub(crate) async fn phases(api: &Api) -> Result<BTreeMap<&'static str, usize>, StatusError> {
    let sites = api.read(|held| held.names(Kind::Site, None, &Default::default()));
    let mut phases = BTreeMap::from(PHASES.map(|phase| (phase, 0)));
    for site in sites.await? {
        let presence = api.backend().presence(site.namespace(), site.name());
        *phases.entry(presence.phase(api.now_ms())).or_default() += 1;
    }
    Ok(phases)
}

impl Presence {
    /// Returns the phase of the site. It is `Fresh` as long as a hub has a session with the site.
    pub fn phase(&self, now_ms: u64) -> &'static str {
        if self.is_connected { "Fresh" } else { phase(self.last_seen_ms, now_ms) }
    }
}

/// Returns the phase of a site or hub without a session, from the time at which it was last heard.
pub fn phase(last_seen_ms: Option<u64>, now_ms: u64) -> &'static str {
    match last_seen_ms.map(|last_seen_ms| now_ms.saturating_sub(last_seen_ms)) {
        None => "Unknown",
        Some(0..FRESH_MS) => "Fresh",
        Some(FRESH_MS..STALE_MS) => "Stale",
        Some(STALE_MS..UNREACHABLE_MS) => "Unreachable",
        Some(UNREACHABLE_MS..) => "Lost",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(last_seen_ms: u64, names_times: bool) -> ShownPresence {
        let presence =
            Presence { last_seen_ms: Some(last_seen_ms), as_of_ms: Some(last_seen_ms), ..Default::default() };
        ShownPresence { presence, phase: "Stale", names_times }
    }

    #[test]
    fn time_alone_is_no_news() {
        assert!(shown(10_000, false).is_like(&shown(90_000, false)), "a connected site is heard again");
        assert!(shown(10_000, true).is_like(&shown(10_002, true)), "clocks drift");
        assert!(!shown(10_000, true).is_like(&shown(15_000, true)), "the site was back, and is away again");
        assert!(!shown(10_000, false).is_like(&shown(10_000, true)));
    }

    #[test]
    fn phases_follow_the_session_and_then_the_time_since_a_site_was_heard() {
        for (ago_ms, expected) in
            [(0, "Fresh"), (4_999, "Fresh"), (5_000, "Stale"), (10_000, "Unreachable"), (86_400_000, "Lost")]
        {
            let last_seen_ms = Some(100_000_000 - ago_ms);
            assert_eq!(phase(last_seen_ms, 100_000_000), expected);
            let connected = Presence { last_seen_ms, is_connected: true, ..Presence::default() };
            assert_eq!(connected.phase(100_000_000), "Fresh");
        }
        // Another node's clock may be ahead of this one's.
        assert_eq!(phase(Some(100_000_001), 100_000_000), "Fresh");
        assert_eq!(phase(None, 100_000_000), "Unknown");
    }
}
