//! A store's identity: its key, its fleet, and the proof of its membership.
//!
//! Every fleet has one key pair, its *authority*, which only the first store has. It enrols the key of every other
//! store. A store presents its enrolment record to peers, so they can verify it without knowing the store before.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::str::FromStr;

use driftless_core::ids::{Author, FleetId, hex};
use driftless_core::store::atomic_file;
use ed25519_dalek::SigningKey;
use serde::{Deserialize, Serialize};

use crate::Error;

/// The file of the identity within the directory of a store.
const FILE: &str = "identity.json";
/// Maximum length of a store's name, in bytes.
const NAME_BYTES_MAX: usize = 63;

/// Credentials with which a new store joins a fleet. They contain a secret key, so treat them like a password.
///
/// The text form is one line without spaces.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation(pub(crate) Identity);

/// What a store may do in a space: see [`Store::invite_to`](crate::Store::invite_to).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Access {
    /// The store replicates and reads the space.
    Read,
    /// The store may also write to the space.
    Write,
}

impl fmt::Display for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Read { "read" } else { "write" })
    }
}

/// The access of a store to each of its spaces.
pub(crate) type Spaces = BTreeMap<String, Access>;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    /// The name under which the store writes.
    pub(crate) name: String,
    pub(crate) fleet: Hex<32>,
    pub(crate) key: Hex<32>,
    /// The secret key of the authority, at the first store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) authority: Option<Hex<32>>,
    /// The spaces that the store replicates, or `None` if it replicates and writes all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) spaces: Option<Spaces>,
    /// The records that enrol the key, in hex and separated by commas. The first store writes its own when it opens.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) enrolment: String,
}

impl Identity {
    /// Generates the identity of the first store of a new fleet.
    pub(crate) fn first(name: &str) -> Result<Self, Error> {
        let authority = SigningKey::from_bytes(&random()?);
        let fleet = authority.verifying_key().to_bytes();
        let authority = Some(Hex(authority.to_bytes()));
        Ok(Self {
            name: sanitise_name(name),
            fleet: Hex(fleet),
            key: Hex(random()?),
            authority,
            spaces: None,
            enrolment: String::new(),
        })
    }

    /// Generates the identity of another store of the same fleet. The caller still has to enrol it.
    pub(crate) fn new_member(&self, name: &str, spaces: Option<Spaces>) -> Result<Self, Error> {
        let key = Hex(random()?);
        Ok(Self {
            name: sanitise_name(name),
            fleet: self.fleet,
            key,
            authority: None,
            spaces,
            enrolment: String::new(),
        })
    }

    pub(crate) fn fleet(&self) -> FleetId {
        FleetId(self.fleet.0)
    }

    pub(crate) fn key(&self) -> SigningKey {
        SigningKey::from_bytes(&self.key.0)
    }

    pub(crate) fn authority(&self) -> Option<SigningKey> {
        self.authority.map(|key| SigningKey::from_bytes(&key.0))
    }

    pub(crate) fn author(&self) -> Author {
        Author(self.key().verifying_key().to_bytes())
    }

    /// Returns the name of the document that enrols this key.
    pub(crate) fn member(&self) -> String {
        member_name(&self.author())
    }

    /// Reads the identity of the store in a directory, or `None` if there is none.
    pub(crate) fn read(dir: &Path) -> Result<Option<Self>, Error> {
        let path = dir.join(FILE);
        let text = match fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(Error::File { path, source }),
        };
        let malformed = |error: serde_json::Error| Error::Malformed { path, reason: error.to_string() };
        serde_json::from_slice(&text).map(Some).map_err(malformed)
    }

    /// Returns the inode and change time of the identity file, which distinguish it from a copy, even one that has
    /// overwritten it.
    pub(crate) fn fingerprint(dir: &Path) -> Result<Vec<u8>, Error> {
        let path = dir.join(FILE);
        let file = fs::metadata(&path).map_err(Error::file(&path))?;
        Ok(format!("{} {}.{}", file.ino(), file.ctime(), file.ctime_nsec()).into_bytes())
    }

    /// Writes the identity file atomically and durably, readable only by its owner.
    pub(crate) fn save(&self, dir: &Path) -> Result<(), Error> {
        let path = dir.join(FILE);
        let write = |file: &mut File| {
            serde_json::to_writer_pretty(&mut *file, self)?;
            file.write_all(b"\n")
        };
        atomic_file::replace(&path, atomic_file::PRIVATE, write).map_err(Error::file(&path))
    }
}

/// Returns the name under which the fleet's documents list a key.
pub(crate) fn member_name(key: &Author) -> String {
    format!("store-{}", key.short())
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.name, FleetId(self.fleet.0).short())
    }
}

impl fmt::Display for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex(serde_json::to_string(&self.0).map_err(|_| fmt::Error)?.as_bytes()))
    }
}

impl FromStr for Invitation {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let invalid = || Error::Stranger("this is not a valid invitation: copy it completely".to_owned());
        let json = unhex(text.trim()).ok_or_else(invalid)?;
        serde_json::from_slice(&json).map(Self).map_err(|_| invalid())
    }
}

/// Bytes that serialize as hex digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Hex<const N: usize>(pub(crate) [u8; N]);

impl<const N: usize> Serialize for Hex<N> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&hex(&self.0))
    }
}

impl<'de, const N: usize> Deserialize<'de> for Hex<N> {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let bytes = unhex(&text).and_then(|bytes| bytes.try_into().ok());
        bytes.map(Self).ok_or_else(|| serde::de::Error::custom(format!("expected {} hex digits", 2 * N)))
    }
}

pub(crate) fn unhex(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
    let pair = |pair: &[u8]| Some(digit(&pair[0])? << 4 | digit(&pair[1])?);
    text.len().is_multiple_of(2).then(|| text.as_bytes().chunks_exact(2).map(pair).collect())?
}

pub(crate) fn random<const N: usize>() -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| Error::File {
        path: "random numbers of the system".into(),
        source: std::io::Error::other(error.to_string()),
    })?;
    Ok(bytes)
}

/// Removes control characters from a store's name and limits its length. An empty name becomes `store`.
fn sanitise_name(name: &str) -> String {
    let mut name: String = name.chars().filter(|c| !c.is_control()).collect();
    while name.len() > NAME_BYTES_MAX {
        name.pop();
    }
    if name.is_empty() { "store".to_owned() } else { name }
}
