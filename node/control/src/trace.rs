//! `GET /v1/trace/…` traces the propagation of a change hop by hop, with the reason wherever it stopped.
//!
//! `/v1/trace/{event}` traces an event, and `/v1/trace/{kind}/{namespace}/{name}` the last effective event of a
//! document. `?site=` limits the response to one site.
//!
//! Each hub reports the deliveries to its own peers. For a site that has stored the event, its resolution and its own
//! report show the effect. Nothing is inferred: a state that only an unreachable hub knows is `Unknown`.

mod outcome;
mod subject;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use driftless_core::name::{Document, Kind, Scope, ScopeKind};
use driftless_fleet::hub_answers::{Deliveries, HubName, HubUnavailable};
use driftless_fleet::node_replica::NodeReplica;
use driftless_format::time::rfc3339;
use driftless_sync::proto::{PeerDelivery, PeerKind};
use serde_json::Value;

use crate::Control;
use crate::error::StatusError;
use crate::read_model::resolved_site::ResolvedSite;
use crate::read_model::resolved_sites::every_site;
use crate::read_model::site_status::resolved;
use crate::selection::ChangeSelection;
use crate::threads::blocking;
use driftless_model::encode;
use driftless_model::v1::progress::PropagationCounts;
use driftless_model::v1::trace::{
    ChangeTrace, PropagationState, TraceReasonCount, TraceVoidReason, TracedEffect, TracedHub, TracedSite,
};
use verdict::{SiteTraceInputs, TraceVerdict};

pub use subject::ChangeName;
pub use subject::node_of;
pub use subject::{TracedChange, find, find_readable, void};

/// Maximum number of sites per response. Sites that have not applied the change come first.
const SITES_SHOWN_MAX: usize = 256;

impl Control {
    /// Traces a change at this node, at each other hub, and at one or all of the concerned sites.
    ///
    /// `namespace` is that of `site`, and defaults to the change's. The result is a [`ChangeTrace`] as JSON.
    ///
    /// It queries every other hub once, waiting at most three seconds for each.
    pub async fn trace(
        &self,
        change: &ChangeName,
        namespace: Option<&str>,
        site: Option<&str>,
    ) -> Result<Value, StatusError> {
        let subject = find(self, change).await?;
        let only = site.map(|site| self.requested_site(&subject, namespace, site));
        self.trace_subject(&subject, only).await.map(|trace| encode(&trace))
    }

    /// Returns the namespace and name of the requested site. The namespace defaults to that of the change.
    pub fn requested_site(
        &self,
        subject: &TracedChange,
        namespace: Option<&str>,
        site: &str,
    ) -> (String, String) {
        let own = subject.document().namespace();
        let own = if own.is_empty() { self.local().namespace.as_str() } else { own };
        (namespace.unwrap_or(own).to_owned(), site.to_owned())
    }

