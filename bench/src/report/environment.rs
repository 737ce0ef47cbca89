//! The machine and software on which a benchmark runs.

use std::fmt;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use driftless_core::store::MemoryStore;
use driftless_core::testing;
use serde::{Deserialize, Serialize};

use super::samples::Samples;

/// Number of signature verifications timed to calibrate the machine's speed.
const CHECKS: usize = 501;
const MESSAGE: &[u8] = b"one of many";

/// Machine, software versions and date of a benchmark run. Unavailable values are `unknown`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Environment {
    pub(super) cpus: usize,
    pub(super) cpu: String,
    pub(super) kernel: String,
    pub(super) rustc: String,
    pub(super) profile: String,
    /// The release, Cargo profile and allocator, such as `0.3.0 (dist, jemalloc)`.
    pub(super) build: String,
    pub(super) filesystem: String,
    pub(super) load: String,
    pub(super) date: String,
    pub(super) arguments: String,
    /// Calibration of the machine's current speed: microseconds per Ed25519 verification.
    #[serde(rename = "signatureMicroseconds")]
    pub(super) signature_us: f64,
}

impl Environment {
    /// Collects the environment. `dir` is the directory for the measured stores.
    pub(crate) fn here(dir: &Path) -> Self {
        let rustc = Command::new("rustc").arg("--version").output().ok();
        let rustc = rustc.and_then(|output| String::from_utf8(output.stdout).ok());
        Self {
            cpus: std::thread::available_parallelism().map_or(0, usize::from),
            cpu: cpu().unwrap_or_else(unknown),
            kernel: first_line("/proc/sys/kernel/osrelease").unwrap_or_else(unknown),
            rustc: rustc.map(|text| text.trim().to_owned()).unwrap_or_else(unknown),
            profile: if cfg!(debug_assertions) { "dev" } else { "release" }.to_owned(),
            build: build(),
            filesystem: filesystem(dir).unwrap_or_else(unknown),
            load: first_line("/proc/loadavg").unwrap_or_else(unknown),
            date: jiff::Timestamp::now().to_string(),
            arguments: std::env::args().skip(1).collect::<Vec<_>>().join(" "),
            signature_us: signature_us(),
        }
    }
}

impl fmt::Display for Environment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cpus, cpu, kernel, rustc, build, filesystem, load, date, arguments, signature_us, .. } =
            self;
        writeln!(f, "driftless-bench {arguments}")?;
        writeln!(f, "  {date}; {cpus} CPUs ({cpu}); Linux {kernel}; stores on {filesystem}")?;
        writeln!(f, "  {rustc}; build {build}; load {load}")?;
        write!(f, "  one Ed25519 check takes {signature_us:.0} µs")
    }
}

/// Describes this program's build. The compiler does not expose the name of the Cargo profile, so it is taken from the
/// directory in which Cargo put the program.
fn build() -> String {
    let program = std::env::current_exe().unwrap_or_default();
    let profile = if cfg!(debug_assertions) {
        "dev"
    } else if program.parent().is_some_and(|dir| dir.ends_with("dist")) {
        "dist"
    } else {
        "release"
    };
    let allocator = if cfg!(feature = "jemalloc") { ", jemalloc" } else { "" };
    format!("{} ({profile}{allocator})", env!("CARGO_PKG_VERSION"))
}

fn signature_us() -> f64 {
    let replica = testing::open(MemoryStore::new(), 1, 1);
    let author = replica.author();
    let signature = replica.sign(MESSAGE);
    let checks = (0..CHECKS).map(|_| {
        let started = Instant::now();
        std::hint::black_box(author.signed(std::hint::black_box(MESSAGE), &signature));
        started.elapsed().as_secs_f64() * 1e6
    });
    checks.collect::<Samples>().median().unwrap_or_default()
}

fn unknown() -> String {
    "unknown".to_owned()
}

fn first_line(path: &str) -> Option<String> {
    Some(std::fs::read_to_string(path).ok()?.lines().next()?.to_owned())
}

fn cpu() -> Option<String> {
    let text = std::fs::read_to_string("/proc/cpuinfo").ok()?;
    let line = text.lines().find(|line| line.starts_with("model name"))?;
    Some(line.split_once(':')?.1.trim().to_owned())
}

/// Returns the type of the file system that contains `dir`, from the mount with the longest matching path.
fn filesystem(dir: &Path) -> Option<String> {
    let dir = dir.canonicalize().ok()?;
    let mounts = std::fs::read_to_string("/proc/self/mounts").ok()?;
    let rows = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        Some((Path::new(fields.next()?), fields.next()?))
    });
    let above = rows.filter(|(mount, _)| dir.starts_with(mount));
    above.max_by_key(|(mount, _)| mount.components().count()).map(|(_, kind)| kind.to_owned())
}
