//! Set reconciliation between two hubs: finds the differing scopes among tens of thousands.
//!
//! The dialler sends the first few cells of its rateless IBLT of scope digests. The acceptor subtracts its own IBLT and
//! decodes the difference, or requests more cells. Where the dialler is strictly behind, the acceptor sends the missing
//! events. It returns its digests of the other scopes, so that the dialler can do the same. The two exchange version
//! vectors for scopes that both changed: see [`super::fast_forward`].
//!
//! Both keep committing meanwhile, so the two IBLTs are snapshots of different moments. Each side pushes whatever it
//! commits after its own snapshot, so nothing that reconciliation misses is lost.
//!
//! The acceptor falls back to listing its scopes page by page if the whole IBLT is too small. It also does so if the
//! root digests differ but the IBLTs do not, since truncated hashes can collide. The dialler then computes the
//! difference.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use driftless_core::event::version_vector::VersionVector;
use driftless_core::name::Scope;
use driftless_core::replica::Replica;

use super::ScopeExchange;
use super::holdings::scope_digest;
use crate::proto::frame::{Cells, Frame, IBLT_CELLS, ScopeDifferences, ScopeSummary, ScopeTag, ShortDigest};
use crate::proto::interest::{Class, Interest};
use crate::proto::output::Output;
use crate::proto::reason::{EngineInputError, Violation};
use crate::proto::reconciliation::iblt::{Cell, IbltItem, SetDifference, difference_knowing, estimate};
use crate::proto::reconciliation::summary::{first_bytes, item, tag, tag_of};
use crate::proto::session::PeerSession;
use crate::proto::session::reconciliation::ReconciliationStage;
use crate::proto::session::scopes::ComparisonStage;
use crate::proto::this_node::ThisNode;

/// Number of IBLT cells in the first message: enough to decode one differing scope, and usually two.
const CELLS_FIRST: usize = 8;
/// Number of scopes per page of the fallback listing.
const PAGE_SCOPES: usize = 1_024;

/// IBLT exchange.
impl ScopeExchange {
    /// Starts set reconciliation as the dialler after the root digests differed: sends the first IBLT cells.
    pub(super) fn start_reconciliation(
        &mut self,
        session: &mut PeerSession,
        replica: &Replica,
        out: &mut Vec<Output>,
    ) -> Result<(), EngineInputError> {
        session.reconciliation =
            Some(ReconciliationStage::CellsSent { sketch: self.holdings.iblt(replica), sent: 0 });
        let root = self.holdings.root(replica);
        send_cells(session, CELLS_FIRST, Some(root), out)
    }

    /// Handles IBLT cells from the dialler: decodes the difference, requests more cells, or falls back to listing
    /// scopes.
    pub(crate) fn handle_cells(
        &mut self,
        session: &mut PeerSession,
        more: Cells,
        node: &ThisNode,
        replica: &Replica,
        out: &mut Vec<Output>,
    ) -> Result<(), EngineInputError> {
        let (root, cells) = collect(session, more, node)?;
        let ours = self.holdings.iblt(replica);
        let same_root = root == self.holdings.root(replica);
        match difference_of(ours.cells(), &cells, replica) {
            Some(found) if same_root || !found.is_empty() => {
                self.handle_difference(session, found, node, replica, out)
            }
            Some(_) => {
                self.send_page(session, None, replica, out);
                Ok(())
            }
            None => {
                let differences = estimate(ours.cells(), &cells);
                let wanted = cells_wanted(cells.len(), differences);
                if cells.len() == IBLT_CELLS || wanted > IBLT_CELLS + IBLT_CELLS / 4 {
                    self.send_page(session, None, replica, out);
                    return Ok(());
                }
                let asked = wanted.min(IBLT_CELLS);
                session.reconciliation = Some(ReconciliationStage::Collecting { root, cells, asked });
                session.send(&Frame::More { cells: asked }, Class::Control, out);
                Ok(())
            }
        }
    }

