//! Catch-up of a node that was restored from a snapshot.
//!
//! The node lacks the events that it wrote after the snapshot; its peers hold them. A change made now would
//! start from an older state, and could lose to values that were replaced long ago. A revocation could
//! withdraw events that this node does not know. So the node refuses changes until it has caught up. It says
//! so, and reads go on.
//!
//! The node waits for one other hub. If the fleet has no other hub, it waits for every connected site. Events
//! that only an unreachable peer holds arrive later, as after any partition.
//!
//! A bundle that a peer made for this node counts as a session with that peer. If no peer is left that holds
//! its events, the operator restores the node with `--alone`. It then does not wait.

use std::collections::BTreeMap;

use driftless_core::ids::Author;
use driftless_core::name::Kind;
use driftless_core::store::StoreError;
use driftless_sync::proto::{Engine, PeerKind, PeerState};

use crate::held::Held;

/// Name of the node's own record that it has to catch up. The value is empty until a complete bundle arrives.
/// Then it names the kind of the bundle's maker.
const KEY: &str = "restored";
const BY_HUB: &[u8] = b"hub";
const BY_SITE: &[u8] = b"site";

/// Records that the store was just restored from a snapshot.
pub fn note(held: &mut Held) -> Result<(), StoreError> {
    held.set_local(KEY, Some(vec![]))
}

/// Returns why the node refuses changes, or `None` if it takes them. Costs one read of the store.
pub fn waits(held: &Held) -> Result<Option<&'static str>, StoreError> {
    let why = "this node was restored from a snapshot, and takes no changes until it has fetched its own \
               later events from a hub (the only hub of a fleet fetches them from the sites); `driftless peers` \
               shows its links. If no peer is left that has them, restore the node again with `--alone`";
    Ok(held.local(KEY)?.map(|_| why))
}

/// Records a complete bundle: this node took all of it, and lacks nothing that its maker holds. The bundle
/// counts as a session with a maker that is in sync.
pub fn carried(held: &mut Held, maker: &PeerKind) -> Result<(), StoreError> {
    match held.local(KEY)? {
        Some(_) => held.set_local(KEY, Some(if maker.is_hub() { BY_HUB } else { BY_SITE }.to_vec())),
        None => Ok(()),
    }
}

/// Ends the wait once this node holds everything that the peers in question hold. Returns true if the wait
/// ended now.
pub fn look(held: &mut Held, engine: &Engine) -> Result<bool, StoreError> {
    let Some(carried) = held.local(KEY)? else { return Ok(false) };
    let has_others = has_other_hubs(held)?;
    let mut peers = engine.peers();
    peers.retain(|peer| peer.session.is_some() && (peer.peer.kind.is_hub() || !has_others));
    let shown: BTreeMap<Author, _> =
        engine.acknowledged().map(|(peer, vectors)| (peer.key, vectors)).collect();
    // If a peer in sync sent no vector for a scope, both sides hold equal events of it.
    let mut whole = peers.iter().map(|peer| {
        let mut vectors = shown.get(&peer.peer.key).into_iter().flatten();
        peer.state == PeerState::InSync
            && vectors.all(|(scope, theirs)| {
                let own = held.vector(scope);
                theirs.iter().all(|(chain, head)| own.covers(&chain, head.seq))
            })
    });
    let has_come = if has_others {
        carried == BY_HUB || whole.any(|is| is)
    } else {
        (carried == BY_SITE || !peers.is_empty()) && whole.all(|is| is)
    };
    if has_come {
        held.set_local(KEY, None)?;
    }
    Ok(has_come)
}

/// Returns whether the fleet has another hub whose key was not revoked.
fn has_other_hubs(held: &Held) -> Result<bool, StoreError> {
    let hubs = held.list(Kind::Hub, None, &BTreeMap::new())?;
    let mut keys = hubs.iter().filter_map(|hub| hub.resource["spec"]["key"].as_str()?.parse::<Author>().ok());
    Ok(keys.any(|key| key != held.author() && !held.authority().is_revoked(&key)))
}
