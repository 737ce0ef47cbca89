//! Imports a bundle into a replica, with the same checks as for events from a peer.

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::event::ChainId;
use driftless_core::event::codec::BinaryReader;
use driftless_core::event::pack::Unpacked;
use driftless_core::event::watermark::Watermark;
use driftless_core::ids::FleetId;
use driftless_core::name::{Scope, ScopeKind};
use driftless_core::replica::{MergeError, Replica};
use driftless_core::store::StoreError;

use super::{BundleHeader, BundlePart, BundleReceipt, PROVISIONAL_RECORD, Purpose, ScopeOutline};
use crate::proto::Interest;
use crate::proto::interest::INTEREST_SCOPES_MAX;

/// Maximum number of missing ranges that an import's outcome lists. Further ones are only counted.
const MISSING_NAMED_MAX: usize = 64;

/// The reason why an import stopped.
///
/// Events merged before that remain staged or durable. Each passed the checks for a peer's events.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The bundle belongs to another fleet.
    #[error("this bundle is of the fleet {}, this node of {}", found.short(), expected.short())]
    Fleet {
        /// The bundle's fleet.
        found: FleetId,
        /// The node's fleet.
        expected: FleetId,
    },
    /// The exporting node's key is revoked.
    #[error("the key of {maker}, which made this bundle, was revoked")]
    Revoked {
        /// The name of the exporting node.
        maker: String,
    },
    /// The exporting node is not authorised to send one of the bundle's scopes.
    #[error("{maker} made this bundle and may not carry {scope}")]
    Outside {
        /// The name of the exporting node.
        maker: String,
        /// The unauthorised scope.
        scope: Scope,
    },
    /// The bundle has events of a scope that it does not list.
    #[error("the bundle carries events of {scope}, and its head does not list them")]
    Undeclared {
        /// The unlisted scope.
        scope: Scope,
    },
    /// The events violated the protocol, or this node's store failed.
    #[error(transparent)]
    Merge(#[from] MergeError),
    /// This node's store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// A range of a chain's events that the exporting node stores and this replica still lacks after the import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingEventRange {
    /// The scope of the chain.
    pub scope: Scope,
    /// The incomplete chain.
    pub chain: ChainId,
    /// Sequence number of the first missing event.
    pub from_seq: u64,
    /// Sequence number of the last missing event.
    pub to_seq: u64,
    /// Whether the bundle starts after `from_seq`, because the exporting node assumed that this replica had that event.
    pub is_before: bool,
}

/// The outcome of an import.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BundleImportOutcome {
    /// Number of events that were new to this replica.
    pub accepted: u64,
    /// Number of events that this replica already stored.
    pub duplicates: u64,
    /// Number of accepted events that have no effect, for example because their author is revoked.
    pub void: u64,
    /// Number of events that the replica rejected permanently.
    pub refused: u64,
    /// Scopes of the bundle outside of the node's interest.
    pub outside: BTreeSet<Scope>,
    /// Whether some chains fork between the two nodes, and the bundle lacks events to resolve that.
    pub parted: bool,
    /// Ranges of events that the exporting node stores and this replica lacks, up to a limit.
    pub missing: Vec<MissingEventRange>,
    /// Total number of missing ranges, including unlisted ones.
    pub missing_count: u64,
}

/// The import of a bundle into a replica.
///
/// The caller passes each part that [`super::BundleReader`] returns, may commit the replica at any time, and reads the
/// outcome after the last commit. Before it passes the header, it must verify the certificates against the exporting
/// node's key and name.
///
/// Hub events stay provisional until the signed end of the file confirms them: see [`Importer::watermark`].
#[derive(Debug)]
pub struct Importer {
    interest: Interest,
    head: Option<BundleHeader>,
    scopes: BTreeMap<Scope, ScopeOutline>,
    counts: BundleImportOutcome,
    parted: BTreeSet<Scope>,
    is_authentic: bool,
    /// The boundary of the exporting node's complete state, or `None` if it was too large to encode.
    boundary: Option<Watermark>,
}

impl Importer {
    /// Creates an import for a node with this interest.
    pub fn new(interest: Interest) -> Self {
        Self {
            interest,
            head: None,
            scopes: BTreeMap::new(),
            counts: BundleImportOutcome::default(),
            parted: BTreeSet::new(),
            is_authentic: false,
            boundary: Some(Watermark::default()),
        }
    }

    /// Returns the head of the bundle, once it was read.
    pub fn head(&self) -> Option<&BundleHeader> {
        self.head.as_ref()
    }

    /// Changes the node's interest, which may depend on the imported documents.
    pub fn set_interest(&mut self, interest: Interest) {
        self.interest = interest;
    }

    /// Imports one part. Stages its events in the replica.
    pub fn take(&mut self, part: BundlePart, replica: &mut Replica) -> Result<(), ImportError> {
        match part {
            BundlePart::Head(head) => self.begin(*head, replica),
            BundlePart::Scope(outline) => self.outline(outline, replica),
            BundlePart::Record(record) => {
                if record.name == PROVISIONAL_RECORD {
                    self.boundary = Watermark::decode(&mut BinaryReader::new(&record.value)).ok();
                }
                Ok(())
            }
            BundlePart::Events(records) => self.events(records, replica),
            BundlePart::End { .. } => {
                self.is_authentic = true;
                let watermark = self.watermark().unwrap_or_default();
                if watermark.iter().all(|(scope, chain, seq)| replica.has_reached(scope, &chain, seq)) {
                    replica.confirm(&watermark);
                }
                Ok(())
            }
        }
    }

