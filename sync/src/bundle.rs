//! Bundles: files that people carry, with the events that one node holds and another lacks.
//!
//! A bundle is the answer of a session without the session. Its maker lists the scopes that it holds, its
//! version vector of each, and the place from which events follow. Then it writes those events in causal
//! order and signs the whole file.
//!
//! A receiver trusts a bundle no more than a peer. Every event passes
//! [`driftless_core::replica::Replica::merge`], and a maker may carry only what it may send in a session.
//!
//! The maker's vectors also make each bundle a **receipt**. It tells the receiver what the maker holds, so
//! the next bundle for that node starts there. A snapshot is a bundle of everything, without a starting
//! point. It also contains the records of a data directory that are not in the replica.
//!
//! ```text
//! file   = "driftless bundle\n" | version u8 | part ...
//! part   = length u32, big-endian, of the rest | type u8 | body | check [16]
//! check  = the start of the hash of everything before it, other checks left out
//! head   = 1 | fleet [32] | purpose | key [32] | node | boot [16] | made, in ms, varint | position varint
//!          | certificates
//! scope  = 2 | name | vector | of each chain in it, the seq from which events follow, varint
//! record = 3 | name | value                                   in snapshots, and for provisional events
//! events = 4 | a body as in event frames: see proto's codec    each builds on the one before
//! end    = 5 | events varint | signature [64] of the maker's key over the hash of everything before
//! ```
//!
//! A maker that is catching up adds the record `provisional`, whose value is the boundary of its complete state as a
//! watermark, or empty if that is too large. Older releases ignore it.
//!
//! Parts follow the order of their types. A file has one head and one end, and lists each scope once. A check
//! reveals a flipped bit, and a part that is missing, repeated or from another file. The parts before the
//! error remain usable. A file without its end is usable too, but it is no receipt.
//!
//! This module reads no file and no clock. [`Exporter`] returns bytes, [`Parts`] reads them, and [`Importer`]
//! merges them into a replica. A reader holds at most one part and the vectors of the file's scopes in
//! memory. Both have limits.
//!
//! For the reasons behind this format, see `docs/PROTOCOL.md`.

mod export;
mod import;
mod parts;
mod receipt;
#[cfg(test)]
mod tests;

use driftless_core::event::codec::{DecodeError, Reader, Writer};
use driftless_core::event::version_vector::Vector;
use driftless_core::ids::{Author, Boot, FleetId};
use driftless_core::name::Scope;
use driftless_core::replica::Replica;

use crate::proto::PeerKind;
use crate::proto::frame::SCOPE_BYTES_MAX;

pub use export::Exporter;
pub use import::{ImportError, Imported, Importer, Missing};
pub use parts::{BundleError, Part, Parts};
pub use receipt::{Holdings, Receipt, held_by_all, held_by_any};

/// The first bytes of a file.
pub const MAGIC: &[u8; 17] = b"driftless bundle\n";
/// The version of the format that this software writes and reads.
pub const VERSION: u8 = 1;
/// Largest part without its length, in bytes.
pub const PART_BYTES_MAX: usize = 2 << 20;
/// Most bytes of version vectors in one bundle.
pub const VECTORS_BYTES_MAX: usize = 64 << 20;
/// Most certificates of a maker, and the size of the largest, in bytes.
pub const CERTIFICATES_MAX: usize = 4;
/// See [`CERTIFICATES_MAX`].
pub const CERTIFICATE_BYTES_MAX: usize = 8 << 10;
/// Most records beside the replica, with their longest name and largest value in bytes.
pub const RECORDS_MAX: usize = 32;
/// See [`RECORDS_MAX`].
pub const RECORD_NAME_BYTES_MAX: usize = 64;
/// See [`RECORDS_MAX`].
pub const RECORD_BYTES_MAX: usize = 1 << 20;
/// Name of the record that lists the maker's provisional events.
pub const PROVISIONAL_RECORD: &str = "provisional";
/// Longest name in a head, in bytes.
const NAME_BYTES_MAX: usize = 253;
const CHECK_BYTES: usize = 16;
const LENGTH_BYTES: usize = 4;
/// Prefix of the bytes that a maker signs.
const SIGNED: &[u8] = b"driftless bundle v1\0";

const HEAD: u8 = 1;
const SCOPE: u8 = 2;
const RECORD: u8 = 3;
const EVENTS: u8 = 4;
const END: u8 = 5;

/// The purpose of a bundle.
///
/// Other nodes can import it too. They skip the scopes outside their interest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Purpose {
    /// From a site to any hub.
    Hubs,
    /// From a hub to a site.
    Site {
        /// The namespace.
        namespace: String,
        /// The site.
        site: String,
    },
    /// A backup from which the node can be restored.
    Snapshot,
}

/// The maker, purpose and origin of a bundle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Head {
    /// The fleet.
    pub fleet: FleetId,
    /// The purpose of the bundle.
    pub purpose: Purpose,
    /// The maker's key, which signs the file.
    pub key: Author,
    /// The maker, as named in its certificate.
    pub maker: PeerKind,
    /// The maker's boot.
    pub boot: Boot,
    /// Time of creation by the maker's clock, in milliseconds since 1970. It is for people.
    pub made_ms: u64,
    /// The maker's log position at the time of creation.
    pub position: u64,
    /// Certificates that prove the maker's key, in the form that connections use.
    ///
    /// The reader of the bundle must check them.
    pub certificates: Vec<Vec<u8>>,
}

