//! What an edge knows of time: when its site last heard a hub, and how wrong its machine's clock is.
//!
//! Each new certificate tells the time. The edge keeps both facts in `clock.json`, since it may restart without a hub.

use std::io;
use std::path::{Path, PathBuf};

use driftless_fleet::clock::{self, TOLERANCE_MS, machine_ms, now_ms, now_seconds};
use driftless_format::time::rfc3339;
use driftless_identity::{NodeIdentity, TlsClock, files};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::{Mutex, watch};

use crate::Runtime;

const FILE: &str = "clock.json";
/// Seconds between two writes of the file while its content changes.
const KEPT_EVERY: u64 = 3_600;
/// The same after the loss of a link, which may come and go.
const KEPT_AFTER_LOSS: u64 = 60;

/// The content of the file, in Unix seconds.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Kept {
    hub_heard: u64,
    /// The time of writing by the node's clock, and by the machine's.
    time: u64,
    machine: u64,
}

impl Kept {
    fn now(hub_heard: u64) -> Self {
        Self { hub_heard, time: now_seconds(), machine: machine_ms() / 1_000 }
    }

    fn is_corrected(self) -> bool {
        self.time.abs_diff(self.machine) > TOLERANCE_MS / 2_000
    }

    /// Returns the best guess of the time at a start, from the machine's clock and the node's certificate.
    fn time_at(self, machine: u64, (not_before, issued_at): (u64, u64)) -> u64 {
        if self.is_corrected() && machine.abs_diff(self.machine) < machine.abs_diff(self.time) {
            self.time.saturating_add(machine.saturating_sub(self.machine))
        } else if machine < not_before {
            // The machine has no battery.
            self.time.max(issued_at)
        } else {
            machine
        }
    }
}

/// A node's knowledge of time. A hub follows its machine's clock.
#[derive(Debug)]
pub(crate) struct Time {
    pub(crate) clock: TlsClock,
    /// Whether the site hears a hub.
    pub(crate) is_linked: watch::Sender<bool>,
    /// Whether the node has started with a guess.
    pub(crate) is_guessed: bool,
    kept: Mutex<Kept>,
    path: PathBuf,
}

impl Time {
    /// Reads the file, and corrects the time of this process by it.
    pub(crate) fn at_start(data_dir: &Path, identity: &NodeIdentity) -> Self {
        let (path, clock) = (data_dir.join(FILE), TlsClock::new(now_seconds));
        let (mut kept, mut is_guessed) = (None, false);
        if !identity.is_hub() {
            kept = read(&path);
            let now = Kept::now(0);
            let time =
                kept.unwrap_or_default().time_at(now.machine, (identity.not_before, identity.issued_at()));
            // A node that has just joined was told the time.
            is_guessed = time != now.machine && !now.is_corrected();
            if is_guessed {
                correct(time);
            }
            clock.set_hub_heard(kept.map_or(now_seconds().min(identity.not_after), |kept| kept.hub_heard));
        }
        let kept = Mutex::new(kept.unwrap_or_default());
        Self { clock, is_linked: watch::Sender::new(false), is_guessed, kept, path }
    }

    /// Writes the file.
    pub(crate) async fn keep(&self) {
        let mut kept = self.kept.lock().await;
        *kept = Kept::now(self.clock.hub_heard().unwrap_or(0));
        let (path, text) = (self.path.clone(), json!(*kept).to_string());
        let written = tokio::task::spawn_blocking(move || files::write_private(&path, text.as_bytes())).await;
        if let Err(error) = written.map_err(io::Error::other).and_then(|written| written) {
            tracing::warn!(path = %self.path.display(), %error, "the time of the last contact with a hub was not kept");
        }
    }
}

fn read(path: &Path) -> Option<Kept> {
    match std::fs::read(path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
        Ok(kept) => Some(kept),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "the time of the last contact with a hub is lost");
            None
        }
    }
}

/// Takes a time in Unix seconds for this process.
pub(crate) fn correct(time: u64) {
    if clock::correct(time.saturating_mul(1_000)) {
        let (machine, time) = (rfc3339(machine_ms()), rfc3339(now_ms()));
        tracing::warn!(
            machine,
            time,
            "the machine's clock is wrong; the node keeps the difference until it is set"
        );
    }
}

/// Returns a condition for the node's status if the machine's clock is wrong.
pub(crate) fn condition() -> Option<Value> {
    Kept::now(0).is_corrected().then(|| {
        let (machine, time) = (rfc3339(machine_ms()), rfc3339(now_ms()));
        let message =
            format!("the machine's clock says {machine}, and the node goes by {time}: set the clock");
        json!({"type": "ClockWrong", "message": message})
    })
}

impl Runtime {
    /// Notes whether an edge's site hears a hub. The node calls this each second.
    pub(crate) async fn note_link(&self, is_linked: bool) {
        let time = self.time();
        let was_linked = *time.is_linked.borrow();
        time.is_linked.send_if_modified(|known| std::mem::replace(known, is_linked) != is_linked);
        if is_linked {
            // A node may hear a hub through another node of its site. It keeps its own people until it has renewed.
            time.clock.set_hub_heard(now_seconds().min(self.identity().not_after));
        }
        let (kept, now) = (*time.kept.lock().await, Kept::now(0));
        let age = now.time.abs_diff(kept.time);
        let changes = is_linked || now.is_corrected() || kept.hub_heard == 0;
        if (changes && age >= KEPT_EVERY) || (was_linked && !is_linked && age >= KEPT_AFTER_LOSS) {
            time.keep().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_trusts_the_machine_unless_its_clock_was_wrong_and_still_is_or_went_back() {
        let (time, day, in_2099) = (1_790_000_000, 86_400, 4_070_000_000);
        let certificate = (time - day - 3_600, time - day);
        let kept = |machine| Kept { hub_heard: time, time, machine };
        for (kept, machine, expected) in [
            (kept(time), time + 400 * day, time + 400 * day),
            (kept(time), 30, time),
            (Kept::default(), 30, time - day),
            (kept(500), 30, time),
            (kept(500), 500 + day, time + day),
            (kept(500), time + day, time + day),
            (kept(in_2099), in_2099 + day, time + day),
            (kept(in_2099), in_2099 - 60, time),
            (kept(in_2099), time + day, time + day),
            (kept(in_2099), 30, time),
        ] {
            assert_eq!(kept.time_at(machine, certificate), expected, "{kept:?} at {machine}");
        }
    }
}
