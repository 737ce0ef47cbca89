//! Imports large files into an empty hub with `driftless import`, each at a tenth of its size and at full size.

use std::fmt::Write as _;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use serde_json::json;
use tokio::process::Command;
use tokio::time::timeout;

use crate::options::BenchOptions;
use crate::report::{ResultTable, Section};
use crate::rig::common::ANY;
use crate::rig::fleet::{DaemonProcess, HubProgram};
use crate::rig::process::resident;

const MB: f64 = 1e6;
/// Interval at which the command's memory is sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);

/// Writes an input file with the given number of items into a directory, and returns the arguments that import it.
type ImportGenerator = fn(&Path, usize) -> anyhow::Result<&'static [&'static str]>;

/// Duration and peak memory of one CLI command.
struct CommandCost {
    seconds: f64,
    peak_bytes: u64,
}

pub(crate) fn measure(options: &BenchOptions) -> anyhow::Result<Section> {
    let mut section =
        Section::new("imports", "Generated files, each into a new hub, and then once more without a change");
    let program = options.program()?.canonicalize()?;
    let columns = ["items", "file, MB", "ms an item", "ms an item, again", "client at most, MB"];
    let mut imports = ResultTable::new("import", columns.map(str::to_owned).to_vec());
    let mut lists =
        ResultTable::new("get sites", ["sites", "time, s", "hub grows by, MB"].map(str::to_owned).to_vec());
    let inputs: [(&str, ImportGenerator, usize); 4] = [
        ("stores", stores, 100_000),
        ("Helm index", index, 40_000),
        ("Kubernetes nodes", nodes, 20_000),
        ("Hiera nodes", hiera, 20_000),
    ];
    let runtime = tokio::runtime::Runtime::new()?;
    for (name, input, whole) in inputs {
        for items in options.size(vec![whole / 1_000], vec![whole / 10, whole]) {
            let scratch = options.scratch()?;
            let dir = scratch.path();
            let arguments = [&["import"], input(dir, items)?].concat();
            let bytes = std::fs::metadata(dir.join("input"))?.len();
            runtime.block_on(async {
                let hub = HubProgram::start(&program, dir, "hub", None).await?;
                // Only a site's own edge accepts its machines.
                let edge =
                    if arguments.contains(&"--site") { Some(edge(&hub, &program, dir).await?) } else { None };
                let node = if edge.is_some() { "edge" } else { "hub" };
                let (first, again) = (
                    run(&program, dir, node, &arguments).await?,
                    run(&program, dir, node, &arguments).await?,
                );
                let each = |cost: &CommandCost| cost.seconds * 1e3 / items as f64;
                let row = [
                    items as f64,
                    bytes as f64 / MB,
                    each(&first),
                    each(&again),
                    first.peak_bytes.max(again.peak_bytes) as f64 / MB,
                ];
                imports.row(name, row.map(Some).to_vec());
                if name == "stores" {
                    lists.row("after the import", list(&hub.program, &program, dir, items).await?);
                    hub.program.stop().await?;
                    let hub = DaemonProcess::start(&program, "hub", &dir.join("hub"), ANY).await?;
                    lists.row("after a restart", list(&hub, &program, dir, items).await?);
                }
                anyhow::Ok(())
            })?;
        }
    }
    section.table(imports);
    section.table(lists);
    Ok(section)
}

/// Runs `get sites`, and returns the number of sites, the duration, and the hub's peak memory growth.
async fn list(
    hub: &DaemonProcess,
    program: &Path,
    dir: &Path,
    sites: usize,
) -> anyhow::Result<Vec<Option<f64>>> {
    // Reset the process's peak resident memory to its current value.
    std::fs::write(format!("/proc/{}/clear_refs", hub.pid()?), "5")?;
    let before = resident(hub.pid()?)?.total;
    let cost = run(program, dir, "hub", &["get", "sites", "--no-headers"]).await?;
    let grown = resident(hub.pid()?)?.peak.saturating_sub(before);
    ensure!(std::fs::read_to_string(dir.join("output"))?.lines().count() == sites, "the list lacks sites");
    Ok(vec![Some(sites as f64), Some(cost.seconds), Some(grown as f64 / MB)])
}

async fn run(program: &Path, dir: &Path, node: &str, arguments: &[&str]) -> anyhow::Result<CommandCost> {
    let (output, begun) = (std::fs::File::create(dir.join("output"))?, Instant::now());
    let mut command = Command::new(program);
    command.current_dir(dir).args(["--data-dir", node]).args(arguments).stdin(Stdio::null());
    let mut child = command.stdout(output.try_clone()?).stderr(output).kill_on_drop(true).spawn()?;
    let (pid, mut peak_bytes) = (child.id().context("the command has ended")?, 0);
    loop {
        // A process that has just exited has no memory statistics.
        peak_bytes = resident(pid).map_or(peak_bytes, |memory| memory.peak);
        if let Ok(status) = timeout(SAMPLE_INTERVAL, child.wait()).await {
            ensure!(
                status?.success(),
                "{arguments:?} failed: {}",
                std::fs::read_to_string(dir.join("output"))?
            );
            return Ok(CommandCost { seconds: begun.elapsed().as_secs_f64(), peak_bytes });
        }
    }
}

