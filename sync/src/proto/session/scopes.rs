//! Per-scope state of a session: what each side is known to store, and which side must send its version vector next.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use driftless_core::authority::site_tombstone::era;
use driftless_core::event::ChainId;
use driftless_core::event::version_vector::{ChainHead, VersionVector};
use driftless_core::ids::EventId;
use driftless_core::name::Scope;
use driftless_core::replica::Replica;

use crate::proto::frame::ScopeTag;
use crate::proto::reason::Violation;
use crate::proto::reconciliation::summary::tag;

/// Maximum number of consecutive retransmission requests for a scope that bring no new events.
const FRUITLESS_RESTARTS_MAX: u32 = 8;
/// Maximum number of refused chains that a session tracks.
const REFUSED_MAX: usize = 1_024;

/// Stage of the comparison of one scope with the peer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ComparisonStage {
    /// No known difference remains to be compared.
    #[default]
    Idle,
    /// The scope differs, and is queued until this node requests the peer's version vector.
    Waiting,
    /// This node has requested the peer's version vector.
    Requested,
    /// The peer will send its version vector unprompted, because it found the difference or has more events. It
    /// identifies the scope by this tag.
    Expected(ScopeTag),
    /// This node removed the scope from its interest, and ignores frames for it that are still in flight.
    Left,
}

impl ComparisonStage {
    /// Returns whether the scope is known to differ and the peer's version vector has not arrived.
    pub(crate) fn is_comparing(self) -> bool {
        matches!(self, Self::Waiting | Self::Requested | Self::Expected(_))
    }
}

/// The events of one scope that a peer is known to store. Peers in the same state share the allocation of their
/// vectors.
#[derive(Debug, Clone, Default)]
pub(crate) struct PeerVectors {
    /// Events that the peer has reported as durable.
    pub(crate) acked: Arc<VersionVector>,
    /// `acked` plus the events sent in either direction, none of which need to be sent again.
    pub(crate) acked_or_sent: Arc<VersionVector>,
}

/// A session's state for one scope.
#[derive(Debug, Default)]
pub(crate) struct ScopeSync {
    stage: ComparisonStage,
    /// Whether this node announced the scope, which entitles the peer to one fetch outside its log scan budget.
    offered: bool,
    /// What the peer stores. `None` means the same as this node, unless the scope is still being compared.
    known: Option<PeerVectors>,
    /// The events that the peer hub knows this node to store, because this node announced, sent or acknowledged them.
    advertised: Option<Arc<VersionVector>>,
    /// The version vector whose summary this node sent, while the peer has not responded for the scope.
    sent_summary: Option<Arc<VersionVector>>,
    /// The version vector that this node sent in full, while the peer has not responded.
    sent_vector: Option<Arc<VersionVector>>,
    restart: RestartProgress,
}

/// Tracks whether this node's requests to retransmit a scope make progress.
#[derive(Debug, Clone, Copy, Default)]
struct RestartProgress {
    /// Number of events that this node stored at its last request.
    events: u64,
    /// Number of consecutive requests that brought no new events.
    fruitless: u32,
}

/// A session's state for all scopes. Between two hubs, a scope that was equal and has not changed since has no entry.
#[derive(Debug, Default)]
pub(crate) struct SessionScopes {
    /// Boxed, because a node of the map has space for eleven entries, and most edges use three.
    states: BTreeMap<Scope, Box<ScopeSync>>,
    /// Scopes that are being compared, ordered by stage and then by priority.
    differing: BTreeSet<(ComparisonStage, Scope)>,
    /// Scopes whose retransmission this node has requested and the peer has not started yet.
    awaited: BTreeSet<Scope>,
    /// Chains that this node refuses, and has reported to the peer as refused.
    refused: BTreeSet<(Scope, ChainId)>,
}

/// Entries.
impl SessionScopes {
    /// Returns the state of a scope, creating it if necessary.
    fn entry(&mut self, scope: &Scope) -> &mut ScopeSync {
        self.states.entry(scope.clone()).or_default()
    }

    /// Lists every version vector that this node keeps for the peer.
    pub(crate) fn vectors(&self) -> impl Iterator<Item = &Arc<VersionVector>> {
        self.states.values().flat_map(|state| {
            let known = state.known.iter().flat_map(|known| [&known.acked, &known.acked_or_sent]);
            known.chain(&state.advertised).chain(&state.sent_summary).chain(&state.sent_vector)
        })
    }

