//! `POST /v1/impact` computes the blast radius of planned resources: which sites' configurations would change, and how.
//!
//! Nothing is stored. Sites whose labels rule out any effect are skipped. The others are resolved with and without the
//! change, and [`driftless_core::resolve::impact`] compares the results.

mod tally;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::{Extension, State};
use axum::http::HeaderMap;
use driftless_core::name::{Document, Kind};
use driftless_core::resolve::{Inputs, Reach, Standing, impact, impact_unmasked};
use driftless_core::store::StoreError;
use driftless_fleet::held::Held;
use driftless_fleet::inputs::{NamespaceInputs, Reaches, SiteFacts};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::access::{check_reading, check_reading_site};
use crate::fleet::sites::{SitesFacts, every_fact};
use crate::http::request::{self, SITES_NAMED_MAX};
use crate::http::status_error::StatusError;
use crate::threads::blocking;
use crate::write::site_limits::{Limits, MaxSites};
use crate::write::{enforcement, planned_resources};
use crate::{Api, Caller};
use tally::Tally;

pub(crate) use tally::Effect;

/// Maximum number of resources per request.
const RESOURCES_MAX: usize = 20_000;

/// A document and its planned resource; `None` for a planned deletion.
pub(crate) type Planned = (Document, Option<Value>);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Question {
    /// Default namespace of the resources.
    namespace: Option<String>,
    /// Planned resources, in full.
    #[serde(default)]
    apply: Vec<Value>,
    /// Planned deletions: kind, namespace and name.
    #[serde(default)]
    delete: Vec<Value>,
    /// Maximum number of changed sites, above which the request is rejected.
    max_sites: Option<String>,
    /// Number of changed sites that is permitted despite a lower namespace limit.
    permit_sites: Option<String>,
    /// Whether the client only wants to know if the changes would be allowed. The namespace limits then apply too.
    #[serde(default)]
    check: bool,
}

/// Serves `POST /v1/impact`.
pub(crate) async fn of_question(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<Value>, StatusError> {
    let (body, _turn) = request::large_json(&api, &headers, body).await?;
    let question: Question = serde_json::from_value(body).map_err(|error| {
        StatusError::bad_request(format!("expected {{apply, delete, namespace}}: {error}"))
    })?;
    if question.apply.len() + question.delete.len() > RESOURCES_MAX {
        return Err(StatusError::bad_request(format!("one request takes at most {RESOURCES_MAX} resources")));
    }
    let max_sites = MaxSites::parse(question.max_sites.as_deref(), question.permit_sites.as_deref())?;
    let namespace = question.namespace.filter(|namespace| !namespace.is_empty());
    let namespace = namespace.unwrap_or_else(|| api.local().namespace.clone());
    let mut planned: BTreeMap<String, Vec<Planned>> = BTreeMap::new();
    let apply = question.apply.into_iter();
    let apply = apply.map(|resource| Ok((document_of(&namespace, &resource)?, resource)));
    let apply: Vec<(Document, Value)> = apply.collect::<Result<_, StatusError>>()?;
    let delete = question.delete.iter().map(|name| document_of(&namespace, name));
    let delete = delete.collect::<Result<Vec<_>, _>>()?;
    // The response reveals current values, so the caller must be allowed to read them.
    for document in apply.iter().map(|(document, _)| document).chain(&delete) {
        match document.kind() {
            Kind::Site => check_reading_site(&api, &caller, document)?,
            _ => check_reading(&api, &caller, document)?,
        }
    }
    for (document, resource) in planned_resources(&api, apply).await? {
        planned.entry(document.namespace().to_owned()).or_default().push((document, Some(resource)));
    }
    for document in delete {
        planned.entry(document.namespace().to_owned()).or_default().push((document, None));
    }
    if question.check && caller.site.is_none() {
        let mut limited = false;
        for (namespace, planned) in &planned {
            let limits = limits_in(&api, namespace, max_sites).await?;
            if limits.of_namespace.is_some() {
                check_together(&api, namespace, planned.clone(), limits).await?;
                limited = true;
            }
        }
        if matches!(max_sites, None | Some(MaxSites::Permit(_))) || (limited && planned.len() == 1) {
            return Ok(Json(json!({})));
        }
    }
    let mut tally = Tally::default();
    let mut sites = 0;
    for (namespace, planned) in planned {
        let mut change = Comparison::collect(&api, &namespace, planned).await?;
        // A caller that belongs to another site sees only the changes there.
        if caller.site.is_some() {
            let may_see = |(site, _): &(&Document, _)| caller.may_see(api.local(), &site.scope()).is_ok();
            let facts = change.facts.iter().filter(may_see);
            change.facts = Arc::new(facts.map(|(site, facts)| (site.clone(), Arc::clone(facts))).collect());
        }
        sites += change.sites_total();
        let api = api.clone();
        tally = blocking(move || change.tally(&api, tally)).await?;
    }
    max_sites.map_or(Ok(()), |max| max.check(tally.changed(), sites, &tally.first()))?;
    Ok(Json(tally.to_json(sites)))
}

/// Rejects changes that together affect too many sites of a namespace. Returns the effective limits and the number of
/// affected sites.
pub(crate) async fn check_together(
    api: &Api,
    namespace: &str,
    planned: Vec<Planned>,
    limits: Limits,
) -> Result<(Limits, usize), StatusError> {
    let resources = planned.iter().filter_map(|(_, resource)| resource.as_ref());
    let limits = resources.fold(limits, Limits::permitted_by);
    let comparison = Comparison::collect(api, namespace, planned).await?;
    let own = api.clone();
    blocking(move || Ok((limits, comparison.within(&own, limits)?.len()))).await?
}

/// Returns the blast radius limits for a namespace, combined with the client's limit `requested`.
pub(crate) async fn limits_in(
    api: &Api,
    namespace: &str,
    asked: Option<MaxSites>,
) -> Result<Limits, StatusError> {
    let namespace = namespace.to_owned();
    api.read(move |held| Limits::of(held, &namespace, asked)).await?
}

/// Returns the document that a resource or a `{kind, namespace, name}` reference identifies.
fn document_of(namespace: &str, resource: &Value) -> Result<Document, StatusError> {
    let text = |pointers: &[&str]| {
        let found = pointers.iter().find_map(|pointer| resource.pointer(pointer)?.as_str());
        found.filter(|text| !text.is_empty())
    };
    let refused = |error: &dyn std::fmt::Display| {
        StatusError::bad_request(format!("the effect of the change cannot be computed: {error}"))
    };
    let kind: Kind = text(&["/kind"]).unwrap_or_default().parse().map_err(|error| refused(&error))?;
    let namespace = if kind.is_fleet_wide() {
        ""
    } else {
        text(&["/metadata/namespace", "/namespace"]).unwrap_or(namespace)
    };
    let name = text(&["/metadata/name", "/name"]).unwrap_or_default();
    Document::new(kind, namespace, name).map_err(|error| refused(&error))
}

/// A site whose configuration would change.
#[derive(Debug)]
pub(crate) struct Changed<'a> {
    pub(crate) site: &'a Document,
    pub(crate) effect: Effect,
    /// Reason why the site would not resolve.
    pub(crate) why: Option<String>,
}

