//! A file lock that prevents two `--on-change` commands from running concurrently, even across a crash of the node.
//!
//! A command can outlive a killed node. If the restarted node ran its own command at the same time, the old one could
//! finish last and undo the newer configuration. Each command therefore gets an empty, locked file in the data
//! directory as its standard input, and the lock lasts while any process has that file open.
//!
//! A command may also leave a background process that keeps the file open, so the lock is honoured only while the
//! command itself (the leader of its process group) is running. The node unlocks the file when the leader exits; after
//! a restart, it searches `/proc` for the leader.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::time::Instant;

/// Interval for polling whether a command from before the restart has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Guard of the exclusive lock for running an `--on-change` command. Dropping it releases the lock.
#[derive(Debug)]
pub(crate) struct HookLock(File);

/// Who holds the hook lock when this process cannot acquire it.
enum HookLockHolder {
    /// A command started before the node restarted, identified by its process group leader.
    Command(Pid),
    /// Only background processes of a command that has exited.
    Leftover,
    /// Processes of another user, or any process on a system without `/proc`.
    Unknown,
}

impl HookLock {
    /// Acquires the lock, waiting for any command from before the restart. After `timeout`, kills that command's
    /// process group.
    pub(crate) async fn take(path: &Path, timeout: Duration) -> io::Result<Self> {
        let deadline = Instant::now() + timeout;
        loop {
            drop(OpenOptions::new().write(true).create(true).truncate(true).open(path)?);
            let file = File::open(path)?;
            match file.try_lock() {
                Ok(()) => return Ok(Self(file)),
                Err(TryLockError::WouldBlock) => {}
                Err(TryLockError::Error(error)) => return Err(error),
            }
            let is_late = Instant::now() >= deadline;
            match holder(&file)? {
                HookLockHolder::Command(leader) if is_late => {
                    tracing::warn!("an --on-change command of an earlier run took too long and is killed");
                    match kill_process_group(leader, Signal::KILL) {
                        Ok(()) | Err(rustix::io::Errno::SRCH) => {}
                        Err(error) => return Err(error.into()),
                    }
                }
                HookLockHolder::Unknown if is_late => fs::remove_file(path)?,
                HookLockHolder::Leftover => fs::remove_file(path)?,
                HookLockHolder::Command(_) | HookLockHolder::Unknown => {}
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the standard input for the command.
    pub(crate) fn stdin(&self) -> io::Result<File> {
        self.0.try_clone()
    }
}

impl Drop for HookLock {
    fn drop(&mut self) {
        // Unlocks the file for all processes that have it open. An error is harmless: the next acquisition finds only
        // background processes, and replaces the file.
        let _ = self.0.unlock();
    }
}

/// Finds the process that has a file as its standard input.
fn holder(file: &File) -> io::Result<HookLockHolder> {
    let identity = |found: fs::Metadata| (found.dev(), found.ino());
    let locked = identity(file.metadata()?);
    let Ok(processes) = fs::read_dir("/proc") else { return Ok(HookLockHolder::Unknown) };
    let mut holder = HookLockHolder::Unknown;
    for process in processes.flatten() {
        let Some(id) = process.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        // Processes may end during the search, and those of other users do not show their files.
        let stdin = fs::metadata(process.path().join("fd/0")).map(identity);
        if !stdin.is_ok_and(|stdin| stdin == locked) {
            continue;
        }
        match fs::read_to_string(process.path().join("stat")) {
            Ok(stat) if leads_a_command(id, &stat) => {
                return Ok(Pid::from_raw(id).map_or(HookLockHolder::Unknown, HookLockHolder::Command));
            }
            Ok(_) | Err(_) => holder = HookLockHolder::Leftover,
        }
    }
    Ok(holder)
}

/// Returns whether a process leads a group but no session, like a command that a node started.
///
/// `stat` is its line in `/proc`. State, parent, group and session follow the name in brackets.
fn leads_a_command(id: i32, stat: &str) -> bool {
    let fields = stat.rsplit_once(") ").map_or("", |(_, fields)| fields);
    let mut numbers = fields.split(' ').skip(2).map(str::parse::<i32>);
    matches!((numbers.next(), numbers.next()), (Some(Ok(group)), Some(Ok(session))) if group == id && session != id)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::os::unix::process::CommandExt as _;
    use std::process::{Child, Command, Stdio};

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    /// Starts a command whose node has ended.
    fn orphan(lock: &Path, command: &str) -> Child {
        File::create(lock).unwrap();
        let file = File::open(lock).unwrap();
        file.lock().unwrap();
        // A killed node closes the file without unlocking it.
        Command::new("sh").args(["-c", command]).stdin(Stdio::from(file)).process_group(0).spawn().unwrap()
    }

    #[tokio::test]
    async fn a_command_of_an_earlier_run_ends_first_or_is_killed() {
        let dir = tempfile::tempdir().unwrap();
        let lock = dir.path().join("lock");
        let done = dir.path().join("done");
        let mut child = orphan(&lock, &format!("sleep 0.5; echo > {}; exit 0", done.display()));
        let waiting = tokio::task::spawn_blocking(move || child.wait());
        let turn = HookLock::take(&lock, LONG).await.unwrap();
        assert!(done.exists(), "the command ended before the next turn began");
        drop(turn);
        waiting.await.unwrap().unwrap();
        let mut child = orphan(&lock, "sleep 600; exit 0");
        let waiting = tokio::task::spawn_blocking(move || child.wait());
        HookLock::take(&lock, Duration::ZERO).await.unwrap();
        assert!(!waiting.await.unwrap().unwrap().success());
    }

    #[tokio::test]
    async fn a_process_that_a_command_leaves_running_does_not_delay_the_next_command() {
        let dir = tempfile::tempdir().unwrap();
        let lock = dir.path().join("lock");
        let id = dir.path().join("id");
        // By default, a shell gives background processes another standard input.
        let command = format!("exec 3<&0; setsid sleep 600 <&3 & echo $! > {}; exit 0", id.display());
        orphan(&lock, &command).wait().unwrap();
        drop(
            tokio::time::timeout(LONG / 2, HookLock::take(&lock, LONG))
                .await
                .expect("the next does not wait for it")
                .unwrap(),
        );
        let left: i32 = fs::read_to_string(id).unwrap().trim().parse().unwrap();
        assert!(Path::new(&format!("/proc/{left}")).exists());
        rustix::process::kill_process(Pid::from_raw(left).unwrap(), Signal::KILL).unwrap();
    }
}
