//! What a node notes of each scope in a session, and who speaks next about it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use driftless_core::authority::site_tombstone::era;
use driftless_core::event::ChainId;
use driftless_core::event::version_vector::{Head, Vector};
use driftless_core::ids::EventId;
use driftless_core::name::Scope;
use driftless_core::replica::Replica;

use crate::proto::frame::ScopeTag;
use crate::proto::reason::Violation;
use crate::proto::reconciliation::summary::tag;

/// Most times in a row that a node asks for a scope again without any progress.
const FRUITLESS_RESTARTS_MAX: u32 = 8;
/// Most chains of which a session remembers that this node refused something.
const REFUSED_MAX: usize = 1_024;

/// How far a node has come with comparing one scope with its peer. A scope is at one stage at a time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    /// Neither side has to speak: this node knows of no difference that the two still have to compare.
    #[default]
    Settled,
    /// This node speaks next: the scope differs, and waits for its turn.
    Waiting,
    /// The peer speaks next: this node asked for its vector.
    Asked,
    /// The peer speaks next, unasked: it found the difference, or holds more. It knows the scope by this tag.
    Expected(ScopeTag),
    /// This node no longer wants the scope, and ignores what the peer still sends of it.
    Left,
}

impl Stage {
    /// Tells whether the scope is known to differ and the peer's vector has not come.
    pub(crate) fn is_comparing(self) -> bool {
        matches!(self, Self::Waiting | Self::Asked | Self::Expected(_))
    }
}

/// What a peer holds of a scope. Peers that hold the same share their vectors.
#[derive(Debug, Clone, Default)]
pub(crate) struct Known {
    /// The peer said that it durably holds so much.
    pub(crate) acked: Arc<Vector>,
    /// The same, with what it sent and what this node sent to it. This node does not send that again.
    pub(crate) held: Arc<Vector>,
}

/// What a node notes of one scope in a session.
#[derive(Debug, Default)]
pub(crate) struct ScopeSync {
    stage: Stage,
    /// This node announced the scope, so the peer may ask once for the rest at no cost.
    offered: bool,
    /// The peer holds so much. Without a vector here it holds what this node does, unless the two still
    /// compare.
    known: Option<Known>,
    /// The peer, a hub, knows that this node holds so much. This node announced, sent or acknowledged it.
    shown: Option<Arc<Vector>>,
    /// This node told the peer this vector in short, and the peer has not answered for the scope.
    said: Option<Arc<Vector>>,
    /// This node sent the peer this vector in full, and the peer has not answered.
    told: Option<Arc<Vector>>,
    restart: Restart,
}

/// This node's demands that the peer starts a scope again.
#[derive(Debug, Clone, Copy, Default)]
struct Restart {
    /// Events that this node held when it last demanded it.
    events: u64,
    /// How often in a row nothing came of it.
    fruitless: u32,
}

/// What a node notes of all scopes in a session. Two hubs note nothing of a scope that both held alike and that never
/// changed.
#[derive(Debug, Default)]
pub(crate) struct Scopes {
    noted: BTreeMap<Scope, ScopeSync>,
    /// The scopes that differ: by stage, and then in the order of their turns.
    differing: BTreeSet<(Stage, Scope)>,
    /// Scopes that this node demanded again. The peer has not started them yet.
    awaited: BTreeSet<Scope>,
    /// Chains of which the peer knows that this node refuses them.
    refused: BTreeSet<(Scope, ChainId)>,
}

/// Notes.
impl Scopes {
    /// Gives the notes on a scope, to add to them.
    fn note(&mut self, scope: &Scope) -> &mut ScopeSync {
        self.noted.entry(scope.clone()).or_default()
    }

    /// Lists every vector that this node keeps for the peer.
    pub(crate) fn vectors(&self) -> impl Iterator<Item = &Arc<Vector>> {
        self.noted.values().flat_map(|noted| {
            let known = noted.known.iter().flat_map(|known| [&known.acked, &known.held]);
            known.chain(&noted.shown).chain(&noted.said).chain(&noted.told)
        })
    }

    /// Lists the scopes of which this node has noted what one side knows the other to hold.
    pub(crate) fn with_vector(&self) -> impl Iterator<Item = &Scope> {
        let noted = self.noted.iter().filter(|(_, noted)| noted.known.is_some() || noted.shown.is_some());
        noted.map(|(scope, _)| scope)
    }

    pub(crate) fn len(&self) -> usize {
        self.noted.len()
    }

    /// Drops everything about a scope that one side no longer wants.
    pub(crate) fn forget(&mut self, scope: &Scope) {
        if let Some(noted) = self.noted.remove(scope) {
            self.differing.remove(&(noted.stage, scope.clone()));
        }
        self.awaited.remove(scope);
        self.refused.retain(|(refused, _)| refused != scope);
    }

