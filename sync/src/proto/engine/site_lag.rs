//! Reports between hubs on which of their sites are behind, so that every hub knows whether each site is in sync.
//!
//! A report follows the presence updates, shortly after the previous one became stale. It lists all sites that are
//! behind, which are few after that delay. Idle hubs and hubs without sites send none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use driftless_core::name::Scope;

use super::exchange::holdings::LocalVectors;
use super::sessions::SessionTable;
use crate::proto::frame::Frame;
use crate::proto::frame::presence::BEHIND_SITES_MAX;
use crate::proto::interest::{Class, SessionId};
use crate::proto::output::Output;
use crate::proto::reason::Violation;
use crate::proto::session::PeerSession;
use crate::proto::session::site_lag::{LaggingSites, SiteLag};
use crate::proto::this_node::ThisNode;

/// Tracks which of this hub's sites are behind, and reports them to other hubs.
#[derive(Debug, Default)]
pub(crate) struct SiteLagReporter {
    /// Sessions with sites that had activity since the last report.
    touched: BTreeSet<SessionId>,
    /// Sessions whose site was behind at the last report.
    behind: BTreeMap<SessionId, Scope>,
}

impl SiteLagReporter {
    /// Marks a site's session for re-evaluation, because it may have fallen behind or caught up.
    pub(crate) fn touch(&mut self, session: &PeerSession, node: &ThisNode) {
        if node.is_hub() && !session.is_hub() {
            self.touched.insert(session.id);
        }
    }

    /// Forgets a session that has ended.
    pub(crate) fn forget(&mut self, id: SessionId, sessions: &mut SessionTable) {
        self.touched.remove(&id);
        if self.behind.remove(&id).is_some() {
            sessions.each_hub(|session| session.reports.is_owed = true);
        }
    }

    /// Schedules the next report to each hub whose last one may be stale.
    pub(crate) fn plan(&self, sessions: &mut SessionTable, node: &ThisNode) {
        sessions.each_hub(|session| {
            if session.reports.is_owed || !self.touched.is_empty() {
                session.presence_cursor.note_change(node.now_ms + node.limits().presence_ms);
            }
        });
    }

    /// Sends the report to `hubs`, which must have received all presence updates. Skips a hub whose last report is
    /// still accurate.
    pub(crate) fn report(
        &mut self,
        hubs: &[SessionId],
        sessions: &mut SessionTable,
        holdings: &LocalVectors,
        out: &mut Vec<Output>,
    ) {
        let behind = self.sites_behind(sessions, holdings);
        for id in hubs {
            let Some(session) = sessions.get_mut(*id) else { continue };
            if session.reports.is_owed || session.reports.sent.as_ref() != Some(&behind) {
                session.send(&Frame::Behind(behind.as_deref().map(<[Scope]>::to_vec)), Class::Control, out);
                session.reports.is_owed = false;
                session.reports.sent = Some(behind.clone());
            }
        }
    }

    fn sites_behind(&mut self, sessions: &SessionTable, holdings: &LocalVectors) -> LaggingSites {
        for id in std::mem::take(&mut self.touched) {
            let is_behind = |session: &&PeerSession| {
                session.is_comparing() || holdings.lag(session.scopes.all_known()) > 0
            };
            match sessions.get(&id).filter(is_behind).and_then(|session| session.peer.kind.own_scope()) {
                Some(site) => self.behind.insert(id, site),
                None => self.behind.remove(&id),
            };
        }
        let sites: BTreeSet<&Scope> = self.behind.values().collect();
        (sites.len() <= BEHIND_SITES_MAX).then(|| sites.into_iter().cloned().collect())
    }
}

/// Handles another hub's report of its sites that are behind.
pub(super) fn handle_report(
    session: &mut PeerSession,
    behind: Option<Vec<Scope>>,
    holdings: &LocalVectors,
    node: &ThisNode,
) -> Result<(), Violation> {
    if !session.is_hub() || !node.is_hub() {
        return Err(Violation::Turn("sites behind"));
    }
    let lacking = session.scopes.all_known().filter(|known| holdings.lag([*known].into_iter()) > 0);
    let lag = SiteLag::new(behind.filter(|_| !session.is_comparing()), lacking.map(|(scope, _)| scope));
    session.reports.received = Some(Arc::new(lag));
    session.reports.is_coming = false;
    Ok(())
}

/// Marks a hub's last report as stale for a scope that a commit changed, unless that hub already had the change.
pub(super) fn committed(session: &mut PeerSession, scope: &Scope, holdings: &LocalVectors) {
    let known = session.scopes.known_of(scope).map(|known| (scope, known));
    if session.reports.received.is_some()
        && (session.reports.is_coming || holdings.lag(known.into_iter()) > 0)
    {
        session.reports.mark_unconfirmed(scope);
    }
}
