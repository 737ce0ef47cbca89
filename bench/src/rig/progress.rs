//! Progress messages for long runs. They go to standard error, so that standard output has only results.

use std::io::{IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

/// Minimum interval between messages, on a terminal and otherwise.
const MESSAGE_INTERVALS: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(10));

/// Rate-limited progress indicator for one phase of a run.
#[derive(Debug)]
pub(crate) struct ProgressReporter {
    what: String,
    of: u64,
    started: Instant,
    last_printed: Instant,
    terminal: bool,
}

impl ProgressReporter {
    /// Starts a phase with `of` steps, and prints its first message.
    pub(crate) fn new(what: impl Into<String>, of: u64) -> Self {
        let now = Instant::now();
        let progress = Self {
            what: what.into(),
            of,
            started: now,
            last_printed: now,
            terminal: std::io::stderr().is_terminal(),
        };
        progress.print(0);
        progress
    }

    /// Prints the number of completed steps, unless the last message was too recent.
    pub(crate) fn at(&mut self, done: u64) {
        let pause = if self.terminal { MESSAGE_INTERVALS.0 } else { MESSAGE_INTERVALS.1 };
        if self.last_printed.elapsed() >= pause {
            self.last_printed = Instant::now();
            self.print(done);
        }
    }

    fn print(&self, done: u64) {
        let Self { what, of, started, .. } = self;
        let seconds = started.elapsed().as_secs();
        if self.terminal {
            eprint!("\r\x1b[K{what}: {done} of {of}, {seconds} s")
        } else {
            eprintln!("{what}: {done} of {of}, {seconds} s")
        }
        // Ignore errors from a closed standard error.
        let _ = std::io::stderr().flush();
    }
}

impl Drop for ProgressReporter {
    fn drop(&mut self) {
        if self.terminal {
            eprint!("\r\x1b[K");
        }
    }
}
