//! Model-based random test of an edge's content store, against a model that knows each release's blobs.
//!
//! Faults include bit flips, truncated files, a full disk, and crashes or evictions during a fetch. Corrupt data must
//! never be served as a blob, and pinned blobs must never be evicted, except a previous version for one that the site
//! must run.

use std::sync::atomic::AtomicU64;

use driftless_core::testing::random::seeds;
use tempfile::TempDir;

use super::*;
use crate::blobs::Incoming;
use crate::plan::ReleaseContentStatus;

const DISK_BYTES: u64 = 200_000;
const STEPS: usize = 400;

#[tokio::test]
async fn no_wrong_byte_is_used_and_no_pinned_blob_is_lost() {
    let mut seen = BTreeMap::new();
    for seed in seeds(25) {
        let mut life = ContentSimulation::new(seed);
        for _ in 0..STEPS {
            let what = life.step().await;
            *seen.entry(what).or_insert(0) += 1;
            life.check(what);
        }
        life.recover().await;
    }
    for what in ["finished", "no room", "wrong", "gave way", "dropped at a read", "passed on"] {
        assert!(seen.contains_key(what), "{what} never happened: {seen:?}");
    }
}

struct ContentSimulation {
    seed: u64,
    random: Random,
    catalog: TestImageCatalog,
    /// The directories of the hub and of the edge.
    dirs: [TempDir; 2],
    hub: Arc<ContentStore>,
    limit: u64,
    /// Bytes that other programs use on the edge's disk.
    foreign: Arc<AtomicU64>,
    now_ms: u64,
    edge: Arc<ContentStore>,
    planner: Planner,
    holdings: Vec<ReleaseContentStatus>,
    incoming: Option<Incoming>,
    /// The release that each app runs, and the one before it.
    runs: [usize; 2],
    before: [Option<usize>; 2],
    desired: Option<usize>,
    /// Releases that an operator has deleted.
    deleted: BTreeSet<usize>,
    /// Pinned releases whose manifests the edge has read.
    known: BTreeSet<usize>,
    /// Pinned blobs that are intact on disk.
    safe: BTreeSet<Digest>,
    /// Blobs corrupted on disk, each with whether the node has restarted since.
    damaged: BTreeMap<Digest, bool>,
}

