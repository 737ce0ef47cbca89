//! The caches of Kubernetes client informers must match a list exactly, whatever happens to their hub.
//!
//! The programs in `tests/judged/informers/` cache profiles and sites. Their requests go through a load balancer, which
//! fails over to another hub. Meanwhile several clients write, and the hubs restart.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use driftless_core::testing::skipped;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::watch;

use super::cases::folder;
use super::server::{ConformanceRequest, ConformanceServer};
use crate::rig::{PROFILE, TestFleet, sleep_for};

/// Writes per client between two faults. `DRIFTLESS_WRITES` overrides it.
const WRITES: u64 = 100;
/// Number of distinct profile names, small enough that most writes hit a profile that others have written.
const NAMES: u64 = 60;
const PROFILES: &str = "/apis/driftless.dev/v1/namespaces/default/profiles";
/// Number of times that the test polls whether informers have caught up. It must outlast the clients' reconnect
/// back-off.
const POLLS_MAX: u32 = 60;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Idle period to observe, longer than a connected site's heartbeat interval.
const IDLE: Duration = Duration::from_secs(12);

#[test]
#[ignore = "second tier: needs Kubernetes clients"]
fn informer_caches_match_a_list() {
    let mut fleet = TestFleet::of_two_regions();
    let mut programs = programs(&fleet);
    if programs.is_empty() {
        return;
    }
    fleet.edge("hub-eu", "store-01");
    fleet.apply("hub-eu", PROFILE).ok();
    let runtime = Runtime::new().unwrap();
    let balancer = Balancer::start(&runtime, &fleet.url("hub-eu"));
    let kubeconfig = balancer.kubeconfig(&fleet, "hub-eu");
    let mut informers: Vec<Informers> =
        programs.drain(..).map(|program| Informers::start(program, &kubeconfig)).collect();

    let mut written = write(&runtime, &fleet, &["hub-eu", "hub-us"], 0);
    fleet.node("hub-eu").kill();
    written += write(&runtime, &fleet, &["hub-us"], 1);
    fleet.node("hub-eu").restart();
    balancer.fail_over_to(&fleet.url("hub-eu"));
    written += write(&runtime, &fleet, &["hub-eu", "hub-us"], 2);
    balancer.fail_over_to(&fleet.url("hub-us"));
    written += write(&runtime, &fleet, &["hub-eu", "hub-us"], 3);
    fleet.node("hub-us").stop();
    fleet.node("hub-us").restart();
    balancer.fail_over_to(&fleet.url("hub-us"));
    written += write(&runtime, &fleet, &["hub-eu"], 4);
    fleet.wait_converged(&["hub-eu", "hub-us"]);

    let hub = ConformanceServer::of(&fleet.path("hub-us").join("admin.kubeconfig"));
    let mut different = vec![];
    for _ in 0..POLLS_MAX {
        different = informers.iter_mut().flat_map(|informers| informers.different(&runtime, &hub)).collect();
        if different.is_empty() {
            break;
        }
        sleep_for(POLL_INTERVAL);
    }
    assert!(
        different.is_empty(),
        "after {written} writes, informers hold something else:\n{}",
        different.join("\n")
    );

    // The site's status may still change a few times while its edge reconnects.
    let becomes_quiet = (0..5).any(|_| {
        let before: Vec<Value> = informers.iter_mut().map(Informers::events).collect();
        sleep_for(IDLE);
        let after: Vec<Value> = informers.iter_mut().map(Informers::events).collect();
        eprintln!("{written} writes; events: {}", json!(after));
        before == after
    });
    assert!(becomes_quiet, "an idle fleet sends events");
}

