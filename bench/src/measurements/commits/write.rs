//! Latency of one PATCH and one GET at a hub with thousands of sites, with a per-step breakdown of the PATCH.

mod steps;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use driftless::client::ClientRequest;
use driftless::daemon::{HubOptions, start_edge, start_hub};
use futures_util::future::try_join_all;
use serde_json::json;

use self::steps::StepRecorder;
use crate::options::BenchOptions;
use crate::report::samples::Samples;
use crate::report::{ResultTable, Section};
use crate::rig::common::{ANY, edge_options};
use crate::rig::disk;
use crate::rig::fleet::{DaemonProcess, site};
use crate::rig::operator::{AdminClient, RESOURCES};
use crate::rig::process::CpuTimer;
use crate::rig::workload;

/// Number of sites that the patched profile selects.
const SELECTED: usize = 20;
/// Number of concurrent clients that create the sites.
const WRITERS: usize = 32;
const PROFILE: &str = "profiles/profile-0";
/// Span names of the steps of a write at the hub, in order. `AT_EDGE` has those at the edge.
const AT_HUB: [&str; 9] = ["parse", "check", "plan", "execute", "sign", "log", "flush", "answer", "send"];
const AT_EDGE: [&str; 4] = ["receive", "apply", "log", "flush"];

/// Measures the real binary end to end, then times each write step with an in-process hub and edge.
pub(crate) fn measure(options: &BenchOptions) -> anyhow::Result<Section> {
    let sites = options.size(100, 2_000);
    let requests = options.size(50, 2_000);
    let scratch = options.scratch()?;
    let hub_dir = scratch.path().join("hub-1");
    let about = format!(
        "one field of a profile of 1 KB that selects {SELECTED} of {sites} sites, over HTTPS, one request at a time; every site has a profile; median of {} rounds of {requests}",
        options.rounds()
    );
    let mut section = Section::new("write", about);
    let nodes = tokio::runtime::Runtime::new()?;
    let client = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let hub_options =
        || HubOptions { name: Some("hub-1".to_owned()), listen: ANY, api: ANY, ..HubOptions::new(&hub_dir) };
    nodes.block_on(async { start_hub(hub_options()).await?.stop().await })?;
    client.block_on(end_to_end(&mut section, options, &hub_dir, (sites, requests)))?;

    let steps = StepRecorder::record()?;
    let hub = nodes.block_on(start_hub(hub_options()))?;
    let operator = AdminClient::at(&hub_dir)?;
    let token = client.block_on(operator.edge_token(&site(sites)))?;
    // Steps are attributed by thread, so the edge gets a runtime of its own.
    let of_edge = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let edge =
        of_edge.block_on(start_edge(edge_options(&scratch.path().join("edge"), Some(token), vec![])))?;
    let worker = of_edge.block_on(of_edge.spawn(async { std::thread::current().id() }))?;
    let edge_threads = [worker, edge.runtime().owner.read(|_| std::thread::current().id())?];
    let one_by_one = async |values: std::ops::Range<u64>| {
        for value in values {
            let mut positions = edge.runtime().positions();
            positions.mark_unchanged();
            operator.patch(PROFILE, &workload::patch(value)).await?;
            positions.changed().await?;
        }
        anyhow::Ok(())
    };
    client.block_on(one_by_one(0..1))?;
    std::thread::sleep(options.size(Duration::from_millis(500), Duration::from_secs(3)));
    steps.take();
    client.block_on(one_by_one(1..requests + 1))?;
    let spent = steps.take();
    let mut table =
        ResultTable::new("the steps of one write, mean", vec!["time, µs".to_owned(), "CPU, µs".to_owned()]);
    for (role, names) in [("hub", &AT_HUB[..]), ("edge", &AT_EDGE[..])] {
        for name in names {
            let own = spent.iter().filter(|((thread, step), _)| {
                step == name && edge_threads.contains(thread) == (role == "edge")
            });
            let sum = |which: usize| {
                own.clone().map(|(_, seconds)| seconds[which]).sum::<f64>() * 1e6 / requests as f64
            };
            if sum(0) == 0.0 {
                section.fail(format!("no write went through the step {name}"));
            }
            table.row(format!("{role}: {name}"), vec![Some(sum(0)), Some(sum(1))]);
        }
    }
    section.table(table);
    of_edge.block_on(edge.stop())?;
    nodes.block_on(hub.stop())?;
    Ok(section)
}

