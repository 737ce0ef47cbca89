//! Checks that a soak run shows no unbounded growth in disk use, memory or time to open.

use super::{SoakDay, SoakParameters, SoakResults, StoreObservation};

/// Maximum disk use, as a multiple of the live state plus the configured history.
const DISK_FACTOR_MAX: u64 = 2;
/// Fixed allowance for sled's overhead. It allocates 512 KiB segments, reclaims a segment only when half of it is dead,
/// and keeps some free, which dominates a small store.
const SLED_BYTES: u64 = 8 * (512 << 10);
/// Warm-up days, until the first checkpoints exist and the store has dropped the events that they compact.
const WARM_UP_DAYS: usize = 1;
/// Maximum growth from the first half of the run to the second, in percent. Segment allocation and staggered
/// checkpoints cause some variation.
const GROWTH_PERCENT_MAX: u64 = 30;
/// Maximum factor by which a median time may grow. It is generous, because other load on the machine affects timings.
const SLOWDOWN_MAX: f64 = 2.0;
/// Noise floor for timings, in milliseconds: shorter baselines are rounded up to it.
const NOTICEABLE_MS: f64 = 50.0;

/// Size limits for a store in a soak run.
#[derive(Debug)]
pub(super) struct SoakLimits {
    /// Bytes of history that the checkpoint policy allows across all machines.
    pub(super) history: u64,
}

impl SoakLimits {
    pub(super) fn of(shape: &SoakParameters, soaked: &SoakResults) -> Self {
        let events = shape.policy.events_max as f64 * soaked.event_bytes;
        let each = events.min(shape.policy.bytes_max as f64);
        Self { history: (each * shape.machines as f64) as u64 }
    }

    pub(super) fn disk(&self, store: &StoreObservation) -> u64 {
        DISK_FACTOR_MAX * (store.inspection.state_bytes + self.history) + SLED_BYTES
    }
}

/// Returns a message for each exceeded limit or growing metric; empty if the run passed.
pub(super) fn growth_problems(soaked: &SoakResults, allowed: &SoakLimits) -> Vec<String> {
    let mut problems = vec![];
    let after_warm_up = soaked.days.get(WARM_UP_DAYS..).unwrap_or_default();
    for (name, of) in
        [("site", (|day| &day.site) as fn(&SoakDay) -> &StoreObservation), ("hub", |day| &day.hub)]
    {
        if let Some((number, day)) = soaked
            .days
            .iter()
            .enumerate()
            .find(|(number, day)| *number >= WARM_UP_DAYS && of(day).disk_bytes > allowed.disk(of(day)))
        {
            let found = of(day).disk_bytes;
            let limit = allowed.disk(of(day));
            problems.push(format!("{name}: {found} bytes on disk on day {}, more than {limit}", number + 1));
        }
        type Value = fn(&StoreObservation) -> u64;
        let values: [(&str, Value); 4] = [
            ("bytes on disk", |store| store.disk_bytes),
            ("live bytes", |store| store.inspection.live_bytes),
            ("events held", |store| store.inspection.events),
            ("bytes resident once open", |store| store.inspection.resident),
        ];
        for (what, value) in values {
            let values: Vec<u64> = after_warm_up.iter().map(|day| value(of(day))).collect();
            problems
                .extend(grows(&values).map(|(from, to)| format!("{name}: {what} grew from {from} to {to}")));
        }
        let times: Vec<f64> =
            after_warm_up.iter().map(|day| of(day).inspection.open_ms + of(day).inspection.read_ms).collect();
        problems.extend(slows(&times).map(|(from, to)| {
            format!("{name}: opening to the first read went from {from:.0} to {to:.0} ms")
        }));
    }
    problems
}

/// Returns the maxima of the first and second half of `values`, if the second exceeds the first by more than the
/// allowed growth.
fn grows(values: &[u64]) -> Option<(u64, u64)> {
    let (first, second) = values.split_at(values.len().div_ceil(2));
    let from = *first.iter().max()?;
    let to = *second.iter().max()?;
    (to > from + from * GROWTH_PERCENT_MAX / 100).then_some((from, to))
}

/// Returns the medians of the first and second half of `times`, if the second exceeds the allowed slowdown.
fn slows(times: &[f64]) -> Option<(f64, f64)> {
    let (first, second) = times.split_at(times.len().div_ceil(2));
    let median = |times: &[f64]| times.iter().copied().collect::<crate::report::samples::Samples>().median();
    let from = median(first)?;
    let to = median(second)?;
    (to > from.max(NOTICEABLE_MS) * SLOWDOWN_MAX).then_some((from, to))
}