    /// Returns the watermark of the exporting node's complete state, restricted to this node's interest. Valid once the
    /// parts before the events were read.
    ///
    /// Returns `None` if that state is not complete for this node. A bundle for another site lacks this site's holds
    /// and overrides, and a bundle from a site lacks those of all other sites that a hub serves.
    pub fn watermark(&self) -> Option<Watermark> {
        let (head, boundary) = (self.head.as_ref()?, self.boundary.as_ref()?);
        let is_whole = match (&self.interest, &head.purpose) {
            (Interest::All, Purpose::Snapshot) => true,
            (Interest::All, purpose) => head.maker.is_hub() && *purpose == Purpose::Hubs,
            // A hub lists the apps that it knows the site to need. A local override may name further ones.
            (Interest::Scopes(scopes), _) => {
                scopes.iter().filter(|scope| Watermark::tracks_scope(scope)).all(|scope| {
                    self.scopes.contains_key(scope)
                        || (head.maker.is_hub() && matches!(scope.kind(), ScopeKind::Catalog { .. }))
                })
            }
        };
        let outlines = self
            .scopes
            .iter()
            .filter(|(scope, _)| Watermark::tracks_scope(scope) && self.interest.contains(scope));
        let heads = outlines.flat_map(|(scope, outline)| {
            outline.held.iter().filter(|(chain, _)| Watermark::tracks_chain(chain)).map(
                move |(chain, head)| {
                    (scope, chain, head.last_place().min(boundary.get(scope, &chain).unwrap_or(u64::MAX)))
                },
            )
        });
        is_whole.then(|| heads.filter(|(.., seq)| *seq > 0).collect())
    }

    fn begin(&mut self, head: BundleHeader, replica: &Replica) -> Result<(), ImportError> {
        if head.fleet != replica.fleet() {
            return Err(ImportError::Fleet { found: head.fleet, expected: replica.fleet() });
        }
        if replica.authority().is_revoked(&head.key) {
            return Err(ImportError::Revoked { maker: head.maker.to_string() });
        }
        self.head = Some(head);
        Ok(())
    }

    fn outline(&mut self, outline: ScopeOutline, replica: &mut Replica) -> Result<(), ImportError> {
        let maker = self.head.as_ref().map(|head| &head.maker);
        if let Some(maker) = maker.filter(|maker| !maker.may_hold(&outline.scope)) {
            return Err(ImportError::Outside { maker: maker.to_string(), scope: outline.scope });
        }
        let held = replica.without_past(&outline.scope, outline.held.clone());
        if replica.parts_from(&outline.scope, &held)? {
            self.parted.insert(outline.scope.clone());
        }
        self.scopes.insert(outline.scope.clone(), outline);
        Ok(())
    }

    fn events(&mut self, records: Vec<Unpacked>, replica: &mut Replica) -> Result<(), ImportError> {
        let mut taken = Vec::with_capacity(records.len());
        for record in records {
            let scope = record.record.scope();
            if !self.scopes.contains_key(scope) {
                return Err(ImportError::Undeclared { scope: scope.clone() });
            }
            if self.interest.contains(scope) {
                taken.push(record);
            }
        }
        let merged = replica.merge_provisional(taken)?;
        self.counts.accepted += merged.accepted;
        self.counts.duplicates += merged.duplicates;
        self.counts.void += merged.void;
        self.counts.refused += merged.refused.len() as u64;
        Ok(())
    }

    /// Returns the outcome as of the replica's last commit.
    pub fn outcome(&self, replica: &Replica) -> BundleImportOutcome {
        let mut imported = self.counts.clone();
        for (scope, outline) in &self.scopes {
            if !self.interest.contains(scope) {
                imported.outside.insert(scope.clone());
                continue;
            }
            let own = replica.vector(scope);
            let held = replica.without_past(scope, outline.held.clone());
            // An epoch fence is not an event. If it cannot be applied yet, it arrives again with the next bundle or
            // session.
            let chains = held.iter().filter(|(chain, _)| !chain.is_closing());
            let lacks = chains.filter(|(chain, head)| !own.covers(chain, head.seq));
            for (chain, head) in lacks {
                imported.missing_count += 1;
                if imported.missing.len() < MISSING_NAMED_MAX {
                    let from_seq = own.seq(&chain) + 1;
                    let is_before = outline.since.seq(&chain) >= from_seq;
                    let scope = scope.clone();
                    let to_seq = head.last_place();
                    imported.missing.push(MissingEventRange { scope, chain, from_seq, to_seq, is_before });
                }
                imported.parted |= self.parted.contains(scope);
            }
        }
        imported
    }

    /// Returns the exporting node's receipt, if the whole file was read and verified. The next bundle for that node can
    /// start there.
    ///
    /// A snapshot gives no receipt, because it describes a node that no longer exists.
    pub fn receipt(&self) -> Option<BundleReceipt> {
        let head = self.head.as_ref().filter(|_| self.is_authentic)?;
        if head.purpose == Purpose::Snapshot {
            return None;
        }
        let scopes = self.scopes.iter().take(INTEREST_SCOPES_MAX);
        let scopes = scopes.map(|(scope, outline)| (scope.clone(), outline.held.clone())).collect();
        Some(BundleReceipt { boot: head.boot, scopes })
    }
}
