//! Times and durations in the formats of the API. This module reads no clock.

use jiff::Timestamp;

/// Formats a time as RFC 3339 in UTC, to the second, as Kubernetes does.
pub fn rfc3339(time_ms: u64) -> String {
    match i64::try_from(time_ms / 1_000).ok().and_then(|seconds| Timestamp::from_second(seconds).ok()) {
        Some(time) => time.to_string(),
        // An author's clock may give any time, also after the year 9999.
        None => "9999-12-31T23:59:59Z".to_owned(),
    }
}

/// Parses an RFC 3339 timestamp to Unix milliseconds.
///
/// Also accepts other ISO 8601 forms such as `2027-01-01T00+02`, which stored resources may contain although the API
/// rejects them in new writes.
pub fn parse_rfc3339(text: &str) -> Option<u64> {
    u64::try_from(text.parse::<Timestamp>().ok()?.as_millisecond()).ok()
}

/// Parses a duration in Go's format to milliseconds: `90s`, `1.5h`, `1h30m`, `250ms`. It also takes days.
pub fn parse_duration(text: &str) -> Option<u64> {
    driftless_core::schema::duration::milliseconds(text)
}

/// Formats a duration in Go's format, without rounding.
pub fn exact_duration(milliseconds: u64) -> String {
    let mut units = [(3_600_000, "h"), (60_000, "m"), (1_000, "s")].into_iter();
    let (length, unit) = units.find(|(length, _)| milliseconds.is_multiple_of(*length)).unwrap_or((1, "ms"));
    format!("{}{unit}", milliseconds / length)
}

/// Formats a duration with at most two units, as kubectl prints ages: `45s`, `3m10s`, `5h`, `2d3h`.
pub fn human_duration(milliseconds: u64) -> String {
    let seconds = milliseconds / 1_000;
    let minutes = seconds / 60;
    let hours = seconds / 3_600;
    let days = seconds / 86_400;
    let pair = |large: u64, unit: char, small: u64, small_unit: char| match small {
        0 => format!("{large}{unit}"),
        small => format!("{large}{unit}{small}{small_unit}"),
    };
    match seconds {
        0..120 => format!("{seconds}s"),
        120..600 => pair(minutes, 'm', seconds % 60, 's'),
        600..10_800 => format!("{minutes}m"),
        10_800..28_800 => pair(hours, 'h', minutes % 60, 'm'),
        28_800..172_800 => format!("{hours}h"),
        172_800..691_200 => pair(days, 'd', hours % 24, 'h'),
        691_200..63_072_000 => format!("{days}d"),
        _ => pair(days / 365, 'y', days % 365, 'd'),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn times_round_trip() {
        assert_eq!(rfc3339(1_700_000_000_000), "2023-11-14T22:13:20Z");
        assert_eq!(parse_rfc3339("2023-11-14T22:13:20Z").unwrap(), 1_700_000_000_000);
        assert_eq!(rfc3339(u64::MAX), "9999-12-31T23:59:59Z");
        assert_eq!(parse_rfc3339("2027-01-01T00+02"), parse_rfc3339("2026-12-31T22:00:00Z"));
        assert!(parse_rfc3339("yesterday").is_none());
        assert!(parse_rfc3339("1960-01-01T00:00:00Z").is_none());
    }

    #[test]
    fn durations_are_read_as_go_writes_them() {
        for (text, expected) in [
            ("30s", Some(30_000)),
            ("1h30m", Some(5_400_000)),
            ("250ms", Some(250)),
            ("72h", Some(259_200_000)),
            ("2d", Some(172_800_000)),
            ("1.5h", Some(5_400_000)),
            (".5s1.m", Some(60_500)),
            ("0.1h0.1h0.1h", Some(1_080_000)),
            ("1500us500µs", Some(2)),
            ("1.2.3s", None),
            (".s", None),
            ("", None),
            ("30", None),
            ("s", None),
            ("-1s", None),
            ("99999999999999999999s", None),
            ("9999999999999999999h", None),
            ("1é", None),
        ] {
            assert_eq!(parse_duration(text), expected, "{text:?}");
        }
    }

    #[test]
    fn ages_are_printed_as_kubectl_prints_them() {
        for (seconds, expected) in [
            (0, "0s"),
            (119, "119s"),
            (190, "3m10s"),
            (600, "10m"),
            (3 * 3_600, "3h"),
            (3 * 3_600 + 60, "3h1m"),
            (9 * 3_600, "9h"),
            (2 * 86_400 + 3_600, "2d1h"),
            (30 * 86_400, "30d"),
            (800 * 86_400, "2y70d"),
        ] {
            assert_eq!(human_duration(seconds * 1_000), expected);
        }
    }
}