    /// Lists the scopes that have a vector of what the peer stores, or of what was advertised to it.
    pub(crate) fn with_vector(&self) -> impl Iterator<Item = &Scope> {
        let state =
            self.states.iter().filter(|(_, state)| state.known.is_some() || state.advertised.is_some());
        state.map(|(scope, _)| scope)
    }

    pub(crate) fn len(&self) -> usize {
        self.states.len()
    }

    /// Drops all state of a scope that one side no longer wants.
    pub(crate) fn forget(&mut self, scope: &Scope) {
        if let Some(state) = self.states.remove(scope) {
            self.differing.remove(&(state.stage, scope.clone()));
        }
        self.awaited.remove(scope);
        self.refused.retain(|(refused, _)| refused != scope);
    }

    /// Clears the `Left` stage of a scope that this node adds to its interest again.
    pub(crate) fn rejoin(&mut self, scope: &Scope) {
        if self.stage(scope) == ComparisonStage::Left {
            self.states.remove(scope);
        }
    }

    /// Handles a site's decommissioning by removing the chains of its past era from the scope's vectors.
    pub(crate) fn forget_past(&mut self, scope: &Scope, replica: &Replica) {
        let Some(state) = self.states.get_mut(scope) else { return };
        let left = |vector: &VersionVector| -> Arc<VersionVector> {
            Arc::new(vector.iter().filter(|(chain, _)| !replica.is_past(scope, chain)).collect())
        };
        if let Some(known) = &mut state.known {
            (known.acked, known.acked_or_sent) = (left(&known.acked), left(&known.acked_or_sent));
        }
        state.advertised = state.advertised.as_deref().map(left);
        state.restart = RestartProgress::default();
        self.awaited.remove(scope);
    }
}

/// Comparison stages. These functions keep `differing` consistent, with one entry for each scope that is being
/// compared.
impl SessionScopes {
    /// Returns the comparison stage of a scope.
    pub(crate) fn stage(&self, scope: &Scope) -> ComparisonStage {
        self.states.get(scope).map(|state| state.stage).unwrap_or_default()
    }

    /// Moves a scope to another stage.
    pub(crate) fn set_stage(&mut self, scope: &Scope, stage: ComparisonStage) {
        let before = std::mem::replace(&mut self.entry(scope).stage, stage);
        if before.is_comparing() {
            self.differing.remove(&(before, scope.clone()));
        }
        if stage.is_comparing() {
            self.differing.insert((stage, scope.clone()));
        } else if self.differing.is_empty() {
            // Free the root node that an empty set keeps, because most sessions never compare again.
            self.differing = BTreeSet::new();
        }
    }

    /// Returns the scopes that are being compared, with their stages.
    pub(crate) fn differing(&self) -> &BTreeSet<(ComparisonStage, Scope)> {
        &self.differing
    }

    /// Lists the scopes that are being compared and are at `stage`, in priority order.
    pub(crate) fn differing_at(&self, stage: ComparisonStage) -> impl Iterator<Item = &Scope> {
        // The fleet scope sorts before all others.
        let from = self.differing.range((stage, Scope::fleet())..);
        from.take_while(move |(at, _)| *at == stage).map(|(_, scope)| scope)
    }

    /// Returns whether a version vector or a retransmission from the peer is outstanding for any scope.
    pub(crate) fn awaits_response(&self) -> bool {
        self.differing.last().is_some_and(|(stage, _)| *stage != ComparisonStage::Waiting)
            || !self.awaited.is_empty()
    }

    /// Moves waiting scopes to the `Requested` stage, up to a total of `asked_max` outstanding, and returns them. The
    /// caller requests their version vectors.
    pub(crate) fn start_requests(&mut self, asked_max: usize) -> Vec<Scope> {
        let free_slots = asked_max.saturating_sub(self.differing_at(ComparisonStage::Requested).count());
        let next: Vec<Scope> =
            self.differing_at(ComparisonStage::Waiting).take(free_slots).cloned().collect();
        next.iter().for_each(|scope| self.set_stage(scope, ComparisonStage::Requested));
        next
    }

