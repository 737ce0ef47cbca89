//! Computes a rollout's next step: the new rank threshold of a wave, within the disruption budgets.
//!
//! A threshold alone would have to stop at the first group whose budget is exhausted, so thousands of groups would need
//! hundreds of steps. A step therefore skips such sites and lists them as held back.

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::resolve::moves::{ReachedWave, RolloutMove, SiteRank, selects};

use super::MOVES_MAX;
use super::sites::{RolloutSite, SiteRolloutProgress};
use super::spec::{DisruptionBudget, RolloutSpec, Wave};

/// Maximum total size of the site names that a step lists as held back, in bytes. The step ends before the first site
/// that does not fit.
const HELD_BACK_BYTES_MAX: usize = 12 << 10;
/// Maximum number of extra sites that a step admits in order to include a connected one.
pub(super) const SKIPPED_MAX: usize = 8;

/// Planner for the steps that a rollout can take from its current state.
pub(super) struct RolloutStepPlanner<'a> {
    pub(super) spec: &'a RolloutSpec,
    pub(super) moved: &'a RolloutMove,
    /// All sites of the namespace, sorted by rank.
    pub(super) sites: &'a [RolloutSite<'a>],
}

impl<'a> RolloutStepPlanner<'a> {
    /// Returns the rollout's state after one more step in `wave`, or `None` if the step would change nothing.
    pub(super) fn next(&self, wave: usize) -> Option<RolloutMove> {
        let planned = &self.spec.waves[wave];
        let mut next = self.moved.clone();
        if next.waves.len() <= wave {
            next.waves.push(ReachedWave { selector: planned.selector.clone(), ..ReachedWave::default() });
        }
        let members = self.members(planned);
        let mut waiting: Vec<&RolloutSite<'_>> = self.held_back().collect();
        if !next.waves[wave].is_whole {
            let is_new = |site: &&&RolloutSite<'_>| !self.moved.held_back.contains(site.subject.name());
            waiting.extend(members.iter().filter(is_new).filter(|site| !site.is_admitted(self.moved)));
        }
        // Exceed `maxConcurrent` only if newly joined sites would otherwise make the rollout run out of steps.
        let mut slots = size(planned, members.len()).max(waiting.len().div_ceil(self.spare(wave).max(1)));
        slots = include_online_canary(&waiting, slots);
        let mut headroom = DisruptionHeadroom::of(self);
        let mut bytes = 0;
        let mut end = None;
        next.held_back.clear();
        for site in waiting {
            let name = site.subject.name();
            if slots > 0 && headroom.try_reserve(site) {
                slots -= 1;
            } else if self.moved.held_back.contains(name) || (slots > 0 && bytes < HELD_BACK_BYTES_MAX) {
                bytes += name.len() + 3;
                next.held_back.insert(name.to_owned());
            } else {
                end = Some(site.rank);
                break;
            }
        }
        let reached = &mut next.waves[wave];
        if !reached.is_whole {
            reached.threshold = reached.threshold.max(end.unwrap_or(last_threshold(planned, &members)));
            reached.is_whole = end.is_none();
        }
        (next != *self.moved).then(|| RolloutMove {
            steps: next.steps.saturating_add(1),
            ahead: self.ahead(wave),
            ..next
        })
    }

    /// Returns `wave` and the following wave as they will be once fully admitted.
    fn ahead(&self, wave: usize) -> Vec<ReachedWave> {
        let whole = |planned: &Wave| ReachedWave {
            selector: planned.selector.clone(),
            threshold: last_threshold(planned, &self.members(planned)),
            is_whole: true,
        };
        self.spec.waves.iter().skip(wave).take(2).map(whole).collect()
    }

    /// Returns the number of steps that each wave still needs, ignoring disruption budgets.
    pub(super) fn needed(&self) -> Vec<usize> {
        let mut earlier = BTreeSet::new();
        let needed = self.spec.waves.iter().map(|wave| {
            let members = self.members(wave);
            let new =
                members.iter().filter(|site| !site.is_admitted(self.moved) && earlier.insert(site.rank));
            new.count().div_ceil(size(wave, members.len())).max(1)
        });
        needed.collect()
    }

    /// Returns the number of steps available to `wave`, after reserving those for later waves and the finish.
    pub(super) fn spare(&self, wave: usize) -> usize {
        self.left().saturating_sub(self.needed().into_iter().skip(wave + 1).sum())
    }

    /// Returns the number of steps left before the finish.
    pub(super) fn left(&self) -> usize {
        (MOVES_MAX - 1).saturating_sub(self.moved.steps) as usize
    }

    /// Returns whether the disruption budgets allow all remaining sites to update at once.
    pub(super) fn rest_fits(&self) -> bool {
        let mut headroom = DisruptionHeadroom::of(self);
        let mut rest = self.sites.iter().filter(|site| site.is_affected && !site.is_admitted(self.moved));
        rest.all(|site| headroom.try_reserve(site))
    }

