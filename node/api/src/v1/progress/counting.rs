//! Counts the sites of changes by state, from the reports of sites and one query to all hubs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use driftless_control::change_state::{ChangeCheck, SiteDelivery, SiteObservation};
use driftless_control::error::StatusError;
use driftless_control::read_model::resolved_site::ResolvedSite;
use driftless_control::read_model::resolved_sites::every_site;
use driftless_control::recent_changes::RECENT_MAX;
use driftless_control::selector::ListLabelSelector;
use driftless_control::threads::blocking;
use driftless_core::event::Event;
use driftless_core::name::Kind;
use driftless_model::v1::change_state::{ChangeState, ChangeStateCounts};
use driftless_model::v1::progress::PropagationCounts;
use driftless_sync::proto::{EventBits, EventLocator};

use super::CountedChange;
use crate::Api;

/// What all hubs report about the sites, by namespace and name.
struct FleetDeliveries {
    sites: BTreeMap<(String, String), SiteDeliveryBits>,
    /// Hubs that did not respond.
    silent: Vec<String>,
}

/// What all hubs report about one site, with one bit per queried event.
#[derive(Default)]
struct SiteDeliveryBits {
    wants: EventBits,
    stored: EventBits,
    connected: bool,
}

/// Counts, for each of the first [`RECENT_MAX`] changes, the sites that it affects and that match `selector`.
pub(super) async fn count(
    api: &Api,
    mut changes: Vec<(Arc<Event>, ChangeCheck)>,
    selector: ListLabelSelector,
) -> Result<Vec<CountedChange>, StatusError> {
    changes.truncate(RECENT_MAX);
    let locate = |(event, _): &(Arc<Event>, ChangeCheck)| {
        let header = event.header();
        EventLocator { scope: header.document.scope(), chain: header.chain, seq: header.author_seq }
    };
    let positions: Vec<EventLocator> = changes.iter().map(locate).collect();
    let deliveries = FleetDeliveries::query(api, positions.clone()).await?;
    let mut namespaces = vec![];
    for namespace in namespaces_of(api, &positions).await? {
        namespaces.push(every_site(api, &namespace).await?);
    }
    blocking(move || {
        let sites = namespaces.iter().flat_map(|sites| sites.values()).map(Arc::as_ref);
        let selected = sites.filter(|site| {
            selector.matches_labels(|key| site.label(key)) || site.outcome.has_unknown_labels()
        });
        tally(&changes, selected, &deliveries)
    })
    .await
}

fn tally<'a>(
    changes: &[(Arc<Event>, ChangeCheck)],
    sites: impl Iterator<Item = &'a ResolvedSite>,
    deliveries: &FleetDeliveries,
) -> Vec<CountedChange> {
    let uncounted = |(event, check): &(Arc<Event>, ChangeCheck)| CountedChange {
        event: Arc::clone(event),
        regions: BTreeMap::from([(String::new(), PropagationCounts::default())]),
        silent: deliveries.silent.clone(),
        states: ChangeStateCounts::default(),
        obstacle: None,
        is_of_profile_content: check.is_of_profile_content(),
    };
    let mut counted: Vec<CountedChange> = changes.iter().map(uncounted).collect();
    let checks: Vec<_> = changes.iter().map(|(_, check)| (check, check.affects())).collect();
    for site in sites {
        let (observed, region, document) = (SiteObservation::of(site), site.region(), &site.facts.document);
        let bits = deliveries.sites.get(&(document.namespace().to_owned(), document.name().to_owned()));
        for (at, ((check, affects), counted)) in checks.iter().zip(&mut counted).enumerate() {
            let delivery = bits.map(|bits| bits.of(at, deliveries.silent.is_empty())).unwrap_or_default();
            if affects(&observed, delivery) {
                let state = check.state_at(&observed, delivery);
                let is_stored = check.is_stored_at(&observed, delivery, &state);
                counted.add(&region, state, SiteDelivery { is_stored, ..delivery });
            }
        }
    }
    for ((_, check), counted) in changes.iter().zip(&mut counted) {
        counted.obstacle = check.obstacle(&counted.states);
    }
    counted
}

impl CountedChange {
    fn add(&mut self, region: &str, state: ChangeState, delivery: SiteDelivery) {
        // The empty name is the total, in which a site without a region must count only once.
        for region in std::iter::once("").chain(Some(region).filter(|region| !region.is_empty())) {
            let count = self.regions.entry(region.to_owned()).or_default();
            count.interested += 1;
            count.durable += usize::from(delivery.is_stored);
            count.applied += usize::from(state == ChangeState::Applied);
            count.unknown_sites += usize::from(!delivery.is_known());
        }
        self.states.add(state);
    }
}

impl FleetDeliveries {
    async fn query(api: &Api, positions: Vec<EventLocator>) -> Result<Self, StatusError> {
        let mut deliveries = Self { sites: BTreeMap::new(), silent: vec![] };
        for response in api.backend().reach(positions).await? {
            let Ok(sites) = response.said else {
                deliveries.silent.push(response.hub.name);
                continue;
            };
            for reach in sites {
                let site = deliveries.sites.entry(reach.site).or_default();
                site.connected |= reach.connected;
                site.wants = site.wants.union(&reach.wants);
                site.stored = site.stored.union(&reach.holds);
            }
        }
        Ok(deliveries)
    }
}

impl SiteDeliveryBits {
    /// Returns the delivery of the event with the index `at`.
    fn of(&self, at: usize, all_hubs_responded: bool) -> SiteDelivery {
        SiteDelivery {
            is_stored: self.stored.get(at),
            is_connected: self.connected,
            is_disconnected: !self.connected && all_hubs_responded,
            is_subscribed: self.wants.get(at),
        }
    }
}

/// Returns the namespaces whose sites may replicate the events.
async fn namespaces_of(api: &Api, positions: &[EventLocator]) -> Result<BTreeSet<String>, StatusError> {
    let named: Option<BTreeSet<String>> =
        positions.iter().map(|position| position.scope.namespace().map(str::to_owned)).collect();
    if let Some(named) = named {
        return Ok(named);
    }
    let sites = api.read(|held| held.names(Kind::Site, None, &BTreeMap::new())).await?;
    Ok(sites.iter().map(|site| site.namespace().to_owned()).collect())
}