    /// Traces a change that was already looked up, at one site or at all that it concerns.
    pub async fn trace_subject(
        &self,
        subject: &TracedChange,
        only: Option<(String, String)>,
    ) -> Result<ChangeTrace, StatusError> {
        let scope = subject.place.scope.clone();
        let deliveries = self.node().deliveries(subject.place.clone(), only.clone()).await?;
        let hops = self.hops(&deliveries, &scope);
        let mut concerned = self.concerned(&scope, only.clone()).await?;
        let event = Arc::clone(&subject.event);
        let selection =
            self.read(move |held| ChangeSelection::of(held, &event)).await?.map_err(StatusError::internal)?;
        if let Some(selection) = selection.filter(|_| only.is_none() && self.local().site.is_none()) {
            let (sites, is_selected) =
                (every_site(self, subject.document().namespace()).await?, selection.predicate());
            concerned.sites.retain(|site| sites.get(site).is_none_or(|site| is_selected(site)));
        }
        if let (Some((namespace, site)), true) = (&only, concerned.sites.is_empty()) {
            return Err(StatusError::absent(format!("there is no site {site} in the namespace {namespace}")));
        }
        let named = |delivery: PeerDelivery, hub: &HubName| match &delivery.peer {
            PeerKind::Site { namespace, site, .. } => {
                Some(((namespace.clone(), site.clone()), (hub.clone(), delivery)))
            }
            PeerKind::Hub { .. } => None,
        };
        let mut by_site: BTreeMap<(String, String), Vec<(HubName, PeerDelivery)>> = BTreeMap::new();
        let mut silent: Vec<(HubName, HubUnavailable)> = vec![];
        for delivery in &deliveries.sites {
            match &delivery.said {
                Ok(peers) => {
                    for (site, delivery) in
                        peers.iter().cloned().filter_map(|peer| named(peer, &delivery.hub))
                    {
                        by_site.entry(site).or_default().push(delivery);
                    }
                }
                Err(silence) => silent.push((delivery.hub.clone(), silence.clone())),
            }
        }
        let judged = concerned.sites.iter().map(|document| {
            let name = (document.namespace(), document.name());
            let delivery =
                by_site.get(&(name.0.to_owned(), name.1.to_owned())).map_or(&[][..], Vec::as_slice);
            let is_enrolled = concerned.enrolled.contains(document);
            let site = SiteTraceInputs { name, reports: delivery, silent: &silent, hops: &hops, is_enrolled };
            (document.clone(), self.site_verdict(&site, &deliveries, &scope))
        });
        let sites = self.with_outcomes(subject, judged.collect(), only.is_some()).await?;
        Ok(self.change_trace(subject, &deliveries, &hops, sites))
    }

    /// Returns the state of the change at each other hub.
    fn hops(&self, deliveries: &Deliveries, scope: &Scope) -> Vec<(HubName, TraceVerdict)> {
        let own = &self.local().node;
        // Hubs are matched by name, because some nodes may not know the region of a new hub yet.
        let mut hops: BTreeMap<String, (HubName, TraceVerdict)> = BTreeMap::new();
        for delivery in &deliveries.sites {
            if let Err(silence) = &delivery.said {
                hops.insert(delivery.hub.name.clone(), (delivery.hub.clone(), verdict::of_silence(silence)));
            }
        }
        for delivery in &deliveries.hubs {
            let PeerKind::Hub { name, region } = &delivery.peer else { continue };
            let hub = HubName { name: name.clone(), region: region.clone() };
            hops.insert(name.clone(), (hub, verdict::of_peer(own, delivery, scope)));
        }
        hops.into_values().collect()
    }

    fn site_verdict(
        &self,
        site: &SiteTraceInputs<'_>,
        deliveries: &Deliveries,
        scope: &Scope,
    ) -> (TraceVerdict, Option<HubName>) {
        match &self.local().site {
            Some((namespace, own)) if (namespace.as_str(), own.as_str()) == site.name => {
                let state =
                    if deliveries.holds { PropagationState::Durable } else { PropagationState::Unknown };
                (TraceVerdict::new(state, "Held", "this node belongs to the site and holds it"), None)
            }
            Some(_) => {
                let message = "an edge knows only its own site; query a hub";
                (TraceVerdict::new(PropagationState::Unknown, "AskAHub", message), None)
            }
            None => verdict::of_site(site, scope),
        }
    }

    /// Returns the sites that replicate `scope`, or only the requested one.
    async fn concerned(
        &self,
        scope: &Scope,
        only: Option<(String, String)>,
    ) -> Result<TraceSites, StatusError> {
        let scope = scope.clone();
        let local = self.local().site.clone();
        self.read(move |held| concerned(held, &scope, only.or(local))).await
    }

