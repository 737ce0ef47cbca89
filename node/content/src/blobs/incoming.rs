//! A blob on its way into the store.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;
use std::sync::Arc;

use super::room::Demand;
use super::{BlobError, Blobs, Claim, Form, PUSH, create_dir, remove_file, sync_name};
use crate::{BlobId, Digest};

/// A blob for which the store has made room. A fetch that is dropped leaves its part, and a push leaves nothing.
#[derive(Debug)]
pub struct Incoming {
    blobs: Arc<Blobs>,
    id: BlobId,
    path: PathBuf,
    file: File,
    size: u64,
    written: u64,
    is_push: bool,
    begun_ms: u64,
}

impl Blobs {
    /// Begins a fetch, or goes on with its part. Only one fetch of a blob may run at a time.
    pub fn fetch(
        self: &Arc<Self>,
        id: &BlobId,
        size: u64,
        claim: Claim,
        now_ms: u64,
    ) -> Result<Incoming, BlobError> {
        let part = (id.clone(), Form::Part);
        let path = self.path(id, Form::Part);
        let mut index = self.index();
        let written = match fs::metadata(&path).map(|found| found.len()) {
            Ok(written) if written <= size => written,
            _ => self.remove(&mut index, &part).map(|()| 0)?,
        };
        index.take(&part);
        let demand = Demand { unwritten: size - written, ..Demand::of_file(id.namespace(), size, claim) };
        let opened = self.make_room(&mut index, &demand, now_ms).and_then(|()| self.create(&path));
        let file = opened.inspect_err(|_| {
            if written > 0 {
                index.put(part, written, now_ms);
            }
        })?;
        index.incoming_bytes += size;
        index.unwritten_bytes += size - written;
        index.charge(id.namespace(), size);
        let blobs = Arc::clone(self);
        Ok(Incoming { blobs, id: id.clone(), path, file, size, written, is_push: false, begun_ms: now_ms })
    }

    /// Begins a push. Several clients may push one blob at a time.
    pub fn push(self: &Arc<Self>, id: &BlobId, size: u64, now_ms: u64) -> Result<Incoming, BlobError> {
        let mut index = self.index();
        self.make_room(&mut index, &Demand::of_file(id.namespace(), size, Claim::Since(now_ms)), now_ms)?;
        index.pushes += 1;
        let path = self.dir.join(id.namespace()).join(format!("{}.{PUSH}", index.pushes));
        let file = self.create(&path)?;
        index.incoming_bytes += size;
        index.unwritten_bytes += size;
        index.charge(id.namespace(), size);
        let blobs = Arc::clone(self);
        Ok(Incoming { blobs, id: id.clone(), path, file, size, written: 0, is_push: true, begun_ms: now_ms })
    }

    pub(super) fn create(&self, path: &std::path::Path) -> Result<File, BlobError> {
        [&*self.dir].into_iter().chain(path.parent()).try_for_each(create_dir)?;
        Ok(File::options().create(true).append(true).open(path)?)
    }
}

impl Incoming {
    /// Returns the blob's name.
    pub fn id(&self) -> &BlobId {
        &self.id
    }

    /// Returns the bytes that are still to come, as places in the blob.
    pub fn rest(&self) -> std::ops::Range<u64> {
        self.written..self.size
    }

    /// Appends bytes. After an error, the caller drops the value.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), BlobError> {
        let length = bytes.len() as u64;
        if length > self.size - self.written {
            return Err(BlobError::Wrong(format!("it has more than {} bytes", self.size)));
        }
        self.blobs.check_free(length)?;
        self.file.write_all(bytes)?;
        self.written += length;
        self.blobs.index().unwritten_bytes -= length;
        Ok(())
    }

    /// Hashes the file and gives it its name. The blob is on disk when this returns.
    pub fn finish(self, now_ms: u64) -> Result<(), BlobError> {
        let (digest, size) = Digest::of_reader(File::open(&self.path)?)?;
        if (digest, size) != (self.id.digest, self.size) {
            remove_file(&self.path)?;
            return Err(BlobError::Wrong(format!("the {size} bytes that came have the digest {digest}")));
        }
        // A failed sync may have lost pages that still read well, so no later fetch may build on them.
        self.file.sync_all().or_else(|error| remove_file(&self.path).and(Err(error)))?;
        let whole = self.blobs.path(&self.id, Form::Whole);
        {
            let mut index = self.blobs.index();
            fs::rename(&self.path, &whole)?;
            index.put((self.id.clone(), Form::Whole), size, now_ms).checked_ms = Some(now_ms);
            self.blobs.remove(&mut index, &(self.id.clone(), Form::Part))?;
        }
        sync_name(&whole)?;
        if self.is_push {
            self.blobs.changed.send_replace(());
        }
        Ok(())
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        let mut index = self.blobs.index();
        index.incoming_bytes -= self.size;
        index.refund(self.id.namespace(), self.size);
        index.unwritten_bytes -= self.size - self.written;
        if self.is_push || index.whole(&self.id).is_some() {
            if let Err(error) = remove_file(&self.path) {
                tracing::warn!(%error, path = %self.path.display(), "an unfinished blob stays on the disk");
            }
        } else if let Ok(part) = fs::metadata(&self.path) {
            index.put((self.id.clone(), Form::Part), part.len(), self.begun_ms);
        }
    }
}
