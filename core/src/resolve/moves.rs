//! Rollout admission: which revision of a profile or version of an app a site runs during a rollout.
//!
//! A *slot* is what one rollout changes: the revision of a profile, or one channel of an app. Its *base* value is in
//! the spec, unless the status overrides it. The profile or app also stores the rollout's progress, so deleting a
//! `Rollout` changes nothing at any site:
//!
//! | field | content |
//! | --- | --- |
//! | `status.moves.<rollout>.<hub>` | a list of [`RolloutMove`]s, as one register of the hub that wrote last |
//! | `status.since.<slot>` | the lowest [`RolloutMove::number`] that is still in effect |
//! | `status.base.<slot>` | the last revision or version that was released to all sites |
//! | `status.staged.<slot>.<target>` | the hub at which an operator wrote a target without releasing it to all sites |
//! | `status.released.<slot>.<revision>` | a revision that an operator gave to all sites at once, with the number of the next rollout |
//!
//! `status.base` is the base if the spec has a strategy in `spec.rollout`, so the spec can always state the newest
//! intent. It is also the base of an unpinned slot that has a staged target. Removing a pin or a strategy removes the
//! staged targets that its hub knows, so this happens only if another hub staged one concurrently. The merge then
//! releases nothing that the operator had not seen.
//!
//! Likewise, a write under a pin or a strategy removes the released revisions that its hub knows. One that remains is a
//! concurrent hotfix. It replaces `status.base` and the base from which rollouts start, unless one has already finished.
//!
//! A hub writes its own register and removes the others that it has seen. Concurrent writes therefore coexist, and
//! readers join them. Nodes without rollout support thus still build identical documents.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::SiteAttributes;
use crate::schema::Selector;

#[doc(hidden)]
pub use crate::compat::resolve_moves::*;

/// Name of a profile's only slot, its revision.
pub const REVISION_SLOT: &str = "revision";

/// The state of a rollout. Of two concurrent states, the later variant wins.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RolloutMoveState {
    /// Sites in the reached waves activate the target.
    #[default]
    Run,
    /// Sites keep what they run until an operator resumes the rollout.
    Pause,
    /// Sites keep what they run, and the rollout is over.
    Abort,
    /// Sites return to what they ran before.
    Undo,
}

/// The progress of one rollout, as stored in the status of the profile or app that it changes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RolloutMove {
    /// Name of the `Rollout`.
    #[serde(skip)]
    pub rollout: String,
    /// The hubs whose concurrent writes were joined into this record.
    #[serde(skip)]
    pub hubs: BTreeSet<String>,
    /// Unique id, which distinguishes rollouts of the same name. Sites report it when they activate the target.
    pub id: String,
    /// Ordinal within the document, greater than that of every earlier rollout.
    pub number: u32,
    /// What the rollout changes: [`REVISION_SLOT`], or the name of a channel.
    pub slot: String,
    /// The base revision or version when the rollout started.
    pub from: String,
    /// The target revision or version.
    pub to: String,
    /// Whether the rollout is running, paused, aborted or undone.
    pub state: RolloutMoveState,
    /// Generation of the `Rollout` that set the state. An older generation must not change it.
    pub generation: u64,
    /// Number of times the coordinator has admitted further sites.
    pub steps: u32,
    /// Selector for the sites that the rollout may affect. `None` selects all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selector: Option<Value>,
    /// The waves that the rollout has reached so far.
    pub waves: Vec<ReachedWave>,
    /// The current and the next wave, each with its final threshold. Their sites prefetch the target's content.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ahead: Vec<ReachedWave>,
    /// Sites that rank below a wave's threshold but wait for a disruption budget.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub held_back: BTreeSet<String>,
    /// Time within which an edge must reach a hub and pass its check after the change, or else revert it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confirm_within_ms: Option<u64>,
    /// Whether the rollout is undone, and its sites skip the targets of aborted rollouts that they ran before it. Nodes
    /// before 0.3.0 neither write nor read this, and return to such a target.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub returns_to_base: bool,
}

