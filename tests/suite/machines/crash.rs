//! A node killed during writes keeps all acknowledged events.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use driftless_core::testing::skipped;
use proptest::prelude::Rng as _;
use proptest::test_runner::{RngAlgorithm, TestRng};

use crate::rig::{CommandResult, TestFleet, TestHost, TestNode, sleep_for, start_and_kill, until};

/// Default number of kills per run; `DRIFTLESS_KILLS` overrides it. Half hit a hub while clients write, sometimes
/// during a flush of the shared log to segments. The other half hit a node that is recovering from the previous kill.
const KILLS: u64 = 80;
/// Default number of kills during a first start; `DRIFTLESS_KILLS` overrides it. Half hit hubs, and half hit joining
/// edges.
const FIRST_KILLS: u64 = 20;
/// Maximum delay before a starting node is killed, in milliseconds.
const START_WITHIN_MS: u64 = 100;
/// Number of concurrent writers.
const WRITERS: usize = 3;
/// Maximum delay from a round's first acknowledgement to the kill, in milliseconds.
const KILL_WITHIN_MS: u64 = 120;

#[test]
fn a_hub_killed_while_it_writes_keeps_every_acknowledged_write() {
    let kills = kills(KILLS);
    let mut random = TestRng::from_seed(RngAlgorithm::ChaCha, &[7; 32]);
    let mut fleet = TestFleet::new();
    let mut written = BTreeMap::new();
    for kill in 0..kills.div_ceil(2) {
        if kill == kills / 4 {
            // The second half of the kills uses the other engine.
            fleet.node("hub-eu").stop();
            fleet.cli("hub-eu", &["migrate-store", "--to", "redb"]).ok();
            fleet.node("hub-eu").restart();
        }
        let after = Duration::from_millis(random.next_u64() % KILL_WITHIN_MS);
        let acknowledged = write_until_killed(&mut fleet, kill, after);
        assert!(!acknowledged.is_empty(), "nothing was acknowledged before kill {kill}");
        written.extend(acknowledged);
        let within = random.next_u64() % START_WITHIN_MS;
        fleet.node("hub-eu").start_and_kill(Duration::from_millis(within));
        fleet.node("hub-eu").restart();
        let held = values(&fleet);
        for (name, value) in &written {
            // The writer's next write may have been committed without its response arriving.
            assert!(
                held.get(name).is_some_and(|held| held >= value),
                "kill {kill}: {name} was acknowledged with {value}, held {:?}",
                held.get(name)
            );
        }
    }
    let format = std::fs::read_to_string(fleet.path("hub-eu/store/format")).unwrap();
    assert!(!format.contains("generation 1\n"), "no kill came after a compaction of the store: {format}");
    eprintln!("{kills} kills, {} acknowledged profiles", written.len());
}

#[test]
fn a_node_killed_while_it_starts_for_the_first_time_starts_again() {
    let mut random = TestRng::from_seed(RngAlgorithm::ChaCha, &[8; 32]);
    let mut fleet = TestFleet::new();
    for kill in 0..kills(FIRST_KILLS).div_ceil(2) {
        let mut after = || Duration::from_millis(random.next_u64() % START_WITHIN_MS);
        let name = format!("first-{kill}");
        let engine = if kill.is_multiple_of(2) { "sled" } else { "redb" };
        let arguments = ["hub", "--name", &name, "--region", "eu", "--store", engine];
        start_and_kill(&fleet.path(&name), &arguments, after());
        let arguments = arguments.map(str::to_owned).to_vec();
        let mut hub = TestNode::start(&name, fleet.path(&name), TestHost::default(), arguments);
        assert!(write(&fleet.path(&name), "first", 1));
        hub.stop();

        let site = format!("store-{kill}");
        let token = fleet.token(&["--role", "edge", "--site", &site]);
        fleet.edge_killed(&site, &token, after());
        fleet.edge_with(&site, &token).stop();
    }
}

/// Returns the number of kills in this run.
fn kills(second_tier: u64) -> u64 {
    let default = driftless_core::testing::cases(second_tier.try_into().unwrap());
    std::env::var("DRIFTLESS_KILLS").map_or(default.into(), |kills| kills.parse().unwrap())
}

/// Starts writers and kills the hub after a delay. Returns each writer's last acknowledged value.
fn write_until_killed(fleet: &mut TestFleet, round: u64, after: Duration) -> BTreeMap<String, u64> {
    let data_dir = fleet.path("hub-eu");
    let killed = AtomicBool::new(false);
    let acknowledged = Mutex::new(BTreeMap::new());
    let count = AtomicU64::new(0);
    std::thread::scope(|scope| {
        for writer in 0..WRITERS {
            let data_dir = &data_dir;
            let killed = &killed;
            let acknowledged = &acknowledged;
            let count = &count;
            scope.spawn(move || {
                let name = format!("round-{round}-writer-{writer}");
                let mut value = 1;
                while !killed.load(Ordering::SeqCst) && write(data_dir, &name, value) {
                    acknowledged.lock().unwrap().insert(name.clone(), value);
                    count.fetch_add(1, Ordering::SeqCst);
                    value += 1;
                }
            });
        }
        // An operator compacts the store repeatedly in the meantime.
        scope.spawn(|| {
            while !killed.load(Ordering::SeqCst) {
                let _ended_by_the_kill = CommandResult::of(&data_dir, &["compact"], "");
            }
        });
        until("a first write of the round is acknowledged", || count.load(Ordering::SeqCst) > 0);
        sleep_for(after);
        fleet.node("hub-eu").kill();
        killed.store(true, Ordering::SeqCst);
    });
    acknowledged.into_inner().unwrap()
}

