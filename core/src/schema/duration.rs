//! Durations in Go's format, extended with days: `90s`, `1.5h`, `1h30m`, `2d`. Validation and all consumers share this
//! parser.

const UNITS: [(&str, u128); 8] = [
    ("ns", 1),
    ("us", 1_000),
    ("µs", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
    ("d", 86_400_000_000_000),
];
/// Maximum number of significant fractional digits. Further ones are below a nanosecond in any unit.
const FRACTION_DIGITS_MAX: usize = 18;

/// Parses a duration to whole milliseconds. Returns `None` if it is malformed or overflows 64 bits.
pub fn milliseconds(text: &str) -> Option<u64> {
    let is_of_number = |c: char| c.is_ascii_digit() || c == '.';
    let value = |digits: &str| if digits.is_empty() { Some(0) } else { digits.parse::<u128>().ok() };
    let (mut rest, mut nanoseconds) = (Some(text).filter(|text| !text.is_empty())?, 0u128);
    while !rest.is_empty() {
        let (number, tail) = rest.split_at(rest.find(|c| !is_of_number(c))?);
        let (unit, next) = tail.split_at(tail.find(is_of_number).unwrap_or(tail.len()));
        let (_, unit) = UNITS.iter().find(|(name, _)| *name == unit)?;
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        if whole.len() + fraction.len() == 0 || fraction.contains('.') {
            return None;
        }
        let fraction = &fraction[..fraction.len().min(FRACTION_DIGITS_MAX)];
        let part = value(fraction)? * unit / 10u128.pow(u32::try_from(fraction.len()).ok()?);
        nanoseconds = nanoseconds.checked_add(value(whole)?.checked_mul(*unit)?)?.checked_add(part)?;
        rest = next;
    }
    u64::try_from(nanoseconds / 1_000_000).ok()
}
