//! Churn: how a fleet itself changes while a scenario runs.

use super::random::Random;

/// Changes to a simulated fleet's topology, membership and software during one run. Intervals are means in virtual
/// milliseconds, and 0 means never.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Churn {
    /// Interval between failures of single paths. Two nodes that cannot reach each other may both reach a third.
    pub paths_every_ms: u64,
    /// Interval between failures of single paths in one direction only.
    pub one_way_every_ms: u64,
    /// Whether the hubs form a line and each edge reaches one hub only. The fleet has to converge that way.
    pub is_line: bool,
    /// Interval between changes of the applications that a site wants. Each of its nodes follows after its own delay.
    pub interest_every_ms: u64,
    /// Interval between restores of a node, from an older snapshot or with an empty disk.
    pub restore_every_ms: u64,
    /// Interval between clones of a hub's or an edge's disk. A clone runs beside its original for a while.
    pub clone_every_ms: u64,
    /// Interval between clones of a running edge including its memory. Both then sign the same sequence numbers of a
    /// chain, which is a fork. Sites keep all their history in such a run.
    pub fork_every_ms: u64,
    /// Interval between membership changes: a node joins or is replaced, or a site is decommissioned and recreated.
    pub members_every_ms: u64,
    /// Whether the last hub joins during the run.
    pub has_late_hub: bool,
    /// Interval between upgrades of a node. If there are any, nodes start with different releases.
    pub upgrade_every_ms: u64,
    /// Time from a commit to the end of its fsync, during which the node keeps working and holds back its outputs, as a
    /// daemon does. With 0, commits are durable at once.
    pub fsync_after_ms: u64,
}

impl Churn {
    /// Enables a random subset, about half, of the kinds of churn, determined by `seed`.
    ///
    /// One kind can hide the effect of another, as when a restart repairs a stuck session. So no run should have all
    /// kinds (Groce et al., "Swarm Testing", 2012).
    pub fn drawn(seed: u64) -> Self {
        let mut random = Random::new(!seed);
        let [is_line, has_late_hub] = [250, 300].map(|per_mille| random.chance(per_mille));
        let mut every = |ms: u64| if random.chance(500) { random.within(ms / 2..ms * 2) } else { 0 };
        Self {
            paths_every_ms: every(4_000),
            one_way_every_ms: every(4_000),
            is_line,
            interest_every_ms: every(600),
            restore_every_ms: every(6_000),
            clone_every_ms: every(8_000),
            fork_every_ms: every(10_000),
            members_every_ms: every(5_000),
            has_late_hub,
            upgrade_every_ms: every(5_000),
            fsync_after_ms: every(40),
        }
    }
}
