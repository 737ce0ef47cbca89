//! Finds the sites that a profile selects through the replica's label index, and caches them by selector.
//!
//! A result stays valid until a `Site` changes or, if the selector reads claims, until a site reports. Every write and
//! every read of a feed calls [`Control::note_changes`], so their responses can use the cache without another read.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard, PoisonError};

use driftless_core::name::{Document, Kind};
use driftless_core::resolve::{REGION_LABEL, SelectorReach};
use driftless_core::store::StoreError;
use driftless_fleet::follower::ChangeCursor;
use driftless_fleet::inputs::SiteFacts;
use driftless_fleet::node_replica::NodeReplica;
use driftless_model::decode;
use serde::Deserialize;
use serde_json::{Value, json};

use super::profile_selectors::ProfileSelectors;
use super::recent_sites::site_facts;
use super::resolved_sites::{FEW_SITES, SiteUsage, readable_inputs, readable_sites};
use crate::Control;
use crate::documents::DOCUMENTS_PER_READ;
use crate::error::StatusError;
use crate::threads::blocking;

/// Maximum number of entries in each map of the cache. A full map is emptied.
const CACHED_MAX: usize = 4_096;

/// The sites that the selectors of one profile match.
pub(super) struct SelectedSites {
    /// The first of them; more than [`FEW_SITES`] only if the list is incomplete.
    pub(super) first: Vec<Document>,
    /// An upper bound of their number.
    count_max: usize,
    seen: SiteChangeCounts,
}

/// Cached selections, and the changes that invalidate them.
#[derive(Default)]
pub(super) struct SelectionCache {
    cursor: ChangeCursor,
    seen: SiteChangeCounts,
    selections: BTreeMap<ProfileSelectors, Arc<SelectedSites>>,
    /// The number of sites by namespace; emptied when a `Site` changes.
    totals: BTreeMap<String, usize>,
}

/// Counters that rise when a `Site` or a `SiteStatus` may have changed.
#[derive(Clone, Copy, Default)]
struct SiteChangeCounts {
    sites: u64,
    reports: u64,
}

impl Control {
    /// Invalidates the cached selections that the replica's changes, including staged ones, may affect.
    pub(crate) fn note_changes(&self, held: &NodeReplica) {
        let mut cache = self.selections();
        let changed = cache.cursor.poll(held).documents;
        let (mut has_site, mut has_report) = (changed.is_none(), false);
        for kind in changed.into_iter().flatten().map(Document::kind) {
            has_site |= kind == Kind::Site;
            has_report |= kind == Kind::SiteStatus;
        }
        cache.seen.reports += u64::from(has_report);
        if has_site {
            cache.seen.sites += 1;
            cache.totals.clear();
        }
    }

