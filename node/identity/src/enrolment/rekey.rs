//! Key rotation for an enrolled node.
//!
//! The new identity is staged in `rekey/identity` in the data directory, and [`finish_key_rotation`] swaps it in by
//! renaming directories. After a crash the node has either the old or the new identity, and [`finish_key_rotation`]
//! completes the swap.
//!
//! The old key stays valid until the node, using its new key, reports the last event of each of the old key's chains
//! ([`RetireRequest`]), so no event signed by the old key is lost.

use std::fs;
use std::path::{Path, PathBuf};

use driftless_core::authority::RevocationList;
use driftless_core::ids::Author;
use serde::{Deserialize, Serialize};

use super::hub_side::{JoinExporter, JoinRefused, PossessionProof};
use crate::certificate::{self, IssueError};
use crate::directory::IdentityDirectory;
use crate::key::{self, SIGNATURE_BYTES, SecretKey, hex_text};
use crate::{IdentityError, JoiningNode, NodeIdentity, files};

/// Subdirectory of the data directory in which the new identity is staged.
const REKEY: &str = "rekey";
const PROOF_DOMAIN: &[u8] = b"driftless retirement proof v1\0";

/// A node's request to revoke its previous key after a key rotation. A hub that has written to thousands of sites
/// splits it into several requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RetireRequest {
    /// The node's current key.
    #[serde(with = "hex_text")]
    pub node_key: Author,
    /// The node's former key.
    #[serde(with = "hex_text")]
    pub former: Author,
    /// The last event of each of the previous key's chains, or one part of that list.
    pub list: RevocationList,
    /// Whether certificates and tokens issued by the previous key stay valid, because it was not compromised.
    pub issued_stands: bool,
    /// Signature of the node's key over the request and the connection.
    #[serde(with = "hex_text")]
    proof: PossessionProof,
}

impl RetireRequest {
    /// Creates and signs a revocation request, bound to the connection from which `exporter` was derived.
    pub fn new(node: &NodeIdentity, former: Author, list: RevocationList, exporter: &JoinExporter) -> Self {
        let node_key = node.author();
        let issued_stands = !node.stolen_keys.contains(&former);
        let proof = PossessionProof([0; SIGNATURE_BYTES]);
        let mut request = Self { node_key, former, list, issued_stands, proof };
        request.proof = PossessionProof(node.key.sign(&request.transcript(exporter)));
        request
    }

    /// Verifies that the peer on this connection possesses the private key for `node_key`.
    pub fn verify(&self, exporter: &JoinExporter) -> Result<(), JoinRefused> {
        key::verify(&self.node_key.0, &self.transcript(exporter), &self.proof.0)
            .map_err(|_| JoinRefused::Proof)
    }

    fn transcript(&self, exporter: &JoinExporter) -> Vec<u8> {
        let list = serde_json::to_vec(&self.list).expect("strings and numbers always serialise to JSON");
        let stands = [u8::from(self.issued_stands)];
        [PROOF_DOMAIN, exporter, &self.node_key.0, &self.former.0, &stands, &list].concat()
    }
}

impl NodeIdentity {
    /// Stages a new identity for a hub that has the fleet authority's key. [`finish_key_rotation`] activates it.
    pub fn rekey_hub(&self, dir: &Path, former_is_stolen: bool, now: u64) -> Result<(), IdentityError> {
        let authority = self.authority.as_ref().ok_or(IssueError::NotAnIssuer)?;
        let key = SecretKey::generate().map_err(IssueError::from)?;
        let operator = SecretKey::generate().map_err(IssueError::from)?;
        let issuer = certificate::issuer(authority, &self.display_name(), key.public(), now)?;
        let role = self.role.clone();
        let root = self.root.clone();
        let next = Self::new_hub(role, key, operator, root, issuer, &self.hosts, self.fleet, now)?;
        let kept = self.clone();
        let next = Self {
            authority: kept.authority,
            hub_addresses: kept.hub_addresses,
            stolen_keys: self.stolen_keys_after_rotation(former_is_stolen),
            ..next
        };
        next.save(&dir.join(REKEY))
    }

    /// Returns the `stolen_keys` of the next identity: the current list, plus the current key if `is_stolen`.
    fn stolen_keys_after_rotation(&self, is_stolen: bool) -> Vec<Author> {
        self.stolen_keys.iter().copied().chain(is_stolen.then(|| self.author())).collect()
    }
}

impl JoiningNode {
    /// Begins a key rotation: a join under the existing name of `node`, with new keys staged in `dir`.
    pub fn succeeding(
        dir: &Path,
        node: &NodeIdentity,
        former_is_stolen: bool,
    ) -> Result<Self, IdentityError> {
        let mut joining = Self::begin(&dir.join(REKEY))?;
        (joining.former, joining.stolen_keys) =
            (Some(node.key.clone()), node.stolen_keys_after_rotation(former_is_stolen));
        Ok(joining)
    }
}

