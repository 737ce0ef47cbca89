#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use driftless_core::testing::random::{Random, seeds};

use super::*;
use crate::BlobId;
use crate::blobs::{BlobError, BlobLimits, BlobStore, UNREFERENCED_GRACE_MS};
use crate::oci::MANIFEST;

fn open(dir: &Path) -> (Arc<BlobStore>, Arc<Repositories>) {
    let blobs =
        Arc::new(BlobStore::open(dir, BlobLimits { bytes_max: Some(1_000), free_percent: 0 }).unwrap());
    (Arc::clone(&blobs), Arc::new(Repositories::open(blobs).unwrap()))
}

fn till() -> RepositoryName {
    RepositoryName { namespace: "acme".into(), path: "shop/till".into() }
}

fn layer(number: u64) -> Digest {
    Digest::of(format!("layer {number}").as_bytes())
}

fn manifest(number: u64) -> RepositoryLink {
    let digest = Digest::of(&number.to_be_bytes());
    RepositoryLink {
        media_type: Some(MANIFEST.into()),
        children: vec![layer(number / 2)],
        ..RepositoryLink::to_blob(digest.into(), digest)
    }
}

fn tagged(tag: &str, number: u64) -> Vec<(RepositoryKey, Option<RepositoryLink>)> {
    let link = manifest(number);
    vec![
        (RepositoryKey::Manifest(link.digest.clone()), Some(link.clone())),
        (RepositoryKey::Tag(tag.into()), Some(link.of_tag())),
    ]
}

fn tags(repositories: &Arc<Repositories>) -> BTreeMap<String, Digest> {
    let tags = repositories.find(&till()).map(|found| found.tags()).unwrap_or_default();
    tags.into_iter()
        .map(|tag| (tag.clone(), repositories.link(&till(), &RepositoryKey::Tag(tag)).unwrap().stored))
        .collect()
}

fn replicate(from: &Repositories, to: &Repositories) {
    to.merge(from.since(0, usize::MAX).0.iter().map(|change| RepositoryChange::clone(change)).collect())
        .unwrap();
}

/// On its own hub, each write behaves as on a plain map regardless of clock skew, and all hubs eventually converge.
#[test]
fn hubs_converge_despite_clock_skew_deletions_and_restarts() {
    for seed in seeds(30) {
        let mut random = Random::new(seed);
        let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let mut hubs = [0, 1, 2].map(|hub| open(dirs[hub].path()));
        for _ in 0..40 {
            let (at, number, tag) =
                (random.below(3) as usize, random.below(4), format!("v{}", random.below(3)));
            let (hub, by) = (Arc::clone(&hubs[at].1), (["a", "b", "c"][at], random.below(5)));
            let mut model = tags(&hub);
            match random.below(6) {
                0 => hubs[at] = open(dirs[at].path()),
                1 => replicate(&hub, &hubs[(at + 1) % 3].1),
                2 => {
                    hub.write(&till(), vec![(RepositoryKey::Tag(tag.clone()), None)], by).unwrap();
                    model.remove(&tag);
                }
                3 => {
                    hub.write(&till(), vec![(RepositoryKey::Manifest(manifest(number).digest), None)], by)
                        .unwrap();
                    model.retain(|_, digest| *digest != manifest(number).stored);
                }
                _ => {
                    hub.write(&till(), tagged(&tag, number), by).unwrap();
                    model.insert(tag, manifest(number).stored);
                    // Pushing a manifest again revives tags that another hub gave it.
                    model.extend(
                        tags(&hub).into_iter().filter(|(_, digest)| *digest == manifest(number).stored),
                    );
                }
            }
            assert_eq!(tags(&hubs[at].1), model, "seed {seed}");
        }
        (0..4).for_each(|at| replicate(&hubs[at % 3].1, &hubs[(at + 1) % 3].1));
        let live = (0..4)
            .map(manifest)
            .filter(|link| hubs[0].1.link(&till(), &RepositoryKey::Manifest(link.digest.clone())).is_some());
        let needed: BTreeSet<Digest> = live.flat_map(|link| [link.stored, link.children[0]]).collect();
        for (blobs, hub) in &hubs {
            assert_eq!(tags(hub), tags(&hubs[0].1), "seed {seed}");
            assert_eq!(
                blobs.missing_for_registry().iter().map(|id| id.digest).collect::<BTreeSet<_>>(),
                needed,
                "seed {seed}"
            );
        }
    }
}

