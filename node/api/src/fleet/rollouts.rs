//! Runs rollouts on a hub. [`driftless_fleet::rollout`] makes the decisions; this module supplies it with site states
//! and the time.

mod complete_state;
mod coordination;
pub(crate) mod progress;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use driftless_core::name::{Document, Kind};
use driftless_core::resolve::Reach;
use driftless_core::resolve::moves::Rank;
use driftless_fleet::hubs;
use driftless_fleet::rollout::{Progress, Rollout, Site, Wait};

use super::resolved_sites::{every_site, readable_inputs};
use crate::Api;
use crate::http::status_error::StatusError;
use crate::threads::blocking;

/// Reason why each rollout that this hub coordinates is waiting. Kept in memory because it changes too often to store
/// in a document.
#[derive(Default)]
pub(crate) struct Waits(Mutex<BTreeMap<Document, Wait>>);

pub(super) fn waits(api: &Api) -> MutexGuard<'_, BTreeMap<Document, Wait>> {
    api.0.rollout_waits.0.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn read(api: &Api, document: &Document) -> Result<Option<Arc<Rollout>>, StatusError> {
    let document = document.clone();
    let rollout = api.read(move |held| Rollout::read(held, &document)).await?;
    Ok(rollout.map_err(StatusError::internal)?.map(Arc::new))
}

/// Returns the names of the other hubs with which this node has a session.
pub(super) async fn linked_hubs(api: &Api) -> Result<BTreeSet<String>, StatusError> {
    let hubs = api.read(|held| hubs::enrolled(held)).await?.map_err(StatusError::internal)?;
    let linked =
        hubs.into_iter().filter(|(_, key)| key.is_some_and(|key| api.backend().has_link_to_hub(key)));
    Ok(linked.map(|(name, _)| name).collect())
}

/// Calls `act` with the sites of a rollout's namespace, sorted by rank. Sites that have never reported are omitted,
/// because they run nothing.
///
/// Sites whose state is unknown because of a damaged document are omitted too. If the rollout may depend on any of
/// them, `act` also receives that document.
async fn with_sites<T: Send + 'static>(
    api: &Api,
    rollout: &Arc<Rollout>,
    act: impl FnOnce(&Rollout, &[Site<'_>], Option<&Document>) -> T + Send + 'static,
) -> Result<T, StatusError> {
    let Some(moving) = rollout.subject.as_ref().map(|subject| subject.document.clone()) else {
        return Ok(act(rollout, &[], None));
    };
    let (own, namespace) = (api.clone(), moving.namespace().to_owned());
    let read = api.read(move |held| readable_inputs(&own, held, &namespace));
    let (inputs, _) = read.await?.map_err(StatusError::internal)?;
    let every = every_site(api, moving.namespace()).await?;
    let every = complete_state::unless_stalled(api, &moving, every).await?;
    let api = api.clone();
    let rollout = Arc::clone(rollout);
    blocking(move || {
        let reaches: Vec<Reach<'_>> = inputs.specs(&moving).map(Reach::of_profile).collect();
        let mut damaged = None;
        let sites = every.iter().filter_map(|(name, site)| {
            let outcome = &site.outcome;
            let subject = site.facts.subject();
            let has_taken_up = site.facts.taken_up().contains_key(rollout.said("id"));
            let is_affected = match moving.kind() {
                // A site that fails to resolve has no app list, and this app may be the cause of the failure.
                Kind::App if outcome.failed.is_some() => {
                    has_taken_up || outcome.app_at_fault.as_deref() == Some(moving.name())
                }
                Kind::App => outcome
                    .channels
                    .iter()
                    .any(|(app, channel)| app == moving.name() && channel == rollout.programme.slot()),
                _ => reaches.iter().any(|reach| reach.includes(&subject)),
            };
            if let Some(document) = outcome.damaged.first() {
                let may_be_affected = is_affected
                    || moving.kind() == Kind::App
                    || outcome.has_unknown_labels()
                    || outcome.damaged.contains(&moving);
                if may_be_affected || rollout.programme.needs_every_site() {
                    damaged.get_or_insert(document);
                }
                return None;
            }
            let desired = outcome.failed.as_ref().map_or(Ok(&*outcome.config_hash), |(_, why)| Err(&**why));
            Some(Site {
                progress: Progress::of(&site.facts.report.as_deref()?["status"], desired)?,
                is_online: api.backend().presence(name.namespace(), name.name()).is_connected,
                rank: Rank::of(name.name()),
                subject,
                is_affected,
                has_taken_up,
            })
        });
        let mut sites: Vec<Site<'_>> = sites.collect();
        sites.sort_by_key(|site| site.rank);
        act(&rollout, &sites, damaged)
    })
    .await
}