    /// Adds the effect of the change at each site that has stored it durably.
    async fn with_outcomes(
        &self,
        subject: &TracedChange,
        judged: Vec<(Document, (TraceVerdict, Option<HubName>))>,
        is_one: bool,
    ) -> Result<Vec<SiteTrace>, StatusError> {
        let namespaces: BTreeSet<String> =
            judged.iter().map(|(site, _)| site.namespace().to_owned()).collect();
        let only = judged.first().filter(|_| is_one).map(|(site, _)| site.name().to_owned());
        let mut found = BTreeMap::new();
        for namespace in namespaces {
            let of_one = |resolved: &ResolvedSite| {
                only.as_deref().is_none_or(|only| only == resolved.facts.document.name())
            };
            let sites = match &only {
                Some(site) => {
                    let views = crate::documents::views(self, document_of_site(&namespace, site)).await?;
                    resolved(self, &namespace, views).await?
                }
                None => every_site(self, &namespace).await?.values().cloned().collect(),
            };
            let desired = self.desired(&namespace).await?;
            let subject = subject.clone();
            let now_ms = self.now_ms();
            let is_small = judged.len() <= SITES_SHOWN_MAX;
            let sites: Vec<Arc<ResolvedSite>> = sites.into_iter().filter(|site| of_one(site)).collect();
            found.extend(
                blocking(move || {
                    let outcome = |site: Arc<ResolvedSite>| {
                        let runs = site.is_applied() == Some(true);
                        let verdict = if is_small || !runs {
                            outcome::outcome(&subject, &desired, &site, now_ms)
                        } else {
                            outcome::applied(&site)
                        };
                        (site.facts.document.clone(), (verdict, runs, site.region()))
                    };
                    sites.into_iter().map(outcome).collect::<Vec<_>>()
                })
                .await?,
            );
        }
        let traced = judged.into_iter().map(|(document, (verdict, hub))| {
            let outcome = found.remove(&document);
            let region = outcome.as_ref().map(|(.., region)| region.clone()).unwrap_or_default();
            let is_durable = verdict.state == PropagationState::Durable;
            match outcome.filter(|_| is_durable) {
                Some((held, runs, _)) => {
                    let held = TraceVerdict { ago_ms: verdict.ago_ms, ..held };
                    SiteTrace { document, region, hub, verdict: held, is_durable, runs }
                }
                None => SiteTrace { document, region, hub, verdict, is_durable, runs: false },
            }
        });
        Ok(traced.collect())
    }

    fn change_trace(
        &self,
        subject: &TracedChange,
        deliveries: &Deliveries,
        hops: &[(HubName, TraceVerdict)],
        mut sites: Vec<SiteTrace>,
    ) -> ChangeTrace {
        let now_ms = self.now_ms();
        let count = |is: &dyn Fn(&SiteTrace) -> bool| sites.iter().filter(|site| is(site)).count();
        let counts = PropagationCounts {
            interested: count(&|site| site.verdict.state != PropagationState::OutsideInterest),
            durable: count(&|site| site.is_durable),
            applied: count(&|site| site.is_durable && site.runs),
            unknown_sites: count(&|site| site.verdict.state == PropagationState::Unknown),
            ..Default::default()
        };
        let mut reasons: BTreeMap<(&PropagationState, &str), usize> = BTreeMap::new();
        for TraceVerdict { state, reason, .. } in sites.iter().map(|site| &site.verdict) {
            *reasons.entry((state, reason)).or_default() += 1;
        }
        let reasons = reasons.into_iter().map(|((state, reason), sites)| TraceReasonCount {
            state: state.clone(),
            reason: reason.to_owned(),
            sites,
            ..Default::default()
        });
        let reasons = reasons.collect();
        sites.sort_by(|a, b| (&a.verdict.state, &a.document).cmp(&(&b.verdict.state, &b.document)));
        let left_out = sites.len().saturating_sub(SITES_SHOWN_MAX);
        sites.truncate(SITES_SHOWN_MAX);
        let own = if deliveries.holds {
            TraceVerdict::new(PropagationState::Durable, "Held", "this node holds it")
        } else {
            TraceVerdict::new(PropagationState::Unknown, "NotHeld", "this node does not hold it")
        };
        let hub = |name: &str, region: &str, verdict: &TraceVerdict| TracedHub {
            name: name.to_owned(),
            region: region.to_owned(),
            status: verdict.hop_status(now_ms),
        };
        let local = self.local();
        let here = hub(&local.node, &local.region, &own);
        let there = hops.iter().map(|(name, verdict)| hub(&name.name, &name.region, verdict));
        ChangeTrace {
            node: local.node.clone(),
            as_of: rfc3339(now_ms),
            hubs: std::iter::once(here).chain(there).collect(),
            sites: sites.into_iter().map(|site| site.into_traced(now_ms)).collect(),
            counts,
            reasons,
            left_out,
            ..event_metadata(subject)
        }
    }
}