    /// Handles a possible tag collision when the peer sends its version vector of `scope`.
    ///
    /// If that vector was not expected, the peer may have confused the scope with expected scopes that have the same
    /// tag. Their vectors will not come unprompted, so they are queued for a request.
    pub(crate) fn handle_tag_collision(&mut self, scope: &Scope) {
        let is_expected = |stage: ComparisonStage| matches!(stage, ComparisonStage::Expected(_));
        let expects_any = self.differing.last().is_some_and(|(stage, _)| is_expected(*stage));
        if !expects_any || is_expected(self.stage(scope)) {
            return;
        }
        let mistaken: Vec<Scope> =
            self.differing_at(ComparisonStage::Expected(tag(scope))).cloned().collect();
        mistaken.iter().for_each(|scope| self.set_stage(scope, ComparisonStage::Waiting));
    }
}

/// Summaries and version vectors that await the peer's response.
impl SessionScopes {
    /// Records that this node sent the peer a summary of `vector`.
    pub(crate) fn record_sent_summary(&mut self, scope: &Scope, vector: Arc<VersionVector>) {
        self.entry(scope).sent_summary = Some(vector);
    }

    /// Records that this node sent the peer its version vector of `scope` and awaits a response.
    pub(crate) fn record_sent_vector(&mut self, scope: &Scope, vector: Arc<VersionVector>) {
        self.entry(scope).sent_vector = Some(vector);
    }

    /// Returns the version vector whose summary was sent to the peer and awaits a response.
    pub(crate) fn sent_summary(&self, scope: &Scope) -> Option<&Arc<VersionVector>> {
        self.states.get(scope)?.sent_summary.as_ref()
    }

    /// Stops awaiting a response to the summary sent for `scope`.
    pub(crate) fn clear_sent_summary(&mut self, scope: &Scope) {
        self.states.get_mut(scope).into_iter().for_each(|state| state.sent_summary = None);
    }

    /// Treats the peer's version vector as the response to this node's. Returns false if none was outstanding.
    pub(crate) fn take_sent_vector(&mut self, scope: &Scope) -> bool {
        self.states.get_mut(scope).is_some_and(|state| state.sent_vector.take().is_some())
    }

    /// Handles the peer's report that it stores everything that this node advertised for `scope`. Returns the
    /// advertised version vector.
    pub(crate) fn take_answered(&mut self, scope: &Scope) -> Option<Arc<VersionVector>> {
        let state = self.states.get_mut(scope)?;
        // If both were sent, the summary is older than the full vector, so it is answered first.
        state.sent_summary.take().or_else(|| state.sent_vector.take())
    }

    /// Returns whether the peer has yet to answer this node's summary or vector of a scope.
    pub(crate) fn awaits_answer(&self, scope: &Scope) -> bool {
        self.states
            .get(scope)
            .is_some_and(|state| state.sent_summary.is_some() || state.sent_vector.is_some())
    }

    /// Returns whether any sent summary or version vector awaits a response.
    #[cfg(test)]
    pub(crate) fn is_unanswered(&self) -> bool {
        self.states.values().any(|state| state.sent_summary.is_some() || state.sent_vector.is_some())
    }

    /// Consumes the peer's entitlement to one free fetch of an announced scope. Returns whether it had one.
    pub(crate) fn take_offer(&mut self, scope: &Scope) -> bool {
        self.states.get_mut(scope).is_some_and(|state| std::mem::take(&mut state.offered))
    }
}

/// What a peer hub knows this node to store.
impl SessionScopes {
    /// Lists the scopes that have a version vector of what was advertised to the peer hub.
    pub(crate) fn advertised_scopes(&self) -> Vec<Scope> {
        let shown = self.states.iter().filter(|(_, state)| state.advertised.is_some());
        shown.map(|(scope, _)| scope.clone()).collect()
    }

    /// Sets the version vector that the peer hub knows this node to store.
    pub(crate) fn set_advertised(&mut self, scope: &Scope, vector: Arc<VersionVector>) {
        self.entry(scope).advertised = Some(vector);
    }

    /// Sets the version vector that the peer hub knows this node to store, unless one is already recorded.
    pub(crate) fn init_advertised(&mut self, scope: &Scope, vector: &Arc<VersionVector>) {
        self.entry(scope).advertised.get_or_insert_with(|| vector.clone());
    }

