//! Site tombstones: the record that remains after decommissioning has dropped a site's scope.
//!
//! A tombstone is a single event in the site's scope, with which the fleet authority deletes the `Site`. Its extension
//! [`EXTENSION_DECOMMISSION`] holds the scope's version vector at that time and the keys of the site's nodes. A replica
//! that accepts it drops everything else in the scope, and never accepts those events again.
//!
//! Operators can recreate a site with the same name. Events after the tombstone belong to the next *era* of the scope.
//!
//! A chain id determines its era. The keys of a site's nodes are valid for one era only. Hubs and the authority keep
//! their keys, but in a later era their writer epochs start with a hash of the scope name and the era number. Version
//! vectors alone therefore show which events belong to an earlier era.
//!
//! This module does no I/O. [`crate::replica`] applies tombstones.

use std::collections::BTreeMap;

use super::{Enrolment, KeyClaim, KeyStatement, Revoked};
use crate::document::DELETED_PATH;
use crate::event::codec::{BinaryReader, BinaryWriter, DecodeError};
use crate::event::version_vector::VersionVector;
use crate::event::{EXTENSION_BYTES_MAX, EXTENSION_DECOMMISSION, Event, RegisterOperation};
use crate::ids::{Author, WriterEpoch};
use crate::name::{Kind, NAME_BYTES_MAX, Scope, ScopeKind};

/// Maximum number of chains in a tombstone's version vector. Only the longest are listed, leaving space for the keys.
const HEADS_MAX: usize = 1_000;
/// Upper bound on the number of keys when decoding a tombstone. More would not fit in an event.
const KEYS_MAX: usize = EXTENSION_BYTES_MAX / Author::BYTES;
/// Length in bytes of the scope hash that prefixes a writer epoch in eras after the first.
const TAG_BYTES: usize = 6;
/// Byte offset in a writer epoch at which the era number ends.
const ERA_END: usize = TAG_BYTES + size_of::<u16>();

/// The contents of a site tombstone.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Decommission {
    /// The version vector of the scope on the decommissioning node.
    pub held: VersionVector,
    /// All keys that nodes of the site ever had, with the names of the nodes. The tombstone revokes them.
    pub keys: BTreeMap<Author, String>,
}

impl Decommission {
    /// Creates a tombstone for a scope with this version vector and these keys of its nodes.
    pub fn new(held: &VersionVector, keys: BTreeMap<Author, String>) -> Self {
        let mut heads: Vec<_> = held.iter().collect();
        heads.sort_unstable_by_key(|(_, head)| std::cmp::Reverse(head.seq));
        heads.truncate(HEADS_MAX);
        Self { held: heads.into_iter().collect(), keys }
    }

    /// Returns the tombstone that an event carries, if it is valid.
    ///
    /// The event must be the first of a chain of a later era, have no dependencies, and delete the site. The
    /// caller must check the author.
    pub fn in_event(event: &Event) -> Option<Self> {
        let header = event.header();
        let record = Self::decode(header.extensions.get(&EXTENSION_DECOMMISSION)?).ok()?;
        let is_first = header.author_seq == 1 && header.previous.is_none() && header.succeeds.is_none();
        let is_rootless = header.dependencies.is_empty() && header.lamport == 1 && header.incarnation == 1;
        let is_of_site = header.document.kind() == Kind::Site;
        let is_later = marked_era(&header.document.scope(), &header.chain.boot) > 0;
        (is_first && is_rootless && is_of_site && is_later && event.operations() == [deletion()])
            .then_some(record)
    }

    /// Returns an enrolment and a revocation for each node key. The revocation invalidates all of the key's events.
    pub fn statements(&self, event: &Event) -> Vec<KeyStatement> {
        let header = event.header();
        let namespace = header.document.namespace();
        let site = header.document.name();
        let statement = |key: &Author, claim| KeyStatement {
            key: *key,
            claim,
            chain: header.chain,
            seq: header.author_seq,
        };
        let both = self.keys.iter().flat_map(|(key, node)| {
            let namespace = namespace.to_owned();
            let site = site.to_owned();
            let node = node.clone();
            let enrolment = Enrolment::Site { namespace, site, node };
            [
                statement(key, KeyClaim::Enrolled(enrolment)),
                statement(key, KeyClaim::Revoked(Revoked::default())),
            ]
        });
        both.collect()
    }

