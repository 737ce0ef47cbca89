//! The wall clock, read in one place.
//!
//! A hub tells an edge the time. If the machine's clock differs, the process keeps the difference and leaves that clock
//! alone. The difference ends once the machine's clock is set.

use std::sync::{PoisonError, RwLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// A clock within this much of the told time counts as right. A jump of this much counts as setting it.
pub const TOLERANCE_MS: u64 = 5 * 60 * 1_000;

static CORRECTION: RwLock<Option<Correction>> = RwLock::new(None);

/// One moment by three clocks.
#[derive(Debug, Clone, Copy)]
struct Correction {
    told_ms: u64,
    machine_ms: u64,
    at: Instant,
}

impl Correction {
    /// Returns the time, unless the machine's clock has jumped.
    fn time_ms(self, machine_ms: u64, elapsed: Duration) -> Option<u64> {
        let expected_ms = self.machine_ms.saturating_add(milliseconds(elapsed));
        let time_ms = self.told_ms.saturating_add(machine_ms).saturating_sub(self.machine_ms);
        (machine_ms.abs_diff(expected_ms) <= TOLERANCE_MS).then_some(time_ms)
    }
}

/// Returns the milliseconds since 1970; 0 if the clock is set to an earlier time.
pub fn now_ms() -> u64 {
    let machine_ms = machine_ms();
    let correction = *CORRECTION.read().unwrap_or_else(PoisonError::into_inner);
    correction.and_then(|known| known.time_ms(machine_ms, known.at.elapsed())).unwrap_or(machine_ms)
}

/// Returns the seconds since 1970.
pub fn now_seconds() -> u64 {
    now_ms() / 1_000
}

/// Returns the milliseconds since 1970 by the machine's own clock.
#[expect(clippy::disallowed_methods, reason = "shell: reads the clock")]
pub fn machine_ms() -> u64 {
    milliseconds(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}

/// Tells this process the time. Returns whether the machine's clock is wrong by it.
#[expect(clippy::disallowed_methods, reason = "shell: reads the clock")]
pub fn correct(told_ms: u64) -> bool {
    let machine_ms = machine_ms();
    let is_wrong = machine_ms.abs_diff(told_ms) > TOLERANCE_MS;
    *CORRECTION.write().unwrap_or_else(PoisonError::into_inner) =
        is_wrong.then(|| Correction { told_ms, machine_ms, at: Instant::now() });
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
    fn a_difference_lasts_until_the_clock_is_set() {
        let (told_ms, hour) = (1_790_000_000_000, Duration::from_secs(3_600));
        for machine_ms in [0, 4_070_000_000_000] {
            let correction = Correction { told_ms, machine_ms, at: Instant::now() };
            assert_eq!(correction.time_ms(machine_ms + 3_600_000, hour), Some(told_ms + 3_600_000));
            assert_eq!(correction.time_ms(told_ms + 3_600_000, hour), None);
        }
    }
}
