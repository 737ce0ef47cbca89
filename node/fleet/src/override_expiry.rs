//! Expiry of overrides, recorded as events.
//!
//! All nodes must compute the same desired configuration, so resolution cannot read a clock. Instead, a node records
//! that an `expiresAt` has passed: a hub in the override's `spec.expired`, and a site, which may be disconnected, in
//! its own `status.expired`. Both records contain the `expiresAt` that passed, so an extension always wins, even one
//! that the recording node has not received yet.
//!
//! A local override also expires at the maximum age that its site sets in `localOverride.maxTTL`, in which case the
//! site records that time.
//!
//! For an override with a selector, one write by a hub saves one write per site, so sites wait slightly longer than a
//! hub needs.

use std::collections::BTreeMap;

use driftless_core::name::{Document, Kind};
use driftless_core::replica::{LabelSelector, Replica, ReplicaView};
use driftless_core::store::StoreError;
use driftless_format::time::{parse_duration, parse_rfc3339, rfc3339};
use driftless_identity::principal::SiteIdentity;
use driftless_model::resources::overrides::OverrideExpiryView;
use driftless_model::resources::site_policy::SitePolicyView;
use serde_json::Value;

/// Time that a site waits for a hub to record the expiry of an override with a selector, in milliseconds. Hubs do so
/// within 6 seconds.
const HUBS_FIRST_MS: u64 = 7_000;

/// The pending expiry times of a set of overrides.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Expiries {
    /// Expiry times that no hub has recorded yet, by override, in Unix milliseconds and as text.
    pending: BTreeMap<Document, (u64, String)>,
}

impl Expiries {
    /// Collects the expiry times of overrides, optionally limited to one namespace and to one site's own. Reads each
    /// override.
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

    /// Collects the expiry times that a site must record: those of its own overrides, and of the `relevant` overrides
    /// with a selector.
    pub fn of_site<'d>(
        replica: &Replica,
        identity: &SiteIdentity,
        relevant: impl Iterator<Item = &'d Document>,
    ) -> Result<Self, StoreError> {
        Self::of_site_in(&replica.latest(), identity, relevant)
    }

    /// Like [`Self::of_site`], but in a view of the replica.
    pub fn of_site_in<'d>(
        replica: &ReplicaView<'_>,
        identity: &SiteIdentity,
        relevant: impl Iterator<Item = &'d Document>,
    ) -> Result<Self, StoreError> {
        let mut expiries = Self::default();
        for document in replica.names(Kind::Override, &identity.namespace)? {
            if document.owner() == Some(&identity.site) {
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
        let spec = &OverrideExpiryView::of(&view.resource);
        let end = if document.is_local_override() {
            local_end(replica, &document, spec)?
        } else {
            expiry_of(spec, None, &Value::Null)
        };
        if let Some((at_ms, text)) = end.filter(|(_, text)| spec.expired != Some(text.as_str())) {
            self.pending.insert(document, (at_ms.saturating_add(later_ms), text));
        }
        Ok(())
    }

    /// Returns the overrides that have expired by `now_ms`, each with its expiry time as text.
    pub fn passed(&self, now_ms: u64) -> impl Iterator<Item = (&Document, &str)> {
        self.pending
            .iter()
            .filter(move |(_, (at_ms, _))| *at_ms <= now_ms)
            .map(|(document, (_, text))| (document, text.as_str()))
    }

    /// Ignores an override until the next collection.
    pub fn leave(&mut self, document: &Document) {
        self.pending.remove(document);
    }

    /// Returns the next expiry time after `now_ms`, in Unix milliseconds.
    pub fn next_ms(&self, now_ms: u64) -> Option<u64> {
        self.pending.values().map(|(at_ms, _)| *at_ms).filter(|at_ms| *at_ms > now_ms).min()
    }
}

/// Returns an override's expiry time, in Unix milliseconds and as the text with which it is recorded.
///
/// This is its `expiresAt` or, for a local override written at `written_ms`, the end of its site's maximum age if that
/// is earlier. An invalid `expiresAt` never expires; the API rejects such values, but other writers may have stored
/// one.
pub(crate) fn expiry_of(
    spec: &OverrideExpiryView<'_>,
    written_ms: Option<u64>,
    site: &Value,
) -> Option<(u64, String)> {
    let expires_at = spec.expires_at.and_then(|text| Some((parse_rfc3339(text)?, text.to_owned())));
    let lifetime = written_ms.and_then(|written_ms| lifetime_end(site, written_ms));
    expires_at.into_iter().chain(lifetime).min()
}

/// Returns when a local override reaches its site's maximum age, or `None` if the site sets none.
///
/// The result is in milliseconds since 1970, rounded up to a whole second, with its text. `site` is the
/// `Site` resource.
pub(crate) fn lifetime_end(site: &Value, written_ms: u64) -> Option<(u64, String)> {
    let lifetime_ms = SitePolicyView::of(site).local_override.max_ttl.and_then(parse_duration)?;
    let at_ms = written_ms.saturating_add(lifetime_ms).div_ceil(1_000).saturating_mul(1_000);
    Some((at_ms, rfc3339(at_ms)))
}

fn local_end(
    replica: &ReplicaView<'_>,
    document: &Document,
    spec: &OverrideExpiryView<'_>,
) -> Result<Option<(u64, String)>, StoreError> {
    let site = document.owner().and_then(|site| Document::new(Kind::Site, document.namespace(), site).ok());
    let site = match site {
        Some(site) => replica.get(&site)?,
        None => None,
    };
    let state = replica.state(document)?;
    let written = state.as_deref().and_then(|state| state.origin(&state.last()?.id));
    let site = site.as_ref().map_or(&Value::Null, |site| &*site.resource);
    Ok(expiry_of(spec, written.map(|origin| origin.time_ms), site))
}