    /// Encodes the tombstone as the value of its event's header extension.
    pub fn encode(&self) -> Vec<u8> {
        let mut writer = BinaryWriter::default();
        self.held.encode(&mut writer);
        writer.varint(self.keys.len() as u64);
        for (key, node) in &self.keys {
            writer.fixed(&key.0);
            writer.text(node);
        }
        writer.bytes
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = BinaryReader::new(bytes);
        let held = VersionVector::decode(&mut reader)?;
        let mut keys = BTreeMap::new();
        for _ in 0..reader.count(KEYS_MAX, "decommissioned keys")? {
            let key = Author(reader.fixed("decommissioned key")?);
            keys.insert(key, reader.text(NAME_BYTES_MAX, "decommissioned node")?.to_owned());
        }
        reader.end("decommission: trailing bytes")?;
        Ok(Self { held, keys })
    }
}

/// Returns the single operation of a tombstone.
pub(crate) fn deletion() -> RegisterOperation {
    RegisterOperation::Put { path: DELETED_PATH.to_owned(), value: "true".into() }
}

/// Returns the latest era in a version vector of a scope. Only scopes of sites have more than one.
pub fn era(scope: &Scope, vector: &VersionVector) -> u16 {
    let Some(tag) = tag(scope) else { return 0 };
    vector.iter().map(|(chain, _)| marked(&tag, &chain.boot)).max().unwrap_or(0)
}

/// Returns the era number encoded in a writer epoch, or 0 if it has no era prefix for this scope.
pub(crate) fn marked_era(scope: &Scope, boot: &WriterEpoch) -> u16 {
    tag(scope).map_or(0, |tag| marked(&tag, boot))
}

fn marked(tag: &[u8; TAG_BYTES], boot: &WriterEpoch) -> u16 {
    if boot.0.starts_with(tag) { u16::from_be_bytes([boot.0[TAG_BYTES], boot.0[TAG_BYTES + 1]]) } else { 0 }
}

/// Derives the writer epoch that a hub or the authority uses in an era of a scope. In era 0 it is unchanged.
pub(crate) fn epoch_in_era(scope: &Scope, era: u16, boot: &WriterEpoch) -> WriterEpoch {
    let Some(tag) = tag(scope).filter(|_| era > 0) else { return *boot };
    let hash = blake3::derive_key("driftless boot of a later era v1", &boot.0);
    let mut marked = WriterEpoch::default();
    marked.0[..TAG_BYTES].copy_from_slice(&tag);
    marked.0[TAG_BYTES..ERA_END].copy_from_slice(&era.to_be_bytes());
    marked.0[ERA_END..].copy_from_slice(&hash[..WriterEpoch::BYTES - ERA_END]);
    marked
}

/// Returns the prefix of writer epochs in later eras of a site's scope. Its first bit is 0, as in all hub epochs.
fn tag(scope: &Scope) -> Option<[u8; TAG_BYTES]> {
    let ScopeKind::Site { .. } = scope.kind() else { return None };
    let hash = blake3::derive_key("driftless eras of a scope v1", scope.as_str().as_bytes());
    let mut tag: [u8; TAG_BYTES] = std::array::from_fn(|at| hash[at]);
    tag[0] &= 0x7f;
    Some(tag)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::event::ChainId;
    use crate::event::version_vector::ChainHead;
    use crate::ids::EventId;

    fn vector(boots: &[WriterEpoch]) -> VersionVector {
        let head = ChainHead { seq: 3, id: EventId([1; 32]) };
        boots.iter().map(|boot| (ChainId { author: Author([7; 32]), boot: *boot }, head)).collect()
    }

    #[test]
    fn era_is_derived_from_version_vector() {
        let scope = Scope::site("acme", "store-17");
        let other = Scope::site("acme", "store-18");
        let drawn = [WriterEpoch([0x11; 16]), WriterEpoch([0x22; 16])];
        assert_eq!(era(&scope, &vector(&drawn)), 0);
        assert_eq!(epoch_in_era(&scope, 0, &drawn[0]), drawn[0]);
        let later = drawn.map(|boot| epoch_in_era(&scope, 258, &boot));
        assert_ne!(later[0], later[1]);
        assert_eq!(era(&scope, &vector(&[later[0], drawn[1]])), 258);
        assert_eq!(era(&other, &vector(&later)), 0, "another site's");
        assert_eq!(epoch_in_era(&Scope::fleet(), 1, &drawn[0]), drawn[0], "only sites go");
    }

    #[test]
    fn records_round_trip() {
        let keys = [(Author([1; 32]), "pos-1".to_owned()), (Author([2; 32]), "pos-2".to_owned())];
        let record = Decommission::new(&vector(&[WriterEpoch([3; 16])]), keys.into());
        let bytes = record.encode();
        assert_eq!(Decommission::decode(&bytes).unwrap(), record);
        for cut in 0..bytes.len() {
            assert!(Decommission::decode(&bytes[..cut]).is_err());
        }
    }
}