/// Returns the informer programs that can run on this machine, by name.
fn programs(fleet: &TestFleet) -> Vec<(&'static str, Command)> {
    let folder = folder().join("informers");
    let mut found = vec![];
    let built = fleet.path("client-go");
    let mut go = Command::new("go");
    // With the proxy off, Go builds only from modules that are already cached.
    go.args(["build", "-o"]).arg(&built).arg(".").current_dir(folder.join("client-go")).env("GOPROXY", "off");
    match succeeds(&mut go) {
        Ok(()) => found.push(("client-go", Command::new(built))),
        Err(why) => skipped("client-go", &why),
    }
    match succeeds(Command::new("python3").args(["-c", "import kubernetes"])) {
        Ok(()) => {
            let mut python = Command::new("python3");
            python.arg(folder.join("python.py"));
            found.push(("python", python));
        }
        Err(why) => skipped("python-kubernetes", &why),
    }
    let kube = folder.join("kube-rs/target/debug/informers");
    match kube.exists() {
        true => found.push(("kube-rs", Command::new(kube))),
        false => skipped("kube-rs", "it was not built: cargo build in tests/judged/informers/kube-rs"),
    }
    found
}

fn succeeds(command: &mut Command) -> Result<(), String> {
    let output = command.output().map_err(|error| error.to_string())?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    Err(said.lines().last().unwrap_or("it fails").to_owned())
}

/// A running informer program.
struct Informers {
    name: &'static str,
    child: Child,
    questions: ChildStdin,
    answers: BufReader<ChildStdout>,
}

impl Informers {
    fn start((name, mut command): (&'static str, Command), kubeconfig: &Path) -> Self {
        command.arg(kubeconfig).args(["default", "profiles", "sites"]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let questions = child.stdin.take().unwrap();
        let answers = BufReader::new(child.stdout.take().unwrap());
        Self { name, child, questions, answers }
    }

    /// Returns the current contents of the informers' caches.
    fn caches(&mut self) -> Value {
        writeln!(self.questions).unwrap();
        let mut line = String::new();
        self.answers.read_line(&mut line).unwrap();
        serde_json::from_str(&line).unwrap_or_else(|error| panic!("{}: {error}", self.name))
    }

    /// Returns the number of events that each informer has received.
    fn events(&mut self) -> Value {
        let cached = self.caches();
        let counts =
            cached.as_object().unwrap().iter().map(|(name, cached)| (name.clone(), cached["events"].clone()));
        Value::Object(counts.collect())
    }

    /// Returns the differences between each informer's cache and a list with the same selector.
    fn different(&mut self, runtime: &Runtime, hub: &ConformanceServer) -> Vec<String> {
        let mut different = vec![];
        for (name, cached) in self.caches().as_object().unwrap() {
            let plural = name.split(' ').next().unwrap();
            let selector = name.split(' ').find(|word| word.contains('=')).unwrap_or_default();
            let path = format!("/apis/driftless.dev/v1/namespaces/default/{plural}?labelSelector={selector}");
            let list = runtime.block_on(hub.send(&request("GET", &path, None))).json();
            let listed = list["items"].as_array().unwrap().iter();
            let listed =
                listed.map(|item| (item["metadata"]["name"].as_str().unwrap().to_owned(), item.clone()));
            let listed = Value::Object(listed.collect());
            if listed != cached["objects"] {
                different.push(format!(
                    "{}, {name}: {}",
                    self.name,
                    first_difference(&listed, &cached["objects"])
                ));
            }
        }
        different
    }
}

impl Drop for Informers {
    fn drop(&mut self) {
        // The kill fails if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn first_difference(listed: &Value, cached: &Value) -> String {
    let [listed, cached] = [listed, cached].map(|objects| objects.as_object().unwrap());
    let different = listed.iter().find(|(name, object)| cached.get(*name) != Some(*object));
    match different {
        Some((name, object)) => {
            let cached = cached.get(name).map_or_else(|| "nothing".to_owned(), Value::to_string);
            format!("{name}\n    listed {object}\n    held   {cached}")
        }
        None => {
            format!("{:?} are held, but not listed", cached.keys().find(|name| !listed.contains_key(*name)))
        }
    }
}

/// A TCP load balancer that forwards all connections to one hub at a time.
struct Balancer {
    address: SocketAddr,
    hub: watch::Sender<SocketAddr>,
}

impl Balancer {
    fn start(runtime: &Runtime, url: &str) -> Self {
        let listener = runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))).unwrap();
        let address = listener.local_addr().unwrap();
        let (hub, target) = watch::channel(address_of(url));
        runtime.spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let mut target = target.clone();
                let at = *target.borrow_and_update();
                tokio::spawn(async move {
                    let Ok(mut server) = TcpStream::connect(at).await else { return };
                    // A failover breaks all connections.
                    tokio::select! {
                        _ = tokio::io::copy_bidirectional(&mut client, &mut server) => {}
                        _ = target.changed() => {}
                    }
                });
            }
        });
        Self { address, hub }
    }

    fn fail_over_to(&self, url: &str) {
        self.hub.send(address_of(url)).unwrap();
    }

    /// Writes the kubeconfig of a hub with the balancer's address.
    fn kubeconfig(&self, fleet: &TestFleet, hub: &str) -> std::path::PathBuf {
        let text = std::fs::read_to_string(fleet.path(hub).join("admin.kubeconfig")).unwrap();
        let text = text.replace(&fleet.url(hub), &format!("https://{}", self.address));
        assert!(text.contains(&self.address.to_string()), "the kubeconfig names another address");
        fleet.file("balancer.kubeconfig", &text).into()
    }
}