/// Writes a profile, and returns whether the hub acknowledged it.
fn write(data_dir: &Path, name: &str, value: u64) -> bool {
    let manifest = format!(
        "{{apiVersion: driftless.dev/v1, kind: Profile, metadata: {{name: {name}}}, \
         spec: {{priority: 1, selector: {{matchAll: true}}, values: {{counter: {value}}}}}}}"
    );
    CommandResult::of(data_dir, &["apply", "-f", "-"], &manifest).code == 0
}

fn values(fleet: &TestFleet) -> BTreeMap<String, u64> {
    let listed = fleet.json("hub-eu", &["get", "profiles"]);
    let profiles = listed["items"].as_array().unwrap().iter();
    profiles
        .map(|profile| {
            let name = profile["metadata"]["name"].as_str().unwrap().to_owned();
            (name, profile["spec"]["values"]["counter"].as_u64().unwrap())
        })
        .collect()
}

#[test]
#[ignore = "second tier: needs strace"]
fn write_is_fsynced_before_it_is_acknowledged() {
    if Command::new("strace").arg("--version").stdout(Stdio::null()).status().is_err() {
        return skipped("strace", "it is not there");
    }
    for engine in ["sled", "redb"] {
        let mut fleet = TestFleet::new();
        fleet.node("hub-eu").stop();
        fleet.cli("hub-eu", &["migrate-store", "--to", engine]).ok();
        fleet.node("hub-eu").restart();
        match traced_writes(&mut fleet) {
            Err(why) => return skipped("ptrace", &why),
            Ok(writes) => writes.iter().for_each(|calls| assert_synced_between(calls, "/journal>")),
        }
    }
}

/// Asserts the order of system calls: the node writes the log, fsyncs it, and only then sends any response.
fn assert_synced_between(calls: &[String], log: &str) {
    let of_log = |call: &str, line: &String| line.contains(call) && line.contains(log);
    let written = calls.iter().position(|line| of_log("pwrite64(", line));
    let written = written.unwrap_or_else(|| panic!("{log} is not written:\n{}", calls.join("\n")));
    let is_answer = |line: &String| line.contains("<TCP:") || line.contains("<socket:");
    let next = calls[written..].iter().find(|line| of_log("fdatasync(", line) || is_answer(line));
    assert!(next.is_some_and(|line| !is_answer(line)), "no sync before the answer:\n{}", calls.join("\n"));
    assert!(calls[written..].iter().any(is_answer), "no answer:\n{}", calls.join("\n"));
}

/// Returns a hub's system calls for each of five consecutive writes, or the reason why tracing is not possible.
fn traced_writes(fleet: &mut TestFleet) -> Result<Vec<Vec<String>>, String> {
    let hub = fleet.node("hub-eu").process_id();
    let trace = fleet.path("trace");
    let calls = "--trace=pwrite64,fdatasync,write,writev,sendto,sendmsg";
    let mut strace = Command::new("strace");
    strace.args(["-f", "-qq", "-ttt", "-y", "-s0", calls, "-o"]).arg(&trace).args(["-p", &hub.to_string()]);
    let mut strace = strace.stderr(Stdio::null()).spawn().unwrap();
    until("the hub is traced, or must not be", || {
        let status = std::fs::read_to_string(format!("/proc/{hub}/status")).unwrap();
        !status.contains("TracerPid:\t0") || strace.try_wait().unwrap().is_some()
    });
    if strace.try_wait().unwrap().is_some() {
        return Err("the system does not let strace look at other processes".to_owned());
    }
    let windows: Vec<(f64, f64)> = (1..=5)
        .map(|value| {
            let from = seconds();
            assert!(write(&fleet.path("hub-eu"), "traced", value));
            (from, seconds())
        })
        .collect();
    fleet.node("hub-eu").stop();
    strace.wait().unwrap();
    let trace = std::fs::read_to_string(trace).unwrap();
    let calls_of = |(from, until): &(f64, f64)| {
        let within = |line: &&str| time_of(line).is_some_and(|at| at >= *from && at <= *until);
        trace.lines().filter(within).map(str::to_owned).collect()
    };
    Ok(windows.iter().map(calls_of).collect())
}

/// Returns the time in a line of the form `PID SECONDS.MICROSECONDS CALL…`.
fn time_of(line: &str) -> Option<f64> {
    line.split_whitespace().nth(1)?.parse().ok()
}

/// Returns the current Unix time in seconds, the clock that strace uses.
#[expect(clippy::disallowed_methods, reason = "compared with the times in the trace")]
fn seconds() -> f64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs_f64()
}
