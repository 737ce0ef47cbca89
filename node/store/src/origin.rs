//! The writer, reason and time that each write records.

use std::time::{Duration, SystemTime};

/// Metadata of a write: its writer, reason and time.
#[derive(Debug, Clone)]
pub(crate) struct WriteOrigin {
    pub(crate) by: String,
    pub(crate) reason: String,
    pub(crate) time_ms: u64,
}

pub(crate) fn unix_ms(time: SystemTime) -> u64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or(Duration::ZERO);
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

#[expect(clippy::disallowed_methods, reason = "shell: writes carry the time of the program's clock")]
pub(crate) fn now_ms() -> u64 {
    unix_ms(SystemTime::now())
}
