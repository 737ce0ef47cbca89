//! Merges epoch fences from peers, applying each once no local data would be lost by it.
//!
//! A clone of this node may have fenced the node's own writer epochs. The node then rewrites the values that it would
//! lose.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::document::{Origin, Stamp};
use crate::event::Operation;
use crate::event::record::boot_retirement::Closing;
use crate::event::version_vector::Head;
use crate::ids::Author;
use crate::name::Document;
use crate::replica::documents::Documents;
use crate::replica::documents::closings::Uncovered;
use crate::replica::held::catalog::is_closed_by;
use crate::replica::held::catalog::told_closings::ToldClosing;
use crate::replica::merge::{Admission, MergeError, Merged, ProtocolViolation, Refusal, RefusalReason, Want};
use crate::replica::write::draft::Draft;
use crate::replica::write::{ChangeRequest, Write, WriteError};
use crate::store::StoreError;

/// Number of times that a fence must be received before it is applied without the events that its author claims to
/// store.
///
/// An author can sign such a claim although no peer has the events. That temporarily loses data of its own site, but
/// blocks no other.
const OFFERS_MAX: u32 = 4;

impl Admission {
    /// Verifies a received epoch fence and buffers it, if its author was ever allowed to write in the scope.
    pub(super) fn merge_closing(
        &mut self,
        documents: &mut Documents,
        closing: Closing,
        bytes: &Arc<[u8]>,
        merged: &mut Merged,
    ) -> Result<(), MergeError> {
        let scope = closing.scope().clone();
        let chain = closing.chain();
        let held =
            documents.held.catalog.scope(&scope).map_or(0, |state| state.vector.closed_before(&chain.author));
        if held >= closing.before_ms() {
            merged.duplicates += 1;
            return Ok(());
        }
        if !documents.held.authority.is_enrolled(&chain.author) {
            merged.wanted.push(Want::Enrolment { scope, author: chain.author });
            return Ok(());
        }
        closing.verify().map_err(ProtocolViolation::from)?;
        if !documents.held.authority.could_write_in(&chain.author, &scope) {
            let (Head { seq, id }, reason) = (closing.head(), RefusalReason::NotAllowed);
            merged.refused.push(Refusal { scope, chain, seq, id, document: None, reason });
            return Ok(());
        }
        documents.held.catalog.told_closings_mut().hold(closing, bytes);
        Ok(())
    }

    /// Applies the pending fences that are new or whose scope changed, unless they must keep waiting.
    ///
    /// A new fence that must wait is requested again, because the events that it waits for come after it in the peer's
    /// log.
    pub(super) fn take_closings(
        &mut self,
        documents: &mut Documents,
        merged: &mut Merged,
    ) -> Result<(), StoreError> {
        for mut told in documents.held.catalog.told_closings_mut().take() {
            let is_new = told.take_news();
            let scope = told.closing().scope().clone();
            if !is_new && !documents.feed.staged_scopes().contains(&scope) {
                documents.held.catalog.told_closings_mut().put_back(told);
            } else if self.can_take(documents, &told)? {
                self.take_closing(documents, told.closing(), told.bytes())?;
                merged.accepted += 1;
            } else {
                if is_new {
                    let chain = told.closing().chain();
                    let to_seq = told.closing().before_ms();
                    merged.wanted.push(Want::Chain { scope, chain, from_seq: to_seq, to_seq });
                }
                documents.held.catalog.told_closings_mut().put_back(told);
            }
        }
        Ok(())
    }

    fn can_take(&self, documents: &Documents, told: &ToldClosing) -> Result<bool, StoreError> {
        let closing = told.closing();
        let held = documents.held.catalog.scope(closing.scope()).map(|state| &state.vector);
        let has_all = held.is_none_or(|held| closing.held().missing_in(held) == 0);
        if (told.offers() > 1 && has_all) || told.offers() > OFFERS_MAX {
            return Ok(true);
        }
        let uncovered =
            documents.uncovered_by(closing.scope(), &closing.chain().author, closing.before_ms())?;
        Ok(uncovered.iter().all(|(_, state)| state.incarnation() == 0))
    }