    /// Takes up a scope that this node may have left before.
    pub(crate) fn take_up(&mut self, scope: &Scope) {
        if self.stage(scope) == Stage::Left {
            self.noted.remove(scope);
        }
    }

    /// Follows the end of a site: what the peer held of a scope before counts no more.
    pub(crate) fn forget_past(&mut self, scope: &Scope, replica: &Replica) {
        let Some(noted) = self.noted.get_mut(scope) else { return };
        let left = |vector: &Vector| -> Arc<Vector> {
            Arc::new(vector.iter().filter(|(chain, _)| !replica.is_past(scope, chain)).collect())
        };
        if let Some(known) = &mut noted.known {
            (known.acked, known.held) = (left(&known.acked), left(&known.held));
        }
        noted.shown = noted.shown.as_deref().map(left);
        noted.restart = Restart::default();
        self.awaited.remove(scope);
    }
}

/// Stages. Only functions here write `differing`, which has an entry for each scope that is compared.
impl Scopes {
    /// Tells at which stage a scope is.
    pub(crate) fn stage(&self, scope: &Scope) -> Stage {
        self.noted.get(scope).map(|noted| noted.stage).unwrap_or_default()
    }

    /// Moves a scope to another stage.
    pub(crate) fn turn_to(&mut self, scope: &Scope, stage: Stage) {
        let before = std::mem::replace(&mut self.note(scope).stage, stage);
        if before.is_comparing() {
            self.differing.remove(&(before, scope.clone()));
        }
        if stage.is_comparing() {
            self.differing.insert((stage, scope.clone()));
        }
    }

    /// Lists the scopes that differ.
    pub(crate) fn differing(&self) -> &BTreeSet<(Stage, Scope)> {
        &self.differing
    }

    /// Lists the scopes that differ and are at one stage, in the order of their turns.
    pub(crate) fn differing_at(&self, stage: Stage) -> impl Iterator<Item = &Scope> {
        // The fleet's scope comes before all others.
        let from = self.differing.range((stage, Scope::fleet())..);
        from.take_while(move |(at, _)| *at == stage).map(|(_, scope)| scope)
    }

    /// Tells whether the peer speaks next about some scope.
    pub(crate) fn is_owed(&self) -> bool {
        self.differing.last().is_some_and(|(stage, _)| *stage != Stage::Waiting) || !self.awaited.is_empty()
    }

    /// Gives the next scopes their turn and returns them. The caller asks the peer for their vectors, of
    /// which it owes `asked_max` at most.
    pub(crate) fn give_turns(&mut self, asked_max: usize) -> Vec<Scope> {
        let room = asked_max.saturating_sub(self.differing_at(Stage::Asked).count());
        let next: Vec<Scope> = self.differing_at(Stage::Waiting).take(room).cloned().collect();
        next.iter().for_each(|scope| self.turn_to(scope, Stage::Asked));
        next
    }

    /// Looks for a mistake of the peer, which sends its vector of a scope. If this node did not expect that,
    /// the peer may have meant expected scopes with the same tag. Theirs will not come unasked, so they wait
    /// for their turn.
    pub(crate) fn note_mistaken(&mut self, scope: &Scope) {
        let is_expected = |stage: Stage| matches!(stage, Stage::Expected(_));
        let expects_any = self.differing.last().is_some_and(|(stage, _)| is_expected(*stage));
        if !expects_any || is_expected(self.stage(scope)) {
            return;
        }
        let mistaken: Vec<Scope> = self.differing_at(Stage::Expected(tag(scope))).cloned().collect();
        mistaken.iter().for_each(|scope| self.turn_to(scope, Stage::Waiting));
    }
}

/// What this node told the peer.
impl Scopes {
    /// Notes that this node told the peer in short what it holds of a scope.
    pub(crate) fn say(&mut self, scope: &Scope, vector: Arc<Vector>) {
        self.note(scope).said = Some(vector);
    }

    /// Notes that this node sent the peer its vector of a scope and awaits an answer.
    pub(crate) fn tell(&mut self, scope: &Scope, vector: Arc<Vector>) {
        self.note(scope).told = Some(vector);
    }

    /// Gives what this node told the peer in short.
    pub(crate) fn said(&self, scope: &Scope) -> Option<&Arc<Vector>> {
        self.noted.get(scope)?.said.as_ref()
    }

    /// Expects no answer any more to what this node told in short of a scope.
    pub(crate) fn unsay(&mut self, scope: &Scope) {
        self.noted.get_mut(scope).into_iter().for_each(|noted| noted.said = None);
    }

    /// Takes the peer's vector as an answer to this node's. Returns false if this node has sent none.
    pub(crate) fn take_told(&mut self, scope: &Scope) -> bool {
        self.noted.get_mut(scope).is_some_and(|noted| noted.told.take().is_some())
    }