    /// Reports the decoded difference to the dialler, and queues the events that it is known to lack.
    fn handle_difference(
        &mut self,
        session: &mut PeerSession,
        difference: SetDifference,
        node: &ThisNode,
        replica: &Replica,
        out: &mut Vec<Output>,
    ) -> Result<(), EngineInputError> {
        let mut theirs: BTreeMap<ScopeTag, Vec<IbltItem>> = BTreeMap::new();
        difference.theirs.iter().for_each(|item| theirs.entry(tag_of(item)).or_default().push(*item));
        let ours = difference.ours.iter().map(tag_of);
        let held = scopes_by_tag(replica.scopes(), &ours.chain(theirs.keys().copied()).collect());
        let items: BTreeSet<_> = difference.ours.into_iter().collect();
        let mut only_here = vec![];
        for (_, scopes) in held.iter().filter(|(tag, _)| !theirs.contains_key(*tag)) {
            let differs = |scope: &&Scope| items.contains(&item(scope, &replica.digest(scope)));
            only_here.extend(scopes.iter().filter(differs).cloned());
        }
        let named = theirs.keys().filter_map(|tag| held.get(tag)).flatten();
        let differing: BTreeSet<&Scope> = named.chain(&only_here).collect();
        self.note_equal(session, |scope| !differing.contains(scope), replica);
        let mut found = ScopeDifferences::default();
        for (tag, described) in theirs {
            match (held.get(&tag).map(Vec::as_slice), &described[..]) {
                (None, _) => found.lacking.push(tag),
                // Omitted from the result, so the peer assumes that this node has all its events. It gets the rest.
                (Some([scope]), [item]) if self.try_fast_forward_item(session, scope, item, replica)? => {
                    session.record_covered(scope, node);
                    session.queue.hold_back(scope);
                }
                (Some([scope]), [_]) => {
                    found.items.push(item(scope, &replica.digest(scope)));
                    session.scopes.record_sent_summary(scope, self.holdings.vector(scope, replica));
                    session.scopes.set_stage(scope, ComparisonStage::Expected(tag));
                }
                // Several scopes share this tag, so compare all of them by version vector.
                (Some(scopes), _) => {
                    found.differing.push(tag);
                    scopes.iter().for_each(|scope| session.scopes.set_stage(scope, ComparisonStage::Waiting));
                }
            }
        }
        session.reconciliation = None;
        session.send(&Frame::Found(found), Class::Control, out);
        for scope in only_here {
            self.send_whole(session, &scope, node, replica)?;
        }
        self.request_vectors(session, replica, out);
        Ok(())
    }

    /// Queues all events of a scope that the peer lacks entirely. If a third hub delivers them first, the peer still
    /// learns that this node has them.
    fn send_whole(
        &mut self,
        session: &mut PeerSession,
        scope: &Scope,
        node: &ThisNode,
        replica: &Replica,
    ) -> Result<(), EngineInputError> {
        self.catch_up(session, scope, VersionVector::default(), replica)?;
        session.record_covered(scope, node);
        Ok(())
    }

    /// Marks the scopes that satisfy `is_equal` as in sync. Only those with a version vector in the session need
    /// updating.
    fn note_equal(
        &mut self,
        session: &mut PeerSession,
        is_equal: impl Fn(&Scope) -> bool,
        replica: &Replica,
    ) {
        for (scope, own) in self.holdings.tracked_by(session, is_equal, replica) {
            session.scopes.record_equal(&scope, &own);
        }
    }
}

/// Reconciliation results, and the fallback listing.
impl ScopeExchange {
    /// Handles the difference that the peer computed from this node's IBLT cells or page of scopes.
    pub(crate) fn handle_result(
        &mut self,
        session: &mut PeerSession,
        found: ScopeDifferences,
        node: &ThisNode,
        replica: &Replica,
        out: &mut Vec<Output>,
    ) -> Result<(), EngineInputError> {
        let (after, through, offered, listing) = match session.reconciliation.take() {
            Some(ReconciliationStage::CellsSent { .. }) => (None, None, BTreeMap::new(), false),
            Some(ReconciliationStage::Listing { after, through, offered }) => (after, through, offered, true),
            Some(ReconciliationStage::Collecting { .. } | ReconciliationStage::Reading { .. }) | None => {
                return Err(Violation::Turn("a result").into());
            }
        };
        let described = replica.scopes_after(after.as_ref());
        let described = described.take_while(|scope| through.as_ref().is_none_or(|last| *scope <= last));
        let ScopeDifferences { differing, lacking, items } = found;
        let tags = differing.iter().chain(&lacking).copied().chain(items.iter().map(tag_of));
        let held = scopes_by_tag(described, &tags.collect());
        let named: BTreeSet<&Scope> = held.values().flatten().collect();
        for (scope, vector) in offered.iter().filter(|(scope, _)| !named.contains(scope)) {
            session.scopes.record_equal(scope, vector);
        }
        if !listing {
            // The peer knows the state at the time of the IBLT snapshot, so announce again what changed since.
            for scope in session.scopes.advertised_scopes() {
                session.announce_beyond(scope, Arc::default(), node);
            }
        }
        // For a page, the peer has already sent its version vectors.
        for tag in if listing { vec![] } else { differing } {
            match held.get(&tag).map(Vec::as_slice) {
                // The peer will send its version vector.
                Some([scope]) => session.scopes.set_stage(scope, ComparisonStage::Expected(tag)),
                // Several scopes share this tag, so compare all of them by version vector.
                Some(scopes) => {
                    scopes.iter().for_each(|scope| session.scopes.set_stage(scope, ComparisonStage::Waiting))
                }
                None => {}
            }
        }
        for scope in lacking.iter().filter_map(|tag| held.get(tag)).flatten() {
            self.send_whole(session, scope, node, replica)?;
        }
        for item in items {
            let scopes = held.get(&tag_of(&item)).map_or(&[][..], Vec::as_slice);
            if let [scope] = scopes
                && self.try_fast_forward_item(session, scope, &item, replica)?
            {
                session.queue_covered(scope, node);
                continue;
            }
            scopes.iter().for_each(|scope| session.scopes.set_stage(scope, ComparisonStage::Waiting));
        }
        if listing && let Some(through) = through {
            self.send_page(session, Some(through), replica, out);
        }
        self.request_vectors(session, replica, out);
        Ok(())
    }

