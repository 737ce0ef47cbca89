//! Opening a replica: loads its metadata and replays the events that were committed but not yet flushed to segments.

use crate::authority::Authority;
use crate::ids::FleetId;
use crate::log::Log;
use crate::replica::documents::{Documents, reexecution};
use crate::replica::held::catalog::Catalog;
use crate::replica::held::catalog::scope::{decode_record, fleet_record};
use crate::replica::held::damage::Damage;
use crate::replica::held::entries::EntryTable;
use crate::replica::held::missing::Missing;
use crate::replica::held::provisional::Provisional;
use crate::replica::held::signer::Signer;
use crate::replica::held::trims::Trims;
use crate::replica::held::{Held, evict};
use crate::replica::integrity::Integrity;
use crate::replica::merge::{Admission, quarantine};
use crate::replica::{Config, OpenError, Replica};
use crate::store::{Batch, Store, StoreError, keys};

impl<S: Store> Replica<S> {
    /// Opens the replica in `store`, or creates one if the store is empty.
    ///
    /// Reads the scope records and the unflushed end of the shared log, but neither all documents nor the segments.
    pub fn open(mut store: S, config: Config) -> Result<Self, OpenError> {
        let mut damage = Damage::default();
        let tag = check_fleet(&mut store, &config, &mut damage)?;
        let position = damage.position(evict::finish(&mut store)?);
        let prepared = quarantine::prepare(&mut store, position, &mut damage)?;
        let is_anew = prepared.is_anew;
        let position = prepared.position;
        let scopes = damage.read_scopes(&store, &prepared)?;
        let walks = reexecution::Walks::read(&store, &mut damage)?;
        let settled = scopes.iter().map(|(scope, state)| (scope.clone(), state.settled)).collect();
        let log = Log::open(store, &settled, position)?;
        let held = Held {
            fleet: config.fleet,
            authority: Authority::new(config.fleet),
            catalog: Catalog::new(scopes),
            entries: EntryTable::default(),
            trims: Trims::default(),
            missing: Missing::default(),
            provisional: Provisional::default(),
            signer: Signer::new(config.key.clone(), config.boot),
            log,
        };
        let mut replica = Self {
            admission: Admission::default(),
            integrity: Integrity::default(),
            tag,
            poisoned: false,
            no_room: None,
            documents: Documents::new(walks, held),
        };
        replica.resume(damage, is_anew, &config)?;
        Ok(replica)
    }
}

impl Replica {
    /// Loads the stored state and completes interrupted work: replay, damage recovery, quarantine and decommissions.
    fn resume(&mut self, damage: Damage, is_anew: bool, config: &Config) -> Result<(), OpenError> {
        self.documents.resume(&damage, is_anew)?;
        self.conclude_damage(damage, config)?;
        let unreadable = self.admission.conclude_aside(&mut self.documents, is_anew)?;
        self.integrity.note_damaged(unreadable);
        if self.admission.resume_decommissions(&mut self.documents)? {
            self.commit()?;
            self.documents.forget_changes();
        }
        self.documents.held.begin_last();
        self.documents.held.load_provisional()?;
        Ok(())
    }
}

/// Checks that the store belongs to the configured fleet, and returns the store's tag. Writes the store's identity
/// record if it is missing or damaged.
fn check_fleet(store: &mut dyn Store, config: &Config, damage: &mut Damage) -> Result<u64, OpenError> {
    let stored = match store.get(keys::STORE) {
        Err(StoreError::Damaged { .. }) => {
            damage.note(keys::STORE, "the store's own record");
            None
        }
        stored => stored?,
    };
    match stored {
        Some(bytes) => {
            let (fleet, tag): (FleetId, u64) = decode_record(1, &bytes)?;
            if fleet == config.fleet {
                Ok(tag)
            } else {
                Err(OpenError::Fleet { found: fleet, expected: config.fleet })
            }
        }
        None => {
            let (tag, record) = fleet_record(config)?;
            let mut batch = Batch::default();
            batch.put(keys::STORE.to_vec(), record);
            store.apply(batch)?;
            store.flush()?;
            Ok(tag)
        }
    }
}