    /// Takes the peer's word that it holds all that this node told it. Returns what that was.
    pub(crate) fn take_answered(&mut self, scope: &Scope) -> Option<Arc<Vector>> {
        let noted = self.noted.get_mut(scope)?;
        // What was told in short was held before what a vector told, if both were sent.
        noted.said.take().or_else(|| noted.told.take())
    }

    /// Returns whether the peer has yet to answer this node's summary or vector of a scope.
    pub(crate) fn awaits_answer(&self, scope: &Scope) -> bool {
        self.noted.get(scope).is_some_and(|noted| noted.said.is_some() || noted.told.is_some())
    }

    /// Tells whether this node awaits an answer to anything that it told the peer.
    #[cfg(test)]
    pub(crate) fn is_unanswered(&self) -> bool {
        self.noted.values().any(|noted| noted.said.is_some() || noted.told.is_some())
    }

    /// Tells whether the peer may ask for the rest of a scope at no cost, and uses that up.
    pub(crate) fn take_offer(&mut self, scope: &Scope) -> bool {
        self.noted.get_mut(scope).is_some_and(|noted| std::mem::take(&mut noted.offered))
    }
}

/// What another hub knows this node to hold.
impl Scopes {
    /// Lists the scopes of which this node has noted that.
    pub(crate) fn shown(&self) -> Vec<Scope> {
        let shown = self.noted.iter().filter(|(_, noted)| noted.shown.is_some());
        shown.map(|(scope, _)| scope.clone()).collect()
    }

    /// Notes how much of a scope the hub knows this node to hold.
    pub(crate) fn show(&mut self, scope: &Scope, vector: Arc<Vector>) {
        self.note(scope).shown = Some(vector);
    }

    /// Does the same if this node has noted nothing of that before.
    pub(crate) fn show_first(&mut self, scope: &Scope, vector: &Arc<Vector>) {
        self.note(scope).shown.get_or_insert_with(|| vector.clone());
    }

    /// Gives what the hub does not know yet of `own`. The caller announces it, so the hub may ask for the rest.
    pub(crate) fn news(&mut self, scope: &Scope, own: &Arc<Vector>) -> Vector {
        let noted = self.note(scope);
        let before = noted.shown.replace(own.clone()).unwrap_or_default();
        let news: Vector = own.iter().filter(|(chain, head)| !before.covers(chain, head.seq)).collect();
        noted.offered |= !news.is_empty();
        // A hub ignores heads that do not show the era of a site that was opened again.
        if !news.is_empty() && era(scope, &news) < era(scope, own) { Vector::clone(own) } else { news }
    }

    /// Notes that the hub knows this node to hold an event.
    fn note_shown(&mut self, scope: &Scope, chain: ChainId, seq: u64) {
        if let Some(shown) = self.noted.get_mut(scope).and_then(|noted| noted.shown.as_mut()) {
            advance(shown, chain, seq);
        }
    }
}

/// What the peer holds.
impl Scopes {
    /// Tells what the peer holds of a scope, if this node has noted it.
    pub(crate) fn known_of(&self, scope: &Scope) -> Option<&Known> {
        self.noted.get(scope)?.known.as_ref()
    }

    /// Lists what the peer holds of each scope of which this node has noted it.
    pub(crate) fn all_known(&self) -> impl Iterator<Item = (&Scope, &Known)> {
        self.noted.iter().filter_map(|(scope, noted)| Some((scope, noted.known.as_ref()?)))
    }

    /// Gives what the peer holds of a scope. If the peer said nothing of it, both sides held the same when
    /// they compared. `own` is what this node has held since.
    pub(crate) fn known(&mut self, scope: &Scope, own: Option<&Arc<Vector>>) -> &mut Known {
        let equal = if self.stage(scope).is_comparing() { None } else { own };
        let equal = || equal.cloned().unwrap_or_default();
        self.note(scope).known.get_or_insert_with(|| Known { acked: equal(), held: equal() })
    }

    /// Takes the peer's word of what it durably holds of a scope. Where that is as much as `own`, the two share a
    /// vector.
    pub(crate) fn settle(&mut self, scope: &Scope, vector: Arc<Vector>, own: &Arc<Vector>) {
        self.turn_to(scope, Stage::Settled);
        let noted = self.note(scope);
        noted.said = None;
        noted.known.insert(Known { acked: vector.clone(), held: vector }).share(Some(own));
    }

    /// Notes that the peer held a scope as this node did when it had `vector`. [`Scopes::known`] assumes
    /// that anyway if this node has noted nothing of the scope since.
    pub(crate) fn equal(&mut self, scope: &Scope, vector: &Arc<Vector>) {
        let Some(noted) = self.noted.get_mut(scope) else { return };
        if let Some(known) = &mut noted.known {
            Arc::make_mut(&mut known.acked).join(vector);
            Arc::make_mut(&mut known.held).join(vector);
            known.share(Some(vector));
        }
        if let Some(shown) = &mut noted.shown {
            Arc::make_mut(shown).join(vector);
        }
    }

