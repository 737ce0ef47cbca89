//! Merges epoch fences from peers, applying each once no local data would be lost by it.
//!
//! A clone of this node may have fenced the node's own writer epochs. The node then rewrites the values that it would
//! lose.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::document::{Origin, Stamp};
use crate::event::RegisterOperation;
use crate::event::record::boot_retirement::EpochFence;
use crate::event::version_vector::ChainHead;
use crate::ids::Author;
use crate::name::Document;
use crate::replica::documents::DocumentLayer;
use crate::replica::documents::epoch_fences::UncompactedDocument;
use crate::replica::merge::{
    MergeError, MergeState, MissingPrerequisite, ProtocolViolation, RefusalReason, RejectedEvent,
    ReplicaMergeOutcome,
};
use crate::replica::storage::catalog::is_fenced_by;
use crate::replica::storage::catalog::pending_fences::PendingFence;
use crate::replica::write::draft::ChangeDraft;
use crate::replica::write::{ChangeRequest, DocumentWrite, WriteError};
use crate::store::StoreError;

/// Number of times that a fence must be received before it is applied without the events that its author claims to
/// store.
///
/// An author can sign such a claim although no peer has the events. That temporarily loses data of its own site, but
/// blocks no other.
const OFFERS_MAX: u32 = 4;

impl MergeState {
    /// Verifies a received epoch fence and buffers it, if its author was ever allowed to write in the scope.
    pub(super) fn merge_fence(
        &mut self,
        documents: &mut DocumentLayer,
        closing: EpochFence,
        bytes: &Arc<[u8]>,
        merged: &mut ReplicaMergeOutcome,
    ) -> Result<(), MergeError> {
        let scope = closing.scope().clone();
        let chain = closing.chain();
        let held = documents
            .storage
            .catalog
            .scope(&scope)
            .map_or(0, |state| state.vector.closed_before(&chain.author));
        if held >= closing.before_ms() {
            merged.duplicates += 1;
            return Ok(());
        }
        if !documents.storage.authority.is_enrolled(&chain.author) {
            merged.wanted.push(MissingPrerequisite::Enrolment { scope, author: chain.author });
            return Ok(());
        }
        closing.verify().map_err(ProtocolViolation::from)?;
        if !documents.storage.authority.could_write_in(&chain.author, &scope) {
            let (ChainHead { seq, id }, reason) = (closing.head(), RefusalReason::NotAllowed);
            merged.refused.push(RejectedEvent { scope, chain, seq, id, document: None, reason });
            return Ok(());
        }
        documents.storage.catalog.pending_fences_mut().insert(closing, bytes);
        Ok(())
    }

    /// Applies the pending fences that are new or whose scope changed, unless they must keep waiting.
    ///
    /// A new fence that must wait is requested again, because the events that it waits for come after it in the peer's
    /// log.
    pub(super) fn apply_pending_fences(
        &mut self,
        documents: &mut DocumentLayer,
        merged: &mut ReplicaMergeOutcome,
    ) -> Result<(), StoreError> {
        for mut pending in documents.storage.catalog.pending_fences_mut().take() {
            let is_new = pending.take_is_new();
            let scope = pending.fence().scope().clone();
            if !is_new && !documents.feed.staged_scopes().contains(&scope) {
                documents.storage.catalog.pending_fences_mut().put_back(pending);
            } else if self.can_apply_fence(documents, &pending)? {
                self.apply_fence(documents, pending.fence(), pending.bytes())?;
                merged.accepted += 1;
            } else {
                if is_new {
                    let chain = pending.fence().chain();
                    let to_seq = pending.fence().before_ms();
                    merged.wanted.push(MissingPrerequisite::Chain { scope, chain, from_seq: to_seq, to_seq });
                }
                documents.storage.catalog.pending_fences_mut().put_back(pending);
            }
        }
        Ok(())
    }

    fn can_apply_fence(&self, documents: &DocumentLayer, pending: &PendingFence) -> Result<bool, StoreError> {
        let closing = pending.fence();
        let held = documents.storage.catalog.scope(closing.scope()).map(|state| &state.vector);
        let has_all = held.is_none_or(|held| closing.held().missing_in(held) == 0);
        if (pending.offers() > 1 && has_all) || pending.offers() > OFFERS_MAX {
            return Ok(true);
        }
        let uncovered =
            documents.uncompacted_documents(closing.scope(), &closing.chain().author, closing.before_ms())?;
        Ok(uncovered.iter().all(|(_, state)| state.incarnation() == 0))
    }