/// A wave that a rollout has reached, and how far it has admitted its sites.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReachedWave {
    /// Selector for the sites of the wave. `None` selects all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selector: Option<Value>,
    /// The wave admits sites whose [`SiteRank`] is below this.
    pub threshold: SiteRank,
    /// Whether the wave has reached its final threshold.
    pub is_whole: bool,
}

/// A site's position in the admission order of all rollouts. Serialised as a hex string, because JSON parsers round
/// large numbers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct SiteRank(pub u64);

/// The rollout records of one profile or app, newest first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RolloutMoves {
    all: Vec<RolloutMove>,
    since: BTreeMap<String, u32>,
    /// The stored base of each slot.
    written: BTreeMap<String, String>,
    /// The slots whose base is stored in the status rather than in the spec.
    in_status: BTreeSet<String>,
}

impl RolloutMoves {
    /// Parses the status of a `Profile` or an `App`, joining concurrent writes. Skips invalid registers.
    pub fn of(resource: &Value) -> Self {
        let mut all: Vec<RolloutMove> = vec![];
        for (rollout, hubs) in entries(&resource["status"]["moves"]) {
            for (hub, register) in entries(hubs) {
                for read in Vec::<RolloutMove>::deserialize(register).unwrap_or_default() {
                    let read = RolloutMove { rollout: rollout.clone(), hubs: [hub.clone()].into(), ..read };
                    match all.iter_mut().find(|known| known.id == read.id) {
                        Some(known) => known.join(read),
                        None => all.push(read),
                    }
                }
            }
        }
        all.sort_by(|a, b| (b.number, &b.id).cmp(&(a.number, &a.id)));
        let since = resource["status"]
            .get("since")
            .and_then(|since| BTreeMap::deserialize(since).ok())
            .unwrap_or_default();
        let spec = &resource["spec"];
        let channels = entries(&spec["channels"]).map(|(channel, version)| (channel.as_str(), version));
        let slots = channels.chain([(REVISION_SLOT, &spec[REVISION_SLOT])]);
        let written = slots.filter_map(|(slot, base)| Some((slot.to_owned(), base.as_str()?.to_owned())));
        let mut moves = Self { all, since, written: written.collect(), in_status: BTreeSet::new() };
        for (slot, base) in entries(&resource["status"]["base"]) {
            let is_revision = slot == REVISION_SLOT;
            let is_pinned = is_revision && !moves.written(slot).is_empty();
            let is_staged = entries(&resource["status"]["staged"][slot]).next().is_some();
            let applies = spec["rollout"].is_object() || (is_staged && !is_pinned);
            if let Some(base) =
                base.as_str().filter(|_| applies && (is_revision || moves.written.contains_key(slot)))
            {
                moves.written.insert(slot.clone(), base.to_owned());
                moves.in_status.insert(slot.clone());
            }
        }
        let is_current = |number: &Value| {
            number.as_u64() > Some(moves.since.get(REVISION_SLOT).map_or(0, |since| (*since).into()))
        };
        let released =
            entries(&resource["status"]["released"][REVISION_SLOT]).filter(|(_, number)| is_current(number));
        let is_rollout_base = spec["rollout"].is_object()
            || moves.in_status.contains(REVISION_SLOT)
            || moves
                .counting()
                .any(|found| found.slot == REVISION_SLOT && found.from == moves.written(REVISION_SLOT));
        if let Some((hotfix, _)) = released.last().filter(|_| is_rollout_base) {
            moves.written.insert(REVISION_SLOT.to_owned(), hotfix.clone());
            moves.in_status.insert(REVISION_SLOT.to_owned());
        }
        moves
    }

