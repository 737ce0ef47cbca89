//! Maintenance windows: the weekly time ranges in which a site may activate changes.
//!
//! Windows are evaluated against the site's local wall clock, so they do not shift when daylight saving time begins or
//! ends. An hour that the clock skips does not occur, and a repeated hour counts twice.

use driftless_model::meta::RawMetadata;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::Value;

/// Label or annotation key that sets the maintenance windows of a site or profile.
pub const WINDOW: &str = "driftless.dev/window";
/// Label or annotation key of a site or profile that sets the windows in which sites may download content.
pub const FETCH_WINDOW: &str = "driftless.dev/fetch-window";
/// Label or annotation key of a site or profile that sets the time zone of its windows.
pub const TIME_ZONE: &str = "driftless.dev/timezone";

const DAYS: [&str; 7] = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];
const DAY_MINUTES: u32 = 24 * 60;
const WEEK_MINUTES: u32 = 7 * DAY_MINUTES;
/// Maximum length of a window specification, in bytes.
const TEXT_BYTES_MAX: usize = 512;

/// Parsed weekly maintenance windows of one site, with their time zone.
#[derive(Debug, Clone)]
pub struct Windows {
    /// Each window as its start in minutes since Monday 00:00 and its length in minutes.
    spans: Vec<(u32, u32)>,
    zone: TimeZone,
    text: String,
}

impl Windows {
    /// Parses the windows in the annotation or label `key` of the first resource that has it. Returns `None` if no
    /// resource has it.
    pub fn of(resources: &[&Value], key: &str) -> Option<Result<Self, String>> {
        let first = |key| resources.iter().find_map(|resource| setting(resource, key));
        Some(Self::new(first(key)?, first(TIME_ZONE)))
    }

    /// Parses windows such as `Mon-Fri 02:00-04:00, Sat 22:00-06:00`. The default zone is that of this machine.
    ///
    /// A label allows fewer characters, so `mon-fri.0200-0400_sat.2200-0600` and `Europe.Berlin` work too.
    pub fn new(text: &str, zone: Option<&str>) -> Result<Self, String> {
        let wrong = || {
            format!("{text:?} is not a window such as \"Mon-Fri 02:00-04:00\", mon-fri.0200-0400 or always")
        };
        let spans = spans(text).ok_or_else(wrong)?;
        let zone = match zone {
            Some(name) => TimeZone::get(&name.trim().replace('.', "/"))
                .map_err(|_| format!("{name:?} is not a time zone such as Europe/Berlin or Europe.Berlin"))?,
            None => TimeZone::try_system().unwrap_or(TimeZone::UTC),
        };
        let text = format!("{text} in {}", zone.iana_name().unwrap_or("the machine's time zone"));
        Ok(Self { spans, zone, text })
    }

    /// Returns whether a window is open at a time, in milliseconds since 1970.
    pub fn is_open(&self, now_ms: u64) -> bool {
        let Some(now) = i64::try_from(now_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok()) else {
            return false;
        };
        let local = self.zone.to_datetime(now);
        let parts = [local.weekday().to_monday_zero_offset(), local.hour(), local.minute()];
        let [day, hour, minute] = parts.map(|part| u32::from(part.unsigned_abs()));
        let now = day * DAY_MINUTES + hour * 60 + minute;
        self.spans.iter().any(|(start, length)| (now + WEEK_MINUTES - start) % WEEK_MINUTES < *length)
    }

    /// Returns a human-readable description of the windows and their time zone.
    pub fn text(&self) -> &str {
        &self.text
    }
}

/// Returns a resource's annotation with this key, or else its label.
pub fn setting<'a>(resource: &'a Value, key: &str) -> Option<&'a str> {
    let metadata = RawMetadata::of(resource);
    metadata.annotation(key).or_else(|| metadata.labels()?.get(key)?.as_str())
}

