//! `maxSites`: refuses a write that would change the configuration of more sites than the client allows.
//!
//! It also refuses an override of many sites that writes to an enforced path at any of them.
//!
//! The node computes both outside the owner's thread, which serves others meanwhile. It writes the plan only if
//! the document and all objects of the namespace are as they were. Otherwise it plans again. It does not check
//! sites again that were created, relabelled, or reported other claims in that moment.

use driftless_core::name::{Document, Kind};
use driftless_fleet::held::Held;

use super::plan::Plan;
use super::{WriteOutcome, WriteRequest, enforcement, warnings};
use crate::Api;
use crate::fleet::sites::every_fact_and;
use crate::http::request::{MaxSites, SITES_NAMED_MAX};
use crate::http::status_error::StatusError;
use crate::resolution::impact::{Comparison, concerns_many};
use crate::threads::blocking;

/// Maximum number of plans for one request while others write.
const ATTEMPTS_MAX: usize = 5;

/// Writes, unless more sites than allowed would change.
pub(crate) async fn write_within(
    api: &Api,
    request: WriteRequest,
    max_sites: Option<MaxSites>,
) -> Result<WriteOutcome, StatusError> {
    let max_sites = max_sites.filter(|max| can_exceed(*max, &request.document));
    let is_bounded = enforcement::concern_many(&request);
    if max_sites.is_none() && !is_bounded {
        let own = api.clone();
        // No other write comes between in one turn of the owner.
        let written = api.write(move |held| {
            let (plan, warnings) = planned(&own, held, request)?;
            Ok(WriteOutcome { warnings, ..plan.write(&own, held)? })
        });
        return written.await?;
    }
    let request = WriteRequest { is_within_bounds: is_bounded, ..request };
    for _ in 0..ATTEMPTS_MAX {
        let own = api.clone();
        let again = request.clone();
        let (facts, collected) =
            every_fact_and(api, request.document.namespace(), move |held| Collected::of(&own, held, again))
                .await?;
        let Collected { plan, warnings, comparison } = collected?;
        let own = api.clone();
        let judged = blocking(move || -> Result<_, StatusError> {
            let comparison = comparison.with_sites(facts);
            if is_bounded {
                comparison.check_bounds(&own)?;
            }
            let Some(max_sites) = max_sites else { return Ok((vec![], comparison)) };
            let changed = comparison.changed(&own);
            let first: Vec<String> =
                changed.iter().take(SITES_NAMED_MAX).map(|changed| changed.site.name().to_owned()).collect();
            if let Some(refusal) = max_sites.refusal(changed.len(), comparison.sites_total(), &first) {
                return Err(refusal);
            }
            let of_sites = warnings::of_sites(&changed);
            drop(changed);
            Ok((of_sites, comparison))
        });
        let (mut of_sites, comparison) = judged.await??;
        of_sites.extend(warnings);
        if request.dry_run {
            return Ok(WriteOutcome { warnings: of_sites, ..plan.preview() });
        }
        let own = api.clone();
        let written = api.write(move |held| {
            let now = own.inputs(held, plan.document().namespace()).map_err(StatusError::internal)?;
            if now.is_same(comparison.before()) { plan.write_later(&own, held) } else { Ok(None) }
        });
        if let Some(written) = written.await?? {
            return Ok(WriteOutcome { warnings: of_sites, ..written });
        }
    }
    Err(StatusError::not_yet(
        "the node could not count the sites that this would change, because others write at the same time; try again in a moment. Nothing was changed",
    ))
}

/// Returns whether a change of the document could exceed the limit. A `Site` and an override of one site
/// affect one site.
fn can_exceed(max_sites: MaxSites, document: &Document) -> bool {
    let is_one = match document.kind() {
        Kind::Site => true,
        Kind::Override => document.owner().is_some(),
        _ => false,
    };
    concerns_many(document) || (is_one && max_sites == MaxSites::Count(0))
}

/// A plan, and what the node needs to tell its effect on sites.
struct Collected {
    plan: Plan,
    /// Warnings about the resource itself.
    warnings: Vec<String>,
    comparison: Comparison,
}

impl Collected {
    /// Plans a write and collects the inputs of the comparison, in one turn of the owner.
    fn of(api: &Api, held: &Held, request: WriteRequest) -> Result<Self, StatusError> {
        let (plan, warnings) = planned(api, held, request)?;
        let document = plan.document();
        let changed = vec![(document.clone(), plan.resource().cloned())];
        let comparison = Comparison::of(api, held, document.namespace(), changed);
        let comparison = comparison.map_err(StatusError::internal)?;
        Ok(Self { plan, warnings, comparison })
    }
}

/// Plans a write, and returns the warnings about the resource itself.
fn planned(api: &Api, held: &Held, request: WriteRequest) -> Result<(Plan, Vec<String>), StatusError> {
    let plan = Plan::new(api, held, request)?;
    let mut warnings = plan.warnings().to_vec();
    if let Some(resource) = plan.resource() {
        let of_variables = warnings::of_variables(api, held, plan.document(), resource);
        warnings.extend(of_variables.map_err(StatusError::internal)?);
    }
    Ok((plan, warnings))
}