/// A bundle's description of one scope.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outline {
    /// The scope.
    pub scope: Scope,
    /// The maker's version vector of the scope.
    pub held: Vector,
    /// The part that the receiver is assumed to hold. The bundle contains the events after it.
    pub since: Vector,
}

/// A record of a data directory that is not in the replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// Its name.
    pub name: String,
    /// Its content.
    pub value: Vec<u8>,
}

impl Outline {
    /// Describes a scope of a replica for a receiver that is assumed to hold `known`. Includes only durable
    /// events.
    pub fn of(replica: &Replica, scope: &Scope, known: &Vector) -> Self {
        let held = replica.vector(scope);
        Self { scope: scope.clone(), since: held.meet(known), held }
    }

    fn encode(&self, writer: &mut Writer) {
        writer.text(self.scope.as_str());
        self.held.encode(writer);
        self.held.iter().for_each(|(chain, _)| writer.varint(self.since.seq(&chain)));
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let name = reader.text(SCOPE_BYTES_MAX, "scope")?;
        let scope = name.parse().map_err(|_| reader.fault("scope"))?;
        let held = Vector::decode(reader)?;
        let mut since = Vec::new();
        for (chain, head) in held.iter() {
            let seq = reader.varint("seq")?;
            match seq {
                0 => {}
                seq if seq <= head.seq => {
                    // For a place before the head, no reader needs the id.
                    let id = if seq == head.seq { head.id } else { Default::default() };
                    since.push((chain, driftless_core::event::version_vector::Head { seq, id }));
                }
                _ => return Err(reader.fault("seq")),
            }
        }
        Ok(Self { scope, held, since: since.into_iter().collect() })
    }
}

impl Head {
    fn encode(&self, writer: &mut Writer) {
        writer.fixed(&self.fleet.0);
        match &self.purpose {
            Purpose::Hubs => writer.byte(0),
            Purpose::Site { namespace, site } => {
                writer.byte(1);
                writer.text(namespace);
                writer.text(site);
            }
            Purpose::Snapshot => writer.byte(2),
        }
        writer.fixed(&self.key.0);
        encode_node(&self.maker, writer);
        writer.fixed(&self.boot.0);
        writer.varint(self.made_ms);
        writer.varint(self.position);
        writer.varint(self.certificates.len() as u64);
        self.certificates.iter().for_each(|certificate| writer.blob(certificate));
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let fleet = FleetId(reader.fixed("fleet")?);
        let purpose = match reader.byte("purpose")? {
            0 => Purpose::Hubs,
            1 => Purpose::Site { namespace: name(reader)?, site: name(reader)? },
            2 => Purpose::Snapshot,
            _ => return Err(reader.fault("purpose")),
        };
        let key = Author(reader.fixed("key")?);
        let maker = decode_node(reader)?;
        let boot = Boot(reader.fixed("boot")?);
        let made_ms = reader.varint("time")?;
        let position = reader.varint("position")?;
        let mut certificates = Vec::new();
        for _ in 0..reader.count(CERTIFICATES_MAX, "certificates")? {
            certificates.push(reader.blob(CERTIFICATE_BYTES_MAX, "certificate")?.to_vec());
        }
        Ok(Self { fleet, purpose, key, maker, boot, made_ms, position, certificates })
    }
}

fn encode_node(node: &PeerKind, writer: &mut Writer) {
    match node {
        PeerKind::Hub { name, region } => {
            writer.byte(0);
            [name, region].into_iter().for_each(|text| writer.text(text));
        }
        PeerKind::Site { namespace, site, node } => {
            writer.byte(1);
            [namespace, site, node].into_iter().for_each(|text| writer.text(text));
        }
    }
}

fn decode_node(reader: &mut Reader<'_>) -> Result<PeerKind, DecodeError> {
    match reader.byte("node")? {
        0 => Ok(PeerKind::Hub { name: name(reader)?, region: name(reader)? }),
        1 => Ok(PeerKind::Site { namespace: name(reader)?, site: name(reader)?, node: name(reader)? }),
        _ => Err(reader.fault("node")),
    }
}

fn name(reader: &mut Reader<'_>) -> Result<String, DecodeError> {
    Ok(reader.text(NAME_BYTES_MAX, "name")?.to_owned())
}

/// Returns a new hasher for the bytes of a file.
fn hasher() -> blake3::Hasher {
    blake3::Hasher::new_derive_key("driftless bundle v1")
}

fn check(hasher: &blake3::Hasher) -> [u8; CHECK_BYTES] {
    let mut check = [0; CHECK_BYTES];
    check.copy_from_slice(&hasher.finalize().as_bytes()[..CHECK_BYTES]);
    check
}

/// Returns the bytes that the maker signs.
fn signed(hasher: &blake3::Hasher) -> Vec<u8> {
    [SIGNED, hasher.finalize().as_bytes()].concat()
}