async fn edge(hub: &HubProgram, program: &Path, dir: &Path) -> anyhow::Result<DaemonProcess> {
    let token = hub.operator.edge_token("lab").await?;
    let options = driftless::daemon::EdgeOptions {
        join: Some(token),
        api: ANY,
        listen: ANY,
        ..driftless::daemon::EdgeOptions::new(dir.join("edge"))
    };
    driftless::daemon::start_edge(options).await?.stop().await?;
    let edge = DaemonProcess::start(program, "edge", &dir.join("edge"), ANY).await?;
    crate::rig::fleet::wait_in_sync(program, &dir.join("hub"), 1).await?;
    Ok(edge)
}

fn stores(dir: &Path, count: usize) -> anyhow::Result<&'static [&'static str]> {
    let mut text = "store_id;name;address;city;state;zip;country;latitude;longitude\n".to_owned();
    for at in 0..count {
        let (city, state) = (at % 5_000, ["TX", "WA", "NY", "IL"][at % 4]);
        writeln!(text, "{at};Markt {at};{at} Main Street;Köln {city};{state};{city:05};US;40,{at};-90,{at}")?;
    }
    std::fs::write(dir.join("input"), text)?;
    Ok(&["input"])
}

/// Writes a Helm index with entries of about 1 KB each, like those of public repositories.
fn index(dir: &Path, count: usize) -> anyhow::Result<&'static [&'static str]> {
    let mut text = "apiVersion: v1\nentries:\n".to_owned();
    let keywords: String = (0..12).map(|at| format!("    - keyword-number-{at}\n")).collect();
    let maintainers: String = (0..4)
        .map(|at| format!("    - email: maintainer-{at}@charts.example\n      name: Maintainer {at}\n"))
        .collect();
    for at in 0..count {
        let (chart, version) = (format!("chart-{}", at / 200), format!("1.{}.0", at % 200));
        if at % 200 == 0 {
            writeln!(text, "  {chart}:")?;
        }
        writeln!(
            text,
            "  - apiVersion: v2\n    appVersion: 7.{at}\n    created: \"2026-01-31T10:00:00Z\"\n    name: {chart}"
        )?;
        writeln!(
            text,
            "    description: {}\n    digest: {at:064x}",
            "A chart that runs a part of the store. ".repeat(4)
        )?;
        write!(text, "    keywords:\n{keywords}    maintainers:\n{maintainers}")?;
        writeln!(
            text,
            "    urls:\n    - https://charts.example/{chart}-{version}.tgz\n    version: {version}"
        )?;
    }
    std::fs::write(dir.join("input"), text)?;
    Ok(&["input"])
}

fn nodes(dir: &Path, count: usize) -> anyhow::Result<&'static [&'static str]> {
    let node = |at: usize| {
        let labels = json!({"kubernetes.io/hostname": format!("n{at}"), "kubernetes.io/os": "linux", "kubernetes.io/arch": "arm64"});
        let capacity = json!({"cpu": "8", "memory": "16Gi", "pods": "110"});
        let image = |number: usize| json!({"names": [format!("registry.example/app@sha256:{number:064x}")], "sizeBytes": at});
        let conditions =
            json!([{"type": "Ready", "status": "True", "lastHeartbeatTime": "2026-01-31T10:00:00Z"}]);
        let status = json!({"capacity": capacity, "allocatable": capacity, "conditions": conditions, "images": Vec::from_iter((0..10).map(image))});
        format!(
            "{:#}",
            json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": format!("n{at}"), "labels": labels}, "status": status})
        )
    };
    let items = Vec::from_iter((0..count).map(node)).join(",");
    std::fs::write(
        dir.join("input"),
        format!(r#"{{"apiVersion": "v1", "items": [{items}], "kind": "List"}}"#),
    )?;
    Ok(&["input", "--site", "lab"])
}

/// Writes a Hiera hierarchy with 20 roles over 300 common keys. Each node has its own file, a merged list and an
/// interpolated string.
fn hiera(dir: &Path, count: usize) -> anyhow::Result<&'static [&'static str]> {
    let write = |name: &str, text: &str| std::fs::write(dir.join(name), text);
    ["data/role", "data/node"].iter().try_for_each(|folder| std::fs::create_dir_all(dir.join(folder)))?;
    write(
        "hiera.yaml",
        "version: 5\nhierarchy: [{name: all, paths: ['node/%{fqdn}.yaml', 'role/%{role}.yaml', common.yaml]}]\n",
    )?;
    let keys: String = (0..300).map(|at| format!("service_{at}::port: {at}\n")).collect();
    write(
        "data/common.yaml",
        &format!(
            "{keys}lookup_options: {{admins: {{merge: unique}}}}\nadmins: [ann]\nurl: 'https://%{{fqdn}}'\n"
        ),
    )?;
    (0..20)
        .try_for_each(|role| write(&format!("data/role/r{role}.yaml"), &format!("admins: [lead{role}]\n")))?;
    (0..count)
        .try_for_each(|at| write(&format!("data/node/n{at}.example.yaml"), &format!("rack: {at}\n")))?;
    write(
        "input",
        &(0..count)
            .fold("fqdn,role\n".to_owned(), |text, at| text + &format!("n{at}.example,r{}\n", at % 20)),
    )?;
    Ok(&["hiera.yaml", "--nodes", "input"])
}