    /// Returns the rollout whose target a site runs in a slot, or `None` if the site runs the [base](Self::base).
    ///
    /// `taken_up` maps the ids of the rollouts that the site reports as activated to their activation order.
    pub fn admitting(
        &self,
        slot: &str,
        site: &SiteAttributes<'_>,
        taken_up: &BTreeMap<String, u64>,
    ) -> Option<&RolloutMove> {
        let returns = self.counting().filter(|found| found.slot == slot && found.returns_to_base);
        let returned_at = returns.filter_map(|found| taken_up.get(&found.id)).max();
        let is_left = |found: &RolloutMove| match found.state {
            RolloutMoveState::Undo => true,
            RolloutMoveState::Abort => taken_up.get(&found.id) < returned_at,
            RolloutMoveState::Run | RolloutMoveState::Pause => false,
        };
        let candidates = self.counting().filter(|found| found.slot == slot && !is_left(found));
        let placed = candidates.filter_map(|found| {
            let is_next = || (self.admits(found) && found.reaches(site)).then_some(u64::MAX);
            Some((taken_up.get(&found.id).copied().or_else(is_next)?, found))
        });
        placed.max_by_key(|(place, _)| *place).map(|(_, found)| found)
    }

    /// Returns the revision or version for sites that no rollout has admitted. An undo wins over the concurrent
    /// completion of its rollout.
    pub fn base(&self, slot: &str) -> &str {
        let written = self.written(slot);
        let is_undone = |found: &&RolloutMove| {
            found.slot == slot && found.state == RolloutMoveState::Undo && found.to == written
        };
        self.counting().find(is_undone).map_or(written, |undone| &undone.from)
    }

    /// Returns the slots whose base is stored in the status rather than in the spec.
    pub fn slots_in_status(&self) -> impl Iterator<Item = &str> {
        self.in_status.iter().map(String::as_str)
    }

    /// Returns a slot's stored base, or an empty string. Unlike [`Self::base`], it ignores a concurrent undo.
    pub fn written(&self, slot: &str) -> &str {
        self.written.get(slot).map_or("", String::as_str)
    }

    /// Returns all rollout records, including those superseded by a completed rollout.
    pub fn all(&self) -> &[RolloutMove] {
        &self.all
    }

    /// Returns the rollouts that can still determine what a site runs: those neither superseded nor completed.
    pub fn counting(&self) -> impl Iterator<Item = &RolloutMove> {
        self.all.iter().filter(|found| {
            let has_arrived = found.from != found.to && found.to == self.written(&found.slot);
            let is_outdated = self.since.get(&found.slot).is_some_and(|since| found.number < *since);
            !is_outdated && (found.state == RolloutMoveState::Undo || !has_arrived)
        })
    }

    /// Returns the running and paused rollouts of a slot.
    pub fn under_way(&self, slot: &str) -> impl Iterator<Item = &RolloutMove> {
        self.counting().filter(move |found| found.slot == slot && found.state <= RolloutMoveState::Pause)
    }

    /// Returns another running or paused rollout of the same slot. While there is one, neither admits further sites.
    pub fn rival(&self, of: &RolloutMove) -> Option<&RolloutMove> {
        self.under_way(&of.slot).find(|other| other.id != of.id)
    }

    /// Returns the ordinal for a new rollout.
    pub fn next_number(&self) -> u32 {
        let numbers = self.all.iter().map(|found| found.number).chain(self.since.values().copied());
        numbers.max().unwrap_or(0).saturating_add(1)
    }

    /// Extends a merge patch of the profile or app, so that it replaces these records with `all` in the registers of
    /// `hub`. Registers of unchanged rollouts are not rewritten.
    ///
    /// # Panics
    /// If the patch or its `status` is neither an object nor null.
    pub fn replace_in_patch(&self, patch: &mut Value, all: &[RolloutMove], hub: &str) {
        if all.is_empty() {
            patch["status"]["moves"] = Value::Null;
            return;
        }
        for name in self.all.iter().chain(all).map(|found| &found.rollout) {
            let [before, after] = [self.all(), all]
                .map(|all| all.iter().filter(|found| found.rollout == *name).collect::<Vec<_>>());
            if before == after {
                continue;
            }
            let registers = &mut patch["status"]["moves"][name];
            if !after.is_empty() {
                before.iter().flat_map(|found| &found.hubs).for_each(|seen| registers[seen] = Value::Null);
                registers[hub] = json!(after);
            }
        }
    }

