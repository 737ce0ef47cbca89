//! Automerge's sync protocol as a baseline. It must run over every document, because it cannot tell which ones differ.

use anyhow::ensure;
use automerge::sync::{Message, State, SyncDoc as _};
use automerge::transaction::Transactable as _;
use automerge::{ActorId, Automerge, ObjType, ROOT};

use super::negentropy::timed;
use super::{ReconciliationCost, SharedHistorySize};
use crate::rig::progress::ProgressReporter;

/// Number of constant settings per document, matching the profiles of the other contenders.
const SETTINGS: usize = 24;
/// Upper bound on message flights, to catch a sync that does not terminate.
const TURNS_MAX: u32 = 64;

/// The Automerge documents of both sides, in sync between measurements.
pub(super) struct AutomergeReplicas {
    sides: [Vec<Automerge>; 2],
    value: i64,
}

impl AutomergeReplicas {
    /// Creates the documents with their shared history.
    pub(super) fn new(work: SharedHistorySize) -> anyhow::Result<Self> {
        let mut progress = ProgressReporter::new("compare, documents of automerge", work.documents as u64);
        let mut sides = [vec![], vec![]];
        for number in 0..work.documents {
            let document = document_with_history(work.events_per_document)?;
            for (side, documents) in sides.iter_mut().enumerate() {
                let actor = u8::try_from(side)? + 1;
                documents.push(document.fork().with_actor(ActorId::from([actor; 16])));
            }
            progress.at(number as u64);
        }
        Ok(Self { sides, value: i64::try_from(work.events_per_document)? })
    }

    /// Makes `differences` changes on each side, in disjoint halves of the documents, and then syncs all documents.
    pub(super) fn reconcile(&mut self, differences: usize) -> anyhow::Result<ReconciliationCost> {
        let half = self.sides[0].len() / 2;
        for number in 0..differences {
            self.value += 1;
            for (side, documents) in self.sides.iter_mut().enumerate() {
                change(&mut documents[2 * (number % half) + side], self.value)?;
            }
        }
        let mut states: [Vec<State>; 2] = std::array::from_fn(|_| vec![State::new(); 2 * half]);
        let mut cost = ReconciliationCost::default();
        let mut events = 0;
        let mut turn = 0;
        let mut quiet = 0;
        let mut side = 1;
        let mut before = [None; 2];
        // The loop ends when neither side has a message about any document.
        while quiet < 2 {
            ensure!(turn < TURNS_MAX, "automerge's sync protocol did not terminate");
            let messages =
                timed(&mut cost.cpu[side], || generate_messages(&self.sides[side], &mut states[side]));
            quiet = if messages.is_empty() { quiet + 1 } else { 0 };
            for AutomergeSyncMessage { bytes, changes, .. } in &messages {
                cost.bytes += bytes.len() as u64;
                events += changes;
                if *changes > 0 {
                    before[side].get_or_insert(turn);
                }
            }
            turn += u32::from(!messages.is_empty());
            side = 1 - side;
            timed(&mut cost.cpu[side], || {
                receive_messages(&mut self.sides[side], &mut states[side], messages)
            })?;
        }
        let [here, there] = &mut self.sides;
        let equal = here.iter_mut().zip(there).all(|(here, there)| here.get_heads() == there.get_heads());
        ensure!(equal, "documents still differ after automerge's sync protocol");
        cost.bytes_with_events = Some(cost.bytes);
        cost.bytes -= events;
        cost.flights = before.into_iter().flatten().max().unwrap_or(turn);
        Ok(cost)
    }
}

/// An encoded Automerge sync message for one document.
struct AutomergeSyncMessage {
    document: usize,
    bytes: Vec<u8>,
    /// Size of the changes within the message, in bytes.
    changes: u64,
}

fn generate_messages(documents: &[Automerge], states: &mut [State]) -> Vec<AutomergeSyncMessage> {
    let both = documents.iter().zip(states).enumerate();
    let sent = both.filter_map(|(document, (automerge, state))| {
        let message = automerge.generate_sync_message(state)?;
        let changes = message.changes.iter().map(|change| change.len() as u64).sum();
        Some(AutomergeSyncMessage { document, bytes: message.encode(), changes })
    });
    sent.collect()
}

fn receive_messages(
    documents: &mut [Automerge],
    states: &mut [State],
    messages: Vec<AutomergeSyncMessage>,
) -> anyhow::Result<()> {
    for AutomergeSyncMessage { document, bytes, .. } in messages {
        documents[document].receive_sync_message(&mut states[document], Message::decode(&bytes)?)?;
    }
    Ok(())
}

fn document_with_history(events: usize) -> anyhow::Result<Automerge> {
    let mut document = Automerge::new().with_actor(ActorId::from([9; 16]));
    let mut transaction = document.transaction();
    let settings = transaction.put_object(ROOT, "settings", ObjType::Map)?;
    for setting in 0..SETTINGS {
        transaction.put(&settings, format!("setting-{setting:02}"), format!("value of {setting:02}"))?;
    }
    transaction.put(ROOT, "replicas", 0_i64)?;
    transaction.commit();
    for value in 1..events {
        change(&mut document, i64::try_from(value)?)?;
    }
    Ok(document)
}

fn change(document: &mut Automerge, value: i64) -> anyhow::Result<()> {
    let mut transaction = document.transaction();
    transaction.put(ROOT, "replicas", value)?;
    transaction.commit();
    Ok(())
}
