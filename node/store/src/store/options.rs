//! Opening the directory of a store.

use std::ops::ControlFlow;
use std::path::Path;

use driftless_core::store::{DiskOptions, DiskStore, ScanOrder, Store as _, StoreEngine};

use super::{Store, name_of};
use crate::member::identity::Identity;
use crate::{Error, Invitation};

/// The nominal size of the engine's page cache. Sled takes about three times as much memory.
const PAGE_CACHE_BYTES: u64 = 8 << 20;

/// How a store is opened: see [`Store::options`].
#[derive(Debug, Clone, Copy, Default)]
pub struct OpenOptions {
    pub(super) engine: Option<StoreEngine>,
}

impl OpenOptions {
    /// Chooses the storage engine of a new store, which is sled by default. An existing store with another one is refused.
    ///
    /// Stores with different engines sync with each other.
    pub fn engine(self, engine: StoreEngine) -> Self {
        Self { engine: Some(engine) }
    }

    /// Does what [`Store::open`] does.
    pub fn open(self, dir: impl AsRef<Path>) -> Result<Store, Error> {
        let dir = dir.as_ref();
        let disk = self.claim(dir)?;
        let identity = match Identity::read(dir)? {
            Some(identity) => identity,
            None if is_empty(&disk)? => {
                let identity = Identity::first(name_of(dir))?;
                identity.save(dir)?;
                identity
            }
            None => {
                let reason =
                    "is missing: restore it from a backup, or copy another store of the fleet".to_owned();
                return Err(Error::Malformed { path: dir.join("identity.json"), reason });
            }
        };
        start(dir, disk, identity)
    }

    /// Does what [`Store::join`] does.
    pub fn join(self, dir: impl AsRef<Path>, invitation: &Invitation) -> Result<Store, Error> {
        let dir = dir.as_ref();
        let disk = self.claim(dir)?;
        if !is_empty(&disk)? || Identity::read(dir)?.is_some() {
            return Err(Error::Occupied(dir.to_owned()));
        }
        invitation.0.save(dir)?;
        start(dir, disk, invitation.0.clone())
    }

    /// Does what [`Store::open_or_join`] does.
    pub fn open_or_join(self, dir: impl AsRef<Path>, invitation: &Invitation) -> Result<Store, Error> {
        match Identity::read(dir.as_ref())? {
            Some(identity) if identity.key == invitation.0.key => self.open(dir),
            _ => self.join(dir, invitation),
        }
    }

    fn claim(self, dir: &Path) -> Result<DiskStore, Error> {
        std::fs::create_dir_all(dir).map_err(Error::file(dir))?;
        let options =
            DiskOptions { engine: self.engine, cache_bytes: PAGE_CACHE_BYTES, ..DiskOptions::default() };
        Ok(DiskStore::open(&dir.join("store"), options)?)
    }
}

fn start(dir: &Path, disk: DiskStore, identity: Identity) -> Result<Store, Error> {
    let options = Store::options().engine(disk.engine());
    let (store, fingerprint) =
        (Store::start(Box::new(disk), identity, options)?, Identity::fingerprint(dir)?);
    store.member()?.write(move |member| member.note_directory(fingerprint))??;
    Ok(store)
}

fn is_empty(disk: &DiskStore) -> Result<bool, Error> {
    let mut is_empty = true;
    disk.scan(&[], &[u8::MAX], ScanOrder::Ascending, &mut |_, _| {
        is_empty = false;
        ControlFlow::Break(())
    })?;
    Ok(is_empty)
}