    /// Appends an epoch fence to the log, and drops the events of the writer epochs that it fences.
    pub(in crate::replica) fn apply_fence(
        &mut self,
        documents: &mut DocumentLayer,
        closing: &EpochFence,
        bytes: &Arc<[u8]>,
    ) -> Result<(), StoreError> {
        // Close the open group first, because its events need consecutive positions.
        documents.storage.close_group();
        let scope = closing.scope().clone();
        let author = closing.chain().author;
        // Only the first writer epoch registered for a key can be fenced.
        let own = documents.storage.signer.authors().position(|own| own == author);
        let late = match own {
            Some(_) => {
                let uncovered = documents.uncompacted_documents(&scope, &author, closing.before_ms())?;
                fenced_writes(&uncovered, &author, closing.before_ms())
            }
            None => vec![],
        };
        documents.stage(&scope, 1, Arc::clone(bytes));
        documents.apply_epoch_fence(closing, bytes)?;
        documents.rebuild_documents()?;
        if let Some(index) = own {
            documents.storage.signer.begin_no_earlier(index, closing.before_ms());
            rewrite_fenced_writes(documents, index, late)?;
        }
        Ok(())
    }
}

/// Rewrites the values that this node wrote, while partitioned from a clone, in epochs that the clone has fenced.
fn rewrite_fenced_writes(
    documents: &mut DocumentLayer,
    author: usize,
    late: Vec<FencedWrite>,
) -> Result<(), StoreError> {
    let mut incarnations: BTreeMap<Document, u32> = BTreeMap::new();
    for FencedWrite { document, incarnation, origin, operations } in late {
        tracing::warn!(%document, "a copy of this node fenced the writer epoch that wrote this document; it is written again");
        let state = documents.load(&document)?.unwrap_or_default();
        // A document that was recreated in a fenced epoch is recreated again.
        let next = state.incarnation() + 1;
        let incarnation = *incarnations.entry(document.clone()).or_insert(incarnation.clamp(1, next));
        let nothing = ChangeRequest::Acknowledge(vec![]);
        let write = DocumentWrite::new(document, nothing, &origin.by, origin.time_ms).because(&origin.reason);
        let draft = ChangeDraft { incarnation, operations, extensions: BTreeMap::new() };
        match draft.events(&documents.storage, author, &write, state) {
            Ok(events) => drop(documents.append(author, &events)?),
            Err(WriteError::Store(error)) => return Err(error),
            Err(error) => {
                tracing::error!(document = %write.document, %error, "cannot rewrite the values of a fenced writer epoch")
            }
        }
    }
    documents.storage.close_group();
    Ok(())
}

/// The still winning values that one event of a fenced writer epoch set, which must be written again.
struct FencedWrite {
    document: Document,
    /// The document incarnation that the event belonged to.
    incarnation: u32,
    origin: Origin,
    operations: Vec<RegisterOperation>,
}

/// Returns the values that documents lose if an author fences its epochs before `before_ms`, sorted by document and
/// stamp.
fn fenced_writes(uncovered: &[UncompactedDocument], author: &Author, before_ms: u64) -> Vec<FencedWrite> {
    let mut late = vec![];
    for (document, state) in uncovered {
        let mut events: BTreeMap<Stamp, FencedWrite> = BTreeMap::new();
        for (path, values) in state.registers() {
            let Some(winner) = values.first() else { continue };
            let Some(origin) = state.origin(&winner.stamp.id) else { continue };
            let is_late = is_fenced_by(&origin.chain, author, before_ms)
                && !state.covers(&origin.chain, origin.author_seq);
            if is_late {
                let event = events.entry(winner.stamp).or_insert_with(|| FencedWrite {
                    document: document.clone(),
                    incarnation: state.incarnation(),
                    origin: origin.clone(),
                    operations: vec![],
                });
                let path = path.to_owned();
                let value = Arc::clone(&winner.value);
                event.operations.push(RegisterOperation::Put { path, value });
            }
        }
        late.extend(events.into_values());
    }
    late
}
