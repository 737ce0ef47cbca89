//! Model-based test of the applier over random sequences of events at a site.
//!
//! Operators change and revert the configuration. The hook rejects some configurations, before or after modifying the
//! application. The node crashes between any two steps, and users edit or delete its files. After each event, the
//! application, the files and the site's status must match the model.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fs, io};

use driftless_control::{BackendFuture, ReplicaCommand, ReplicaQuery};
use driftless_core::name::{Document, Kind};
use driftless_core::testing as rig;
use driftless_core::testing::random::{Random, seeds};
use driftless_fleet::node_replica::NodeReplica;
use driftless_fleet::site_reports::reports;
use serde_json::json;

use super::files::{FILES, contents};
use super::folder::ConfigDirectory;
use super::*;
use crate::testing::MemoryNode;

/// Hook script that passes the content of `config.env` to a fake application, using only shell built-ins.
///
/// The file `refuses-N` selects the outcome for version N: 1 fails after changing the application, 2 fails before, and
/// 9 dies from a signal.
const COMMAND: &str = r#"cd "$DRIFTLESS_CONFIG_DIR" && . ./config.env && read -r hash < config.hash || exit 100
echo >> ../runs; end=0; [ -e ../refuses-$CONFIG_VERSION ] && read -r end < ../refuses-$CONFIG_VERSION
[ $end = 2 ] && exit 2; echo "$CONFIG_VERSION $hash $DRIFTLESS_CONFIG_HASH" > ../application
[ $end = 9 ] && kill -9 $$; exit $end"#;
/// Number of distinct configuration versions; small, so that reverts are frequent.
const VERSIONS: u64 = 4;
/// Number of events in one case.
const EVENTS: u64 = 8;

/// Externally visible steps left until the simulated crash. A global suffices because cases run sequentially.
static STEPS: AtomicU64 = AtomicU64::new(u64::MAX);

/// Consumes one step, and fails once the simulated node has crashed.
fn step() -> io::Result<()> {
    let left = STEPS.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));
    left.map(drop).map_err(|_| io::Error::other("the node was killed"))
}

fn is_killed() -> bool {
    STEPS.load(Ordering::Relaxed) == 0
}

/// A backend whose writes fail once the simulated node has crashed.
struct CrashingNode(Arc<MemoryNode>);

impl AgentNode for CrashingNode {
    fn read(&self, query: ReplicaQuery) -> BackendFuture<'_, Result<(), Stopping>> {
        self.0.read(query)
    }

    fn write(&self, command: ReplicaCommand) -> BackendFuture<'_, Result<(), Stopping>> {
        match step() {
            Ok(()) => self.0.write(command),
            Err(_) => Box::pin(std::future::ready(Err(Stopping))),
        }
    }

    fn now_ms(&self) -> u64 {
        self.0.now_ms()
    }

    fn positions(&self) -> watch::Receiver<u64> {
        self.0.positions()
    }
}

/// Expected state of the site.
#[derive(Debug, Default)]
struct ApplierModel {
    /// Whether an `--on-change` command is configured; only that command changes the application.
    has_command: bool,
    /// Version that operators set last; 0 before the first.
    wanted: u64,
    /// Failure mode of the hook script for each version that it rejects.
    refused: BTreeMap<u64, u8>,
    /// Version that the command last applied; 0 before the first.
    active: u64,
    /// Whether the application has the active version, and the files are untouched.
    is_converged: bool,
    /// Pre-existing files, left by another machine.
    before: BTreeMap<&'static str, String>,
}

impl ApplierModel {
    /// Models one round of the applier. Returns whether the hook is expected to run.
    fn round(&mut self) -> bool {
        if self.wanted == 0 || (self.wanted == self.active && self.is_converged) {
            return false;
        }
        self.is_converged = !self.refused.contains_key(&self.wanted);
        if self.is_converged {
            self.active = self.wanted;
        }
        self.has_command
    }
}

