//! The standard metrics of a process, read from `/proc` at each scrape. A system without `/proc` has only some.

use std::fs;

use driftless_api::{Metric, MetricKind};
use rustix::process::{Resource, getrlimit};

/// Clock ticks per second in `/proc` (`USER_HZ`), which is 100 on all supported architectures.
const TICKS: f64 = 100.0;

/// Returns the metrics of this process, under the names that Prometheus client libraries use.
pub(super) fn metrics() -> Vec<Metric> {
    let gauge = |name, help, value: f64| Metric::one(name, help, MetricKind::Gauge, value);
    let mut metrics = Vec::new();
    if let Some(maximum) = getrlimit(Resource::Nofile).current {
        metrics.push(gauge("process_max_fds", "Maximum number of open files.", maximum as f64));
    }
    if let Ok(open) = fs::read_dir("/proc/self/fd") {
        // Exclude the descriptor of the directory listing itself.
        let open = open.count().saturating_sub(1);
        metrics.push(gauge("process_open_fds", "Open files.", open as f64));
    }
    let text = |path| fs::read_to_string(path).unwrap_or_default();
    let status = text("/proc/self/status");
    if let Some(resident) = kibibytes(&status, "VmRSS:") {
        metrics.push(gauge("process_resident_memory_bytes", "Resident memory.", resident));
    }
    if let Some(virtual_bytes) = kibibytes(&status, "VmSize:") {
        metrics.push(gauge("process_virtual_memory_bytes", "Virtual memory.", virtual_bytes));
    }
    if let Some(times) = Times::parse(&text("/proc/self/stat"), &text("/proc/stat")) {
        let help = "Processor time of the process, in user and system mode.";
        metrics.push(Metric::one("process_cpu_seconds", help, MetricKind::Counter, times.cpu_seconds));
        let help = "Time at which the process started.";
        metrics.push(gauge("process_start_time_seconds", help, times.started));
    }
    metrics
}

/// Returns a size in `/proc/self/status`, in bytes.
fn kibibytes(status: &str, name: &str) -> Option<f64> {
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    let kibibytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some((kibibytes * 1_024) as f64)
}

/// CPU time and start time of a process, in seconds.
#[derive(Debug, PartialEq)]
struct Times {
    cpu_seconds: f64,
    /// Start time in Unix seconds.
    started: f64,
}

impl Times {
    /// Parses the `stat` of the process and that of the system: see `man 5 proc_pid_stat`.
    fn parse(process: &str, system: &str) -> Option<Self> {
        // The second field is the program's name in parentheses, which may hold spaces. The third one follows.
        let fields: Vec<&str> = process.rsplit_once(')')?.1.split_whitespace().collect();
        let seconds = |field: usize| Some(fields.get(field - 3)?.parse::<f64>().ok()? / TICKS);
        let booted: f64 = system.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()?;
        Some(Self { cpu_seconds: seconds(14)? + seconds(15)?, started: booted + seconds(22)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_the_program_may_hold_spaces_and_parentheses() {
        let process = "7 (a ) b) S 1 7 7 0 -1 4194560 900 0 3 0 250 50 9 9 20 0 4 0 12000 5000 300 1";
        let expected = Times { cpu_seconds: 3.0, started: 1_000_120.0 };
        assert_eq!(Times::parse(process, "cpu 1 2\nbtime 1000000\n"), Some(expected));
        assert_eq!(Times::parse("", ""), None);
        assert_eq!(kibibytes("VmPeak:\t 9 kB\nVmRSS:\t   12 kB\n", "VmRSS:"), Some(12_288.0));
    }
}
