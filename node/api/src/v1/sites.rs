//! `GET /v1/sites`: one page of the sites that match a filter, with counts per problem.
//!
//! All requests for a namespace share one cached listing, so filtering is an in-memory scan that does not involve the
//! writer thread. A response may be up to two seconds stale; `pulse` notifies clients of each newer listing.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::extract::State;
use axum::http::Uri;
use axum::response::Response;
use axum::{Extension, Json};
use driftless_control::authorization::check_reading_in;
use driftless_control::error::StatusError;
use driftless_control::read_model::resolved_site::ResolvedSite;
use driftless_control::read_model::resolved_sites::{ResolvedSiteMap, every_site};
use driftless_control::rollouts::waits;
use driftless_control::selector::ListLabelSelector;
use driftless_control::threads::blocking;
use driftless_core::name::{Document, Kind};
use driftless_core::resolve::REGION_LABEL;
use driftless_model::meta::{Condition, ConditionStatus};
use driftless_model::resources::site::SiteSpec;
use driftless_model::resources::view::ResourceView;
use driftless_model::v1::sites::{SITE_PROBLEMS, SitePage, SitePageItem, SitePageRequest};
use driftless_model::{decode, encode};
use tokio::sync::{Mutex as Turn, watch};
use tokio::time::Instant;

use crate::http::request;
use crate::{Api, Caller};

/// Maximum number of rows per response.
const ROWS_MAX: usize = 200;
/// Maximum age of a cached listing before a request rebuilds it.
const AGE_MAX: Duration = Duration::from_secs(2);
/// Maximum number of namespaces with a cached listing. Exceeding it clears the cache.
const NAMESPACES_MAX: usize = 256;

/// Cached site listings, by namespace.
#[derive(Default)]
pub(crate) struct Listings(Mutex<BTreeMap<String, Arc<ListingSlot>>>);

#[derive(Default)]
struct ListingSlot {
    last: watch::Sender<Option<Arc<Listing>>>,
    renewal: Turn<()>,
}

/// Snapshot of the sites of a namespace and their problems.
pub(super) struct Listing {
    /// Log position up to which the listing reflects all changes.
    pub(super) position: u64,
    /// Hash of the sites' problems and the reasons why rollouts are waiting. Both can change without a write.
    pub(super) digest: blake3::Hash,
    pub(super) built_at: Instant,
    rows: Vec<SiteRow>,
    conflicted: Vec<Document>,
}

#[derive(Clone)]
struct SiteRow {
    site: Arc<ResolvedSite>,
    /// The region, which selectors see as a label.
    region: Option<Arc<str>>,
    /// Whether the desired configuration that the site reports differs from the one that this node resolves.
    has_other_desired_hash: bool,
    /// Whether the site has each of the [`SITE_PROBLEMS`].
    problems: [bool; SITE_PROBLEMS.len()],
}

pub(crate) async fn sites(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    uri: Uri,
) -> Result<Response, StatusError> {
    let filter: SitePageRequest = request::query(&uri)?;
    let namespace = filter.namespace.as_ref().unwrap_or(&api.local().namespace);
    check_reading_in(&caller, Some(namespace))?;
    let labels = ListLabelSelector::parse(&filter.label_selector)
        .map_err(|error| StatusError::bad_request(format!("labelSelector: {error}")))?;
    let unknown =
        || StatusError::bad_request(format!("problem: expected one of {}", SITE_PROBLEMS.join(", ")));
    let problem = filter
        .problem
        .as_ref()
        .map(|name| SITE_PROBLEMS.iter().position(|known| known == name).ok_or_else(unknown))
        .transpose()?;
    let listing = listing(&api, namespace, |last| last.built_at.elapsed() < AGE_MAX).await?;
    blocking(move || {
        let search = filter.search.trim().to_lowercase();
        let is_wanted = |row: &&SiteRow| {
            row.site.facts.document.name().contains(&search)
                && labels.matches_labels(|key| {
                    row.region.as_deref().filter(|_| key == REGION_LABEL).or(row.site.label(key))
                })
                && filter.profile.as_ref().is_none_or(|profile| row.site.outcome.profiles.contains(profile))
        };
        let mut rows: Vec<&SiteRow> = listing.rows.iter().filter(is_wanted).collect();
        let total = rows.len();
        let count =
            |(at, name): (usize, &str)| (name.to_owned(), rows.iter().filter(|row| row.problems[at]).count());
        let counts = SITE_PROBLEMS.into_iter().enumerate().map(count).collect();
        rows.retain(|row| problem.is_none_or(|at| row.problems[at]));
        let page = rows.iter().skip(filter.offset).take(filter.limit.unwrap_or(ROWS_MAX).min(ROWS_MAX));
        let items = page.map(|row| row.to_item(&api)).collect();
        let may_read = |name: &&Document| caller.may_read_document(api.local(), name).is_ok();
        let conflicts = listing.conflicted.iter().filter(may_read).count();
        let page = SitePage { total, counts, matching: rows.len(), items, conflicts, ..Default::default() };
        let namespace = filter.namespace.as_ref().unwrap_or(&api.local().namespace);
        api.warn_of_damage(&caller, Some(namespace), Some(Kind::Site), Json(encode(&page)))
    })
    .await
}

