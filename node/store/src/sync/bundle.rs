//! Offline synchronisation by bundle files, for stores without a connection.

use std::fs::File;
use std::io::{BufWriter, Read, Write};
use std::path::Path;

use driftless_core::event::version_vector::VersionVector;
use driftless_sync::bundle::{BundleHeader, BundleReader, Exporter, Importer, Purpose, ScopeOutline};

use super::exchange::kind_of;
use crate::member::roster;
use crate::{Error, Store};

/// Bytes of a file that are read at a time.
const READ_BYTES: usize = 64 << 10;

impl Store {
    /// Writes all of this store's events to a bundle file, for stores without a connection.
    pub fn export(&self, path: impl AsRef<Path>) -> Result<(), Error> {
        let path = path.as_ref();
        let mut exporter = self.member()?.read(move |member| {
            let replica = &member.replica;
            let outlines: Vec<ScopeOutline> = replica
                .scopes()
                .map(|scope| ScopeOutline::of(replica, scope, &VersionVector::default()))
                .collect();
            let head = BundleHeader {
                fleet: replica.fleet(),
                purpose: Purpose::Hubs,
                key: replica.author(),
                maker: kind_of(&replica.author()),
                boot: replica.boot(),
                made_ms: 0,
                position: replica.position(),
                certificates: vec![],
            };
            Exporter::new(head, outlines, vec![])
        })?;
        let mut file = BufWriter::new(File::create(path).map_err(Error::file(path))?);
        loop {
            let (returned, bytes) = self.member()?.read(move |member| {
                let bytes = exporter.step(&member.replica);
                (exporter, bytes)
            })?;
            exporter = returned;
            match bytes? {
                Some(bytes) => file.write_all(&bytes).map_err(Error::file(path))?,
                None => break,
            }
        }
        let file = file.into_inner().map_err(|error| Error::file(path)(error.into_error()))?;
        file.sync_all().map_err(Error::file(path))
    }

    /// Imports the events of a file from [`Store::export`] that this store lacks. Returns the number of new events.
    pub fn import(&self, path: impl AsRef<Path>) -> Result<u64, Error> {
        let path = path.as_ref();
        let mut file = File::open(path).map_err(Error::file(path))?;
        let mut parts = BundleReader::default();
        let mut importer = Importer::new(roster::interest([self.identity()?.spaces.as_ref()]));
        let mut buffer = vec![0; READ_BYTES];
        loop {
            let read = file.read(&mut buffer).map_err(Error::file(path))?;
            if read == 0 {
                parts.finish()?;
                return self.member()?.write(move |member| {
                    if importer.head().is_some_and(|head| head.key != member.replica.author()) {
                        member.confirm_directory()?;
                    }
                    // A store of this release exports its status with everything else.
                    let is_older = |key: &_| {
                        member.roster.member(key).is_some_and(|it| it.spaces.is_none())
                            && member.roster.status(key).is_none()
                    };
                    member.publish_status(importer.head().map(|head| head.key).filter(is_older).as_ref())?;
                    Ok(importer.outcome(&member.replica).accepted)
                })?;
            }
            parts.push(&buffer[..read]);
            while let Some(part) = parts.take()? {
                let (returned, outcome) = self.member()?.write(move |member| {
                    let outcome = importer.take(part, &mut member.replica);
                    (importer, outcome)
                })?;
                importer = returned;
                outcome?;
            }
        }
    }
}