    /// Returns the sites of a wave, by rank. Earlier waves may have admitted some of them.
    pub(super) fn members(&self, wave: &Wave) -> Vec<&'a RolloutSite<'a>> {
        let is_member = |site: &&RolloutSite<'_>| {
            site.takes_part(self.moved) && selects(wave.selector.as_ref(), &site.subject)
        };
        let mut members: Vec<_> = self.sites.iter().filter(is_member).collect();
        members.truncate(wave.up_to.map_or(usize::MAX, |portion| {
            include_online_canary(&members, portion.rounded_up(members.len()))
        }));
        members
    }

    fn held_back(&self) -> impl Iterator<Item = &'a RolloutSite<'a>> {
        self.sites
            .iter()
            .filter(|site| !site.has_taken_up && self.moved.held_back.contains(site.subject.name()))
    }
}

/// Returns the threshold that admits all sites of a wave.
fn last_threshold(wave: &Wave, members: &[&RolloutSite<'_>]) -> SiteRank {
    if wave.is_unlimited() {
        SiteRank::ALL
    } else {
        members.last().map_or(SiteRank(0), |site| SiteRank(site.rank.0 + 1))
    }
}

/// Returns how many sites one step of a wave admits.
fn size(wave: &Wave, members: usize) -> usize {
    wave.max_concurrent.map_or(members, |portion| portion.rounded_up(members)).max(1)
}

/// Increases `count` so that the first `count` sites include one that can try the target now, because a lone canary may
/// be offline, or have a failure that hides the result.
fn include_online_canary(sites: &[&RolloutSite<'_>], count: usize) -> usize {
    let mut near = sites.iter().take(count.saturating_add(SKIPPED_MAX));
    near.position(|site| {
        site.is_online && site.progress != SiteRolloutProgress::Held && site.inconclusive().is_none()
    })
    .map_or(count, |at| count.max(at + 1))
}

/// Identifies a disruption group: the budget's index in the spec, and the values of its `groupBy` labels.
type DisruptionGroup<'a> = (usize, Vec<&'a str>);

/// Number of additional sites that may go down in each disruption group. It is negative if a group is already below its
/// minimum.
struct DisruptionHeadroom<'a> {
    budgets: &'a [DisruptionBudget],
    groups: BTreeMap<DisruptionGroup<'a>, isize>,
}

impl<'a> DisruptionHeadroom<'a> {
    fn of(steps: &RolloutStepPlanner<'a>) -> Self {
        let budgets = &steps.spec.disruption_budgets;
        let mut counts: BTreeMap<DisruptionGroup<'a>, (usize, isize)> = BTreeMap::new();
        for site in steps.sites {
            for group in groups(budgets, site) {
                // An admitted site can go down at any moment, until it runs the target.
                let stays_up = is_up(site) && (site.is_updated() || !site.is_admitted(steps.moved));
                let (all, up) = counts.entry(group).or_default();
                *all += 1;
                *up += isize::from(stays_up);
            }
        }
        let headroom = counts.into_iter().map(|(group, (all, up))| {
            let budget = &budgets[group.0];
            let least = budget.min_available.map_or(0, |portion| portion.rounded_up(all));
            let rest =
                budget.max_unavailable.map_or(0, |portion| all.saturating_sub(portion.rounded_up(all)));
            (group, up.saturating_sub_unsigned(least.max(rest)))
        });
        Self { budgets, groups: headroom.collect() }
    }

    /// Reserves a disruption for a site if all its groups allow it, and returns whether they did.
    ///
    /// A failing site is always allowed, because the change may fix it. An offline site may still be in service, so the
    /// remaining sites must satisfy the budget without it.
    fn try_reserve(&mut self, site: &'a RolloutSite<'a>) -> bool {
        let cost = isize::from(is_up(site));
        if !site.is_failing() && groups(self.budgets, site).any(|group| self.groups[&group] < cost) {
            return false;
        }
        for group in groups(self.budgets, site) {
            self.groups.entry(group).and_modify(|headroom| *headroom -= cost);
        }
        true
    }
}

fn is_up(site: &RolloutSite<'_>) -> bool {
    site.is_online && !site.is_failing() && site.progress != SiteRolloutProgress::Updating
}

/// Returns a site's disruption groups. A budget does not cover sites that lack one of its labels.
fn groups<'a>(
    budgets: &'a [DisruptionBudget],
    site: &'a RolloutSite<'a>,
) -> impl Iterator<Item = DisruptionGroup<'a>> {
    budgets.iter().enumerate().filter_map(|(index, budget)| {
        Some((index, budget.group_by.iter().map(|key| site.subject.label(key)).collect::<Option<_>>()?))
    })
}