    /// Returns the heads of `own` that were not yet advertised to the peer hub, and marks them as advertised. The
    /// caller announces them, which entitles the hub to a fetch.
    pub(crate) fn take_unadvertised(&mut self, scope: &Scope, own: &Arc<VersionVector>) -> VersionVector {
        let state = self.entry(scope);
        let before = state.advertised.replace(own.clone()).unwrap_or_default();
        let delta: VersionVector =
            own.iter().filter(|(chain, head)| !before.covers(chain, head.seq)).collect();
        state.offered |= !delta.is_empty();
        // A hub ignores heads that do not show the current era of a recreated site, so send the whole vector in that
        // case.
        if !delta.is_empty() && era(scope, &delta) < era(scope, own) {
            VersionVector::clone(own)
        } else {
            delta
        }
    }

    /// Records that the peer hub knows this node to store an event.
    fn record_advertised(&mut self, scope: &Scope, chain: ChainId, seq: u64) {
        if let Some(shown) = self.states.get_mut(scope).and_then(|state| state.advertised.as_mut()) {
            advance(shown, chain, seq);
        }
    }
}

/// What the peer stores.
impl SessionScopes {
    /// Returns what the peer is known to store of `scope`, if that was recorded.
    pub(crate) fn known_of(&self, scope: &Scope) -> Option<&PeerVectors> {
        self.states.get(scope)?.known.as_ref()
    }

    /// Lists every scope for which the peer's version vectors are recorded.
    pub(crate) fn all_known(&self) -> impl Iterator<Item = (&Scope, &PeerVectors)> {
        self.states.iter().filter_map(|(scope, state)| Some((scope, state.known.as_ref()?)))
    }

    /// Returns the peer's version vectors of `scope`, creating them if necessary. Without a record the scope was equal
    /// when compared, so they start as `own`, this node's vector at that time. They start empty while the scope is
    /// still being compared.
    pub(crate) fn known(&mut self, scope: &Scope, own: Option<&Arc<VersionVector>>) -> &mut PeerVectors {
        let equal = if self.stage(scope).is_comparing() { None } else { own };
        let equal = || equal.cloned().unwrap_or_default();
        self.entry(scope).known.get_or_insert_with(|| PeerVectors { acked: equal(), acked_or_sent: equal() })
    }

    /// Records the peer's reported durable version vector, which completes the scope's comparison. If it equals `own`,
    /// the allocation is shared.
    pub(crate) fn record_peer_vector(
        &mut self,
        scope: &Scope,
        vector: Arc<VersionVector>,
        own: &Arc<VersionVector>,
    ) {
        self.set_stage(scope, ComparisonStage::Idle);
        let state = self.entry(scope);
        state.sent_summary = None;
        state.known.insert(PeerVectors { acked: vector.clone(), acked_or_sent: vector }).share(Some(own));
    }

    /// Records that the peer's state of `scope` was equal to `vector`, an earlier state of this node.
    /// [`SessionScopes::known`] assumes that anyway if the scope has no entry.
    pub(crate) fn record_equal(&mut self, scope: &Scope, vector: &Arc<VersionVector>) {
        let Some(state) = self.states.get_mut(scope) else { return };
        if let Some(known) = &mut state.known {
            Arc::make_mut(&mut known.acked).join(vector);
            Arc::make_mut(&mut known.acked_or_sent).join(vector);
            known.share(Some(vector));
        }
        if let Some(shown) = &mut state.advertised {
            Arc::make_mut(shown).join(vector);
        }
    }

    /// Records that an event was sent to the peer, so that it is not sent again.
    pub(crate) fn record_sent(&mut self, scope: &Scope, chain: ChainId, seq: u64) {
        advance(&mut self.known(scope, None).acked_or_sent, chain, seq);
        self.record_advertised(scope, chain, seq);
    }

    /// Records an event received from the peer, which only sends durable events.
    pub(crate) fn record_received(&mut self, scope: &Scope, chain: ChainId, seq: u64) {
        self.record_sent(scope, chain, seq);
        if let Some(known) = self.known_mut(scope) {
            advance(&mut known.acked, chain, seq);
        }
    }

    /// Records that the peer has acknowledged these chain heads. If it has reached `own`, the allocation is shared.
    pub(crate) fn record_acked(
        &mut self,
        scope: &Scope,
        heads: &[(ChainId, u64)],
        own: Option<&Arc<VersionVector>>,
    ) {
        let Some(known) = self.known_mut(scope) else { return };
        heads.iter().for_each(|(chain, seq)| advance(&mut known.acked, *chain, *seq));
        known.share(own);
    }