#[test]
fn truncated_journal_keeps_complete_lines_and_accepts_appends() {
    let dir = tempfile::tempdir().unwrap();
    let (_, hub) = open(dir.path());
    hub.write(&till(), tagged("first", 1), ("a", 1)).unwrap();
    let path = dir.path().join("repositories.jsonl");
    let first = std::fs::read(&path).unwrap().len();
    hub.write(&till(), tagged("second", 2), ("a", 1)).unwrap();
    let whole = std::fs::read(&path).unwrap();
    for end in (first..whole.len()).rev().step_by(37) {
        std::fs::write(&path, &whole[..end]).unwrap();
        open(dir.path()).1.write(&till(), tagged("third", 3), ("a", 1)).unwrap();
        assert_eq!(tags(&open(dir.path()).1).into_keys().collect::<Vec<_>>(), ["first", "third"], "{end}");
    }
}

#[test]
fn upload_respects_limit_and_blob_is_retained_while_referenced() {
    let dir = tempfile::tempdir().unwrap();
    let (blobs, hub) = open(dir.path());
    let upload = |bytes: &[u8], named: Digest| {
        let mut upload = blobs.upload("acme")?;
        bytes.chunks(5).try_for_each(|part| upload.write(part, 1))?;
        upload.finish(&named.into(), 1)
    };
    assert!(matches!(upload(&[0; 1_001], layer(0)), Err(BlobError::NoRoom(_))));
    assert!(matches!(upload(b"other", layer(0)), Err(BlobError::Wrong(_))));
    assert_eq!(
        (blobs.usage().unwrap().used_bytes, dir.path().join("acme").read_dir().unwrap().count()),
        (0, 0)
    );
    upload(b"layer 0", layer(0)).unwrap();
    hub.write(&till(), tagged("v1", 1), ("a", 1)).unwrap();
    let stays = |from_ms: u64| {
        [from_ms, from_ms + UNREFERENCED_GRACE_MS]
            .into_iter()
            .for_each(|now_ms| blobs.keep(BTreeMap::new(), now_ms).unwrap());
        blobs.size(&BlobId::new("acme", layer(0)).unwrap()).is_some()
    };
    assert!(stays(0));
    hub.write(&till(), vec![(RepositoryKey::Manifest(manifest(1).digest), None)], ("a", 1)).unwrap();
    assert!(!stays(UNREFERENCED_GRACE_MS));
}

#[tokio::test]
async fn follower_resumes_unless_sender_restarted() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [from, to] = [0, 1].map(|hub| open(dirs[hub].path()).1);
    let mut position = copying::Position::default();
    let mut follow_until = async |from: &Arc<Repositories>, run: u8, tag: &str| {
        let (near, mut far) = tokio::io::duplex(64);
        let serve = async {
            assert_eq!(tokio::io::AsyncReadExt::read_u8(&mut far).await.unwrap(), copying::FOLLOW);
            copying::serve(from, [run; 16], far).await
        };
        let mut last = to.last();
        tokio::select! {
            ended = serve => panic!("{ended:?}"),
            ended = copying::follow(&to, &mut position, near) => panic!("{ended:?}"),
            () = async { while !tags(&to).contains_key(tag) { last.changed().await.unwrap() } } => {}
        }
    };
    (0..300).for_each(|number| from.write(&till(), tagged("old", number % 2), ("a", 1)).unwrap());
    follow_until(&from, 1, "old").await;
    from.write(&till(), tagged("new", 2), ("a", 1)).unwrap();
    follow_until(&from, 1, "new").await;
    from.write(&till(), tagged("later", 3), ("a", 1)).unwrap();
    let (_, again) = open(dirs[0].path());
    follow_until(&again, 2, "later").await;
    assert_eq!(tags(&to), tags(&again));
}
