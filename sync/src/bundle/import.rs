//! Merges a bundle into a replica, as if a peer had sent it.

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::event::ChainId;
use driftless_core::event::codec::Reader;
use driftless_core::event::pack::Unpacked;
use driftless_core::event::watermark::Watermark;
use driftless_core::ids::FleetId;
use driftless_core::name::{Scope, ScopeKind};
use driftless_core::replica::{MergeError, Replica};
use driftless_core::store::StoreError;

use super::{Head, Outline, PROVISIONAL_RECORD, Part, Purpose, Receipt};
use crate::proto::Interest;
use crate::proto::interest::INTEREST_SCOPES_MAX;

/// Most missing parts of chains that an outcome lists. It only counts further ones.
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
    /// The maker's key is revoked.
    #[error("the key of {maker}, which made this bundle, was revoked")]
    Revoked {
        /// The maker.
        maker: String,
    },
    /// The maker may not send one of the bundle's scopes.
    #[error("{maker} made this bundle and may not carry {scope}")]
    Outside {
        /// The maker.
        maker: String,
        /// The scope.
        scope: Scope,
    },
    /// The bundle has events of a scope that it does not list.
    #[error("the bundle carries events of {scope}, and its head does not list them")]
    Undeclared {
        /// The scope.
        scope: Scope,
    },
    /// The events broke a rule, or this node's store failed.
    #[error(transparent)]
    Merge(#[from] MergeError),
    /// This node's store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Consecutive places of a chain that the maker holds and this replica still lacks after the import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Missing {
    /// The scope.
    pub scope: Scope,
    /// The chain.
    pub chain: ChainId,
    /// The first missing place.
    pub from_seq: u64,
    /// The last missing place.
    pub to_seq: u64,
    /// Whether the bundle starts after these places, because its maker assumed that this replica holds them.
    pub is_before: bool,
}

/// The outcome of an import.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Imported {
    /// Events that this replica did not hold before.
    pub accepted: u64,
    /// Events that this replica already held.
    pub duplicates: u64,
    /// Accepted events without effect.
    pub void: u64,
    /// Events that the replica refused for good.
    pub refused: u64,
    /// Scopes of the bundle outside of the node's interest.
    pub outside: BTreeSet<Scope>,
    /// Whether some chains fork between the two nodes, and the bundle lacks events to resolve that.
    pub parted: bool,
    /// Parts of chains that the maker holds and this replica lacks, up to a limit.
    pub missing: Vec<Missing>,
    /// Number of all missing parts, including unlisted ones.
    pub missing_count: u64,
}

/// The import of a bundle into a replica.
///
/// The caller passes each part that [`super::Parts`] returns, and commits the replica at any time. After the
/// last commit it asks for the outcome. Before it passes the head, the caller must check that the
/// certificates are the maker's.
///
/// Hub events stay provisional until the signed end of the file confirms them: see [`Importer::watermark`].
#[derive(Debug)]
pub struct Importer {
    interest: Interest,
    head: Option<Head>,
    scopes: BTreeMap<Scope, Outline>,
    counts: Imported,
    parted: BTreeSet<Scope>,
    is_authentic: bool,
    /// The boundary of the maker's complete state; `None` if the maker could not describe it.
    boundary: Option<Watermark>,
}

impl Importer {
    /// Creates an import for a node with this interest.
    pub fn new(interest: Interest) -> Self {
        Self {
            interest,
            head: None,
            scopes: BTreeMap::new(),
            counts: Imported::default(),
            parted: BTreeSet::new(),
            is_authentic: false,
            boundary: Some(Watermark::default()),
        }
    }

    /// Returns the head of the bundle, once it was read.
    pub fn head(&self) -> Option<&Head> {
        self.head.as_ref()
    }

    /// Changes the node's interest, which may depend on the imported documents.
    pub fn set_interest(&mut self, interest: Interest) {
        self.interest = interest;
    }

    /// Imports one part. Stages its events in the replica.
    pub fn take(&mut self, part: Part, replica: &mut Replica) -> Result<(), ImportError> {
        match part {
            Part::Head(head) => self.begin(*head, replica),
            Part::Scope(outline) => self.outline(outline, replica),
            Part::Record(record) => {
                if record.name == PROVISIONAL_RECORD {
                    self.boundary = Watermark::decode(&mut Reader::new(&record.value)).ok();
                }
                Ok(())
            }
            Part::Events(records) => self.events(records, replica),
            Part::End { .. } => {
                self.is_authentic = true;
                let watermark = self.watermark().unwrap_or_default();
                if watermark.iter().all(|(scope, chain, seq)| replica.has_reached(scope, &chain, seq)) {
                    replica.confirm(&watermark);
                }
                Ok(())
            }
        }
    }

    /// Returns the maker's complete state within this node's interest, once the parts before the events were read.
    ///
    /// Returns `None` if that state is not complete for this node. A bundle for another site lacks this site's holds and
    /// overrides, and a bundle from a site lacks those of all other sites that a hub serves.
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

    fn begin(&mut self, head: Head, replica: &Replica) -> Result<(), ImportError> {
        if head.fleet != replica.fleet() {
            return Err(ImportError::Fleet { found: head.fleet, expected: replica.fleet() });
        }
        if replica.authority().is_revoked(&head.key) {
            return Err(ImportError::Revoked { maker: head.maker.to_string() });
        }
        self.head = Some(head);
        Ok(())
    }

    fn outline(&mut self, outline: Outline, replica: &mut Replica) -> Result<(), ImportError> {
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
    pub fn outcome(&self, replica: &Replica) -> Imported {
        let mut imported = self.counts.clone();
        for (scope, outline) in &self.scopes {
            if !self.interest.contains(scope) {
                imported.outside.insert(scope.clone());
                continue;
            }
            let own = replica.vector(scope);
            let held = replica.without_past(scope, outline.held.clone());
            // A boot retirement is no event. If it must wait, it arrives again with the next bundle or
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
                    imported.missing.push(Missing { scope, chain, from_seq, to_seq, is_before });
                }
                imported.parted |= self.parted.contains(scope);
            }
        }
        imported
    }

    /// Returns the maker's receipt if the whole file was read. The next bundle for the maker starts there.
    ///
    /// A snapshot gives no receipt, because it describes a node that no longer exists.
    pub fn receipt(&self) -> Option<Receipt> {
        let head = self.head.as_ref().filter(|_| self.is_authentic)?;
        if head.purpose == Purpose::Snapshot {
            return None;
        }
        let scopes = self.scopes.iter().take(INTEREST_SCOPES_MAX);
        let scopes = scopes.map(|(scope, outline)| (scope.clone(), outline.held.clone())).collect();
        Some(Receipt { boot: head.boot, scopes })
    }
}