/// Resolution inputs of a namespace before and after a planned change.
pub(crate) struct Comparison {
    before: Arc<NamespaceInputs>,
    after: NamespaceInputs,
    /// Objects of the namespace that would change.
    objects: Vec<Document>,
    /// Sites whose own `Site` resource would change.
    sites: BTreeMap<Document, Option<Value>>,
    facts: SitesFacts,
}

/// Returns whether a change of this document can affect the configuration of more than one site.
pub fn concerns_many(document: &Document) -> bool {
    match document.kind() {
        Kind::Profile | Kind::App | Kind::Release => true,
        Kind::Override => document.owner().is_none(),
        _ => false,
    }
}

impl Comparison {
    /// Reads the inputs of a comparison, including the sites, from the replica.
    pub(crate) async fn collect(
        api: &Api,
        namespace: &str,
        planned: Vec<Planned>,
    ) -> Result<Self, StatusError> {
        let of = namespace.to_owned();
        let own = api.clone();
        let read = api.read(move |held| Self::of(&own, held, &of, planned));
        let mut change = read.await?.map_err(StatusError::internal)?;
        change.facts = every_fact(api, namespace).await?;
        Ok(change)
    }

    /// Collects the inputs of a comparison without the sites, which are read separately.
    pub(crate) fn of(
        api: &Api,
        held: &Held,
        namespace: &str,
        planned: Vec<Planned>,
    ) -> Result<Self, StoreError> {
        let before = api.inputs(held, namespace)?;
        let is_site = |(document, _): &Planned| document.kind() == Kind::Site;
        let (sites, others): (Vec<Planned>, Vec<Planned>) = planned.into_iter().partition(is_site);
        let objects = others.iter().map(|(document, _)| document.clone()).collect();
        let after = api.inputs_with(held, &before, others)?;
        let sites = sites.into_iter().collect();
        Ok(Self { before, after, objects, sites, facts: SitesFacts::default() })
    }

    /// Adds the sites.
    pub(crate) fn with_sites(self, facts: SitesFacts) -> Self {
        Self { facts, ..self }
    }

    /// Rejects selector overrides that, in the planned state, write to a path that a profile enforces.
    pub(crate) fn check_bounds(&self, api: &Api) -> Result<(), StatusError> {
        let sites: Vec<&SiteFacts> = self.facts.values().map(Arc::as_ref).collect();
        let wide = |document: &&Document| document.kind() == Kind::Override && document.owner().is_none();
        for document in self.objects.iter().filter(wide) {
            let Some(spec) = self.after.spec(document) else { continue };
            enforcement::check_at_all(api, document, spec, &self.after, &sites)?;
        }
        Ok(())
    }