/// Replaces the node's identity with the staged one, if that is complete, and deletes the old keys. Resumes a swap that
/// a crash interrupted. Returns whether the identity was replaced.
pub fn finish_key_rotation(dir: &Path) -> Result<bool, IdentityError> {
    let identity = dir.join("identity");
    let rekey = dir.join(REKEY);
    let failed = |path: &Path| {
        let path = path.to_owned();
        move |source| IdentityError::File { path, source }
    };
    let next = rekey.join("identity");
    let former = rekey.join("former");
    let is_staged = IdentityDirectory::open(&rekey).is_complete()?;
    if is_staged {
        if identity.exists() {
            move_directory(&identity, &former).map_err(failed(&identity))?;
        }
        move_directory(&next, &identity).map_err(failed(&next))?;
    }
    if former.exists() {
        fs::remove_dir_all(&rekey).map_err(failed(&rekey))?;
    }
    Ok(is_staged)
}

fn move_directory(from: &Path, to: &PathBuf) -> std::io::Result<()> {
    fs::rename(from, to)?;
    files::sync_directory_of(from)?;
    files::sync_directory_of(to)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use driftless_core::authority::RevocationCutoffs;
    use driftless_core::ids::WriterEpoch;
    use driftless_core::name::Scope;

    use super::*;
    use crate::testing::{EXPORTER, IdentityTestFleet};

    const NOW: u64 = 1_790_000_000;

    #[test]
    fn crash_during_rotation_leaves_old_or_new_identity() {
        let fleet = IdentityTestFleet::start(NOW);
        let dir = fleet.hub_dir();
        let identity = dir.join("identity");
        let rekey = dir.join(REKEY);
        let old = fleet.hub.author();
        // Keys alone are not a complete identity.
        JoiningNode::succeeding(&dir, &fleet.hub, false).unwrap();
        assert!(!finish_key_rotation(&dir).unwrap());
        assert_eq!(NodeIdentity::load(&dir).unwrap().author(), old);
        fleet.hub.rekey_hub(&dir, true, NOW).unwrap();
        let new = NodeIdentity::load(&rekey).unwrap().author();
        assert_ne!(old, new);
        fs::rename(&identity, rekey.join("former")).unwrap();
        assert!(finish_key_rotation(&dir).unwrap());
        assert_eq!(NodeIdentity::load(&dir).unwrap().author(), new);
        assert!(!rekey.exists(), "no copy of the old keys stays");
        fs::create_dir_all(rekey.join("former")).unwrap();
        assert!(!finish_key_rotation(&dir).unwrap() && !rekey.exists());
        let hub = NodeIdentity::load(&dir).unwrap();
        assert!(hub.authority.is_some() && hub.stolen_keys == [old]);
    }

    #[test]
    fn issued_credentials_are_invalidated_only_for_stolen_keys() {
        let fleet = IdentityTestFleet::start(NOW);
        let dir = fleet.hub_dir();
        let mut keys = vec![fleet.hub.author()];
        for is_stolen in [false, true, false] {
            NodeIdentity::load(&dir).unwrap().rekey_hub(&dir, is_stolen, NOW).unwrap();
            finish_key_rotation(&dir).unwrap();
            keys.push(NodeIdentity::load(&dir).unwrap().author());
        }
        let hub = NodeIdentity::load(&dir).unwrap();
        let stands = |former: Author| {
            RetireRequest::new(&hub, former, RevocationList::default(), &EXPORTER).issued_stands
        };
        assert_eq!([stands(keys[0]), stands(keys[1]), stands(keys[2])], [true, false, true]);
    }

    #[test]
    fn retire_request_must_be_signed_by_the_node() {
        let fleet = IdentityTestFleet::start(NOW);
        let mut stands = RevocationCutoffs::default();
        stands.let_stand(&Scope::site("default", "store-17"), WriterEpoch([7; 16]), 7);
        let list = stands.lists().remove(0);
        let request = RetireRequest::new(&fleet.hub, Author([1; 32]), list, &EXPORTER);
        assert_eq!(request.verify(&EXPORTER), Ok(()));
        assert_eq!(request.verify(&[1; 32]), Err(JoinRefused::Proof));
        for changed in [
            RetireRequest { former: Author([2; 32]), ..request.clone() },
            RetireRequest { list: RevocationList::default(), ..request.clone() },
            RetireRequest { issued_stands: false, ..request.clone() },
        ] {
            assert_eq!(changed.verify(&EXPORTER), Err(JoinRefused::Proof));
        }
    }
}
