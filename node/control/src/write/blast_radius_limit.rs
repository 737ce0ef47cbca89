//! Enforces the blast radius limit: rejects a write that would change the configuration of too many sites.
//!
//! It also rejects a selector override that writes to an enforced path at any of its sites.
//!
//! Both checks run off the writer thread, with optimistic concurrency: the plan is written only if the document and all
//! objects of the namespace are unchanged, and is otherwise made again. Sites that are created, relabelled or report
//! other claims in the meantime are not rechecked.

use std::ops::ControlFlow::{self, Break, Continue};

use driftless_core::name::{Document, Kind};
use driftless_fleet::node_replica::NodeReplica;

use super::plan::WritePlan;
use super::site_limits::{BlastRadiusLimits, MaxSites};
use super::{WriteOutcome, WriteRequest, enforcement, warnings};
use crate::Control;
use crate::error::StatusError;
use crate::impact::{ImpactComparison, concerns_many};
use crate::read_model::masks;
use crate::read_model::resolved_sites::site_usage;
use crate::read_model::sites::every_fact_and;
use crate::threads::blocking;

/// Maximum number of planning attempts per request under concurrent writes.
const ATTEMPTS_MAX: usize = 5;

/// Writes, unless more sites would change than the client or the namespace allows.
pub async fn write_within(
    control: &Control,
    mut request: WriteRequest,
    requested: Option<MaxSites>,
) -> Result<WriteOutcome, StatusError> {
    let is_bounded = enforcement::concern_many(&request);
    if !is_bounded {
        if !requested.is_some_and(|requested| can_exceed(requested, &request.document)) {
            request = match write_unless_limited(control, request, requested).await? {
                Break(written) => return Ok(written),
                Continue(request) => request,
            };
        }
        if let Some(written) = write_for_few(control, request.clone(), requested).await? {
            return Ok(written);
        }
    }
    let request = WriteRequest { is_within_bounds: is_bounded, ..request };
    for _ in 0..ATTEMPTS_MAX {
        let own = control.clone();
        let again = request.clone();
        let (facts, collected) = every_fact_and(control, request.document.namespace(), move |held| {
            PlanWithImpactInputs::of(&own, held, again, requested)
        })
        .await?;
        let PlanWithImpactInputs { plan, warnings, limits, comparison } = collected?;
        let own = control.clone();
        let judged = blocking(move || -> Result<_, StatusError> {
            let comparison = comparison.with_sites(facts);
            if is_bounded {
                comparison.check_bounds(&own)?;
            }
            let idle = Vec::from_iter(comparison.has_idle_override().then(|| warnings::NO_SITE.to_owned()));
            if limits.allowed(0).is_none() {
                return Ok((idle, comparison));
            }
            let changed = comparison.within(&own, limits)?;
            let of_sites = [warnings::of_sites(&changed), idle].concat();
            drop(changed);
            Ok((of_sites, comparison))
        });
        let (mut of_sites, comparison) = judged.await??;
        of_sites.extend(warnings);
        if request.dry_run {
            return Ok(WriteOutcome { warnings: of_sites, ..plan.preview() });
        }
        let own = control.clone();
        let written = control.write(move |held| {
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

/// Writes in a single command on the writer thread, or returns the request unwritten if it could exceed the namespace's
/// limit.
async fn write_unless_limited(
    control: &Control,
    request: WriteRequest,
    requested: Option<MaxSites>,
) -> Result<ControlFlow<WriteOutcome, WriteRequest>, StatusError> {
    let own = control.clone();
    let written = control.write(move |held| {
        let limits = BlastRadiusLimits::on(held, &request.document, requested)?;
        if limits.of_namespace.is_some_and(|limit| can_exceed(limit, &request.document)) {
            return Ok(Continue(request));
        }
        let (mut plan, warnings) = planned(&own, held, request)?;
        plan.apply_limits(limits);
        Ok(Break(WriteOutcome { warnings, ..plan.write(&own, held)? }))
    });
    written.await?
}

/// Fast path that writes without resolving any site if the cached number of sites using the document is within the
/// limits. Returns `None` otherwise.
async fn write_for_few(
    control: &Control,
    request: WriteRequest,
    requested: Option<MaxSites>,
) -> Result<Option<WriteOutcome>, StatusError> {
    // A client that sets its own limit also expects warnings about sites that would fail, which requires resolving
    // them.
    let users =
        site_usage(control, &request.document).await?.filter(|users| requested.is_none() || users.sites == 0);
    let Some(users) = users else { return Ok(None) };
    let own = control.clone();
    let written = control.write(move |held| {
        let limits = BlastRadiusLimits::on(held, &request.document, requested)?;
        let (mut plan, warnings) = planned(&own, held, request)?;
        let is_within =
            plan.apply_limits(limits).allowed(users.total).is_none_or(|allowed| users.sites <= allowed);
        let is_few = is_within && plan.affects_only_users_at(users.position);
        is_few.then(|| Ok(WriteOutcome { warnings, ..plan.write(&own, held)? })).transpose()
    });
    written.await?
}

/// Returns whether a change of the document could exceed the limit. A `Site` and an override of one site
/// affect one site.
fn can_exceed(max_sites: MaxSites, document: &Document) -> bool {
    let is_one = match document.kind() {
        Kind::Site => true,
        Kind::Override => document.owner().is_some(),
        _ => false,
    };
    match max_sites {
        MaxSites::Permit(_) => false,
        MaxSites::Count(0) if is_one => true,
        MaxSites::Count(_) | MaxSites::Percent(_) => concerns_many(document),
    }
}

/// A planned write, with the inputs for computing its effect on sites.
struct PlanWithImpactInputs {
    plan: WritePlan,
    /// Warnings about the resource itself.
    warnings: Vec<String>,
    limits: BlastRadiusLimits,
    comparison: ImpactComparison,
}

impl PlanWithImpactInputs {
    /// Plans a write and collects the inputs of the comparison, in a single read of the replica.
    fn of(
        control: &Control,
        held: &NodeReplica,
        request: WriteRequest,
        requested: Option<MaxSites>,
    ) -> Result<Self, StatusError> {
        let limits = BlastRadiusLimits::on(held, &request.document, requested)?;
        let (mut plan, warnings) = planned(control, held, request)?;
        let limits = plan.apply_limits(limits);
        let document = plan.document();
        let changed = vec![(document.clone(), plan.resource().cloned())];
        let comparison = ImpactComparison::of(control, held, document.namespace(), changed);
        let comparison = comparison.map_err(StatusError::internal)?;
        Ok(Self { plan, warnings, limits, comparison })
    }
}

/// Plans a write, and returns the warnings about the resource itself.
fn planned(
    control: &Control,
    held: &NodeReplica,
    request: WriteRequest,
) -> Result<(WritePlan, Vec<String>), StatusError> {
    let plan = WritePlan::new(control, held, request)?;
    let mut warnings = plan.warnings().to_vec();
    if control.local().site.is_none() {
        warnings.extend(warnings::of_provisional(held, plan.document()).map_err(StatusError::internal)?);
    }
    if let Some(resource) = plan.resource() {
        let of_variables = warnings::of_variables(control, held, plan.document(), resource);
        warnings.extend(of_variables.map_err(StatusError::internal)?);
        warnings
            .extend(masks::warning(control, held, plan.document(), resource).map_err(StatusError::internal)?);
    }
    Ok((plan, warnings))
}