    /// Returns whether a planned selector override matches no site.
    pub(crate) fn has_idle_override(&self) -> bool {
        let is_idle = |document: &Document| {
            let Some(spec) = self.after.spec(document).filter(|_| document.kind() == Kind::Override) else {
                return false;
            };
            let reach = Reach::of_override(document.name(), spec);
            document.owner().is_none() && !self.facts.values().any(|site| reach.includes(&site.subject()))
        };
        self.objects.iter().any(is_idle)
    }

    /// Returns the current objects of the namespace.
    pub(crate) fn before(&self) -> &NamespaceInputs {
        &self.before
    }

    /// Returns the number of sites in the namespace.
    pub(crate) fn sites_total(&self) -> usize {
        self.facts.len()
    }

    /// Returns the sites whose configuration would change, without details of masked paths.
    pub(crate) fn changed(&self, api: &Api) -> Vec<Changed<'_>> {
        let parts = self.each(api, |changed: &mut Vec<Changed<'_>>, site, pair| match pair {
            Pair::Both(before, after) => {
                let impact = impact_unmasked(before, after);
                let why = match &impact.after {
                    Standing::Failed(failure) => Some(failure.to_string()),
                    Standing::Resolved | Standing::NoProfile => None,
                };
                changed.extend(Effect::of(&impact).map(|effect| Changed { site, effect, why }));
            }
            Pair::Created => {}
            Pair::Deleted => changed.push(Changed { site, effect: Effect::Deleted, why: None }),
        });
        parts.into_iter().flatten().collect()
    }

    /// Returns the sites whose configuration would change, or an error if they exceed `limits`.
    pub(crate) fn within(&self, api: &Api, limits: Limits) -> Result<Vec<Changed<'_>>, StatusError> {
        let changed = self.changed(api);
        let first: Vec<String> =
            changed.iter().take(SITES_NAMED_MAX).map(|first| first.site.name().to_owned()).collect();
        limits.check(changed.len(), self.sites_total(), &first).map(|()| changed)
    }

    /// Adds all changes of this namespace to a tally.
    fn tally(&self, api: &Api, mut tally: Tally) -> Tally {
        let now_ms = api.now_ms();
        let is_offline = |site: &Document| {
            let presence = api.backend().presence(site.namespace(), site.name());
            presence.cut_by_operator || !matches!(presence.phase(now_ms), "Fresh" | "Stale")
        };
        let parts = self.each(api, |part: &mut Tally, site, pair| match pair {
            Pair::Both(before, after) => {
                let impact = impact(before, after);
                // Most sites that a selector reaches do not change.
                let is_offline = !impact.is_none() && is_offline(site);
                part.add(site, is_offline, impact);
            }
            Pair::Created => part.note(site, false, Effect::Created, 0, None),
            Pair::Deleted => part.note(site, is_offline(site), Effect::Deleted, 0, None),
        });
        parts.into_iter().for_each(|part| tally.append(part));
        tally
    }

    /// Visits the sites that the change may affect, in parallel chunks, and returns one accumulator per chunk in order.
    fn each<'a, R: Default + Send>(
        &'a self,
        api: &Api,
        visit: impl Fn(&mut R, &'a Document, Pair<'_>) + Sync,
    ) -> Vec<R> {
        let reaches = Reaches::of(&self.before, &self.after, &self.objects);
        let before = self.before.of_many();
        let after = self.after.of_many();
        let there = self.facts.iter().map(|(site, facts)| match self.sites.get(site) {
            None => (site, Case::Same(facts)),
            Some(None) => (site, Case::Deleted),
            Some(Some(resource)) => {
                (site, Case::Changed(facts, Box::new(facts.as_ref().clone().with(resource.clone()))))
            }
        });
        let is_new = |(site, resource): &(&Document, &Option<Value>)| {
            resource.is_some() && !self.facts.contains_key(*site)
        };
        let new = self.sites.iter().filter(is_new).map(|(site, _)| (site, Case::Created));
        let cases: Vec<(&Document, Case<'_>)> = there.chain(new).collect();
        api.threads().spread(&cases, |cases| {
            let mut part = R::default();
            for (site, case) in cases {
                match case {
                    Case::Same(facts) => {
                        let inputs = before.inputs(facts);
                        if reaches.include(&inputs) {
                            visit(&mut part, site, Pair::Both(&inputs, &after.inputs(facts)));
                        }
                    }
                    Case::Changed(facts, changed) => {
                        visit(&mut part, site, Pair::Both(&before.inputs(facts), &after.inputs(changed)));
                    }
                    Case::Created => visit(&mut part, site, Pair::Created),
                    Case::Deleted => visit(&mut part, site, Pair::Deleted),
                }
            }
            part
        })
    }
}

/// Effect of the change on a `Site` resource.
enum Case<'a> {
    Same(&'a SiteFacts),
    Changed(&'a SiteFacts, Box<SiteFacts>),
    Created,
    Deleted,
}

/// A site's resolution inputs before and after the change.
enum Pair<'a> {
    Both(&'a Inputs<'a>, &'a Inputs<'a>),
    Created,
    Deleted,
}
