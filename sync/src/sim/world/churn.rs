//! Executes a [`Churn`]: schedules its steps and ends it. Each kind has its own module.

pub(crate) mod interest;
mod machines;
pub(crate) mod members;
pub(crate) mod paths;
pub(crate) mod releases;

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::name::Scope;

use super::{SimStep, SimWorld};
use crate::sim::churn::Churn;
use crate::sim::node::NodeId;
use crate::sim::report::PropertyViolation;

/// A planned step of churn.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ChurnStep {
    Paths,
    OneWay,
    Interest,
    Restore,
    Clone,
    Fork,
    Members,
    Upgrade,
    /// A hub writes something that only some nodes want or understand.
    Write,
    /// The last hub joins.
    LateHub,
    /// A node adopts the current interest of its site.
    Follow {
        node: NodeId,
        run: u64,
    },
    /// A machine is switched off permanently.
    SwitchOff {
        node: NodeId,
    },
    /// The authority rewrites the membership decisions that its hub has lost.
    RetryDecisions,
}

/// The steps that recur.
const RECURRING: [ChurnStep; 9] = [
    ChurnStep::Paths,
    ChurnStep::OneWay,
    ChurnStep::Interest,
    ChurnStep::Restore,
    ChurnStep::Clone,
    ChurnStep::Fork,
    ChurnStep::Members,
    ChurnStep::Upgrade,
    ChurnStep::Write,
];
/// Interval between two writes that only some nodes want or understand.
const WRITE_EVERY_MS: u64 = 400;

/// The churn plan of a run, and the changes that it has made to the fleet so far.
#[derive(Debug, Default)]
pub(crate) struct ChurnState {
    pub(crate) plan: Churn,
    /// What each site wants besides the scopes with which its nodes start.
    wanted: BTreeMap<Scope, BTreeSet<Scope>>,
    /// The authority's decisions about members, in order.
    decisions: Vec<members::MembershipDecision>,
    /// Whether the periodic check for lost membership decisions is scheduled.
    retries_decisions: bool,
    /// Machines that will be switched off.
    leaving: BTreeSet<NodeId>,
    /// Sites that lost acknowledged values by a rule: a key was revoked, a chain forked, or the site closed.
    pub(crate) voided: BTreeSet<Scope>,
    /// Sites that were decommissioned.
    pub(crate) closed: BTreeSet<Scope>,
}

impl ChurnState {
    pub(crate) fn new(plan: &Churn) -> Self {
        Self { plan: plan.clone(), ..Self::default() }
    }

    /// Returns whether edges change what they want.
    pub(crate) fn changes_interest(&self) -> bool {
        self.plan.interest_every_ms > 0 || self.plan.upgrade_every_ms > 0
    }
}

/// Plans the first step of each kind.
pub(crate) fn schedule_all(world: &mut SimWorld) {
    RECURRING.into_iter().for_each(|step| schedule(world, step));
    if world.churn.plan.is_line {
        paths::lay_line(world);
    }
    if world.churn.plan.upgrade_every_ms > 0 {
        releases::draw_all(world);
    }
    if world.nodes[world.scenario.hubs - 1].is_off {
        later(world, 0..world.scenario.busy_ms, ChurnStep::LateHub);
    }
}

fn schedule(world: &mut SimWorld, step: ChurnStep) {
    let plan = &world.churn.plan;
    let every = match step {
        ChurnStep::Paths => plan.paths_every_ms,
        ChurnStep::OneWay => plan.one_way_every_ms,
        ChurnStep::Interest => plan.interest_every_ms,
        ChurnStep::Restore => plan.restore_every_ms,
        ChurnStep::Clone => plan.clone_every_ms,
        ChurnStep::Fork => plan.fork_every_ms,
        ChurnStep::Members => plan.members_every_ms,
        ChurnStep::Upgrade => plan.upgrade_every_ms,
        ChurnStep::Write if world.churn.changes_interest() => WRITE_EVERY_MS,
        ChurnStep::Write
        | ChurnStep::LateHub
        | ChurnStep::Follow { .. }
        | ChurnStep::SwitchOff { .. }
        | ChurnStep::RetryDecisions => 0,
    };
    if every > 0 && world.busy {
        later(world, 1..2 * every, step);
    }
}

fn later(world: &mut SimWorld, ms: std::ops::Range<u64>, step: ChurnStep) {
    let at = world.now + world.random.within(ms);
    world.schedule(at, SimStep::Churn(step));
}

/// Executes one step, and schedules the next one of its kind.
pub(crate) fn execute(world: &mut SimWorld, step: ChurnStep) -> Result<(), PropertyViolation> {
    match step {
        ChurnStep::Follow { node, run } => interest::follow(world, node, run)?,
        ChurnStep::SwitchOff { node } => machines::switch_off(world, node),
        ChurnStep::RetryDecisions => members::retry_decisions(world)?,
        ChurnStep::LateHub => members::add_hub(world),
        _ if !world.busy => {}
        ChurnStep::Paths => paths::fail(world, false),
        ChurnStep::OneWay => paths::fail(world, true),
        ChurnStep::Interest => interest::change(world),
        ChurnStep::Restore => machines::restore(world)?,
        ChurnStep::Clone => machines::clone(world),
        ChurnStep::Fork => machines::fork(world)?,
        ChurnStep::Members => members::change(world)?,
        ChurnStep::Upgrade => releases::upgrade_one(world),
        ChurnStep::Write if world.churn.plan.upgrade_every_ms > 0 && world.random.chance(400) => {
            releases::write(world)?
        }
        ChurnStep::Write => interest::write(world)?,
    }
    schedule(world, step);
    Ok(())
}

/// Ends the churn: surplus machines are switched off, and the last hubs of the first release are upgraded.
pub(crate) fn end_all(world: &mut SimWorld) {
    for node in world.churn.leaving.clone() {
        machines::switch_off(world, node);
    }
    releases::upgrade_hubs(world);
}