    fn known_mut(&mut self, scope: &Scope) -> Option<&mut PeerVectors> {
        self.states.get_mut(scope)?.known.as_mut()
    }

    /// Consumes the state, and returns the peer's version vectors and the scopes that were still being compared.
    pub(crate) fn into_known(self) -> (BTreeMap<Scope, PeerVectors>, Vec<Scope>) {
        let known = self.states.into_iter().filter_map(|(scope, state)| Some((scope, state.known?)));
        (known.collect(), self.differing.into_iter().map(|(_, scope)| scope).collect())
    }
}

/// Retransmission requests and refused chains.
impl SessionScopes {
    /// Records a request to retransmit `scope`, of which this node stores `events` events. Returns false if one is
    /// already outstanding, and a violation after too many without progress.
    pub(crate) fn request_restart(&mut self, scope: &Scope, events: u64) -> Result<bool, Violation> {
        if self.awaited.contains(scope) {
            return Ok(false);
        }
        let restart = &mut self.entry(scope).restart;
        let fruitless = if restart.events == events { restart.fruitless + 1 } else { 0 };
        if fruitless > FRUITLESS_RESTARTS_MAX {
            return Err(Violation::Unanswered(scope.clone()));
        }
        *restart = RestartProgress { events, fruitless };
        self.awaited.insert(scope.clone());
        Ok(true)
    }

    /// Records that the peer has started the requested retransmission of a scope.
    pub(crate) fn restarted(&mut self, scope: &Scope) {
        self.awaited.remove(scope);
    }

    /// Returns whether the peer's version vector or retransmission of `scope` is still to come.
    pub(crate) fn is_busy(&self, scope: &Scope) -> bool {
        self.stage(scope).is_comparing() || self.awaited.contains(scope)
    }

    /// Records that this node refuses these chains. Returns whether all of them were already recorded, and so known to
    /// the peer.
    pub(crate) fn refuse(&mut self, chains: &BTreeSet<(Scope, ChainId)>) -> bool {
        let is_known = chains.is_subset(&self.refused);
        if !is_known && self.refused.len() < REFUSED_MAX {
            self.refused.extend(chains.iter().cloned());
        }
        is_known
    }

    /// Returns whether this node has refused events of a chain in this session.
    pub(crate) fn is_refused(&self, scope: &Scope, chain: ChainId) -> bool {
        !self.refused.is_empty() && self.refused.contains(&(scope.clone(), chain))
    }

    /// Returns whether the peer's vector `theirs` has events that `own` lacks, ignoring refused chains.
    pub(crate) fn has_more(&self, scope: &Scope, theirs: &VersionVector, own: &VersionVector) -> bool {
        // A fork is new information even in a refused chain.
        let is_refused = |chain, head: ChainHead| {
            head.fork_place().is_none() && self.refused.contains(&(scope.clone(), chain))
        };
        let is_more =
            |(chain, head): (ChainId, ChainHead)| !own.covers(&chain, head.seq) && !is_refused(chain, head);
        theirs.missing_in(own) > 0 && (self.refused.is_empty() || theirs.iter().any(is_more))
    }
}

impl PeerVectors {
    /// Deduplicates memory by replacing vectors with equal shared ones.
    pub(crate) fn share(&mut self, own: Option<&Arc<VersionVector>>) {
        if let Some(own) = own {
            if same_sequence_numbers(&self.acked, own) {
                self.acked = own.clone();
            }
            if same_sequence_numbers(&self.acked_or_sent, own) {
                self.acked_or_sent = own.clone();
            }
        }
        if same_sequence_numbers(&self.acked, &self.acked_or_sent) {
            self.acked_or_sent = self.acked.clone();
        }
    }
}

/// Extends `vector` to include sequence number `seq` of `chain`, unless it already does.
fn advance(vector: &mut Arc<VersionVector>, chain: ChainId, seq: u64) {
    if !vector.covers(&chain, seq) {
        Arc::make_mut(vector).advance(chain, ChainHead { seq, id: EventId::default() });
    }
}

/// Returns whether two vectors have the same sequence numbers. Event ids are ignored, because some are unknown.
fn same_sequence_numbers(a: &Arc<VersionVector>, b: &Arc<VersionVector>) -> bool {
    Arc::ptr_eq(a, b) || (a.len() == b.len() && a.missing_in(b) == 0 && b.missing_in(a) == 0)
}

#[cfg(test)]
mod tests;
