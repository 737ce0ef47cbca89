//! Records of issued user certificates, and the spool directory through which a hub learns of them.
//!
//! `driftless kubeconfig --user` signs with the hub's key, whether or not the hub is running, and keeps no copy of the
//! certificate. It writes a short record to `issued/` in the data directory. The hub imports the record within a
//! second, or at its next start.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use driftless_core::ids::FleetId;
use rustix::fs::{CWD, Mode, OFlags, fstat, fsync, openat, renameat};
use serde::{Deserialize, Serialize};

use crate::{Credential, PeerIdentity, Principal, TokenId};

/// Maximum size of a spooled record, in bytes. A certificate with a hundred roles takes a tenth of it.
const RECORD_BYTES_MAX: u64 = 64 * 1_024;

/// Record of a certificate or token issued to a user or service account, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct IssuedCredential {
    /// `Certificate` or `Token`.
    pub kind: String,
    /// Name of the holder.
    pub user: String,
    /// Roles of the holder.
    pub roles: Vec<String>,
    /// Time of issue, in Unix seconds; `None` for a token without that time.
    pub issued: Option<u64>,
    /// End of its validity, in Unix seconds.
    pub expires: u64,
}

impl PeerIdentity {
    /// Returns the id and the record of a user's or service account's certificate, or `None` for any other certificate.
    pub fn issued(&self) -> Option<(TokenId, IssuedCredential)> {
        let Principal::User { name } = &self.principal else { return None };
        let issued = IssuedCredential {
            kind: "Certificate".to_owned(),
            user: name.clone(),
            roles: self.roles.clone(),
            issued: Some(self.issued_at()),
            expires: self.not_after,
        };
        let (id, _) = self.key.0.split_first_chunk().expect("a key has 32 bytes");
        Some((TokenId(*id), issued))
    }
}

/// Spools the record of an issued certificate for the hub that owns this data directory.
///
/// An administrator may run this while the hub runs as another user, who could have planted a symbolic link here, so no
/// link is followed. The file is world-readable, because its directory restricts access.
pub fn spool_issued_record(data_dir: &Path, fleet: &FleetId, credential: &Credential) -> io::Result<()> {
    let peer = PeerIdentity::from_connection_certs(fleet, &credential.chain).map_err(io::Error::other)?;
    let Some((id, issued)) = peer.issued() else { return Ok(()) };
    let directory = directory(data_dir);
    let is_new = match fs::DirBuilder::new().mode(0o700).create(&directory) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => false,
        created => created.map(|()| true)?,
    };
    let no_link = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let directory = openat(CWD, &directory, no_link, Mode::empty())?;
    let owner = fs::metadata(data_dir)?;
    if is_new && fstat(&directory)?.st_uid != owner.uid() {
        fchown(&directory, Some(owner.uid()), Some(owner.gid()))?;
    }
    let note = id.to_string();
    let temporary = format!("{id}.new");
    let fresh = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut file = File::from(openat(&directory, &temporary, fresh, Mode::RUSR)?);
    file.set_permissions(fs::Permissions::from_mode(0o644))?;
    file.write_all(&serde_json::to_vec(&issued)?)?;
    file.sync_all()?;
    renameat(&directory, &temporary, &directory, &note)?;
    Ok(fsync(&directory)?)
}

/// A spooled record of an issued certificate: its file, id and content. The hub removes the file once it has stored the
/// record.
pub(crate) type SpooledRecord = (PathBuf, TokenId, IssuedCredential);

/// Returns the spooled records of issued certificates, oldest first. An unreadable file is logged once, added to
/// `skipped` and ignored from then on.
pub fn spooled_records(data_dir: &Path, skipped: &mut BTreeSet<PathBuf>) -> io::Result<Vec<SpooledRecord>> {
    let entries = match fs::read_dir(directory(data_dir)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(vec![]),
        entries => entries?,
    };
    let mut found = vec![];
    for entry in entries {
        let path = entry?.path();
        // A file that is still being written has a temporary name, which does not parse as an id.
        let Some(id) = path.file_name().and_then(|name| name.to_str()?.parse().ok()) else { continue };
        if skipped.contains(&path) {
            continue;
        }
        match read(&path) {
            Ok(issued) => found.push((path, id, issued)),
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "skipping an unreadable record of an issued certificate");
                skipped.insert(path);
            }
        }
    }
    found.sort_by_cached_key(|(path, ..)| fs::symlink_metadata(path).and_then(|about| about.modified()).ok());
    Ok(found)
}

fn read(note: &Path) -> io::Result<IssuedCredential> {
    let about = fs::symlink_metadata(note)?;
    if !about.is_file() || about.len() > RECORD_BYTES_MAX {
        return Err(io::Error::other("not a regular file, or too large"));
    }
    Ok(serde_json::from_slice(&fs::read(note)?)?)
}

fn directory(data_dir: &Path) -> PathBuf {
    data_dir.join("issued")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::testing::IdentityTestFleet;

    const NOW: u64 = 1_790_000_000;

    #[test]
    fn spooled_records_are_found_and_invalid_files_are_skipped() {
        let fleet = IdentityTestFleet::start(NOW);
        let dir = tempfile::tempdir().unwrap();
        let mut skipped = BTreeSet::new();
        assert!(spooled_records(dir.path(), &mut skipped).unwrap().is_empty());
        let credential = fleet.hub.issue_operator("mia", &["operator@acme".to_owned()], NOW).unwrap();
        spool_issued_record(dir.path(), &fleet.hub.fleet, &credential).unwrap();
        let path = |name: &str| directory(dir.path()).join(name);
        fs::write(path(&"ab".repeat(16)), "{").unwrap();
        fs::create_dir(path(&"cd".repeat(16))).unwrap();
        fs::write(path("half.new"), "{").unwrap();
        let found = spooled_records(dir.path(), &mut skipped).unwrap();
        let [(note, _, issued)] = &found[..] else { panic!("{found:?}") };
        assert!(note.exists() && skipped.len() == 2, "{skipped:?}");
        assert_eq!((issued.user.as_str(), issued.issued), ("mia", Some(NOW)));
        assert_eq!(issued.roles, ["operator@acme"]);
    }

    #[test]
    fn spooling_follows_no_symbolic_link() {
        let fleet = IdentityTestFleet::start(NOW);
        let dir = tempfile::tempdir().unwrap();
        let elsewhere = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(elsewhere.path(), directory(dir.path())).unwrap();
        let credential = fleet.hub.issue_operator("mia", &["viewer".to_owned()], NOW).unwrap();
        spool_issued_record(dir.path(), &fleet.hub.fleet, &credential).unwrap_err();
        assert_eq!(fs::read_dir(elsewhere.path()).unwrap().count(), 0);
    }
}