    /// Notes that this node sent the peer an event. It will not send it again.
    pub(crate) fn note_sent(&mut self, scope: &Scope, chain: ChainId, seq: u64) {
        advance(&mut self.known(scope, None).held, chain, seq);
        self.note_shown(scope, chain, seq);
    }

    /// Notes that the peer sent an event, which it does only with what is durable there.
    pub(crate) fn note_received(&mut self, scope: &Scope, chain: ChainId, seq: u64) {
        self.note_sent(scope, chain, seq);
        if let Some(known) = self.known_mut(scope) {
            advance(&mut known.acked, chain, seq);
        }
    }

    /// Notes that the peer durably holds some events. `own` is the vector to share if the peer holds as much.
    pub(crate) fn note_acked(&mut self, scope: &Scope, heads: &[(ChainId, u64)], own: Option<&Arc<Vector>>) {
        let Some(known) = self.known_mut(scope) else { return };
        heads.iter().for_each(|(chain, seq)| advance(&mut known.acked, *chain, *seq));
        known.share(own);
    }

    fn known_mut(&mut self, scope: &Scope) -> Option<&mut Known> {
        self.noted.get_mut(scope)?.known.as_mut()
    }

    /// Gives up the notes for what the peer holds, and the scopes that the two still compared.
    pub(crate) fn into_known(self) -> (BTreeMap<Scope, Known>, Vec<Scope>) {
        let known = self.noted.into_iter().filter_map(|(scope, noted)| Some((scope, noted.known?)));
        (known.collect(), self.differing.into_iter().map(|(_, scope)| scope).collect())
    }
}

/// Asking again, and refusals.
impl Scopes {
    /// Decides whether to ask for a scope again; `events` counts what this node holds of it.
    pub(crate) fn ask_again(&mut self, scope: &Scope, events: u64) -> Result<bool, Violation> {
        if self.awaited.contains(scope) {
            return Ok(false);
        }
        let restart = &mut self.note(scope).restart;
        let fruitless = if restart.events == events { restart.fruitless + 1 } else { 0 };
        if fruitless > FRUITLESS_RESTARTS_MAX {
            return Err(Violation::Unanswered(scope.clone()));
        }
        *restart = Restart { events, fruitless };
        self.awaited.insert(scope.clone());
        Ok(true)
    }

    /// Notes that the peer starts a scope again, as this node demanded.
    pub(crate) fn restarted(&mut self, scope: &Scope) {
        self.awaited.remove(scope);
    }

    /// Tells whether the peer's word on a scope is still to come.
    pub(crate) fn is_busy(&self, scope: &Scope) -> bool {
        self.stage(scope).is_comparing() || self.awaited.contains(scope)
    }

    /// Notes that this node refuses some chains of the peer. Returns whether the peer knew that of all of them.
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

    /// Tells whether the peer holds more of a scope than `own`, besides what this node refuses.
    pub(crate) fn has_more(&self, scope: &Scope, theirs: &Vector, own: &Vector) -> bool {
        // That a chain parts is news also where it was refused.
        let is_refused =
            |chain, head: Head| head.fork_place().is_none() && self.refused.contains(&(scope.clone(), chain));
        let is_more =
            |(chain, head): (ChainId, Head)| !own.covers(&chain, head.seq) && !is_refused(chain, head);
        theirs.missing_in(own) > 0 && (self.refused.is_empty() || theirs.iter().any(is_more))
    }
}

impl Known {
    /// Replaces vectors by equal ones that are shared.
    pub(crate) fn share(&mut self, own: Option<&Arc<Vector>>) {
        if let Some(own) = own {
            if same_places(&self.acked, own) {
                self.acked = own.clone();
            }
            if same_places(&self.held, own) {
                self.held = own.clone();
            }
        }
        if same_places(&self.acked, &self.held) {
            self.held = self.acked.clone();
        }
    }
}

/// Adds an event, and all before it in its chain, to a vector that lacks it.
fn advance(vector: &mut Arc<Vector>, chain: ChainId, seq: u64) {
    if !vector.covers(&chain, seq) {
        Arc::make_mut(vector).advance(chain, Head { seq, id: EventId::default() });
    }
}

/// Tells whether two vectors cover the same places. The ids of some heads are not known.
fn same_places(a: &Arc<Vector>, b: &Arc<Vector>) -> bool {
    Arc::ptr_eq(a, b) || (a.len() == b.len() && a.missing_in(b) == 0 && b.missing_in(a) == 0)
}

#[cfg(test)]
mod tests;
