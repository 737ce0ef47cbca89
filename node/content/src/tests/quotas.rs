//! Tests of per-namespace quotas in a shared blob store.

use std::collections::BTreeSet;

use driftless_core::testing::random::seeds;

use super::*;
use crate::blobs::{Quotas, Upload};
use crate::registry::{RepositoryKey, RepositoryLink, RepositoryName};

const LIMIT: u64 = 200_000;

/// The oracle is a second store in which the other namespace is idle. The only permitted difference is that deleted
/// blobs may be evicted earlier.
#[test]
fn other_namespace_does_not_affect_stored_blobs_or_pushes() {
    let mut refusals = [0; 2];
    for seed in seeds(48) {
        let mut random = Random::new(seed);
        let assigned = random.chance(500).then(|| random.within(20_000..150_000));
        let quotas = Quotas::from([("lab".to_owned(), assigned), ("shop".to_owned(), None)]);
        let [mut shared, mut quiet] = [(); 2].map(|()| QuotaTestHub::new(&quotas));
        for step in 0..120 {
            let now_ms = NOW_MS + step * 60_000;
            // Both namespaces draw from the same blobs.
            let number = random.below(24);
            let (action, bytes) = (random.below(12), vec![number as u8; 1 + number as usize * 1_500]);
            if random.chance(30) {
                [&mut shared, &mut quiet].into_iter().for_each(|hub| hub.restart(&quotas, now_ms));
            } else if random.chance(600) {
                refusals[0] += usize::from(!shared.act("lab", action, &bytes, now_ms));
            } else {
                let [beside_lab, alone] =
                    [&mut shared, &mut quiet].map(|hub| hub.act("shop", action, &bytes, now_ms));
                assert_eq!(beside_lab, alone, "seed {seed}, step {step}");
                refusals[1] += usize::from(!alone);
            }
            assert_eq!(
                shared.undeleted_blobs_of("shop"),
                quiet.undeleted_blobs_of("shop"),
                "seed {seed}, step {step}"
            );
            let on_disk: u64 =
                ["lab", "shop"].iter().flat_map(|name| shared.blobs_of(name).into_values()).sum();
            assert!(on_disk <= LIMIT, "seed {seed}, step {step}");
        }
    }
    assert!(refusals.iter().all(|count| *count > 0), "{refusals:?}");
}

#[test]
fn a_sole_namespace_gets_the_whole_limit_and_keeps_it_when_another_appears() {
    let mut hub = QuotaTestHub::new(&Quotas::from([("lab".to_owned(), None)]));
    let blobs = [1, 2].map(|byte| vec![byte; LIMIT as usize / 2]);
    assert!(blobs.iter().all(|bytes| hub.act("lab", RELEASE, bytes, NOW_MS)));
    let newcomer = BlobId::new("shop", Digest::of(b"s")).unwrap();
    let refusal = hub.content.blobs.push(&newcomer, 1, NOW_MS + 1).unwrap_err().to_string();
    assert!(refusal.contains("others stored more than theirs"), "{refusal}");
    assert_eq!(hub.blobs_of("lab").len(), 2);

    // A deletion frees the space at once, also across a restart.
    assert!(hub.act("lab", DELETE, &blobs[0], NOW_MS + 2));
    hub.restart(&Quotas::new(), NOW_MS + 3);
    assert!(hub.act("shop", RELEASE, b"s", NOW_MS + 4));
    assert_eq!(hub.blobs_of("lab").into_keys().collect::<Vec<_>>(), [Digest::of(&blobs[1]).hex()]);
}

#[test]
fn a_shrunken_default_share_evicts_only_as_much_as_a_push_adds() {
    let mut hub = QuotaTestHub::new(&Quotas::from([("lab".to_owned(), None)]));
    (0..8).for_each(|number| assert!(hub.act("lab", RELEASE, &[number; 20_000], NOW_MS + u64::from(number))));
    hub.restart(&["lab", "shop", "depot", "plant"].map(|name| (name.to_owned(), None)).into(), NOW_MS + 8);
    assert!(hub.act("lab", RELEASE, &[8; 20_000], NOW_MS + 9));
    assert_eq!(hub.blobs_of("lab").len(), 8);
}

#[test]
fn a_lower_limit_evicts_nothing_of_a_namespace_within_its_quota() {
    let quotas = Quotas::from([("lab".to_owned(), None), ("shop".to_owned(), None)]);
    let mut hub = QuotaTestHub::new(&quotas);
    assert!(hub.act("lab", IMAGE, &[1; 90_000], NOW_MS) && hub.act("shop", RELEASE, &[2; 40_000], NOW_MS));
    for (limit, kept) in [(100_000, 1), (70_000, 0)] {
        hub.limit = limit;
        hub.restart(&quotas, NOW_MS);
        assert_eq!(hub.blobs_of("shop").len(), kept, "{limit}");
    }
}

