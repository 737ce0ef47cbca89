//! Whether an edge's writes reach a hub, which is the only thing that the agent knows about the network.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::AgentNode;

/// First and longest interval between two polls for an acknowledgement.
const POLL_BACKOFF: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(100));

/// The delivery state of the events that a node has written about its site.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum HubContact {
    /// No node of the site has a session with a hub.
    Disconnected,
    /// The site has a session, which may be dead, and some events are not acknowledged.
    Unacknowledged,
    /// Another node of the site has acknowledged all events, and advertises a session with a hub.
    Relayed,
    /// A connected hub has acknowledged all events.
    Acknowledged,
}

/// Polls until the contact is one that `is_awaited` accepts, and returns it.
pub(crate) async fn until(node: &dyn AgentNode, is_awaited: fn(HubContact) -> bool) -> HubContact {
    let mut pause = POLL_BACKOFF.0;
    loop {
        let contact = node.hub_contact().await;
        if is_awaited(contact) {
            return contact;
        }
        sleep(pause).await;
        pause = (pause * 3 / 2).min(POLL_BACKOFF.1);
    }
}

/// Waits until the node's events are acknowledged, and returns whether they were. Returns `false` after `within`, or as
/// soon as the site has no session.
pub(crate) async fn delivers(node: &dyn AgentNode, within: Duration) -> bool {
    let contact = timeout(within, until(node, |contact| contact != HubContact::Unacknowledged)).await;
    contact.is_ok_and(|contact| contact != HubContact::Disconnected)
}
