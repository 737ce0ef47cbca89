//! Performance of the web UI in Chromium, at a hub with many sites.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::time::sleep;

use super::edges::SwarmEdges;
use super::watchers::fleet;
use super::{EXTRA_FILES, KIB, check_file_limit};
use crate::options::BenchOptions;
use crate::report::Section;
use crate::report::samples::Samples;
use crate::rig::fleet::{BenchHub, JsonLinesChild, site};
use crate::rig::operator::AdminClient;
use crate::rig::prober::Prober;
use crate::rig::process::{cpu_seconds, resident};

const SCRIPT: &str = "tests/page/measure.mjs";
const FILTERS: [&str; 5] = [
    "search=17",
    "labelSelector=class%3Dstore,lane%20in%20(1,2)",
    "problem=unreachable&offset=5000",
    "profile=base",
    "labelSelector=!lane",
];
const FILTER_EVERY: Duration = Duration::from_millis(50);
const RAMP: Duration = Duration::from_secs(6);
const WATCHED_SECONDS: usize = 10;

pub(crate) fn measure(options: &BenchOptions) -> anyhow::Result<Section> {
    let edges = options.edges.unwrap_or(options.size(10, 1_000)).max(1);
    let about = format!(
        "a hub with {} sites, of which {edges} reconnect within {} s; headless Chromium through `driftless ui`; all on one machine",
        10 * edges,
        RAMP.as_secs()
    );
    let mut section = Section::new("page", about);
    if !Path::new("target/page/node_modules").exists() {
        eprintln!("skipped: run this in the repository, after .ci/page has installed its tools");
        return Ok(section);
    }
    check_file_limit(edges + EXTRA_FILES)?;
    tokio::runtime::Runtime::new()?.block_on(async {
        let [hub_dir, edge_dir] = [options.scratch()?, options.edge_scratch()?];
        let (mut hub, mut edges) = fleet(edges, 10 * edges, hub_dir.path(), edge_dir.path()).await?;
        let mut browser =
            JsonLinesChild::of(Command::new("node").arg(SCRIPT).arg(options.program()?).arg(hub_dir.path()))?;
        send_command(&mut browser, "ready").await?;
        storms(&mut section, &mut browser, (&mut hub, &mut edges), hub_dir.path(), options.rounds()).await?;
        many_tabs(
            &mut section,
            &mut browser,
            hub.pid()?,
            &AdminClient::at(hub_dir.path())?,
            options.size(5, 50),
        )
        .await?;
        browser.stop().await?;
        edges.disconnect_all().await?;
        hub.stop().await
    })?;
    Ok(section)
}

/// In each of several reconnect storms, loads the web UI and changes a site, while an API client runs filter queries.
async fn storms(
    section: &mut Section,
    browser: &mut JsonLinesChild,
    (hub, edges): (&mut BenchHub, &mut SwarmEdges),
    dir: &Path,
    rounds: usize,
) -> anyhow::Result<()> {
    let mut visits = vec![];
    let mut filters = vec![];
    for _ in 0..rounds {
        edges.disconnect_all().await?;
        let prober = Prober::of(
            dir,
            FILTERS.map(|filter| format!("/v1/sites?limit=50&{filter}")).into(),
            FILTER_EVERY,
        )
        .await?;
        visits.push(tokio::try_join!(edges.connect_all(hub, RAMP), send_command(browser, "visit"))?.1);
        filters.push(prober.stop().await?);
    }
    let samples =
        |field: fn(&BrowserReply) -> Option<f64>| visits.iter().map(field).collect::<Option<Samples>>();
    for (what, samples, unit) in [
        ("first view", samples(|visit| visit.bytes), "B"),
        ("first view, until drawn", samples(|visit| visit.drawn_ms), "ms"),
        ("a change, until drawn", samples(|visit| visit.change_ms), "ms"),
    ] {
        section.rounds(what, &samples.context(what)?, unit);
    }
    section.distribution("a filter, at a client of the API", &filters.iter().collect(), "ms");
    Ok(())
}

/// Measures the hub's CPU, memory and request rate while many browser tabs have the web UI open.
async fn many_tabs(
    section: &mut Section,
    browser: &mut JsonLinesChild,
    pid: u32,
    operator: &AdminClient,
    pages: usize,
) -> anyhow::Result<()> {
    let memory = || anyhow::Ok(resident(pid)?.total as f64 / KIB / KIB);
    section.figure("hub memory before the pages", memory()?, "MiB");
    let findings = send_command(browser, &format!("open {pages}")).await?.findings;
    for (what, changes) in [("an idle fleet", false), ("a change each second", true)] {
        send_command(browser, "seen").await?;
        let begun = Instant::now();
        let cpu = cpu_seconds(pid)?;
        for second in 0..WATCHED_SECONDS {
            if changes {
                operator
                    .patch(
                        &format!("sites/{}", site(second)),
                        &json!({"metadata": {"labels": {"seen": "yes"}}}),
                    )
                    .await?;
            }
            sleep(Duration::from_secs(1)).await;
        }
        let what = format!("{pages} pages, {what}");
        section.figure(
            format!("{what}, hub CPU"),
            100.0 * (cpu_seconds(pid)? - cpu) / begun.elapsed().as_secs_f64(),
            "% of a core",
        );
        section.figure(format!("{what}, hub memory"), memory()?, "MiB");
        let seen = send_command(browser, "seen").await?;
        section.figure(
            format!("{what}, requests in {WATCHED_SECONDS} s"),
            seen.requests.context("requests")?,
            "",
        );
        if seen.errors != json!([]) || findings != json!([]) {
            section.fail(format!("the browser found {} {findings}", seen.errors));
        }
    }
    Ok(())
}

/// The reply of the script that drives the browser. Each command sets only some of the fields.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct BrowserReply {
    /// The size of the first view of a `visit`.
    bytes: Option<f64>,
    /// The time until that view was drawn.
    drawn_ms: Option<f64>,
    /// The time until a change during the visit was drawn.
    change_ms: Option<f64>,
    /// The list of problems on the pages that `open` loaded.
    findings: Value,
    /// The list of errors since the last `seen`.
    errors: Value,
    /// The number of requests since the last `seen`.
    requests: Option<f64>,
}

async fn send_command(browser: &mut JsonLinesChild, line: &str) -> anyhow::Result<BrowserReply> {
    browser.send_line(line).await?;
    browser.reply().await
}
