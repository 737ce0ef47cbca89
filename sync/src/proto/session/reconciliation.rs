//! Per-session state of set reconciliation.

use std::collections::BTreeMap;
use std::sync::Arc;

use driftless_core::event::version_vector::VersionVector;
use driftless_core::name::Scope;

use crate::proto::frame::{ScopeDifferences, ShortDigest};
use crate::proto::reconciliation::iblt::{Cell, Iblt};

/// Stage of the set reconciliation by which two hubs identify the scopes that differ.
#[derive(Debug)]
pub(crate) enum ReconciliationStage {
    /// This node has sent the first `sent` cells of its IBLT, and awaits the peer's result.
    CellsSent { sketch: Arc<Iblt>, sent: usize },
    /// This node is collecting the peer's IBLT cells until they decode.
    Collecting { root: ShortDigest, cells: Vec<Cell>, asked: usize },
    /// This node has sent a page of scope summaries, and awaits the peer's result. `offered` has the version vectors as
    /// of sending, against which the result for scopes that have changed since is interpreted.
    Listing { after: Option<Scope>, through: Option<Scope>, offered: BTreeMap<Scope, Arc<VersionVector>> },
    /// This node has read the peer's pages up to `through`. It sends `found`, the result for the last page, after
    /// requesting the version vectors.
    Reading { through: Option<Scope>, last: bool, found: Option<ScopeDifferences> },
}
