//! A cache of verified group signatures.

use std::collections::HashSet;
use std::mem;
use std::sync::{Arc, Mutex, PoisonError};

use super::EventGroup;
use crate::event::record::BadSignature;

/// Number of signatures per cache generation. The cache keeps two generations.
const GENERATION_SIZE: usize = 1 << 16;

/// A cache of verified group signatures, shared by replicas in one process that trust one another.
///
/// In a simulation, every hub would otherwise verify each group again. Takes about 8 MB at most.
#[derive(Debug, Clone, Default)]
pub struct CheckedSignatures(Arc<Mutex<SignatureGenerations>>);

#[derive(Debug, Default)]
struct SignatureGenerations {
    young: HashSet<[u8; 32]>,
    old: HashSet<[u8; 32]>,
}

impl CheckedSignatures {
    /// Checks a group as [`EventGroup::verify`] does, but skips signatures that one of the replicas has already
    /// checked.
    pub(crate) fn verify(&self, group: &EventGroup) -> Result<(), BadSignature> {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&group.chain.author.0).update(&group.signature).update(&group.signed_bytes());
        let what = *hasher.finalize().as_bytes();
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if known.young.contains(&what) || known.old.contains(&what) {
            return Ok(());
        }
        group.verify()?;
        if known.young.len() >= GENERATION_SIZE {
            known.old = mem::take(&mut known.young);
        }
        known.young.insert(what);
        Ok(())
    }
}
