//! Executes a [`Churn`]: schedules its steps and ends it. Each kind has its own module.

pub(crate) mod interest;
mod machines;
pub(crate) mod members;
pub(crate) mod paths;
pub(crate) mod releases;

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::name::Scope;

use super::{Happening, World};
use crate::sim::churn::Churn;
use crate::sim::node::NodeId;
use crate::sim::report::Broken;

/// A planned step of churn.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Step {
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
    Retire {
        node: NodeId,
    },
    /// The authority rewrites the membership decisions that its hub has lost.
    Insist,
}

/// The steps that recur.
const RECURRING: [Step; 9] = [
    Step::Paths,
    Step::OneWay,
    Step::Interest,
    Step::Restore,
    Step::Clone,
    Step::Fork,
    Step::Members,
    Step::Upgrade,
    Step::Write,
];
/// Interval between two writes that only some nodes want or understand.
const WRITE_EVERY_MS: u64 = 400;

/// The churn plan of a run, and the changes that it has made to the fleet so far.
#[derive(Debug, Default)]
pub(crate) struct State {
    pub(crate) plan: Churn,
    /// What each site wants besides the scopes with which its nodes start.
    wanted: BTreeMap<Scope, BTreeSet<Scope>>,
    /// The authority's decisions about members, in order.
    decisions: Vec<members::Decision>,
    /// Whether the periodic check for lost membership decisions is scheduled.
    insists: bool,
    /// Machines that will be switched off.
    leaving: BTreeSet<NodeId>,
    /// Sites that lost acknowledged values by a rule: a key was revoked, a chain forked, or the site closed.
    pub(crate) voided: BTreeSet<Scope>,
    /// Sites that were decommissioned.
    pub(crate) closed: BTreeSet<Scope>,
}

impl State {
    pub(crate) fn new(plan: &Churn) -> Self {
        Self { plan: plan.clone(), ..Self::default() }
    }

    /// Returns whether edges change what they want.
    pub(crate) fn changes_interest(&self) -> bool {
        self.plan.interest_every_ms > 0 || self.plan.upgrade_every_ms > 0
    }
}

/// Plans the first step of each kind.
pub(crate) fn schedule_all(world: &mut World) {
    RECURRING.into_iter().for_each(|step| schedule(world, step));
    if world.churn.plan.is_line {
        paths::lay_line(world);
    }
    if world.churn.plan.upgrade_every_ms > 0 {
        releases::draw_all(world);
    }
    if world.nodes[world.scenario.hubs - 1].is_off {
        later(world, 0..world.scenario.busy_ms, Step::LateHub);
    }
}

fn schedule(world: &mut World, step: Step) {
    let plan = &world.churn.plan;
    let every = match step {
        Step::Paths => plan.paths_every_ms,
        Step::OneWay => plan.one_way_every_ms,
        Step::Interest => plan.interest_every_ms,
        Step::Restore => plan.restore_every_ms,
        Step::Clone => plan.clone_every_ms,
        Step::Fork => plan.fork_every_ms,
        Step::Members => plan.members_every_ms,
        Step::Upgrade => plan.upgrade_every_ms,
        Step::Write if world.churn.changes_interest() => WRITE_EVERY_MS,
        Step::Write | Step::LateHub | Step::Follow { .. } | Step::Retire { .. } | Step::Insist => 0,
    };
    if every > 0 && world.busy {
        later(world, 1..2 * every, step);
    }
}

fn later(world: &mut World, ms: std::ops::Range<u64>, step: Step) {
    let at = world.now + world.random.within(ms);
    world.schedule(at, Happening::Churn(step));
}

/// Executes one step, and schedules the next one of its kind.
pub(crate) fn take(world: &mut World, step: Step) -> Result<(), Broken> {
    match step {
        Step::Follow { node, run } => interest::follow(world, node, run)?,
        Step::Retire { node } => machines::retire(world, node),
        Step::Insist => members::insist(world)?,
        Step::LateHub => members::add_hub(world),
        _ if !world.busy => {}
        Step::Paths => paths::fail(world, false),
        Step::OneWay => paths::fail(world, true),
        Step::Interest => interest::change(world),
        Step::Restore => machines::restore(world)?,
        Step::Clone => machines::clone(world),
        Step::Fork => machines::fork(world)?,
        Step::Members => members::change(world)?,
        Step::Upgrade => releases::upgrade_one(world),
        Step::Write if world.churn.plan.upgrade_every_ms > 0 && world.random.chance(400) => {
            releases::write(world)?
        }
        Step::Write => interest::write(world)?,
    }
    schedule(world, step);
    Ok(())
}

/// Ends the churn: surplus machines are switched off, and the last hubs of the first release are upgraded.
pub(crate) fn end_all(world: &mut World) {
    for node in world.churn.leaving.clone() {
        machines::retire(world, node);
    }
    releases::upgrade_hubs(world);
}
