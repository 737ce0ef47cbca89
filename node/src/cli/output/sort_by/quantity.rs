//! Parses Kubernetes resource quantities such as `500m`, `1.5Gi` and `2e3`.

/// Parses a quantity into billionths, rounded up as in Kubernetes. Returns `None` if the string is not a quantity.
pub(super) fn billionths(text: &str) -> Option<i128> {
    let (is_negative, number) = match text.strip_prefix('-') {
        Some(number) => (true, number),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    let is_number = |c: char| c.is_ascii_digit() || c == '.';
    let (number, suffix) = number.split_at(number.find(|c| !is_number(c)).unwrap_or(number.len()));
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if fraction.contains('.') || whole.is_empty() && fraction.is_empty() {
        return None;
    }
    let (factor, exponent) = scale(suffix)?;
    // Values beyond the range of `i128` saturate.
    let digits = format!("{whole}{fraction}").parse::<i128>().unwrap_or(i128::MAX).saturating_mul(factor);
    let exponent = exponent.saturating_add(9).saturating_sub(i64::try_from(fraction.len()).ok()?);
    let power = u32::try_from(exponent.unsigned_abs()).ok().and_then(|power| 10i128.checked_pow(power));
    let amount = match power {
        Some(power) if exponent >= 0 => digits.saturating_mul(power),
        Some(power) => digits / power + i128::from(digits % power > 0),
        None if digits == 0 => 0,
        None => {
            if exponent > 0 {
                i128::MAX
            } else {
                1
            }
        }
    };
    Some(if is_negative { -amount } else { amount })
}

/// Returns the binary factor and the decimal exponent that a suffix denotes.
fn scale(suffix: &str) -> Option<(i128, i64)> {
    let binary = |power: u32| Some((1i128 << (10 * power), 0));
    let decimal = |exponent| Some((1, exponent));
    match suffix {
        "Ki" => binary(1),
        "Mi" => binary(2),
        "Gi" => binary(3),
        "Ti" => binary(4),
        "Pi" => binary(5),
        "Ei" => binary(6),
        "n" => decimal(-9),
        "u" => decimal(-6),
        "m" => decimal(-3),
        "" => decimal(0),
        "k" => decimal(3),
        "M" => decimal(6),
        "G" => decimal(9),
        "T" => decimal(12),
        "P" => decimal(15),
        "E" => decimal(18),
        _ => decimal(suffix.strip_prefix(['e', 'E'])?.parse().ok()?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_parse_and_other_strings_do_not() {
        for (text, expected) in [
            ("1500m", Some(1_500_000_000)),
            ("1.5", Some(1_500_000_000)),
            ("-2e-9", Some(-2)),
            (".1n", Some(1)),
            ("1Ki", Some(1_024_000_000_000)),
            ("1E", Some(1_000_000_000_000_000_000_000_000_000)),
            ("1e99", Some(i128::MAX)),
            ("1e-99", Some(1)),
            ("0e99", Some(0)),
            ("", None),
            (".", None),
            ("1.2.3", None),
            ("1ki", None),
            ("1 Gi", None),
            ("store-1", None),
            ("2026-12-01T08:00:00Z", None),
        ] {
            assert_eq!(billionths(text), expected, "{text}");
        }
    }
}
