//! Checks that hubs show the values that sites wrote and that were acknowledged.
//!
//! A version vector covers every event of a fenced writer epoch, even a lost one, and checkpoints in later epochs must
//! carry the values. This module therefore checks values instead of events.
//!
//! Each value that a site writes about itself has a number, in the order of all such writes. A writer's last value in a
//! document causally follows its earlier ones. Hubs must therefore show the last value of at least one writer, or a
//! newer one.

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::event::ChainId;
use driftless_core::ids::Author;
use driftless_core::name::{Document, Kind, Scope};
use serde_json::Value;

use super::SimWorld;
use crate::sim::node::NodeId;
use crate::sim::report::PropertyViolation;

/// A node and its count of data losses. Between two losses, each of its writes causally follows its earlier ones.
type CausalWriter = (NodeId, u32);

/// An acknowledged write of a numbered value.
#[derive(Debug, Clone, Copy)]
struct AcknowledgedValue {
    number: u64,
    chain: ChainId,
    seq: u64,
}

/// All acknowledged writes, by document and writer.
#[derive(Debug, Default)]
pub(crate) struct AcknowledgedValues {
    writes: BTreeMap<Document, BTreeMap<CausalWriter, Vec<AcknowledgedValue>>>,
    /// Documents that lost data because a disk was rolled back. Hubs may show older values of them.
    excused: BTreeSet<Document>,
}

impl AcknowledgedValues {
    pub(crate) fn note(
        &mut self,
        document: &Document,
        writer: CausalWriter,
        number: u64,
        at: (ChainId, u64),
    ) {
        let write = AcknowledgedValue { number, chain: at.0, seq: at.1 };
        self.writes.entry(document.clone()).or_default().entry(writer).or_default().push(write);
    }

    /// Exempts from the check the documents with events in `chain` after `kept`, which no node stores any more because
    /// a disk was rolled back.
    pub(crate) fn exempt(&mut self, scope: &Scope, chain: &ChainId, kept: u64) {
        let is_lost = |write: &AcknowledgedValue| write.chain == *chain && write.seq > kept;
        let of_scope = self.writes.iter().filter(|(document, _)| document.scope() == *scope);
        let lost = of_scope.filter(|(_, writers)| writers.values().flatten().any(is_lost));
        self.excused.extend(lost.map(|(document, _)| document.clone()));
    }

    /// Returns the smallest number that hubs may show for a document, if any write of it was acknowledged.
    fn least(&self, document: &Document) -> Option<u64> {
        let writers = self.writes.get(document).filter(|_| !self.excused.contains(document))?.values();
        writers.filter_map(|write| write.iter().map(|write| write.number).max()).min()
    }
}

/// Returns the number in a document that a site writes about itself. Other documents have none.
pub(crate) fn number_in(document: &Document, resource: &Value) -> Option<u64> {
    let (pointer, before) = match document.kind() {
        Kind::SiteStatus => ("/status/active", "v"),
        Kind::Machine => ("/spec/versions/kernel", "6."),
        _ => return None,
    };
    resource.pointer(pointer)?.as_str()?.strip_prefix(before)?.parse().ok()
}

/// Checks that every hub shows the acknowledged values or newer ones. Returns the number of checked
/// documents.
pub(crate) fn are_shown(world: &SimWorld) -> Result<usize, PropertyViolation> {
    let copied = copied_sites(world);
    let documents = world.values.writes.keys().filter(|document| {
        ![&copied, &world.churn.voided].iter().any(|sites| sites.contains(&document.scope()))
    });
    let mut checked = 0;
    for (document, least) in documents.filter_map(|document| Some((document, world.values.least(document)?)))
    {
        checked += 1;
        for hub in 0..world.scenario.hubs {
            let view = world.replica(hub).and_then(|replica| replica.get(document).ok()?);
            let shown = view.and_then(|view| number_in(document, &view.resource));
            if shown.is_none_or(|shown| shown < least) {
                let detail = format!(
                    "hub {hub} shows value {shown:?} of {document}, but {least} was acknowledged to its \
                         site"
                );
                return Err(PropertyViolation::new(world.elapsed_ms(), "told values", detail));
            }
        }
    }
    Ok(checked)
}

/// Returns the sites with a cloned machine. An isolated clone's writer epoch may be fenced before any node has received
/// its events.
fn copied_sites(world: &SimWorld) -> BTreeSet<Scope> {
    let mut keys: BTreeSet<Author> = BTreeSet::new();
    let copies = world.nodes.iter().filter(|node| !keys.insert(node.author()));
    copies.filter_map(|node| node.kind.own_scope()).collect()
}