#[test]
fn pushing_one_manifest_again_and_again_does_not_grow_the_journal() {
    let hub = QuotaTestHub::new(&Quotas::new());
    let digest = Digest::of(b"manifest");
    let children = (0..2_000_u32).map(|number| Digest::of(&number.to_be_bytes())).collect();
    let link = RepositoryLink {
        media_type: Some(MANIFEST.to_owned()),
        children,
        ..RepositoryLink::to_blob(digest.into(), digest)
    };
    let name = RepositoryName { namespace: "lab".to_owned(), path: "tool".to_owned() };
    let journal_bytes = (0..40).map(|_| {
        let links = vec![(RepositoryKey::Manifest(digest.into()), Some(link.clone()))];
        hub.content.repositories.write(&name, links, ("hub", NOW_MS)).unwrap();
        hub.dir.path().join("repositories.jsonl").metadata().unwrap().len()
    });
    let journal_bytes: Vec<u64> = journal_bytes.collect();
    assert!(journal_bytes.iter().all(|bytes| *bytes <= 15 * journal_bytes[0]), "{journal_bytes:?}");
    assert_eq!(
        open(hub.dir.path(), LIMIT).repositories.link(&name, &RepositoryKey::Manifest(digest.into())),
        Some(link)
    );
}

const RELEASE: u64 = 0;
const IMAGE: u64 = 4;
const UNFINISHED: u64 = 6;
const COPY: u64 = 7;
const PIN: u64 = 8;
const DELETE: u64 = 9;

struct QuotaTestHub {
    dir: tempfile::TempDir,
    limit: u64,
    content: Arc<ContentStore>,
    claims: BTreeMap<BlobId, RetentionPriority>,
    uploads: Vec<Upload>,
    /// Blobs that were deleted and not stored again.
    deleted: BTreeSet<BlobId>,
}

impl QuotaTestHub {
    fn new(quotas: &Quotas) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let content = open(dir.path(), LIMIT);
        let mut hub = Self {
            dir,
            limit: LIMIT,
            content,
            claims: BTreeMap::new(),
            uploads: vec![],
            deleted: BTreeSet::new(),
        };
        hub.restart(quotas, NOW_MS);
        hub
    }

    fn restart(&mut self, quotas: &Quotas, now_ms: u64) {
        self.uploads.clear();
        self.content = open(self.dir.path(), self.limit);
        self.content.blobs.set_quotas(quotas.clone());
        self.content.blobs.keep(self.claims.clone(), now_ms).unwrap();
    }

    /// Returns false if the store has no space for the action.
    fn act(&mut self, namespace: &str, action: u64, bytes: &[u8], now_ms: u64) -> bool {
        let done = self.try_act(&BlobId::new(namespace, Digest::of(bytes)).unwrap(), action, bytes, now_ms);
        self.content.blobs.keep(self.claims.clone(), now_ms).unwrap();
        assert!(matches!(done, Ok(()) | Err(BlobError::NoRoom(_))), "{done:?}");
        done.is_ok()
    }

    fn try_act(&mut self, id: &BlobId, action: u64, bytes: &[u8], now_ms: u64) -> Result<(), BlobError> {
        let (blobs, size) = (&self.content.blobs, bytes.len() as u64);
        let name = RepositoryName { namespace: id.namespace().to_owned(), path: "tool".to_owned() };
        let manifest = |link| {
            self.content.repositories.write(
                &name,
                vec![(RepositoryKey::Manifest(id.digest.into()), link)],
                ("hub", now_ms),
            )
        };
        match action {
            RELEASE..IMAGE | COPY => {
                let claim = RetentionPriority::Since(now_ms);
                let mut incoming = if action == COPY {
                    blobs.fetch(id, size, claim, now_ms)
                } else {
                    blobs.push(id, size, now_ms)
                }?;
                incoming.write(bytes)?;
                incoming.finish(now_ms)?;
                self.claims.insert(id.clone(), claim);
                self.deleted.remove(id);
            }
            IMAGE..=UNFINISHED => {
                let mut upload = blobs.upload(id.namespace())?;
                bytes.chunks(10_000).try_for_each(|chunk| upload.write(chunk, now_ms))?;
                if action == UNFINISHED {
                    self.uploads.push(upload);
                } else {
                    let stored = upload.finish(&id.digest.into(), now_ms)?;
                    let media_type = Some(MANIFEST.to_owned());
                    manifest(Some(RepositoryLink {
                        media_type,
                        ..RepositoryLink::to_blob(stored.into(), stored)
                    }))?;
                    self.deleted.remove(id);
                }
            }
            PIN if self.deleted.contains(id) => {}
            PIN => _ = self.claims.insert(id.clone(), RetentionPriority::Pinned),
            DELETE.. => {
                self.claims.remove(id);
                self.deleted.insert(id.clone());
                manifest(None)?;
            }
        }
        Ok(())
    }

    fn undeleted_blobs_of(&self, namespace: &str) -> BTreeMap<String, u64> {
        let mut blobs = self.blobs_of(namespace);
        for id in self.deleted.iter().filter(|id| id.namespace() == namespace) {
            blobs.remove(&id.digest.hex());
        }
        blobs
    }

    /// Returns the size of each finished blob on the disk, by file name.
    fn blobs_of(&self, namespace: &str) -> BTreeMap<String, u64> {
        let files = self.dir.path().join(namespace).read_dir().into_iter().flatten().map(Result::unwrap);
        let files =
            files.map(|file| (file.file_name().into_string().unwrap(), file.metadata().unwrap().len()));
        files.filter(|(name, _)| !name.contains('.')).collect()
    }
}