    /// Sends the page of scope digests that follows the scope `after`.
    fn send_page(
        &mut self,
        session: &mut PeerSession,
        after: Option<Scope>,
        replica: &Replica,
        out: &mut Vec<Output>,
    ) {
        let mut rest = replica.scopes_after(after.as_ref());
        let scopes: Vec<(Scope, ScopeSummary)> = rest
            .by_ref()
            .filter(|scope| session.supports_scope(scope))
            .take(PAGE_SCOPES)
            .map(|scope| (scope.clone(), scope_digest(scope, &replica.vector(scope), replica)))
            .collect();
        let last = rest.next().is_none();
        let through = if last { None } else { scopes.last().map(|(scope, _)| scope.clone()) };
        let on_page = |scope: &Scope| {
            after.as_ref().is_none_or(|after| after < scope)
                && through.as_ref().is_none_or(|last| scope <= last)
        };
        let offered = self.holdings.tracked_by(session, on_page, replica);
        session.reconciliation = Some(ReconciliationStage::Listing { after, through, offered });
        session.send(&Frame::Page { scopes, last }, Class::Control, out);
    }

    /// Compares a page of the acceptor's scope digests with this node's scopes in the same range.
    pub(crate) fn handle_page(
        &mut self,
        session: &mut PeerSession,
        (scopes, last): (Vec<(Scope, ScopeSummary)>, bool),
        node: &ThisNode,
        replica: &Replica,
        out: &mut Vec<Output>,
    ) -> Result<(), EngineInputError> {
        let after = match session.reconciliation.take() {
            Some(ReconciliationStage::CellsSent { .. }) => None,
            Some(ReconciliationStage::Reading { through, last: false, found: None }) => through,
            Some(
                ReconciliationStage::Listing { .. }
                | ReconciliationStage::Collecting { .. }
                | ReconciliationStage::Reading { .. },
            )
            | None => {
                return Err(Violation::Turn("page").into());
            }
        };
        let through = scopes.last().map(|(scope, _)| scope.clone());
        let ascending = scopes.is_sorted_by(|(a, _), (b, _)| a < b)
            && scopes.first().is_none_or(|(first, _)| after.as_ref().is_none_or(|after| after < first));
        if !ascending || (through.is_none() && !last) {
            return Err(Violation::Turn("page").into());
        }
        let own = replica.scopes_after(after.as_ref());
        let own: BTreeSet<&Scope> =
            own.take_while(|scope| last || through.as_ref().is_some_and(|last| *scope <= last)).collect();
        let listed: BTreeMap<Scope, ScopeSummary> = scopes.into_iter().collect();
        let mut found = ScopeDifferences::default();
        let mut differing = BTreeSet::new();
        let tags: BTreeSet<ScopeTag> = own.iter().map(|scope| tag(scope)).collect();
        for (scope, held) in &listed {
            if own.contains(scope) && first_bytes(&replica.digest(scope).0) == held.digest {
                continue;
            }
            // If a local scope has the same tag, "lacking" would be ambiguous, so exchange version vectors.
            if tags.contains(&tag(scope)) {
                found.differing.push(tag(scope));
                differing.insert(scope);
            } else {
                found.lacking.push(tag(scope));
            }
        }
        let only_here = own.iter().filter(|scope| !listed.contains_key(**scope));
        let only_here: Vec<Scope> = only_here.map(|scope| (*scope).clone()).collect();
        let is_equal = |scope: &Scope| listed.contains_key(scope) && !differing.contains(scope);
        self.note_equal(session, is_equal, replica);
        differing.iter().for_each(|scope| session.scopes.set_stage(scope, ComparisonStage::Waiting));
        session.reconciliation = Some(ReconciliationStage::Reading { through, last, found: Some(found) });
        for scope in only_here {
            self.send_whole(session, &scope, node, replica)?;
        }
        self.request_vectors(session, replica, out);
        Ok(())
    }
}

