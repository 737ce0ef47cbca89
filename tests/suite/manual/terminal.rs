//! The terminals of a tutorial's reader: one shell for commands, and one more for each process that keeps running.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::rig::{now, sleep_for, without_settings};

/// Time limit for one step. It is generous because a step may compile a crate.
const STEP_TIME_MAX: Duration = Duration::from_secs(900);
/// Time limit for a process that keeps running to print what the tutorial shows.
const START_TIME_MAX: Duration = Duration::from_secs(180);
/// What the shell prints after each command, before its exit code.
const PROMPT: &str = "\n-- exit code ";

/// A bash process whose output goes to a file. Dropping it terminates its process group.
pub(super) struct Terminal {
    shell: Child,
    log: tempfile::NamedTempFile,
    /// Length of the output that earlier commands have consumed.
    consumed_bytes: usize,
}

impl Terminal {
    pub(super) fn open(directory: &Path, environment: &[(&str, PathBuf)]) -> Self {
        let log = tempfile::NamedTempFile::new().unwrap();
        let output: File = log.reopen().unwrap();
        let mut shell = Command::new("bash");
        without_settings(&mut shell);
        shell.envs(environment.iter().cloned()).current_dir(directory).process_group(0);
        shell.stdin(Stdio::piped()).stdout(output.try_clone().unwrap()).stderr(output);
        Self { shell: shell.spawn().unwrap(), log, consumed_bytes: 0 }
    }

    /// Runs a command to its end, and returns its exit code and output.
    pub(super) fn run(&mut self, command: &str) -> (i32, String) {
        self.type_in(&format!("{{ {command}\n}} </dev/null; printf '{PROMPT}%s\\n' $?"));
        let is_done = |output: &str| output.split_once(PROMPT).is_some_and(|(_, code)| code.ends_with('\n'));
        let printed = self.wait_for(now() + STEP_TIME_MAX, is_done);
        let printed = printed.unwrap_or_else(|output| panic!("`{command}` did not finish:\n{output}"));
        self.consumed_bytes += printed.len();
        let (output, code) = printed.split_once(PROMPT).unwrap();
        (code.trim().parse().unwrap(), output.to_owned())
    }

    /// Starts a command that keeps running, and waits until its output is as expected. The error has the output.
    pub(super) fn start(&mut self, command: &str, is_expected: impl Fn(&str) -> bool) -> Result<(), String> {
        self.type_in(&format!("exec {command}"));
        self.wait_for(now() + START_TIME_MAX, is_expected).map(drop)
    }

    fn type_in(&mut self, line: &str) {
        writeln!(self.shell.stdin.as_mut().unwrap(), "{line}").unwrap();
    }

    fn wait_for(&mut self, deadline: Instant, is_done: impl Fn(&str) -> bool) -> Result<String, String> {
        loop {
            let has_ended = self.shell.try_wait().unwrap().is_some();
            let log = std::fs::read(self.log.path()).unwrap();
            let output = String::from_utf8_lossy(&log[self.consumed_bytes..]).into_owned();
            if is_done(&output) {
                return Ok(output);
            }
            if has_ended || now() > deadline {
                return Err(output);
            }
            sleep_for(Duration::from_millis(50));
        }
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // This fails if all processes of the group have already exited.
        let terminate = format!("kill -TERM -- -{} 2>/dev/null", self.shell.id());
        let _ = Command::new("bash").args(["-c", &terminate]).status();
        let _ = self.shell.wait();
    }
}
