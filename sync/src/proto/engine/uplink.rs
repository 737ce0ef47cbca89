//! Chooses which node of a site keeps the uplink to a hub.
//!
//! Connected nodes of one site need only one hub session between them, and the others sync through the node that has
//! it. Each node advertises whether it has an uplink. The daemon closes its own while a node with a smaller key has
//! one. A duplicate uplink only costs bandwidth, so no election is needed.

use super::sessions::SessionTable;
use crate::proto::frame::Frame;
use crate::proto::interest::Class;
use crate::proto::output::Output;
use crate::proto::reason::Violation;
use crate::proto::session::PeerSession;
use crate::proto::this_node::ThisNode;

/// The uplink status that this node last advertised to the other nodes of its site.
#[derive(Debug, Default)]
pub(crate) struct UplinkAdvertiser {
    advertised: bool,
}

impl UplinkAdvertiser {
    /// Advertises to the other nodes of the site whether this node has an uplink, if that has changed.
    pub(crate) fn advertise_change(
        &mut self,
        sessions: &mut SessionTable,
        node: &ThisNode,
        out: &mut Vec<Output>,
    ) {
        let has_uplink = !sessions.hub_ids().is_empty();
        if node.is_hub() || self.advertised == has_uplink {
            return;
        }
        self.advertised = has_uplink;
        let siblings = sessions.values_mut().filter(|session| is_sibling(session, node));
        siblings.for_each(|session| session.send(&Frame::Uplink(has_uplink), Class::Control, out));
    }

    /// Advertises this node's uplink, if it has one, to a node of the same site that has just completed its handshake.
    pub(crate) fn begin(&self, session: &mut PeerSession, node: &ThisNode, out: &mut Vec<Output>) {
        if self.advertised && is_sibling(session, node) {
            session.send(&Frame::Uplink(true), Class::Control, out);
        }
    }
}

/// Records the uplink status that a peer advertises. It is a protocol violation unless the peer is of the same site.
pub(crate) fn receive(session: &mut PeerSession, has_uplink: bool, node: &ThisNode) -> Result<(), Violation> {
    if !is_sibling(session, node) {
        return Err(Violation::Turn("uplink"));
    }
    session.has_uplink = has_uplink;
    Ok(())
}

/// Lists the live sessions with other nodes of this site that advertise an uplink.
pub(crate) fn siblings_with_uplink<'a>(
    sessions: &'a SessionTable,
    node: &'a ThisNode,
) -> impl Iterator<Item = &'a PeerSession> {
    // Skip the scan on a hub, which has no site and many sessions.
    let all = (!node.is_hub()).then(|| sessions.values()).into_iter().flatten();
    all.filter(|session| session.has_uplink && is_sibling(session, node))
}

/// Returns whether `session` is live and its peer is another node of this site.
fn is_sibling(session: &PeerSession, node: &ThisNode) -> bool {
    session.is_live() && session.peer.kind.is_of_site(&node.config.local.kind)
}
