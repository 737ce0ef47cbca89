//! Streaming upload of a blob whose size and digest are known only at the end.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::PathBuf;
use std::sync::Arc;

use driftless_core::store::atomic_file::sync_directory_of;
use sha2::{Digest as _, Sha512};

use super::eviction::SpaceRequest;
use super::quota::cost;
use super::{BlobError, BlobFileState, BlobStore, PUSH, RetentionPriority, remove_file};
use crate::registry::AnyDigest;
use crate::{BlobId, Digest, Hasher};

/// An upload in progress. It keeps no file open between calls, and deletes its temporary file when dropped.
#[derive(Debug)]
pub struct Upload {
    blobs: Arc<BlobStore>,
    /// Id of the blob, with a placeholder digest until the upload finishes.
    pending_id: BlobId,
    path: PathBuf,
    hasher: Hasher,
    written: u64,
}

impl BlobStore {
    /// Begins an upload into a namespace.
    pub fn upload(self: &Arc<Self>, namespace: &str) -> Result<Upload, BlobError> {
        let pending_id = BlobId::new(namespace, Digest([0; 32]));
        let pending_id =
            pending_id.ok_or_else(|| BlobError::Wrong(format!("{namespace:?} is no namespace")))?;
        let mut index = self.index();
        index.pushes += 1;
        let path = self.dir.join(namespace).join(format!("{}.{PUSH}", index.pushes));
        self.create(&path)?;
        index.charge(namespace, 0);
        Ok(Upload { blobs: Arc::clone(self), pending_id, path, hasher: Hasher::default(), written: 0 })
    }
}

impl Upload {
    /// Returns the number of bytes received so far.
    pub fn written(&self) -> u64 {
        self.written
    }

    /// Reads all bytes received so far into memory. The caller must bound their size.
    pub fn read(&self) -> io::Result<Vec<u8>> {
        fs::read(&self.path)
    }

    /// Checks that `length` more bytes would fit, so that an oversized upload fails before it evicts anything.
    pub fn check_room(&self, length: u64, now_ms: u64) -> Result<(), BlobError> {
        self.blobs.evictions_for(&self.blobs.index(), &self.demand(length, now_ms), now_ms).map(drop)
    }

    /// Appends bytes, evicting other blobs if necessary. After an error, the caller must drop the upload.
    pub fn write(&mut self, bytes: &[u8], now_ms: u64) -> Result<(), BlobError> {
        let length = bytes.len() as u64;
        {
            let mut index = self.blobs.index();
            self.blobs.make_room(&mut index, &self.demand(length, now_ms), now_ms)?;
            index.incoming_bytes += length;
            index.refund(self.pending_id.namespace(), self.written);
            index.charge(self.pending_id.namespace(), self.written + length);
        }
        self.written += length;
        self.hasher.update(bytes);
        Ok(File::options().append(true).open(&self.path)?.write_all(bytes)?)
    }

    /// Verifies the upload against the client's digest and stores the blob durably. Returns its SHA-256 digest.
    pub fn finish(self, named: &AnyDigest, now_ms: u64) -> Result<Digest, BlobError> {
        let digest = self.hasher.digest();
        let file = File::open(&self.path)?;
        let found = if named.sha256().is_some() { digest.to_string() } else { sha512_of(&file)? };
        if found != named.as_str() {
            return Err(BlobError::Wrong(format!(
                "the {} received bytes have the digest {found}",
                self.written
            )));
        }
        file.sync_all()?;
        let mut id = self.pending_id.clone();
        id.digest = digest;
        let whole = self.blobs.path(&id, BlobFileState::Complete);
        {
            let mut index = self.blobs.index();
            fs::rename(&self.path, &whole)?;
            // Leave the blob marked as unverified, so that the first read hashes what is on disk.
            index.put((id, BlobFileState::Complete), self.written, now_ms);
        }
        sync_directory_of(&whole)?;
        self.blobs.changed.send_replace(());
        Ok(digest)
    }

    fn demand(&self, length: u64, now_ms: u64) -> SpaceRequest<'_> {
        // Starting the upload charged the quota for an empty file, without evicting anything for it.
        let prepaid = if self.written == 0 { cost(0) } else { 0 };
        let charge = cost(self.written.saturating_add(length)) - cost(self.written) + prepaid;
        SpaceRequest {
            charge,
            prepaid,
            ..SpaceRequest::of_file(self.pending_id.namespace(), length, RetentionPriority::Since(now_ms))
        }
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        let mut index = self.blobs.index();
        index.incoming_bytes -= self.written;
        index.refund(self.pending_id.namespace(), self.written);
        drop(index);
        if let Err(error) = remove_file(&self.path) {
            tracing::warn!(%error, path = %self.path.display(), "cannot delete an unfinished upload");
        }
    }
}

fn sha512_of(mut file: &File) -> io::Result<String> {
    let (mut hasher, mut buffer) = (Sha512::new(), vec![0; 64 << 10]);
    loop {
        match file.read(&mut buffer)? {
            0 => break,
            read => hasher.update(&buffer[..read]),
        }
    }
    Ok(hasher.finalize().iter().fold("sha512:".to_owned(), |text, byte| format!("{text}{byte:02x}")))
}