/// The site under test, together with its model.
struct ModelledSite {
    bench: Arc<MemoryNode>,
    dir: tempfile::TempDir,
    model: ApplierModel,
}

#[test]
fn applier_matches_the_model_under_random_faults() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for seed in seeds(60) {
        let case = std::panic::AssertUnwindSafe(|| runtime.block_on(run_case(&mut Random::new(seed))));
        if let Err(panic) = std::panic::catch_unwind(case) {
            eprintln!("DRIFTLESS_SEED={seed} DRIFTLESS_CASES=1 runs this case again");
            std::panic::resume_unwind(panic);
        }
    }
}

async fn run_case(random: &mut Random) {
    let mut site = ModelledSite::open(random);
    let mut node = site.start().await;
    for event in 0..EVENTS {
        let what = random.below(9);
        match what {
            0..=2 => site.change(random.within(1..VERSIONS + 1)),
            3 => site.toggle_rejection(random),
            4 => node = site.start().await,
            5 => site.damage(random),
            6 | 7 => {
                site.change(random.within(1..VERSIONS + 1));
                STEPS.store(random.within(1..20), Ordering::Relaxed);
                let _ = node.round().await;
                STEPS.store(u64::MAX, Ordering::Relaxed);
                // The model cannot know whether the command ran.
                node = site.start().await;
                node.round().await.unwrap();
                site.model.round();
                site.check(&node, None).await;
            }
            _ => {
                // Another change arrives while the node applies the first.
                site.change(random.within(1..VERSIONS + 1));
                let next = random.within(1..VERSIONS + 1);
                let before = site.runs();
                let (done, ()) = tokio::join!(node.round(), async { site.write_profile(next) });
                done.unwrap();
                site.model.round();
                site.model.wanted = next;
                assert!(site.runs() <= before + 1);
            }
        }
        let before = (site.runs(), *site.bench.positions().borrow());
        node.round().await.unwrap();
        let runs = u64::from(site.model.round());
        site.check(&node, Some(before.0 + runs)).await;
        if runs == 0 && event > 0 && matches!(what, 3 | 4) {
            assert_eq!(*site.bench.positions().borrow(), before.1, "a start with nothing new writes nothing");
        }
    }
}

