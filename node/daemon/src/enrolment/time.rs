//! An edge's persistent time state: when its site last had contact with a hub, and the offset of its system clock.
//!
//! The edge learns the correct time from each newly issued certificate. Both facts are saved in `clock.json`, because
//! it may restart while no hub is reachable.

use std::io;
use std::path::{Path, PathBuf};

use driftless_fleet::clock::{self, TOLERANCE_MS, machine_ms, now_ms, now_seconds};
use driftless_format::time::rfc3339;
use driftless_identity::{NodeIdentity, TlsClock, files};
use driftless_model::v1::status::NodeCondition;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::{Mutex, watch};

use crate::Runtime;

const FILE: &str = "clock.json";
/// Minimum interval in seconds between periodic writes of `clock.json`.
const SAVE_INTERVAL_SECS: u64 = 3_600;
/// Minimum age in seconds of `clock.json` for it to be rewritten when the uplink is lost; limits writes on a flapping
/// link.
const SAVE_AFTER_LOSS_SECS: u64 = 60;

/// The content of `clock.json`. All times are in Unix seconds.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ClockRecord {
    hub_heard: u64,
    /// When the record was written, by the node's corrected clock. `machine` is the same instant by the system clock.
    time: u64,
    machine: u64,
}

impl ClockRecord {
    fn now(hub_heard: u64) -> Self {
        Self { hub_heard, time: now_seconds(), machine: machine_ms() / 1_000 }
    }

    fn is_corrected(self) -> bool {
        self.time.abs_diff(self.machine) > TOLERANCE_MS / 2_000
    }

    /// Estimates the current time at startup from this record, the system clock and the dates of the node's
    /// certificate.
    fn time_at(self, machine: u64, (not_before, issued_at): (u64, u64)) -> u64 {
        if self.is_corrected() && machine.abs_diff(self.machine) < machine.abs_diff(self.time) {
            self.time.saturating_add(machine.saturating_sub(self.machine))
        } else if machine < not_before {
            // The system clock was reset, as on a machine without a real-time clock battery.
            self.time.max(issued_at)
        } else {
            machine
        }
    }
}

/// A node's clock for certificate validation, and its record of hub contact. A hub always trusts its system clock.
#[derive(Debug)]
pub(crate) struct NodeTime {
    pub(crate) clock: TlsClock,
    /// Whether any node of the site has an uplink to a hub.
    pub(crate) is_linked: watch::Sender<bool>,
    /// Whether the node started with an estimated time because its system clock seemed wrong.
    pub(crate) is_guessed: bool,
    saved: Mutex<ClockRecord>,
    path: PathBuf,
}

impl NodeTime {
    /// Loads `clock.json` at an edge, and corrects this process's clock if the system clock seems wrong.
    pub(crate) fn at_start(data_dir: &Path, identity: &NodeIdentity) -> Self {
        let (path, clock) = (data_dir.join(FILE), TlsClock::new(now_seconds));
        let (mut kept, mut is_guessed) = (None, false);
        if !identity.is_hub() {
            kept = read(&path);
            let now = ClockRecord::now(0);
            let time =
                kept.unwrap_or_default().time_at(now.machine, (identity.not_before, identity.issued_at()));
            // A node that has just joined already has the time from its new certificate.
            is_guessed = time != now.machine && !now.is_corrected();
            if is_guessed {
                correct(time);
            }
            clock.set_hub_heard(kept.map_or(now_seconds().min(identity.not_after), |kept| kept.hub_heard));
        }
        let kept = Mutex::new(kept.unwrap_or_default());
        Self { clock, is_linked: watch::Sender::new(false), is_guessed, saved: kept, path }
    }

    /// Saves the current time state to `clock.json`. A failure is only logged.
    pub(crate) async fn save(&self) {
        let mut kept = self.saved.lock().await;
        *kept = ClockRecord::now(self.clock.hub_heard().unwrap_or(0));
        let (path, text) = (self.path.clone(), json!(*kept).to_string());
        let written = tokio::task::spawn_blocking(move || files::write_private(&path, text.as_bytes())).await;
        if let Err(error) = written.map_err(io::Error::other).and_then(|written| written) {
            tracing::warn!(path = %self.path.display(), %error, "cannot save the time of the last contact with a hub");
        }
    }
}

fn read(path: &Path) -> Option<ClockRecord> {
    match std::fs::read(path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
        Ok(kept) => Some(kept),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "the time of the last contact with a hub is lost");
            None
        }
    }
}

/// Corrects this process's clock to `time` (Unix seconds), and warns if the system clock is wrong.
pub(crate) fn correct(time: u64) {
    if clock::correct(time.saturating_mul(1_000)) {
        let (machine, time) = (rfc3339(machine_ms()), rfc3339(now_ms()));
        tracing::warn!(
            machine,
            time,
            "the machine's clock is wrong; the node compensates for the offset until the clock is set"
        );
    }
}

/// Returns a condition for the node's status if the machine's clock is wrong.
pub(crate) fn condition() -> Option<NodeCondition> {
    ClockRecord::now(0).is_corrected().then(|| {
        let (machine, time) = (rfc3339(machine_ms()), rfc3339(now_ms()));
        let message = format!("the machine's clock says {machine}, and the node uses {time}: set the clock");
        NodeCondition::new("ClockWrong", message)
    })
}

impl Runtime {
    /// Records whether the edge's site has an uplink, and saves `clock.json` when due. Called once per second.
    pub(crate) async fn record_uplink_state(&self, is_linked: bool) {
        let time = self.time();
        let was_linked = *time.is_linked.borrow();
        time.is_linked.send_if_modified(|known| std::mem::replace(known, is_linked) != is_linked);
        if is_linked {
            // The uplink may belong to another node of the site. Capping the time keeps this node's own users'
            // certificates acceptable until it has renewed.
            time.clock.set_hub_heard(now_seconds().min(self.identity().not_after));
        }
        let (kept, now) = (*time.saved.lock().await, ClockRecord::now(0));
        let age = now.time.abs_diff(kept.time);
        let changes = is_linked || now.is_corrected() || kept.hub_heard == 0;
        if (changes && age >= SAVE_INTERVAL_SECS) || (was_linked && !is_linked && age >= SAVE_AFTER_LOSS_SECS)
        {
            time.save().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn startup_trusts_the_system_clock_unless_still_wrong_or_reset() {
        let (time, day, in_2099) = (1_790_000_000, 86_400, 4_070_000_000);
        let certificate = (time - day - 3_600, time - day);
        let kept = |machine| ClockRecord { hub_heard: time, time, machine };
        for (kept, machine, expected) in [
            (kept(time), time + 400 * day, time + 400 * day),
            (kept(time), 30, time),
            (ClockRecord::default(), 30, time - day),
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