/// Populates a hub running as the real binary, and times its requests against raw fdatasync.
async fn end_to_end(
    section: &mut Section,
    options: &BenchOptions,
    hub_dir: &Path,
    (sites, requests): (usize, u64),
) -> anyhow::Result<()> {
    let hub = DaemonProcess::start(&options.program()?, "hub", hub_dir, ANY).await?;
    let operator = AdminClient::at(hub_dir)?;
    fill(&operator, sites).await?;
    let path = format!("{RESOURCES}/{PROFILE}");
    let mut rounds = vec![];
    for round in 0..options.rounds() as u64 {
        let patch =
            async |number| operator.patch(PROFILE, &workload::patch((round + 2) * requests + number)).await;
        let (patch, patch_cpu) = timed(hub.pid()?, requests, patch).await?;
        let get = async |_| Ok(operator.client.text(ClientRequest::get(&path)).await.map(drop)?);
        let (get, get_cpu) = timed(hub.pid()?, requests, get).await?;
        let beside = hub_dir.parent().context("a directory")?;
        let sync = Samples::from_iter(disk::syncs(beside, 1, requests, Duration::ZERO)?).median();
        let more = patch.median().zip(sync).map(|(patch, sync)| patch - sync);
        rounds.push([
            patch.median(),
            patch.percentile(99.0),
            Some(patch_cpu),
            sync,
            more,
            get.median(),
            Some(get_cpu),
        ]);
    }
    let names = [
        "PATCH",
        "PATCH, p99",
        "PATCH, hub CPU",
        "append + fdatasync",
        "PATCH - fdatasync",
        "GET",
        "GET, hub CPU",
    ];
    for (which, name) in names.into_iter().enumerate() {
        section.rounds(name, &rounds.iter().filter_map(|round| round[which]).collect(), "ms");
    }
    let matched = operator.get(PROFILE).await?["status"]["matched"].take();
    if matched != SELECTED {
        section.fail(format!("the profile selects {matched} sites"));
    }
    hub.stop().await
}

/// Creates sites in groups, and a profile for each group.
async fn fill(operator: &AdminClient, sites: usize) -> anyhow::Result<()> {
    let create = async |writer| {
        for number in (writer..sites).step_by(WRITERS) {
            let labels = json!({"class": "store", "group": (number / SELECTED).to_string()});
            let metadata = json!({"name": site(number), "labels": labels});
            operator.post("sites", json!({"metadata": metadata, "spec": {"region": "eu"}})).await?;
        }
        anyhow::Ok(())
    };
    try_join_all((0..WRITERS).map(create)).await?;
    for group in 0..sites / SELECTED {
        let mut profile = workload::resource(group);
        profile["spec"]["selector"] = json!({"matchLabels": {"group": group.to_string()}});
        operator.post("profiles", profile).await?;
    }
    Ok(())
}

/// Sends requests sequentially. Returns each one's latency and the hub's mean CPU time per request, in milliseconds.
async fn timed(
    pid: u32,
    requests: u64,
    request: impl AsyncFn(u64) -> anyhow::Result<()>,
) -> anyhow::Result<(Samples, f64)> {
    let cpu = CpuTimer::start(&[pid])?;
    let mut times = vec![];
    for number in 0..requests {
        let started = Instant::now();
        request(number).await?;
        times.push(started.elapsed().as_secs_f64() * 1e3);
    }
    Ok((times.into_iter().collect(), cpu.seconds()? * 1e3 / requests as f64))
}