/// Returns the cached listing if `suffices` accepts it, and otherwise rebuilds it. Concurrent requests share one
/// rebuild.
pub(super) async fn listing(
    api: &Api,
    namespace: &str,
    suffices: impl Fn(&Listing) -> bool,
) -> Result<Arc<Listing>, StatusError> {
    let slot = {
        let mut all = api.0.listings.0.lock().unwrap_or_else(PoisonError::into_inner);
        if all.len() >= NAMESPACES_MAX && !all.contains_key(namespace) {
            all.clear();
        }
        Arc::clone(all.entry(namespace.to_owned()).or_default())
    };
    let last = || slot.last.borrow().clone();
    if let Some(last) = last().filter(|last| suffices(last)) {
        return Ok(last);
    }
    let _guard = slot.renewal.lock().await;
    let before = match last() {
        Some(last) if suffices(&last) => return Ok(last),
        before => before,
    };
    let (position, mut conflicted) = api.read(|held| (held.position(), held.conflicted())).await?;
    conflicted.retain(|document| document.namespace() == namespace);
    let sites = every_site(api, namespace).await?;
    let own = api.clone();
    let rows =
        blocking(move || rows(&own, &sites, before.as_ref().map_or(&[], |before| &before.rows))).await?;
    let mut state: Vec<u8> = rows.iter().flat_map(|row| row.problems.map(u8::from)).collect();
    state.extend(waits(api).values().flat_map(|wait| wait.reason.bytes()));
    let digest = blake3::hash(&state);
    let listing = Arc::new(Listing { position, digest, built_at: Instant::now(), rows, conflicted });
    slot.last.send_replace(Some(Arc::clone(&listing)));
    Ok(listing)
}

/// Builds the listing's rows, reusing those of unchanged sites and refreshing the presence of all.
fn rows(api: &Api, sites: &ResolvedSiteMap, before: &[SiteRow]) -> Vec<SiteRow> {
    let now_ms = api.now_ms();
    let mut before = before.iter().peekable();
    let rows = sites.iter().map(|(name, site)| {
        while before
            .next_if(|row| !Arc::ptr_eq(&row.site, site) && row.site.facts.document <= *name)
            .is_some()
        {}
        let mut row =
            before.next_if(|row| Arc::ptr_eq(&row.site, site)).cloned().unwrap_or_else(|| SiteRow::of(site));
        let presence = api.backend().presence(name.namespace(), name.name());
        let [unreachable, behind, ..] = &mut row.problems;
        *unreachable = presence.phase(now_ms) != "Fresh";
        *behind = row.has_other_desired_hash || presence.synced == Some(false);
        row
    });
    rows.collect()
}

impl SiteRow {
    fn of(site: &Arc<ResolvedSite>) -> Self {
        let reported_hash = site.reported_desired_hash();
        let resource: ResourceView<SiteSpec> = decode(&site.facts.resource);
        Self {
            has_other_desired_hash: reported_hash.is_some_and(|hash| hash != site.outcome.config_hash),
            problems: [
                false,
                false,
                site.is_applied() != Some(true),
                failure(site).is_some(),
                why_false(site.compliant(true)).is_some(),
            ],
            region: resource.spec.region.map(Arc::from),
            site: Arc::clone(site),
        }
    }

    fn to_item(&self, api: &Api) -> SitePageItem {
        let site = &self.site;
        let name = &site.facts.document;
        let [unreachable, behind, ..] = self.problems;
        let link =
            || api.backend().presence(name.namespace(), name.name()).why.filter(|_| unreachable || behind);
        let why = failure(site).or_else(link).or_else(|| why_false(site.compliant(true)));
        let resource: ResourceView<SiteSpec> = decode(&site.facts.resource);
        let problems = SITE_PROBLEMS.into_iter().zip(self.problems).filter(|(_, has)| *has);
        SitePageItem {
            name: name.name().to_owned(),
            region: resource.spec.region.unwrap_or_default(),
            labels: Some(site.facts.labels().clone()).filter(|labels| !labels.is_empty()),
            problems: problems.map(|(problem, _)| problem.to_owned()).collect(),
            why: why.unwrap_or_else(|| site.applied_condition().message),
            ..Default::default()
        }
    }
}

fn failure(site: &ResolvedSite) -> Option<String> {
    site.failure().or_else(|| why_false(site.healthy()))
}

fn why_false(condition: Option<Condition>) -> Option<String> {
    condition.filter(|found| found.status == ConditionStatus::False).map(|found| found.message)
}