impl ContentSimulation {
    fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let catalog = TestImageCatalog::new(&mut random);
        let dirs = [0; 2].map(|_| tempfile::tempdir().unwrap());
        let limit = random.within(15_000..35_000);
        let foreign = Arc::default();
        let (edge, planner) = start(dirs[1].path(), limit, &foreign);
        let mut life = Self {
            hub: holding(dirs[0].path(), catalog.blobs.values()),
            seed,
            random,
            catalog,
            dirs,
            limit,
            foreign,
            edge,
            planner,
            now_ms: NOW_MS,
            holdings: vec![],
            incoming: None,
            runs: [0, 4],
            before: [None; 2],
            desired: None,
            deleted: BTreeSet::new(),
            known: BTreeSet::new(),
            safe: BTreeSet::new(),
            damaged: BTreeMap::new(),
        };
        life.plan();
        life
    }

    async fn step(&mut self) -> &'static str {
        let release = self.random.below(8) as usize;
        match self.random.below(100) {
            0..55 => return self.fetch_some().await,
            55..75 => {}
            75..79 => {
                let left = std::mem::replace(&mut self.runs[release / 4], release);
                self.before[release / 4] =
                    Some(left).filter(|left| *left != release).or(self.before[release / 4]);
                self.deleted.remove(&release);
            }
            79..81 => self.desired = Some(release).filter(|release| !self.deleted.contains(release)),
            81..83 => self.deleted.extend(Some(release).filter(|release| Some(*release) != self.desired)),
            83..87 => return self.damage(),
            87..90 => {
                self.foreign.store(*self.random.pick(&[0, 0, 160_000, 185_000]).unwrap(), Ordering::Relaxed)
            }
            90..92 => self.now_ms += self.random.below(2 * UNREFERENCED_GRACE_MS),
            92..96 => return self.use_one().await,
            _ => self.restart(),
        }
        self.plan();
        "planned"
    }

    fn plan(&mut self) {
        let listed = (0..8).filter(|number| !self.deleted.contains(number));
        let wishes = PlanInputs {
            releases: listed.map(|number| Arc::clone(&self.catalog.releases[number].release)).collect(),
            runs: self.catalog.versions(&self.runs),
            desired: self.catalog.versions(&self.desired),
            platforms: ["linux/amd64".to_owned()].into(),
            ..PlanInputs::default()
        };
        let pinned = self.pinned();
        self.known.retain(|number| pinned.contains(number));
        let is_read = |number: &usize| {
            self.catalog.releases[*number].manifests.iter().all(|digest| self.is_right(*digest))
        };
        self.known.extend(pinned.into_iter().filter(is_read).collect::<Vec<_>>());
        self.safe = self.pinned_and_right();
        self.holdings = self.planner.plan(&wishes, self.now_ms).unwrap();
        for holding in self.holdings.iter().filter(|holding| holding.is_complete()) {
            let made = self.catalog.releases.iter().find(|made| made.release == holding.release).unwrap();
            let covered: BTreeSet<Digest> = holding.blobs.iter().map(|blob| blob.descriptor.digest).collect();
            assert_eq!(covered, made.blobs, "seed {}", self.seed);
            let is_stale =
                |digest: &Digest| self.damaged.get(digest) == Some(&true) && self.path(*digest).exists();
            assert!(
                holding.need != ReleaseNeed::Desired || !covered.iter().any(is_stale),
                "seed {}",
                self.seed
            );
        }
    }

    /// Starts a fetch, downloads a few chunks, or finishes it. Also fetches spare releases, as a hub would.
    async fn fetch_some(&mut self) -> &'static str {
        let free_before =
            DISK_BYTES.saturating_sub(self.foreign.load(Ordering::Relaxed) + bytes_in(self.dir()));
        let outcome = match self.incoming.take() {
            None => {
                let most = self.random.below(self.holdings.len() as u64) as usize;
                let jobs = self
                    .holdings
                    .iter()
                    .flat_map(|holding| holding.missing().into_iter().map(move |job| (holding, job)));
                let jobs: Vec<_> = jobs.filter(|(_, (id, _))| self.edge.blobs.size(id).is_none()).collect();
                let Some((holding, (id, size))) = self.random.pick(&jobs[..jobs.len().min(most + 1)]) else {
                    return "idle";
                };
                let files = files_in(self.dir());
                if holding.need <= ReleaseNeed::Desired {
                    let needed = self.runs.into_iter().chain(self.desired);
                    let needed: BTreeSet<_> =
                        needed.flat_map(|at| &self.catalog.releases[at].blobs).collect();
                    self.safe.retain(|digest| needed.contains(digest));
                }
                let claim = holding.fetch_claim(&self.edge.blobs, self.now_ms);
                let begun = self.edge.blobs.fetch(id, size.unwrap(), claim, self.now_ms);
                let what = if files.iter().all(|file| file.exists()) { "begun" } else { "gave way" };
                begun.map(|incoming| (Some(incoming), what)).map_err(FetchError::from)
            }
            Some(incoming) if incoming.rest().is_empty() => {
                let digest = incoming.id().digest;
                let finished = incoming.finish(self.now_ms).map(|()| self.damaged.remove(&digest));
                finished.map(|_| (None, "finished")).map_err(FetchError::from)
            }
            Some(incoming) => {
                let time = (Duration::ZERO, Instant::now());
                let filled =
                    link(&self.hub, TestBlobPeer(None)).fill(incoming, time, &self.edge.traffic).await;
                assert!(filled.is_err() || free_before > DISK_BYTES / 10, "seed {}", self.seed);
                filled.map(|incoming| (Some(incoming), "filled"))
            }
        };
        match outcome {
            Ok((incoming, what)) => {
                self.incoming = incoming;
                what
            }
            Err(FetchError::Store(BlobError::NoRoom(_))) => "no room",
            Err(FetchError::Store(BlobError::Wrong(_))) => "wrong",
            Err(error) => panic!("seed {}: {error}", self.seed),
        }
    }

    /// Flips a bit of a blob or of a part, or cuts the file short.
    fn damage(&mut self) -> &'static str {
        let files = files_in(self.dir());
        let Some(path) = self.random.pick(&files) else { return "idle" };
        let mut bytes = std::fs::read(path).unwrap();
        let at = self.random.below(bytes.len() as u64) as usize;
        match bytes.get_mut(at) {
            None => return "idle",
            Some(byte) if self.random.chance(500) => *byte ^= 1 << self.random.below(8),
            Some(_) => bytes.truncate(at),
        }
        std::fs::write(path, bytes).unwrap();
        if let Some(digest) = Digest::from_hex(&path.file_name().unwrap().to_string_lossy()) {
            self.damaged.entry(digest).or_insert(false);
            self.safe.remove(&digest);
        }
        "damaged"
    }

    /// Reads a blob, and passes it on to another node.
    async fn use_one(&mut self) -> &'static str {
        let held = self.catalog.blobs.keys().copied().filter(|digest| self.path(*digest).exists());
        let held: Vec<Digest> = held.collect();
        let Some(digest) = self.random.pick(&held).copied() else { return "idle" };
        if self.edge.blobs.read(&named(digest), self.now_ms).is_err() {
            assert!(self.damaged.contains_key(&digest), "seed {}", self.seed);
            return "dropped at a read";
        }
        assert_ne!(self.damaged.get(&digest), Some(&true), "seed {}: the first read checks", self.seed);
        let dir = tempfile::tempdir().unwrap();
        let passed =
            fetch(&mut link(&self.edge, TestBlobPeer(None)), &open(dir.path(), 1 << 20), &named(digest))
                .await;
        let arrived = std::fs::read(file(dir.path(), digest)).ok();
        assert_eq!(
            arrived.as_ref(),
            passed.is_ok().then(|| &self.catalog.blobs[&digest]),
            "seed {}",
            self.seed
        );
        if passed.is_ok() { "passed on" } else { "not passed on" }
    }

    /// Simulates a SIGKILL and restarts the node.
    fn restart(&mut self) {
        std::mem::forget(self.incoming.take());
        (self.edge, self.planner) = start(self.dirs[1].path(), self.limit, &self.foreign);
        self.damaged.values_mut().for_each(|has_started| *has_started = true);
    }

    fn check(&mut self, what: &str) {
        let seed = self.seed;
        assert!(
            self.safe.iter().all(|digest| self.is_right(*digest)),
            "seed {seed}: a pinned blob went when {what}"
        );
        for digest in self.catalog.blobs.keys().filter(|digest| self.path(**digest).exists()) {
            assert!(
                self.is_right(*digest) || self.damaged.contains_key(digest),
                "seed {seed}: {digest} is wrong"
            );
        }
        assert!(bytes_in(self.dir()) <= self.limit, "seed {seed}: the limit is passed when {what}");
        self.safe = self.pinned_and_right();
    }

    /// Frees disk space and runs a scrub, after which the node must download all pinned content.
    async fn recover(&mut self) {
        self.limit = DISK_BYTES;
        self.foreign.store(0, Ordering::Relaxed);
        self.restart();
        for id in self.edge.blobs.due(0, 1_000, self.now_ms) {
            assert_eq!(
                self.edge.blobs.check(&id, self.now_ms, self.now_ms).is_ok(),
                self.is_right(id.digest)
            );
        }
        self.damaged.clear();
        // An index, a manifest and a layer are fetched in sequence, and each may need a retry after a corrupt partial
        // file.
        for _ in 0..6 {
            self.plan();
            let missing: BTreeSet<_> = self.holdings.iter().flat_map(ReleaseContentStatus::missing).collect();
            for (id, _) in missing {
                let fetched = fetch(&mut link(&self.hub, TestBlobPeer(None)), &self.edge, &id).await;
                assert!(
                    matches!(fetched, Ok(()) | Err(FetchError::Store(BlobError::Wrong(_)))),
                    "{fetched:?}"
                );
            }
        }
        let mut pinned = self.pinned().into_iter().flat_map(|number| &self.catalog.releases[number].blobs);
        assert!(pinned.all(|digest| self.is_right(*digest)), "seed {}", self.seed);
    }

    fn pinned(&self) -> BTreeSet<usize> {
        self.runs.into_iter().chain(self.before.into_iter().flatten()).chain(self.desired).collect()
    }

    fn pinned_and_right(&self) -> BTreeSet<Digest> {
        let blobs = self.known.iter().flat_map(|number| &self.catalog.releases[*number].blobs);
        blobs.copied().filter(|digest| self.is_right(*digest)).collect()
    }

    fn is_right(&self, digest: Digest) -> bool {
        std::fs::read(self.path(digest)).is_ok_and(|bytes| bytes == self.catalog.blobs[&digest])
    }

    fn path(&self, digest: Digest) -> PathBuf {
        file(self.dir(), digest)
    }

    fn dir(&self) -> &Path {
        self.dirs[1].path()
    }
}

fn start(dir: &Path, limit: u64, foreign: &Arc<AtomicU64>) -> (Arc<ContentStore>, Planner) {
    let (own, foreign) = (dir.to_owned(), Arc::clone(foreign));
    let disk = move || {
        let free_bytes = DISK_BYTES.saturating_sub(foreign.load(Ordering::Relaxed) + bytes_in(&own));
        Ok(DiskSpace { free_bytes, total_bytes: DISK_BYTES })
    };
    let limits = BlobLimits { bytes_max: Some(limit), ..BlobLimits::default() };
    let content = Arc::new(ContentStore::open(BlobStore::open_on(dir, limits, disk).unwrap()).unwrap());
    let planner = Planner::open(Arc::clone(&content.blobs)).unwrap();
    (content, planner)
}