impl ModelledSite {
    fn open(random: &mut Random) -> Self {
        // The test does not cover loss of power, so memory suffices for its files.
        let memory = Path::new("/dev/shm");
        let dir = if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() }.unwrap();
        let mut model = ApplierModel { has_command: random.chance(800), ..ApplierModel::default() };
        if random.chance(300) {
            fs::create_dir(dir.path().join("files")).unwrap();
            for name in FILES.into_iter().filter(|_| random.chance(700)) {
                fs::write(dir.path().join("files").join(name), "of another machine").unwrap();
                model.before.insert(name, "of another machine".to_owned());
            }
        }
        let site = Self { bench: Arc::new(MemoryNode::new()), dir, model };
        site.put(Kind::Site, "store-17", json!({}));
        site
    }

    /// Starts a new applier, as after a restart of the node.
    async fn start(&self) -> ApplierLoop {
        let place = SiteIdentity { namespace: "acme".into(), site: "store-17".into(), node: "n1".into() };
        let command = self.model.has_command.then(|| Hook::new(COMMAND));
        let (mut applier, _) = ApplierTask::new(place, None, command, watch::channel(None).1);
        applier.host.folder = Some(ConfigDirectory::new(self.dir.path().join("files"), step));
        applier.retry_first = Duration::ZERO;
        applier.wait_for_earlier_runs(self.dir.path());
        let backend = Arc::new(CrashingNode(Arc::clone(&self.bench)));
        ApplierLoop::begin(applier, backend, watch::channel(BTreeSet::new()).0).await.unwrap()
    }

    fn put(&self, kind: Kind, name: &str, resource: Value) {
        let name = name.to_owned();
        let put = move |held: &mut NodeReplica| drop(rig::put(held, kind, "acme", &name, resource));
        drop(self.bench.write(Box::new(put)));
    }

    fn write_profile(&self, version: u64) {
        let spec = json!({"priority": 1, "selector": {"matchAll": true}, "values": {"version": version}});
        self.put(Kind::Profile, "base", json!({"spec": spec}));
    }

    fn change(&mut self, version: u64) {
        self.write_profile(version);
        self.model.wanted = version;
    }

    /// Toggles whether the hook rejects a random version.
    fn toggle_rejection(&mut self, random: &mut Random) {
        if !self.model.has_command {
            return;
        }
        let version = random.within(1..VERSIONS + 1);
        let path = self.dir.path().join(format!("refuses-{version}"));
        if self.model.refused.remove(&version).is_some() {
            fs::remove_file(path).unwrap();
        } else {
            let end = *random.pick(&[1, 2, 9]).unwrap();
            fs::write(path, format!("{end}\n")).unwrap();
            self.model.refused.insert(version, end);
        }
    }

    /// Deletes or edits a file that the node wrote.
    fn damage(&mut self, random: &mut Random) {
        if self.model.active == 0 {
            return;
        }
        let dir = self.dir.path().join("files");
        let path = dir.join(random.pick(&FILES).unwrap());
        match random.below(4) {
            0 => fs::remove_dir_all(dir).unwrap(),
            1 => fs::remove_file(path).unwrap(),
            2 => fs::write(path, "").unwrap(),
            _ => {
                let mut content = fs::read(&path).unwrap();
                let at = random.below(content.len() as u64) as usize;
                content[at] ^= 1;
                fs::write(path, content).unwrap();
            }
        }
        self.model.is_converged = false;
    }

    /// Returns how often the command ran.
    fn runs(&self) -> u64 {
        fs::read(self.dir.path().join("runs")).map_or(0, |runs| runs.len() as u64)
    }

    /// Compares the site with the model.
    async fn check(&self, node: &ApplierLoop, runs: Option<u64>) {
        assert!(!is_killed());
        let model = &self.model;
        let dir = self.dir.path();
        if let Some(runs) = runs {
            assert_eq!(
                self.runs(),
                runs,
                "the command must run exactly when there is something to apply: {model:?}"
            );
        }
        let active = node.active.as_ref().map(|active| active.value());
        assert_eq!(active.map_or(0, |active| active["values"]["version"].as_u64().unwrap()), model.active);
        let files = match active {
            Some(active) => FILES.into_iter().zip(contents(active)).collect(),
            None => model.before.clone(),
        };
        let found = fs::read_dir(dir.join("files")).into_iter().flatten().map(|entry| entry.unwrap());
        let found: BTreeMap<String, String> = found
            .map(|file| (file.file_name().into_string().unwrap(), fs::read_to_string(file.path()).unwrap()))
            .filter(|(name, _)| !name.starts_with('.'))
            .collect();
        assert!(
            found
                .iter()
                .map(|(name, text)| (&**name, text))
                .eq(files.iter().map(|(name, text)| (*name, text))),
            "the files are those of the active configuration, or what was there before: {model:?} {found:#?}"
        );

        let document = Document::new(Kind::SiteStatus, "acme", "store-17").unwrap();
        let status = read(&*self.bench, move |held| held.get(&document)).await.unwrap().unwrap().unwrap();
        let report = reports(&status.resource["status"]).next().unwrap();
        let is_applied = model.wanted != 0 && model.wanted == model.active && model.is_converged;
        assert_eq!(report.condition("Applied").unwrap()["status"] == "True", is_applied, "{model:?}");
        assert_eq!(report.active_hash(), active.map(|active| active["configHash"].as_str().unwrap()));
        if is_applied && model.has_command {
            assert!(report.is_taken_up(), "{status:?}");
            let hash = report.active_hash().unwrap();
            let application = fs::read_to_string(dir.join("application")).unwrap();
            assert_eq!(application, format!("{} {hash} {hash}\n", model.wanted), "{model:?}");
        }
    }
}
