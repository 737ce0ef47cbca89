//! Test fixtures: a small image catalog, and nodes with real files that are connected by in-memory streams.
#![allow(clippy::unwrap_used)]

mod lives;
mod quotas;
mod streams;
mod trust;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use driftless_core::testing::random::Random;
use serde_json::json;
use tokio::io::DuplexStream;
use tokio::time::Instant;

use crate::blobs::{BlobError, Blobs, Claim, Disk, Limits, UNNAMED_STAY_MS};
use crate::oci::{Descriptor, INDEX, MANIFEST};
use crate::plan::{Need, Planner, Wishes};
use crate::release::{Release, Version};
use crate::transfer::{Client, FetchError, Source, serve};
use crate::{BlobId, Content, Digest};

const NAMESPACE: &str = "acme";
const NOW_MS: u64 = 1_800_000_000_000;

#[test]
fn the_oldest_spare_release_gives_way_and_never_to_an_older_one() {
    let dir = tempfile::tempdir().unwrap();
    let blobs = Arc::clone(&open(dir.path(), 300).blobs);
    let [old, middle, new, pinned, further] = [1, 2, 3, 4, 5].map(|byte| vec![byte; 100]);
    let claims = [
        (&old, Claim::Since(1)),
        (&middle, Claim::Since(2)),
        (&new, Claim::Since(3)),
        (&pinned, Claim::Pinned),
    ];
    blobs.keep(claims.iter().map(|(bytes, claim)| (id(bytes), *claim)).collect(), NOW_MS).unwrap();
    [&pinned, &middle, &old].into_iter().for_each(|bytes| put(&blobs, bytes).unwrap());
    let held = || [&old, &middle, &new, &pinned].map(|bytes| blobs.size(&id(bytes)).is_some());

    let too_large = blobs.fetch(&id(&further), 201, Claim::Pinned, NOW_MS).unwrap_err();
    assert!(too_large.to_string().contains("--content-limit of 300 B"), "{too_large}");
    assert_eq!(held(), [true, true, false, true], "nothing goes in vain");
    put(&blobs, &new).unwrap();
    assert_eq!(held(), [false, true, true, true]);
    assert!(matches!(blobs.fetch(&id(&old), 100, Claim::Since(1), NOW_MS), Err(BlobError::NoRoom(_))));
}

#[test]
fn a_blob_that_nothing_names_stays_for_a_day() {
    let dir = tempfile::tempdir().unwrap();
    let blobs = Arc::clone(&open(dir.path(), 100).blobs);
    put(&blobs, &[1; 100]).unwrap();
    let stays_at = |now_ms| {
        blobs.keep(BTreeMap::new(), now_ms).unwrap();
        blobs.size(&id(&[1; 100])).is_some()
    };
    assert!(stays_at(NOW_MS) && stays_at(NOW_MS + UNNAMED_STAY_MS - 1));
    assert!(matches!(blobs.fetch(&id(&[2]), 1, Claim::Pinned, NOW_MS), Err(BlobError::NoRoom(_))));
    assert!(blobs.renew(&id(&[1; 100]), NOW_MS + UNNAMED_STAY_MS - 1).unwrap());
    assert!(stays_at(NOW_MS + UNNAMED_STAY_MS));
    assert!(!stays_at(NOW_MS + 2 * UNNAMED_STAY_MS));
    assert_eq!(bytes_in(dir.path()), 0);
}

#[test]
fn content_of_an_unreadable_namespace_stays_until_it_is_readable_again() {
    let dir = tempfile::tempdir().unwrap();
    let blobs = Arc::clone(&open(dir.path(), 100).blobs);
    put(&blobs, &[1; 100]).unwrap();
    let mut planner = Planner::open(Arc::clone(&blobs)).unwrap();
    let mut stays_for_days = |unreadable: &str, first: u64| {
        planner.set_unreadable([unreadable.to_owned()].into());
        for day in first..first + 3 {
            planner.plan(&Wishes::default(), NOW_MS + day * UNNAMED_STAY_MS).unwrap();
        }
        blobs.size(&id(&[1; 100])).is_some()
    };
    assert!(stays_for_days(NAMESPACE, 0));
    assert!(!stays_for_days("other", 3));
}