    /// Appends an epoch fence to the log, and drops the events of the writer epochs that it fences.
    pub(in crate::replica) fn take_closing(
        &mut self,
        documents: &mut Documents,
        closing: &Closing,
        bytes: &Arc<[u8]>,
    ) -> Result<(), StoreError> {
        // Close the open group first, because its events need consecutive positions.
        documents.held.close_group();
        let scope = closing.scope().clone();
        let author = closing.chain().author;
        // Only the first writer epoch registered for a key can be fenced.
        let own = documents.held.signer.authors().position(|own| own == author);
        let late = match own {
            Some(_) => {
                let uncovered = documents.uncovered_by(&scope, &author, closing.before_ms())?;
                late_values(&uncovered, &author, closing.before_ms())
            }
            None => vec![],
        };
        documents.stage(&scope, 1, Arc::clone(bytes));
        documents.learn_closing(closing, bytes)?;
        documents.rebuild_documents()?;
        if let Some(index) = own {
            documents.held.signer.begin_no_earlier(index, closing.before_ms());
            write_late(documents, index, late)?;
        }
        Ok(())
    }
}

/// Rewrites the values that this node wrote, while partitioned from a clone, in epochs that the clone has fenced.
fn write_late(documents: &mut Documents, author: usize, late: Vec<Late>) -> Result<(), StoreError> {
    let mut incarnations: BTreeMap<Document, u32> = BTreeMap::new();
    for Late { document, incarnation, origin, operations } in late {
        tracing::warn!(%document, "a copy of this node fenced the writer epoch that wrote this document; it is written again");
        let state = documents.load(&document)?.unwrap_or_default();
        // A document that was recreated in a fenced epoch is recreated again.
        let next = state.incarnation() + 1;
        let incarnation = *incarnations.entry(document.clone()).or_insert(incarnation.clamp(1, next));
        let nothing = ChangeRequest::Acknowledge(vec![]);
        let write = Write::new(document, nothing, &origin.by, origin.time_ms).because(&origin.reason);
        let draft = Draft { incarnation, operations, extensions: BTreeMap::new() };
        match draft.events(&documents.held, author, &write, state) {
            Ok(events) => drop(documents.append(author, &events)?),
            Err(WriteError::Store(error)) => return Err(error),
            Err(error) => {
                tracing::error!(document = %write.document, %error, "cannot rewrite the values of a fenced writer epoch")
            }
        }
    }
    documents.held.close_group();
    Ok(())
}

/// The still winning values that one event of a fenced writer epoch set, which must be written again.
struct Late {
    document: Document,
    /// The document incarnation that the event belonged to.
    incarnation: u32,
    origin: Origin,
    operations: Vec<Operation>,
}

/// Returns the values that documents lose if an author fences its epochs before `before_ms`, sorted by document and
/// stamp.
fn late_values(uncovered: &[Uncovered], author: &Author, before_ms: u64) -> Vec<Late> {
    let mut late = vec![];
    for (document, state) in uncovered {
        let mut events: BTreeMap<Stamp, Late> = BTreeMap::new();
        for (path, values) in state.registers() {
            let Some(winner) = values.first() else { continue };
            let Some(origin) = state.origin(&winner.stamp.id) else { continue };
            let is_late = is_closed_by(&origin.chain, author, before_ms)
                && !state.covers(&origin.chain, origin.author_seq);
            if is_late {
                let event = events.entry(winner.stamp).or_insert_with(|| Late {
                    document: document.clone(),
                    incarnation: state.incarnation(),
                    origin: origin.clone(),
                    operations: vec![],
                });
                let path = path.to_owned();
                let value = Arc::clone(&winner.value);
                event.operations.push(Operation::Put { path, value });
            }
        }
        late.extend(events.into_values());
    }
    late
}
