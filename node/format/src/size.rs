//! Parsing and formatting of human-readable byte sizes.

const UNITS: [&str; 5] = ["B", "kB", "MB", "GB", "TB"];

/// Parses a size such as `500MB`, `1.5 GiB` or `20Gi`, case-insensitively. Units with an `i` are powers of 1,024.
pub fn parse_size(text: &str) -> Option<u64> {
    let text = text.trim().to_ascii_lowercase();
    let (number, unit) =
        text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    let unit = unit.trim_start();
    let unit = unit.strip_suffix('b').unwrap_or(unit);
    let (prefix, base) = match unit.strip_suffix('i') {
        Some(prefix) if !prefix.is_empty() => (prefix, 1_024_f64),
        _ => (unit, 1_000_f64),
    };
    let (power, _) = (0..).zip(["", "k", "m", "g", "t"]).find(|(_, known)| *known == prefix)?;
    let bytes = number.parse::<f64>().ok()? * base.powi(power);
    (bytes < u64::MAX as f64).then(|| bytes.round() as u64)
}

/// Formats a size with a decimal unit, such as `1.5 MB`.
pub fn human_size(bytes: u64) -> String {
    let mut number = bytes as f64;
    let mut unit = 0;
    while number >= 999.95 && unit + 1 < UNITS.len() {
        number /= 1_000.0;
        unit += 1;
    }
    format!("{number:.*} {}", usize::from(unit > 0), UNITS[unit])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_accept_decimal_and_binary_units() {
        for (text, bytes) in
            [("0", 0), ("12 B", 12), ("500MB", 500_000_000), (" 1.5 gib", 3 << 29), ("20Gi", 20 << 30)]
        {
            assert_eq!(parse_size(text), Some(bytes), "{text}");
        }
        for text in ["", "GB", "-1", "1,5GB", "1i", "1e3", "1.2.3", "9999999999TB", "1 G B"] {
            assert_eq!(parse_size(text), None, "{text}");
        }
        assert_eq!(
            [0, 999, 1_000, 999_999, 1_550_000_001].map(human_size),
            ["0 B", "999 B", "1.0 kB", "1.0 MB", "1.6 GB"]
        );
    }
}