#[test]
fn a_push_that_is_wrong_or_breaks_off_leaves_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let blobs = Arc::clone(&open(dir.path(), 100).blobs);
    let begin = |bytes: &[u8]| {
        let mut incoming = blobs.push(&id(b"right"), 5, NOW_MS).unwrap();
        incoming.write(bytes).map(|()| incoming)
    };
    assert!(matches!(begin(b"too long"), Err(BlobError::Wrong(_))));
    for bytes in [&b"wrong"[..], b"ri"] {
        assert!(matches!(begin(bytes).unwrap().finish(NOW_MS), Err(BlobError::Wrong(_))));
    }
    assert_eq!((blobs.usage().unwrap().used_bytes, bytes_in(dir.path())), (0, 0));
    let [one, other, killed] = [b"right"; 3].map(|bytes| begin(bytes).unwrap());
    std::mem::forget(killed);
    one.finish(NOW_MS).and(other.finish(NOW_MS)).unwrap();
    assert_eq!((open(dir.path(), 100).blobs.usage().unwrap().used_bytes, bytes_in(dir.path())), (5, 5));
}

#[test]
fn a_release_that_can_never_be_whole_says_why() {
    let dir = tempfile::tempdir().unwrap();
    let blobs = Arc::clone(&open(dir.path(), 1 << 20).blobs);
    let catalog = Catalog::new(&mut Random::new(1));
    let mut no_image = Release::clone(&catalog.releases[0].release);
    no_image.artifacts[0].descriptor.digest = Digest::of(b"text");
    let for_arm = Release {
        platforms: ["linux/arm64".to_owned()].into(),
        ..Release::clone(&catalog.releases[1].release)
    };
    put(&blobs, b"text").unwrap();
    let releases = vec![Arc::new(for_arm), Arc::new(no_image)];
    let wishes = Wishes { releases, platforms: ["linux/amd64".to_owned()].into(), ..Wishes::default() };
    let holdings = Planner::open(blobs).unwrap().plan(&wishes, NOW_MS).unwrap();
    for (holding, why) in holdings.iter().zip(["it is for linux/arm64", "is no manifest"]) {
        let (state, message) = holding.state();
        assert!(holding.need == Need::Spare && state == "Invalid" && message.contains(why), "{holding:?}");
    }
}

/// Releases of two apps. Each is an image for two platforms, and they share layers.
struct Catalog {
    blobs: BTreeMap<Digest, Vec<u8>>,
    releases: Vec<Made>,
}

/// A generated release, with the blobs that it is expected to need for amd64.
struct Made {
    release: Arc<Release>,
    manifests: [Digest; 2],
    blobs: BTreeSet<Digest>,
}

impl Catalog {
    fn new(random: &mut Random) -> Self {
        let mut blobs = BTreeMap::new();
        let mut add = |media_type: &str, bytes: Vec<u8>| {
            let (digest, size) = (Digest::of(&bytes), Some(bytes.len() as u64));
            blobs.insert(digest, bytes);
            Descriptor { media_type: media_type.to_owned(), digest, size }
        };
        let layers: Vec<Descriptor> =
            (0..24).map(|_| add("layer", noise(random.below(5_000), random))).collect();
        let releases = (0..8).map(|number| {
            let [amd, arm] = ["amd64", "arm64"].map(|architecture| {
                let config = add("config", format!("{number} {architecture}").into_bytes());
                let own = [0; 2].map(|_| random.pick(&layers).unwrap());
                let manifest =
                    add(MANIFEST, json!({"config": config, "layers": own}).to_string().into_bytes());
                let mut entry = json!(manifest);
                entry["platform"] = json!({"os": "linux", "architecture": architecture});
                (entry, [manifest.digest, config.digest, own[0].digest, own[1].digest])
            });
            let index = add(INDEX, json!({"manifests": [amd.0, arm.0]}).to_string().into_bytes());
            let app = ["till", "sign"][number / 4];
            let resource = json!({
                "metadata": {"name": format!("{app}.{number}"), "namespace": NAMESPACE,
                    "creationTimestamp": format!("2026-01-0{}T00:00:00Z", number + 1)},
                "spec": {"app": app, "version": number.to_string(), "artifacts": [index]},
            });
            let release = Arc::new(Release::read(&resource).unwrap());
            Made {
                release,
                manifests: [index.digest, amd.1[0]],
                blobs: amd.1.into_iter().chain([index.digest]).collect(),
            }
        });
        Self { releases: releases.collect(), blobs }
    }

