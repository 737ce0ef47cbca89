//! Memory, disk and CPU statistics of a process, read from `/proc`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::Context as _;

/// `USER_HZ`: Linux reports CPU time in hundredths of a second, whatever the kernel's own tick rate.
const TICKS_PER_SECOND: f64 = 100.0;

/// Resident memory of a process, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Resident {
    /// All resident memory, including program text and shared libraries (`VmRSS`).
    pub(crate) total: u64,
    /// Anonymous resident memory: heap and stacks (`RssAnon`).
    pub(crate) anonymous: u64,
    /// Peak of total resident memory (`VmHWM`).
    pub(crate) peak: u64,
}

/// Returns the resident memory of a process.
pub(crate) fn resident(pid: u32) -> anyhow::Result<Resident> {
    let path = format!("/proc/{pid}/status");
    let text = std::fs::read_to_string(&path).with_context(|| format!("reading {path}"))?;
    let field = |name: &str| {
        let line = text
            .lines()
            .find_map(|line| line.strip_prefix(name))
            .with_context(|| format!("{name} in {path}"))?;
        let kib: u64 = line.trim().trim_end_matches(" kB").parse()?;
        anyhow::Ok(kib * 1024)
    };
    Ok(Resident { total: field("VmRSS:")?, anonymous: field("RssAnon:")?, peak: field("VmHWM:")? })
}

/// Cumulative bytes written by a process, from `/proc/PID/io`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct BytesWritten {
    /// Bytes passed to write system calls, for any kind of file (`wchar`).
    pub(crate) syscall_bytes: u64,
    /// Bytes of page cache dirtied for block devices (`write_bytes`). Always zero on tmpfs.
    pub(crate) pages: u64,
}

impl BytesWritten {
    /// Returns the bytes written since the earlier reading `before`.
    pub(crate) fn since(self, before: Self) -> Self {
        Self { syscall_bytes: self.syscall_bytes - before.syscall_bytes, pages: self.pages - before.pages }
    }
}

/// Returns the bytes that a process has written so far.
pub(crate) fn written(pid: u32) -> anyhow::Result<BytesWritten> {
    let path = format!("/proc/{pid}/io");
    let text = std::fs::read_to_string(&path).with_context(|| format!("reading {path}"))?;
    let field = |name: &str| {
        let value = text.lines().find_map(|line| line.strip_prefix(name));
        anyhow::Ok(value.with_context(|| format!("{name} in {path}"))?.trim().parse()?)
    };
    Ok(BytesWritten { syscall_bytes: field("wchar:")?, pages: field("write_bytes:")? })
}

/// Returns the CPU time of the calling thread in seconds. Other load on the machine does not count.
pub(crate) fn thread_cpu_seconds() -> f64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

/// A stopwatch for the CPU time of processes, from the scheduler's nanosecond counters of their threads.
pub(crate) struct CpuTimer(Vec<CpuReading>);

struct CpuReading {
    pid: u32,
    ticked_seconds: f64,
    threads_ns: BTreeMap<PathBuf, u64>,
}

impl CpuTimer {
    pub(crate) fn start(pids: &[u32]) -> anyhow::Result<Self> {
        pids.iter().map(|pid| CpuReading::of(*pid)).collect::<anyhow::Result<_>>().map(Self)
    }

    /// Returns the CPU time of all the processes since the start.
    pub(crate) fn seconds(&self) -> anyhow::Result<f64> {
        self.0.iter().map(|before| Ok(CpuReading::of(before.pid)?.seconds_since(before))).sum()
    }
}

impl CpuReading {
    fn of(pid: u32) -> anyhow::Result<Self> {
        let mut threads_ns = BTreeMap::new();
        for thread in std::fs::read_dir(format!("/proc/{pid}/task"))? {
            let path = thread?.path().join("schedstat");
            // The thread may have exited since it was listed.
            let Ok(text) = std::fs::read_to_string(&path) else { continue };
            threads_ns.insert(path, text.split(' ').next().context("a run time")?.parse()?);
        }
        anyhow::ensure!(!threads_ns.is_empty(), "the kernel has no scheduler statistics for process {pid}");
        Ok(Self { pid, ticked_seconds: cpu_seconds(pid)?, threads_ns })
    }

    fn seconds_since(&self, before: &Self) -> f64 {
        let earlier = |thread| before.threads_ns.get(thread).copied().unwrap_or(0);
        let ns: u64 = self.threads_ns.iter().map(|(thread, ns)| ns.saturating_sub(earlier(thread))).sum();
        let (exact, ticked) = (ns as f64 / 1e9, self.ticked_seconds - before.ticked_seconds);
        // Only the ticks include threads that have exited, which shows as more than their rounding error.
        if ticked > exact + 2.0 / TICKS_PER_SECOND { ticked } else { exact }
    }
}

/// Returns the CPU time of a process in seconds, in steps of 10 ms.
pub(crate) fn cpu_seconds(pid: u32) -> anyhow::Result<f64> {
    let path = format!("/proc/{pid}/stat");
    let text = std::fs::read_to_string(&path).with_context(|| format!("reading {path}"))?;
    // The name in parentheses may contain any character. User and system time are the 12th and 13th fields after it.
    let (_, rest) = text.rsplit_once(')').context("a name in parentheses")?;
    let mut fields = rest.split_whitespace().skip(11);
    let mut ticks = || anyhow::Ok(fields.next().context("times")?.parse::<f64>()?);
    Ok((ticks()? + ticks()?) / TICKS_PER_SECOND)
}
