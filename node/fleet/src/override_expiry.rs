//! Expiry of overrides, recorded as an event.
//!
//! All nodes must compute equal desired configurations, so resolution reads no clock. Instead, a node records
//! that an `expiresAt` has passed. A hub records it in the override, as `spec.expired`. A site records it in
//! its status, as `status.expired`, because it may have no hub to talk to. Both name the `expiresAt` that
//! passed. So an extension always wins, even one that the recording node has not received yet.
//!
//! A local override also ends when it reaches the maximum age that its site sets in `localOverride.maxTTL`.
//! The site then names that end.
//!
//! For an override of many sites, one record of a hub replaces one record per site. So a site waits a moment
//! longer than a hub needs.

use std::collections::BTreeMap;

use driftless_core::name::{Document, Kind};
use driftless_core::replica::{LabelSelector, Replica, ReplicaView};
use driftless_core::store::StoreError;
use driftless_format::time::{parse_duration, parse_rfc3339, rfc3339};
use driftless_identity::principal::Place;
use serde_json::Value;

/// Time that a site gives hubs to record the end of an override of many sites. Hubs do so within 6 seconds.
const HUBS_FIRST_MS: u64 = 7_000;

/// The ends of overrides.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Expiries {
    /// Ends that no hub has recorded yet, by override: the time, and its text.
    open: BTreeMap<Document, (u64, String)>,
}

impl Expiries {
    /// Collects the ends of overrides, of one namespace or all, and of one site's own or all. Costs a read of
    /// each override.
    pub fn collect(
        replica: &Replica,
        namespace: Option<&str>,
        site: Option<&str>,
    ) -> Result<Self, StoreError> {
        let mut expiries = Self::default();
        for document in replica.names(Kind::Override, namespace, &LabelSelector::new()) {
            if site.is_none() || document.owner() == site {
                match expiries.add(&replica.latest(), document.clone(), 0) {
                    // One damaged override must not keep the overrides of all other sites from expiring.
                    Err(error @ StoreError::Damaged { key: Some(_), .. }) if site.is_none() => {
                        tracing::error!(%document, %error, "a damaged override cannot expire");
                    }
                    added => added?,
                }
            }
        }
        Ok(expiries)
    }

    /// Collects the ends that a site has to record. They are those of its own overrides, and of `relevant`
    /// ones with a selector.
    pub fn of_site<'d>(
        replica: &Replica,
        place: &Place,
        relevant: impl Iterator<Item = &'d Document>,
    ) -> Result<Self, StoreError> {
        Self::of_site_in(&replica.latest(), place, relevant)
    }

    /// Does the same as [`Self::of_site`] in a view of the replica.
    pub fn of_site_in<'d>(
        replica: &ReplicaView<'_>,
        place: &Place,
        relevant: impl Iterator<Item = &'d Document>,
    ) -> Result<Self, StoreError> {
        let mut expiries = Self::default();
        for document in replica.names(Kind::Override, &place.namespace)? {
            if document.owner() == Some(&place.site) {
                expiries.add(replica, document, 0)?;
            }
        }
        for document in relevant {
            if document.kind() == Kind::Override && document.owner().is_none() {
                expiries.add(replica, document.clone(), HUBS_FIRST_MS)?;
            }
        }
        Ok(expiries)
    }

    fn add(
        &mut self,
        replica: &ReplicaView<'_>,
        document: Document,
        later_ms: u64,
    ) -> Result<(), StoreError> {
        let Some(view) = replica.get(&document)? else { return Ok(()) };
        let spec = &view.resource["spec"];
        let end = if document.is_local_override() {
            local_end(replica, &document, spec)?
        } else {
            end_of(spec, None, &Value::Null)
        };
        if let Some((at_ms, text)) = end.filter(|(_, text)| spec["expired"] != **text) {
            self.open.insert(document, (at_ms.saturating_add(later_ms), text));
        }
        Ok(())
    }

    /// Returns the overrides that have ended, each with the text of its end.
    pub fn passed(&self, now_ms: u64) -> impl Iterator<Item = (&Document, &str)> {
        self.open
            .iter()
            .filter(move |(_, (at_ms, _))| *at_ms <= now_ms)
            .map(|(document, (_, text))| (document, text.as_str()))
    }

    /// Ignores an override until the next collection.
    pub fn leave(&mut self, document: &Document) {
        self.open.remove(document);
    }

    /// Returns the time of the next end after `now_ms`.
    pub fn next_ms(&self, now_ms: u64) -> Option<u64> {
        self.open.values().map(|(at_ms, _)| *at_ms).filter(|at_ms| *at_ms > now_ms).min()
    }
}

/// Returns the end of an override, as a time and as the text that records it.
///
/// The end is the `expiresAt`. A local override, written at `written_ms`, ends earlier if its site's maximum
/// age comes first. An invalid `expiresAt` never passes. The API refuses such a text, but other writers may
/// have sent it.
pub(crate) fn end_of(spec: &Value, written_ms: Option<u64>, site: &Value) -> Option<(u64, String)> {
    let expires_at =
        spec["expiresAt"].as_str().and_then(|text| Some((parse_rfc3339(text)?, text.to_owned())));
    let lifetime = written_ms.and_then(|written_ms| lifetime_end(site, written_ms));
    expires_at.into_iter().chain(lifetime).min()
}

/// Returns when a local override reaches its site's maximum age, or `None` if the site sets none.
///
/// The result is in milliseconds since 1970, rounded up to a whole second, with its text. `site` is the
/// `Site` resource.
pub(crate) fn lifetime_end(site: &Value, written_ms: u64) -> Option<(u64, String)> {
    let lifetime_ms = site.pointer("/spec/localOverride/maxTTL")?.as_str().and_then(parse_duration)?;
    let at_ms = written_ms.saturating_add(lifetime_ms).div_ceil(1_000).saturating_mul(1_000);
    Some((at_ms, rfc3339(at_ms)))
}

fn local_end(
    replica: &ReplicaView<'_>,
    document: &Document,
    spec: &Value,
) -> Result<Option<(u64, String)>, StoreError> {
    let site = document.owner().and_then(|site| Document::new(Kind::Site, document.namespace(), site).ok());
    let site = match site {
        Some(site) => replica.get(&site)?,
        None => None,
    };
    let state = replica.state(document)?;
    let written = state.as_deref().and_then(|state| state.origin(&state.last()?.id));
    let site = site.as_ref().map_or(&Value::Null, |site| &*site.resource);
    Ok(end_of(spec, written.map(|origin| origin.time_ms), site))
}