    fn versions<'a>(&self, numbers: impl IntoIterator<Item = &'a usize>) -> BTreeSet<Version> {
        numbers.into_iter().map(|number| self.releases[*number].release.version.clone()).collect()
    }
}

/// A node of a site in [`NAMESPACE`], with its rate limit.
struct Peer(Option<u64>);

impl Client for Peer {
    fn may_hold(&self, namespace: &str) -> bool {
        namespace == NAMESPACE
    }

    fn rate_limit(&self) -> Option<u64> {
        self.0
    }

    fn sent_bytes(&self) -> u64 {
        0
    }

    fn now_ms(&self) -> u64 {
        NOW_MS
    }
}

/// Opens a stream to a node.
fn link(to: &Arc<Content>, peer: Peer) -> Source<DuplexStream> {
    let (near, far) = tokio::io::duplex(1 << 20);
    let to = Arc::clone(to);
    tokio::spawn(async move { serve(&to, &peer, far).await });
    Source::new(near)
}

/// Fetches a whole blob.
async fn fetch(source: &mut Source<DuplexStream>, into: &Content, id: &BlobId) -> Result<(), FetchError> {
    let incoming = into.blobs.fetch(id, source.size(id, false).await?, Claim::Pinned, NOW_MS)?;
    let time = (Duration::ZERO, Instant::now() + Duration::from_secs(3_600));
    Ok(source.fill(incoming, time, &into.traffic).await?.finish(NOW_MS)?)
}

/// Opens a store on a disk that is never full.
fn open(dir: &Path, limit: u64) -> Arc<Content> {
    let limits = Limits { bytes_max: Some(limit), ..Limits::default() };
    let disk = || Ok(Disk { free_bytes: 1 << 40, total_bytes: 1 << 40 });
    Arc::new(Content::open(Blobs::open_on(dir, limits, disk).unwrap()).unwrap())
}

/// Opens a store that contains these blobs and marks them as referenced by releases.
fn holding<'a>(dir: &Path, blobs: impl Iterator<Item = &'a Vec<u8>> + Clone) -> Arc<Content> {
    let content = open(dir, 1 << 30);
    blobs.clone().for_each(|bytes| put(&content.blobs, bytes).unwrap());
    content.blobs.keep(blobs.map(|bytes| (id(bytes), Claim::Pinned)).collect(), NOW_MS).unwrap();
    content
}

fn put(blobs: &Arc<Blobs>, bytes: &[u8]) -> Result<(), BlobError> {
    let mut incoming = blobs.push(&id(bytes), bytes.len() as u64, NOW_MS)?;
    incoming.write(bytes)?;
    incoming.finish(NOW_MS)
}

fn id(bytes: &[u8]) -> BlobId {
    named(Digest::of(bytes))
}

fn named(digest: Digest) -> BlobId {
    BlobId::new(NAMESPACE, digest).unwrap()
}

fn file(dir: &Path, digest: Digest) -> PathBuf {
    dir.join(NAMESPACE).join(digest.hex())
}

fn files_in(dir: &Path) -> Vec<PathBuf> {
    let files = dir.join(NAMESPACE).read_dir().into_iter().flatten().map(|file| file.unwrap().path());
    files.collect::<BTreeSet<_>>().into_iter().collect()
}

fn bytes_in(dir: &Path) -> u64 {
    files_in(dir).iter().map(|file| file.metadata().unwrap().len()).sum()
}

fn noise(length: u64, random: &mut Random) -> Vec<u8> {
    (0..length).map(|_| random.bits().to_le_bytes()[0]).collect()
}

fn sent(content: &Content) -> u64 {
    content.traffic.sent.load(Ordering::Relaxed)
}
