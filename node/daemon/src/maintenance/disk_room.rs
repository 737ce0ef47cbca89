//! Monitoring of the free space on the store's disk.

use std::path::PathBuf;

use driftless_core::store::{FreeDiskSpace, LowDiskSpace};

/// Free space above which the periodic check suffices, so that writes need no check of their own.
const PLENTY_BYTES: u64 = 2 << 30;

/// Monitor of the free space on the disk that holds a store.
#[derive(Debug)]
pub(crate) struct DiskSpaceMonitor {
    /// Directory of the store; `None` for a store in memory.
    dir: Option<PathBuf>,
    pub(super) measured: Option<FreeDiskSpace>,
}

impl DiskSpaceMonitor {
    pub(crate) fn new(dir: Option<PathBuf>) -> Self {
        Self { dir, measured: None }
    }

    /// Returns whether the last check found more free space than the node can use up before the next one.
    pub(crate) fn is_plenty(&self) -> bool {
        self.measured.is_some_and(|room| room.free_bytes >= PLENTY_BYTES)
    }

    /// Measures the free space, and returns the shortage if it is below the reserve. `was_short` is the previous
    /// result, for hysteresis. A disk that cannot be measured counts as having enough space.
    pub(crate) fn check(&mut self, was_short: bool) -> Option<LowDiskSpace> {
        self.measured = None;
        let dir = self.dir.clone()?;
        let measured = FreeDiskSpace::of(&dir)?;
        self.measured = Some(measured);
        let FreeDiskSpace { free_bytes, reserve_bytes } = measured;
        is_short(free_bytes, reserve_bytes, was_short).then_some(LowDiskSpace {
            dir,
            free_bytes,
            reserve_bytes,
        })
    }
}

/// Returns whether free space is below the reserve, or, if it `was_short`, below the reserve plus a margin.
pub(super) fn is_short(free_bytes: u64, reserve_bytes: u64, was_short: bool) -> bool {
    let margin_bytes = if was_short { reserve_bytes / MARGIN_SHARE } else { 0 };
    free_bytes < reserve_bytes + margin_bytes
}

/// Divisor for the hysteresis margin: writes resume once free space exceeds the reserve by `reserve / MARGIN_SHARE`.
pub(super) const MARGIN_SHARE: u64 = 4;

#[cfg(test)]
mod tests {
    use super::is_short;

    #[test]
    fn writes_resume_only_above_reserve_plus_margin() {
        const RESERVE_BYTES: u64 = 16 << 20;
        assert!(!is_short(RESERVE_BYTES, RESERVE_BYTES, false));
        assert!(is_short(RESERVE_BYTES - 1, RESERVE_BYTES, false));
        assert!(is_short(RESERVE_BYTES, RESERVE_BYTES, true), "not just so");
        assert!(!is_short(RESERVE_BYTES / 4 * 5, RESERVE_BYTES, true));
    }
}
