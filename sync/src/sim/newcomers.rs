//! Checks that an empty replica can be bootstrapped from any node's log.

use driftless_core::ids::WriterEpoch;
use driftless_core::name::Scope;
use driftless_core::replica::{Replica, ReplicaConfig};
use driftless_core::store::MemoryStore;

use super::report::PropertyViolation;
use super::world::SimWorld;

/// Number of nodes that serve a new replica. They are evenly spread.
const NODES_ASKED: usize = 6;
/// Number of scopes that a new replica requests besides the fleet's. They are evenly spread.
const SCOPES_ASKED: usize = 3;
/// Maximum number of passes over a log by a new replica. One is usually enough.
///
/// A replica may accept a checkpoint that compacts part of a gap before the whole gap is proven. Its log then has that
/// gap after the checkpoint, so a reader needs another pass.
const PASSES_MAX: usize = 3;
/// Bytes of log that are merged together, as in a pack.
const READ_BYTES: usize = 64 << 10;

/// Checks that a new replica accepts all events of a scope in a node's log, as in a session.
pub(crate) fn are_served(world: &SimWorld) -> Result<(), PropertyViolation> {
    let step = world.nodes.len().div_ceil(NODES_ASKED).max(1);
    for id in (0..world.nodes.len()).step_by(step) {
        let Some(replica) = world.replica(id) else { continue };
        let broken = |detail: String| {
            PropertyViolation::new(world.elapsed_ms(), "newcomers", format!("node {id}: {detail}"))
        };
        let config = ReplicaConfig { boot: WriterEpoch::default(), ..world.nodes[id].identity.clone() };
        let newcomer = Replica::open(MemoryStore::new(), config);
        let mut newcomer = newcomer.map_err(|error| broken(error.to_string()))?;
        let others: Vec<Scope> =
            replica.scopes().filter(|scope| **scope != Scope::fleet()).cloned().collect();
        let spread =
            others.iter().skip(id % others.len().max(1)).step_by(others.len().div_ceil(SCOPES_ASKED).max(1));
        for scope in [Scope::fleet()].iter().chain(spread) {
            let mut lacks = u64::MAX;
            for _ in 0..PASSES_MAX {
                if lacks > 0 {
                    copy_scope(replica, &mut newcomer, scope).map_err(&broken)?;
                    lacks = replica.vector(scope).missing_in(&newcomer.vector(scope));
                }
            }
            if lacks > 0 {
                return Err(broken(format!("an empty replica does not accept {lacks} events of {scope}")));
            }
        }
    }
    Ok(())
}

fn copy_scope(
    from: &Replica<impl driftless_core::store::Store>,
    newcomer: &mut Replica<MemoryStore>,
    scope: &Scope,
) -> Result<(), String> {
    let mut after = 0;
    loop {
        let read = from.log(scope, after, READ_BYTES).map_err(|error| error.to_string())?;
        let records: Vec<_> = read.entries.iter().map(|entry| entry.bytes.clone()).collect();
        newcomer.merge(&records).map_err(|error| error.to_string())?;
        newcomer.commit().map_err(|error| error.to_string())?;
        after = read.next;
        if read.end {
            return Ok(());
        }
    }
}