fn address_of(url: &str) -> SocketAddr {
    url.trim_start_matches("https://").parse().unwrap()
}

/// Runs three concurrent writers at each of these hubs. Returns the number of writes that succeeded.
fn write(runtime: &Runtime, fleet: &TestFleet, hubs: &[&str], turn: u64) -> usize {
    let count = std::env::var("DRIFTLESS_WRITES").map_or(WRITES, |count| count.parse().unwrap());
    let clients = hubs.iter().flat_map(|hub| {
        let hub = ConformanceServer::of(&fleet.path(hub).join("admin.kubeconfig"));
        [0, 1, 2].map(|_| hub.clone())
    });
    let clients = clients.enumerate().map(|(client, hub)| {
        runtime.spawn(async move {
            let mut written = 0;
            for number in 0..count {
                let dice = blake3::hash(format!("{turn} {client} {number}").as_bytes());
                let answer = hub.send(&random_write(dice.as_bytes())).await;
                written += usize::from(answer.code.is_success());
            }
            written
        })
    });
    let clients: Vec<_> = clients.collect();
    clients.into_iter().map(|client| runtime.block_on(client).unwrap()).sum()
}

/// Returns a random request that creates, changes, labels or deletes a profile. It may race with other clients.
fn random_write(dice: &[u8; 32]) -> ConformanceRequest {
    let name = format!("p-{}", u64::from(dice[0]) % NAMES);
    let path = format!("{PROFILES}/{name}");
    let tier = if dice[1].is_multiple_of(2) { "one" } else { "two" };
    match dice[2] % 8 {
        0..3 => {
            let body = json!({
                "apiVersion": "driftless.dev/v1", "kind": "Profile",
                "metadata": {"name": name, "labels": {"tier": tier}},
                "spec": {"priority": dice[3], "selector": {"matchLabels": {"class": "store"}}, "values": {"n": dice[4]}},
            });
            request("POST", PROFILES, Some(body))
        }
        3 | 4 => request("PATCH", &path, Some(json!({"metadata": {"labels": {"tier": tier}}}))),
        5 | 6 => request("PATCH", &path, Some(json!({"spec": {"values": {"n": dice[4]}}}))),
        _ => request("DELETE", &path, None),
    }
}

fn request(method: &str, path: &str, body: Option<Value>) -> ConformanceRequest {
    let media_type = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
    ConformanceRequest {
        method: method.into(),
        path: path.into(),
        headers: vec![("content-type".into(), media_type.into())],
        body: body.map(|body| body.to_string()),
    }
}
