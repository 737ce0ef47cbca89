//! Epoch fences: an author declares that its earlier writer epochs have ended permanently.
//!
//! Each start of a node begins a new writer epoch with its own chains. Version vectors, documents and checkpoints list
//! their contents by chain, so without fencing they would grow with every restart.
//!
//! A site's node therefore *fences* its epochs that started before some time, once checkpoints in later epochs carry
//! their effective events. A replica that accepts the fence drops those chains with all their events, and never accepts
//! them again.
//!
//! In the log, a fence belongs to the pseudo-chain [`ChainId::closing`], with its time as the sequence number. Version
//! vectors and digests can therefore treat fences like other records. The latest fence replaces all earlier ones,
//! whatever the order of arrival.
//!
//! A fence's id is derived from its author, scope and time, so fences with equal values are interchangeable. See
//! `docs/internals/storage.md` for the rationale and limits of this design.
//!
//! ```text
//! fence = 4 | author [32] | 0 [16] | time varint | 0 | scope | version vector of its author: blob | signature [64]
//! ```

use ed25519_dalek::{Signer as _, SigningKey};

use super::{BadSignature, GROUP_BYTES_MAX, TYPE_EPOCH_FENCE};
use crate::event::ChainId;
use crate::event::codec::{BinaryReader, BinaryWriter, DecodeError};
use crate::event::version_vector::{ChainHead, VersionVector};
use crate::ids::{Author, EventId, FleetId, WriterEpoch};
use crate::name::{NAME_BYTES_MAX, Scope, ScopeKind};

#[doc(hidden)]
pub use crate::compat::event_record_boot_retirement::*;

/// An author's signed declaration that its writer epochs from before a time are no longer valid in a site's scope.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EpochFence {
    fleet: FleetId,
    author: Author,
    scope: Scope,
    before_ms: u64,
    version_vector: VersionVector,
    signature: [u8; 64],
}

impl EpochFence {
    /// Signs a fence for the writer epochs of `key` that started before `before_ms`, in milliseconds since 1970.
    ///
    /// `held` is the author's version vector of the scope. It must include checkpoints of everything that those epochs
    /// wrote.
    pub fn sign(key: &SigningKey, fleet: FleetId, scope: Scope, before_ms: u64, held: VersionVector) -> Self {
        let author = Author(key.verifying_key().to_bytes());
        let mut closing = Self { fleet, author, scope, before_ms, version_vector: held, signature: [0; 64] };
        closing.signature = key.sign(&closing.signed_bytes()).to_bytes();
        closing
    }

    /// Checks the signature.
    pub fn verify(&self) -> Result<(), BadSignature> {
        if self.author.signed(&self.signed_bytes(), &self.signature) {
            Ok(())
        } else {
            Err(BadSignature { author: self.author })
        }
    }

    fn signed_bytes(&self) -> Vec<u8> {
        let mut writer = BinaryWriter { bytes: b"driftless closing v1\0".to_vec() };
        writer.fixed(&self.fleet.0);
        self.encode_body(&mut writer);
        writer.bytes
    }

    /// Returns the pseudo-chain under which this fence is listed.
    pub fn chain(&self) -> ChainId {
        ChainId::closing(self.author)
    }

    /// Returns the site scope to which the fence applies.
    pub fn scope(&self) -> &Scope {
        &self.scope
    }

    /// Returns the cutoff in milliseconds since 1970: writer epochs that started earlier are fenced.
    pub fn before_ms(&self) -> u64 {
        self.before_ms
    }

    /// Returns the author's version vector of the scope when it signed the fence.
    pub fn held(&self) -> &VersionVector {
        &self.version_vector
    }

    /// Returns the fence's entry in a version vector, which depends only on its author, scope and time.
    pub fn head(&self) -> ChainHead {
        let mut hasher = blake3::Hasher::new_derive_key("driftless closing v1");
        hasher.update(&self.author.0);
        hasher.update(&self.before_ms.to_be_bytes());
        hasher.update(self.scope.as_str().as_bytes());
        ChainHead { seq: self.before_ms, id: EventId(*hasher.finalize().as_bytes()) }
    }

    pub(crate) fn encode(&self, writer: &mut BinaryWriter) {
        writer.byte(TYPE_EPOCH_FENCE);
        self.encode_body(writer);
        writer.fixed(&self.signature);
    }

    fn encode_body(&self, writer: &mut BinaryWriter) {
        writer.fixed(&self.author.0);
        writer.fixed(&WriterEpoch::CLOSING.0);
        writer.varint(self.before_ms);
        writer.byte(0);
        writer.text(self.scope.as_str());
        let mut held = BinaryWriter::default();
        self.version_vector.encode(&mut held);
        writer.blob(&held.bytes);
    }

    /// Decodes the output of [`EpochFence::encode`], after the record type byte.
    pub(crate) fn decode(fleet: FleetId, reader: &mut BinaryReader<'_>) -> Result<Self, DecodeError> {
        let author = Author(reader.fixed("closing author")?);
        let boot = WriterEpoch(reader.fixed("closing boot")?);
        let before_ms = reader.varint("closing time")?;
        let is_first = reader.byte("closing previous")? == 0;
        if boot != WriterEpoch::CLOSING
            || !is_first
            || before_ms == 0
            || before_ms > WriterEpoch::STARTED_MS_MAX
        {
            return Err(reader.fault("closing"));
        }
        let scope = reader.text(NAME_BYTES_MAX, "closing scope")?.parse::<Scope>();
        let scope = scope.map_err(|_| reader.fault("closing scope"))?;
        if !matches!(scope.kind(), ScopeKind::Site { .. }) {
            return Err(reader.fault("closing scope"));
        }
        let mut held = BinaryReader::new(reader.blob(GROUP_BYTES_MAX, "closing vector")?);
        let vector = VersionVector::decode(&mut held)?;
        held.end("epoch fence: trailing bytes")?;
        let signature = reader.fixed("closing signature")?;
        Ok(Self { fleet, author, scope, before_ms, version_vector: vector, signature })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::event::record::LogRecord;
    use crate::testing::{author, fleet, key};

    fn closing() -> EpochFence {
        let chain = ChainId { author: author(3), boot: WriterEpoch::of_site(20, [1; 8]) };
        let held = [(chain, ChainHead { seq: 4, id: EventId([5; 32]) })].into_iter().collect();
        EpochFence::sign(&key(3), fleet(), Scope::site("acme", "store-17"), 20, held)
    }

    #[test]
    fn epoch_fence_round_trips_and_is_bound_to_author_and_fleet() {
        let record = LogRecord::Closing(Box::new(closing()));
        let bytes = record.encode();
        assert_eq!(LogRecord::decode(fleet(), &bytes).unwrap(), record);
        assert!(closing().verify().is_ok());
        let LogRecord::Closing(elsewhere) = LogRecord::decode(FleetId([9; 32]), &bytes).unwrap() else {
            panic!()
        };
        assert!(elsewhere.verify().is_err());
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            if let Ok(LogRecord::Closing(changed)) = LogRecord::decode(fleet(), &changed) {
                assert!(changed.verify().is_err(), "byte {at}");
            }
            assert!(LogRecord::decode(fleet(), &bytes[..at]).is_err());
        }
    }

    #[test]
    fn epoch_fence_is_valid_only_in_site_scopes() {
        let profiles =
            EpochFence::sign(&key(3), fleet(), Scope::profiles("acme"), 20, VersionVector::default());
        assert!(LogRecord::decode(fleet(), &LogRecord::Closing(Box::new(profiles)).encode()).is_err());
    }
}