    fn selections(&self) -> MutexGuard<'_, SelectionCache> {
        self.0.sites.selections.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SelectedSites {
    /// Returns whether `first` lists all of the sites.
    pub(super) fn is_complete(&self) -> bool {
        self.first.len() <= FEW_SITES
    }

    /// Returns the cached selection if it is current or, being incomplete, serves only as a sample.
    pub(super) fn cached(control: &Control, selectors: &ProfileSelectors) -> Option<Arc<Self>> {
        let cache = control.selections();
        let found = cache.selections.get(selectors)?;
        (!found.is_complete() || found.is_current(selectors, cache.seen)).then(|| Arc::clone(found))
    }

    /// Returns the current selection, or `None` if a damaged site makes it unknown.
    pub(super) async fn current(
        control: &Control,
        selectors: &ProfileSelectors,
    ) -> Result<Option<Arc<Self>>, StatusError> {
        let seen = control.selections().seen;
        if let Some(found) =
            Self::cached(control, selectors).filter(|found| found.is_current(selectors, seen))
        {
            return Ok(Some(found));
        }
        let (own, (namespace, specs)) = (control.clone(), selectors.parse());
        let read = control.read_briefly(move |held| Self::by_index(&own, held, &namespace, &specs));
        let found = match read.await? {
            Ok(Some(found)) => Some(found),
            Ok(None) => Self::by_scan(control, selectors, seen).await?,
            Err(StoreError::Damaged { key: Some(_), .. }) => None,
            Err(error) => return Err(StatusError::internal(error)),
        };
        Ok(found.map(Arc::new).inspect(|found| {
            let selections = &mut control.selections().selections;
            if selections.len() >= CACHED_MAX {
                selections.clear();
            }
            selections.insert(selectors.clone(), Arc::clone(found));
        }))
    }

    fn is_current(&self, selectors: &ProfileSelectors, seen: SiteChangeCounts) -> bool {
        self.seen.sites == seen.sites && (!selectors.reads_claims() || self.seen.reports == seen.reports)
    }

    /// Tests the sites that have the required labels. Returns `None` if one batch of them does not decide.
    fn by_index(
        control: &Control,
        held: &NodeReplica,
        namespace: &str,
        specs: &[Value],
    ) -> Result<Option<Self>, StoreError> {
        control.note_changes(held);
        let seen = control.selections().seen;
        let labels = specs.iter().filter_map(required_labels);
        let mut candidates: Vec<Document> =
            labels.flat_map(|labels| held.names(Kind::Site, Some(namespace), &labels)).collect();
        candidates.sort();
        candidates.dedup();
        let (is_selected, mut first) = (predicate(specs), Vec::new());
        for (tested, site) in candidates.iter().enumerate() {
            if first.len() > FEW_SITES {
                return Ok(Some(Self { count_max: first.len() + candidates.len() - tested, first, seen }));
            }
            if tested == DOCUMENTS_PER_READ {
                return Ok(None);
            }
            if site_facts(control, held, site)?.is_some_and(|facts| is_selected(&facts)) {
                first.push(site.clone());
            }
        }
        Ok(Some(Self { count_max: first.len(), first, seen }))
    }

    /// Tests all sites, without resolving them. Returns `None` if one is damaged.
    async fn by_scan(
        control: &Control,
        selectors: &ProfileSelectors,
        seen: SiteChangeCounts,
    ) -> Result<Option<Self>, StatusError> {
        let (namespace, specs) = selectors.parse();
        let (sites, damaged) = readable_sites(control, &namespace).await?;
        blocking(move || {
            let is_selected = predicate(&specs);
            let mut selected = sites.values().filter(|site| is_selected(site));
            let first: Vec<Document> =
                selected.by_ref().take(FEW_SITES + 1).map(|site| site.document.clone()).collect();
            damaged.is_empty().then(|| Self { count_max: first.len() + selected.count(), first, seen })
        })
        .await
    }
}

/// Reads the selectors of all revisions of a profile that sites may run. Returns `None` if a document is damaged.
pub(super) fn stored_selectors(
    control: &Control,
    held: &NodeReplica,
    profile: &Document,
) -> Result<Option<ProfileSelectors>, StoreError> {
    let (inputs, damaged) = readable_inputs(control, held, profile.namespace())?;
    Ok(damaged.is_empty().then(|| ProfileSelectors::of(profile.namespace(), inputs.specs(profile))))
}

/// Returns an upper bound of the sites that use a document, without resolving any. For a profile, these are the sites
/// that it selects; for the catalog, all. Returns `None` for other kinds, and if a document is damaged.
pub(crate) async fn site_usage_max(
    control: &Control,
    document: &Document,
) -> Result<Option<SiteUsage>, StatusError> {
    if !matches!(document.kind(), Kind::Profile | Kind::App | Kind::Release) {
        return Ok(None);
    }
    let (own, read) = (control.clone(), document.clone());
    let read = control.read_briefly(move |held| {
        own.note_changes(held);
        let selectors = stored_selectors(&own, held, &read);
        let totals = &mut own.selections().totals;
        if totals.len() >= CACHED_MAX {
            totals.clear();
        }
        let count = || held.names(Kind::Site, Some(read.namespace()), &BTreeMap::new()).len();
        (selectors, *totals.entry(read.namespace().to_owned()).or_insert_with(count), held.position())
    });
    let (selectors, total, position) = read.await?;
    let sites = match selectors.map_err(StatusError::internal)? {
        Some(selectors) if document.kind() == Kind::Profile => {
            SelectedSites::current(control, &selectors).await?.map(|selected| selected.count_max)
        }
        selectors => selectors.map(|_| total),
    };
    Ok(sites.map(|sites| SiteUsage { sites, total, position }))
}

fn predicate(specs: &[Value]) -> impl Fn(&SiteFacts) -> bool {
    let reaches: Vec<SelectorReach<'_>> = specs.iter().map(SelectorReach::of_profile).collect();
    move |site| reaches.iter().any(|reach| reach.includes(&site.subject()))
}

/// Returns labels that every site has which a profile may affect, or `None` if it affects no site.
fn required_labels(spec: &Value) -> Option<BTreeMap<String, String>> {
    let reaches_like = |lifecycle: Value| {
        SelectorReach::of_profile(spec) == SelectorReach::of_profile(&json!({"lifecycle": lifecycle}))
    };
    // An invalid profile fails every site.
    if reaches_like(json!(false)) {
        return Some(BTreeMap::new());
    }
    let mut labels = decode::<SelectingSpec>(spec).selector.match_labels;
    // The region is a field of the spec, so the index lacks it.
    labels.remove(REGION_LABEL);
    (!reaches_like(json!("Draft"))).then_some(labels)
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct SelectingSpec {
    selector: RequiredLabels,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct RequiredLabels {
    match_labels: BTreeMap<String, String>,
}
