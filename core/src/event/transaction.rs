//! Transaction marks and log appends: what events of embedded stores carry besides register writes.
//!
//! Release 0.2.0 stores and relays both without interpreting them.

use super::codec::{BinaryReader, BinaryWriter};
use super::{EXTENSION_TRANSACTION, Event, Header, RegisterOperation};
use crate::name::Kind;

/// Code of the operation that appends a JSON value to a log. Its path only orders the appends of one event.
pub const OPERATION_APPEND: u8 = 3;

/// Marks an event as part of a transaction, which is a sequence of consecutive events of one chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TransactionMark {
    /// Number of the transaction's events before this one.
    pub index: u64,
    /// The priority of all the transaction's values against concurrent values, used instead of their Lamport times.
    ///
    /// If it is 0, each value competes by its own stamp, as in release 0.2.0.
    pub rank: u64,
}

impl TransactionMark {
    pub(crate) fn encode(self, writer: &mut BinaryWriter) {
        writer.varint(self.index);
        writer.varint(self.rank);
    }

    pub(crate) fn decode(reader: &mut BinaryReader<'_>) -> Option<Self> {
        Some(Self { index: reader.varint("transaction index").ok()?, rank: reader.varint("rank").ok()? })
    }
}

impl Header {
    /// Returns the transaction mark of an entry's event. A commit of a single event has none.
    pub fn transaction(&self) -> Option<TransactionMark> {
        let bytes = self.extensions.get(&EXTENSION_TRANSACTION)?;
        TransactionMark::decode(&mut BinaryReader::new(bytes)).filter(|_| self.document.kind() == Kind::Entry)
    }
}

impl RegisterOperation {
    /// Creates the operation that appends JSON text to a log. `index` orders the appends of one commit.
    pub fn append(index: u16, json: &str) -> Self {
        Self::Unknown {
            code: OPERATION_APPEND,
            path: format!("/{index:04x}"),
            argument: json.as_bytes().into(),
        }
    }

    /// Returns the JSON text that the operation appends to a log, if it is an append.
    pub fn appended(&self) -> Option<&[u8]> {
        match self {
            Self::Unknown { code: OPERATION_APPEND, argument, .. } => Some(argument),
            Self::Put { .. } | Self::Delete { .. } | Self::Unknown { .. } => None,
        }
    }
}

impl Event {
    /// Returns whether the event only appends to a log. Such an event changes no register.
    pub fn is_append(&self) -> bool {
        self.header.document.kind() == Kind::Entry
            && !self.operations.is_empty()
            && self.operations.iter().all(|operation| operation.appended().is_some())
    }
}
