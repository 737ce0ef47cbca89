//! The process's single source of wall-clock time.
//!
//! A hub sends edges the current time. If the system clock differs, the process applies an offset rather than changing
//! that clock. The offset is dropped as soon as the system clock is set.

use std::sync::{PoisonError, RwLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Maximum clock skew from a hub's time that needs no correction, in milliseconds. A larger jump of the system clock
/// means that it has been set.
pub const TOLERANCE_MS: u64 = 5 * 60 * 1_000;

static CORRECTION: RwLock<Option<Correction>> = RwLock::new(None);

/// A clock offset, stored as the same instant by the hub's clock, the system clock and the monotonic clock.
#[derive(Debug, Clone, Copy)]
struct Correction {
    hub_ms: u64,
    machine_ms: u64,
    at: Instant,
}

impl Correction {
    /// Returns the corrected time, or `None` if the system clock has jumped since the correction.
    fn time_ms(self, machine_ms: u64, elapsed: Duration) -> Option<u64> {
        let expected_ms = self.machine_ms.saturating_add(milliseconds(elapsed));
        let time_ms = self.hub_ms.saturating_add(machine_ms).saturating_sub(self.machine_ms);
        (machine_ms.abs_diff(expected_ms) <= TOLERANCE_MS).then_some(time_ms)
    }
}

/// Returns the corrected time in Unix milliseconds, or 0 if the clock is before 1970.
pub fn now_ms() -> u64 {
    let machine_ms = machine_ms();
    let correction = *CORRECTION.read().unwrap_or_else(PoisonError::into_inner);
    correction.and_then(|known| known.time_ms(machine_ms, known.at.elapsed())).unwrap_or(machine_ms)
}

/// Returns the corrected time in Unix seconds.
pub fn now_seconds() -> u64 {
    now_ms() / 1_000
}

/// Returns the uncorrected system time in Unix milliseconds.
#[expect(clippy::disallowed_methods, reason = "shell: reads the clock")]
pub fn machine_ms() -> u64 {
    milliseconds(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}

/// Sets the process's clock offset from a hub's time. Returns whether the system clock is off by more than
/// [`TOLERANCE_MS`].
#[expect(clippy::disallowed_methods, reason = "shell: reads the clock")]
pub fn correct(hub_ms: u64) -> bool {
    let machine_ms = machine_ms();
    let is_wrong = machine_ms.abs_diff(hub_ms) > TOLERANCE_MS;
    *CORRECTION.write().unwrap_or_else(PoisonError::into_inner) =
        is_wrong.then(|| Correction { hub_ms, machine_ms, at: Instant::now() });
    is_wrong
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any instant will do")]
    fn offset_applies_until_system_clock_is_set() {
        let (hub_ms, hour) = (1_790_000_000_000, Duration::from_secs(3_600));
        for machine_ms in [0, 4_070_000_000_000] {
            let correction = Correction { hub_ms, machine_ms, at: Instant::now() };
            assert_eq!(correction.time_ms(machine_ms + 3_600_000, hour), Some(hub_ms + 3_600_000));
            assert_eq!(correction.time_ms(hub_ms + 3_600_000, hour), None);
        }
    }
}