/// Sends the next cells of this node's IBLT snapshot, up to the index `until`.
pub(crate) fn send_cells(
    session: &mut PeerSession,
    until: usize,
    root: Option<ShortDigest>,
    out: &mut Vec<Output>,
) -> Result<(), EngineInputError> {
    let Some(ReconciliationStage::CellsSent { sketch, sent }) = &mut session.reconciliation else {
        return Err(Violation::Turn("a wish for cells").into());
    };
    if until <= *sent || until > IBLT_CELLS {
        return Err(Violation::Limit { what: "cells", max: IBLT_CELLS }.into());
    }
    let first = std::mem::replace(sent, until);
    let cells = sketch.cells()[first..until].to_vec();
    let cells = Cells { root, first, scopes: sketch.items(), cells };
    session.send(&Frame::Cells(cells), Class::Control, out);
    Ok(())
}

/// Appends received cells to the earlier ones. Returns the dialler's root digest and all cells so far.
fn collect(
    session: &mut PeerSession,
    more: Cells,
    node: &ThisNode,
) -> Result<(ShortDigest, Vec<Cell>), EngineInputError> {
    let out_of_turn = Err(Violation::Turn("cells").into());
    if session.interest() != Some(&Interest::All) || node.config.interest != Interest::All {
        return out_of_turn;
    }
    // Decoding costs about as much as a log search, so it counts against the same rate limit.
    session.charge_log_scan(node)?;
    session.root_differs = false;
    match (session.reconciliation.take(), more.root) {
        (None, Some(root)) if !session.peer.dialled && !more.cells.is_empty() => Ok((root, more.cells)),
        (Some(ReconciliationStage::Collecting { root, mut cells, asked }), None)
            if more.first == cells.len() && more.first + more.cells.len() == asked =>
        {
            cells.extend(more.cells);
            Ok((root, cells))
        }
        _ => out_of_turn,
    }
}

/// Returns the total number of cells to request for an estimated number of `differences`, after `have` cells failed to
/// decode.
fn cells_wanted(have: usize, differences: usize) -> usize {
    let usual = differences.saturating_mul(27) / 20;
    // An estimate from so few cells may be several times too high.
    let most = if have <= 2 * CELLS_FIRST { have * 3 / 2 } else { usize::MAX };
    usual.min(most).max(have + have / 4 + 2)
}

/// Decodes the difference of two IBLTs, using this node's own items as hints if peeling gets stuck. The items are
/// computed at most once, at the cost of visiting all scopes, and only for small tables.
fn difference_of(ours: &[Cell], theirs: &[Cell], replica: &Replica) -> Option<SetDifference> {
    let mut items: Option<Vec<IbltItem>> = None;
    difference_knowing(ours, theirs, &mut |pairs| {
        let all = || replica.scopes().map(|scope| item(scope, &replica.digest(scope))).collect();
        let items = items.get_or_insert_with(all);
        items.iter().filter(|item| pairs.iter().any(|pair| pair.has(item))).copied().collect()
    })
}

/// Groups by tag those `scopes` whose tag is in `tags`.
fn scopes_by_tag<'a>(
    scopes: impl Iterator<Item = &'a Scope>,
    tags: &BTreeSet<ScopeTag>,
) -> BTreeMap<ScopeTag, Vec<Scope>> {
    let mut held: BTreeMap<ScopeTag, Vec<Scope>> = BTreeMap::new();
    if tags.is_empty() {
        return held;
    }
    for scope in scopes {
        let tag = tag(scope);
        if tags.contains(&tag) {
            held.entry(tag).or_default().push(scope.clone());
        }
    }
    held
}
