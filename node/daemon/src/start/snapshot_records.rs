//! The node-local state that a snapshot carries in addition to events: the start record and a hub's list of
//! credentials.
//!
//! Join tokens are deliberately omitted, because a restore would revive those that were used or revoked after the
//! snapshot.

use std::collections::BTreeMap;

use driftless_api::{IDENTITY_PREFIX, StatusError};
use driftless_core::store::StoreError;
use driftless_fleet::node_replica::NodeReplica;
use driftless_identity::ApiCertificate;
use driftless_sync::bundle::{AuxiliaryRecord, RECORD_BYTES_MAX};
use serde::{Deserialize, Serialize};

use super::fixed_settings::{self, StartRecord};
use crate::Runtime;
use crate::credentials::{access_tokens, people};

/// Name of the snapshot records whose concatenation is a [`LocalState`] in JSON. Older releases ignore them.
pub(super) const NAME: &str = "local-state";
/// Maximum number of `local-state` records in a snapshot; enough for about 100,000 unexpired access tokens.
const RECORDS_MAX: usize = 20;

/// The node-local records in a snapshot. Strings contain the records exactly as stored.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct LocalState {
    pub(super) start: StartRecord,
    people: String,
    /// Records of the access tokens that the hub minted, by token id.
    access_tokens: BTreeMap<String, String>,
}

impl LocalState {
    fn read(replica: &NodeReplica, people: String) -> Result<Self, StoreError> {
        let mut tokens = BTreeMap::new();
        for name in replica.local_names(access_tokens::PREFIX)? {
            let record = String::from_utf8_lossy(&replica.local(&name)?.unwrap_or_default()).into_owned();
            tokens.insert(name[access_tokens::PREFIX.len()..].to_owned(), record);
        }
        Ok(Self { start: StartRecord::read(replica), people, access_tokens: tokens })
    }

    /// Writes the records to a restored store. Token records do not name their issuer, so they are restored only if the
    /// node has the key of the snapshot's creator.
    pub(super) fn restore(self, replica: &mut NodeReplica, has_makers_key: bool) -> Result<(), StoreError> {
        let start = serde_json::to_vec(&self.start).expect("strings and booleans are valid JSON");
        replica.set_local(fixed_settings::RECORD, Some(start))?;
        replica.set_local(people::RECORD, Some(self.people.into_bytes()))?;
        for (id, record) in self.access_tokens.into_iter().filter(|_| has_makers_key) {
            replica.set_local(&format!("{}{id}", access_tokens::PREFIX), Some(record.into_bytes()))?;
        }
        Ok(())
    }
}

impl Runtime {
    /// Returns the daemon's records for a snapshot. With keys, they include an edge's API-only certificate.
    pub(crate) async fn snapshot_records(
        &self,
        with_keys: bool,
    ) -> Result<Vec<AuxiliaryRecord>, StatusError> {
        let people = self.encode_people().await;
        let state = self.owner.read_async(move |node| LocalState::read(&node.replica, people)).await;
        let state = state.map_err(|error| StatusError::unavailable(error.to_string()))?;
        let state = state.map_err(|error| StatusError::internal(error.to_string()))?;
        let bytes = serde_json::to_vec(&state).expect("strings and booleans are valid JSON");
        if bytes.len() > RECORDS_MAX * RECORD_BYTES_MAX {
            return Err(StatusError::internal(format!(
                "the hub's list of credentials has {} bytes, and a snapshot holds at most {}",
                bytes.len(),
                RECORDS_MAX * RECORD_BYTES_MAX
            )));
        }
        let record = |chunk: &[u8]| AuxiliaryRecord { name: NAME.to_owned(), value: chunk.to_vec() };
        let mut records: Vec<AuxiliaryRecord> = bytes.chunks(RECORD_BYTES_MAX).map(record).collect();
        if with_keys {
            let certificate = ApiCertificate::load(&self.renewals().data_dir, &self.identity());
            let certificate = certificate.map_err(|error| StatusError::internal(error.to_string()))?;
            let file = certificate.map(|certificate| certificate.file());
            records.extend(
                file.map(|(name, value)| AuxiliaryRecord { name: format!("{IDENTITY_PREFIX}{name}"), value }),
            );
        }
        Ok(records)
    }
}