fn spans(text: &str) -> Option<Vec<(u32, u32)>> {
    let text = text.trim().to_lowercase().replace('–', "-").replace(" - ", "-");
    if text == "always" {
        return Some(vec![(0, WEEK_MINUTES)]);
    }
    if text.len() > TEXT_BYTES_MAX {
        return None;
    }
    let mut spans = vec![];
    let mut days: Vec<u32> = (0..7).collect();
    let mut named: Vec<u32> = vec![];
    for word in text.split([' ', ',', ';', '.', '_', '\n']).filter(|word| !word.is_empty()) {
        let (first, last) = word.split_once('-').unwrap_or((word, word));
        if let (Some(first), Some(last)) = (day(first), day(last)) {
            named.extend((0..=(last + 7 - first) % 7).map(|later| (first + later) % 7));
            continue;
        }
        let start = minute(first).filter(|start| *start < DAY_MINUTES)?;
        let end = minute(last).filter(|end| *end != start)?;
        let length = if end > start { end - start } else { end + DAY_MINUTES - start };
        if !named.is_empty() {
            days = std::mem::take(&mut named);
        }
        spans.extend(days.iter().map(|day| (day * DAY_MINUTES + start, length)));
    }
    (named.is_empty() && !spans.is_empty()).then_some(spans)
}

fn day(word: &str) -> Option<u32> {
    (0..).zip(DAYS).find(|(_, name)| word.len() >= 3 && name.starts_with(word)).map(|(number, _)| number)
}

fn minute(word: &str) -> Option<u32> {
    let (hour, minute) = word.split_once(':').or_else(|| word.split_at_checked(2))?;
    let minute = minute.parse::<u8>().ok().filter(|number| *number < 60 && minute.len() == 2)?;
    Some(u32::from(hour.parse::<u8>().ok()?) * 60 + u32::from(minute)).filter(|all| *all <= DAY_MINUTES)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use driftless_core::testing::random::{Random, seeds};
    use serde_json::json;

    use super::*;

    #[test]
    fn all_window_syntaxes_parse_to_same_ranges() {
        let expected = Some(vec![(6 * 1_440 + 120, 120), (120, 120), (5 * 1_440 + 1_320, 480)]);
        for text in [
            "Sun-Mon 02:00-04:00, Sat 22:00-06:00",
            "sun-mon.0200-0400_sat.2200-0600",
            "SUNDAY,monday 2:00 – 4:00; sat 22:00-6:00\n",
        ] {
            assert_eq!(spans(text), expected, "{text}");
        }
        assert_eq!(spans("Mon 01:00-02:00, 23:00-24:00"), Some(vec![(60, 60), (1_380, 60)]));
        for text in [
            "",
            "Mon",
            "02:00",
            "2-4",
            "02:00-02:00",
            "02:60-04:00",
            "02:00-25:00",
            "02:00-04:00 Sat",
            "02.00-04.00",
        ] {
            assert_eq!(spans(text), None, "{text}");
        }
    }

    #[test]
    fn site_settings_take_precedence_over_profiles() {
        let site = json!({"metadata": {"labels": {TIME_ZONE: "america.new_york"}}});
        let profile = json!({"metadata": {"annotations": {WINDOW: "02:00-04:00", TIME_ZONE: "UTC"}}});
        assert!(Windows::of(&[&site], WINDOW).is_none());
        assert_eq!(
            Windows::of(&[&site, &profile], WINDOW).unwrap().unwrap().text(),
            "02:00-04:00 in America/New_York"
        );
        assert!(Windows::new("always", Some("Mars/Olympus")).unwrap_err().contains("not a time zone"));
    }

    #[test]
    fn random_spec_is_rejected_or_opens_within_a_week() {
        for seed in seeds(2_000) {
            let mut random = Random::new(seed);
            let words = ["mon", "sun ", "-", ":", " ", "00:00", "24:00", "2359-", "0100", "9", "é", "255:"];
            let text: String = (0..random.below(6)).map(|_| *random.pick(&words).unwrap()).collect();
            if let Ok(windows) = Windows::new(&text, Some("UTC")) {
                assert!(
                    (0..u64::from(WEEK_MINUTES)).any(|minute| windows.is_open(minute * 60_000)),
                    "{text}"
                );
            }
        }
    }
}