/// The trace of one site.
struct SiteTrace {
    document: Document,
    region: String,
    /// Hub that reported the state.
    hub: Option<HubName>,
    verdict: TraceVerdict,
    is_durable: bool,
    /// Whether the site reports that it runs its desired configuration.
    runs: bool,
}

impl SiteTrace {
    fn into_traced(self, now_ms: u64) -> TracedSite {
        TracedSite {
            namespace: self.document.namespace().to_owned(),
            site: self.document.name().to_owned(),
            region: self.region,
            hub: self.hub.map(|hub| hub.name),
            status: self.verdict.hop_status(now_ms),
        }
    }
}

/// Sites that a change is replicated to, and the sites that have an enrolled node.
struct TraceSites {
    sites: Vec<Document>,
    enrolled: BTreeSet<Document>,
}

fn concerned(held: &NodeReplica, scope: &Scope, only: Option<(String, String)>) -> TraceSites {
    let any = BTreeMap::new();
    let namespace = only.as_ref().map(|(namespace, _)| namespace.as_str()).or_else(|| scope.namespace());
    let mut sites = held.names(Kind::Site, namespace, &any);
    let site = match (&only, scope.kind()) {
        (_, ScopeKind::Quotas { .. }) => return TraceSites { sites: vec![], enrolled: BTreeSet::new() },
        (Some((_, site)), _) => Some(site.as_str()),
        (None, ScopeKind::Site { site, .. }) => Some(site),
        (
            None,
            ScopeKind::Fleet
            | ScopeKind::Profiles { .. }
            | ScopeKind::Catalog { .. }
            | ScopeKind::Entries { .. },
        ) => None,
    };
    sites.retain(|found| site.is_none_or(|site| found.name() == site));
    let members = held.names(Kind::Member, None, &any).into_iter();
    let owner = |member: Document| Document::new(Kind::Site, member.namespace(), member.owner()?).ok();
    TraceSites { enrolled: members.filter_map(owner).collect(), sites }
}

fn document_of_site(namespace: &str, site: &str) -> Vec<Document> {
    Document::new(Kind::Site, namespace, site).into_iter().collect()
}

/// Returns a trace with only the fields that describe the event itself.
fn event_metadata(subject: &TracedChange) -> ChangeTrace {
    let header = subject.event.header();
    let document = subject.document();
    let void = subject.void.as_ref().map(|why| TraceVoidReason {
        reason: why.reason.to_owned(),
        message: why.message.clone(),
        ..Default::default()
    });
    ChangeTrace {
        event: subject.event.id().to_string(),
        kind: document.kind().name().to_owned(),
        namespace: document.namespace().to_owned(),
        name: document.name().to_owned(),
        by: header.by.clone(),
        reason: header.reason.clone(),
        time: rfc3339(header.time_ms),
        scope: subject.place.scope.to_string(),
        author: subject.author.clone(),
        effect: if void.is_some() { TracedEffect::Void } else { TracedEffect::Effective },
        void,
        needs_version: subject.needs_version,
        ..Default::default()
    }
}