    /// Returns whether a rollout may admit further sites.
    fn admits(&self, found: &RolloutMove) -> bool {
        found.state == RolloutMoveState::Run
            && found.from == self.base(&found.slot)
            && self.rival(found).is_none()
    }
}

impl RolloutMove {
    /// Returns whether a site is in a reached wave and below its threshold, whatever the state is.
    pub fn reaches(&self, site: &SiteAttributes<'_>) -> bool {
        self.includes(&self.waves, site) && !self.held_back.contains(site.name())
    }

    /// Returns whether the rollout is running or paused, and includes the site in a reached, the current or the next
    /// wave.
    pub fn nears(&self, site: &SiteAttributes<'_>) -> bool {
        self.state <= RolloutMoveState::Pause
            && (self.includes(&self.waves, site) || self.includes(&self.ahead, site))
    }

    /// Extends a merge patch of the profile or app, so that earlier rollouts of this slot are no longer in effect.
    ///
    /// # Panics
    /// If the patch or its `status` is neither an object nor null.
    pub fn supersede_earlier_in_patch(&self, patch: &mut Value) {
        patch["status"]["since"][&self.slot] = json!(self.number);
    }

    fn includes(&self, waves: &[ReachedWave], site: &SiteAttributes<'_>) -> bool {
        let rank = SiteRank::of(site.name());
        waves.iter().any(|wave| rank < wave.threshold && selects(wave.selector.as_ref(), site))
            && selects(self.selector.as_ref(), site)
    }

    /// Joins a concurrent write. The result admits only sites that both admit.
    fn join(&mut self, other: Self) {
        self.state = self.state.max(other.state);
        self.number = self.number.max(other.number);
        self.generation = self.generation.max(other.generation);
        self.steps = self.steps.max(other.steps);
        self.returns_to_base |= other.returns_to_base;
        self.hubs.extend(other.hubs);
        self.held_back.extend(other.held_back);
        let is_alike = |(own, theirs): &(&ReachedWave, &ReachedWave)| own.selector == theirs.selector;
        let shared = self.waves.iter().zip(&other.waves).take_while(is_alike).count();
        self.waves.truncate(shared);
        for (own, theirs) in self.waves.iter_mut().zip(other.waves) {
            own.threshold = own.threshold.min(theirs.threshold);
            own.is_whole &= theirs.is_whole;
        }
    }
}

impl SiteRank {
    /// The threshold that admits every site.
    pub const ALL: Self = Self(u64::MAX);

    /// Returns the first 64 bits of the BLAKE3 hash of a site's name.
    pub fn of(site: &str) -> Self {
        let [a, b, c, d, e, f, g, h, ..] = *blake3::hash(site.as_bytes()).as_bytes();
        Self(u64::from_be_bytes([a, b, c, d, e, f, g, h]).min(u64::MAX - 1))
    }
}

impl From<SiteRank> for String {
    fn from(rank: SiteRank) -> Self {
        format!("{:016x}", rank.0)
    }
}

impl TryFrom<String> for SiteRank {
    type Error = std::num::ParseIntError;

    fn try_from(hex: String) -> Result<Self, Self::Error> {
        u64::from_str_radix(&hex, 16).map(Self)
    }
}

/// Returns whether a selector matches a site. `None` matches all sites, and an invalid selector matches none.
pub fn selects(selector: Option<&Value>, site: &SiteAttributes<'_>) -> bool {
    selector.is_none_or(|selector| Selector::read(selector, "").is_ok_and(|selector| site.matches(&selector)))
}

fn entries(map: &Value) -> impl Iterator<Item = (&String, &Value)> {
    map.as_object().into_iter().flatten()
}
