//! Series of versions, which the channels of an app can follow.

use std::str::FromStr;

#[doc(hidden)]
pub use crate::compat::schema_series::*;

/// The versions that share a numeric prefix: `2.x`, `2.4.x`, or `x` for all.
///
/// As in Helm, `*` is an alias of `x`, and the suffix `-0` includes prereleases.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VersionSeries {
    numbers: Vec<u64>,
    has_prereleases: bool,
}

impl VersionSeries {
    /// Returns the series of all versions.
    pub fn all(has_prereleases: bool) -> Self {
        Self { numbers: vec![], has_prereleases }
    }

    /// Returns whether a version belongs to the series.
    pub fn contains(&self, numbers: [u64; 3], is_prerelease: bool) -> bool {
        numbers.starts_with(&self.numbers) && (self.has_prereleases || !is_prerelease)
    }
}

impl FromStr for VersionSeries {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bare = text.strip_suffix("-0").unwrap_or(text);
        let parts: Vec<&str> = bare.strip_prefix('v').unwrap_or(bare).split('.').collect();
        let is_number = |part: &&&str| part.bytes().all(|byte| byte.is_ascii_digit());
        let numbers: Vec<u64> =
            parts.iter().take_while(is_number).map_while(|part| part.parse().ok()).collect();
        let open = &parts[numbers.len()..];
        if parts.len() > 3 || open.is_empty() || !open.iter().all(|part| matches!(*part, "x" | "X" | "*")) {
            return Err(format!("{text:?} is not a version series such as 2.x, 2.4.x, x or 2.x-0"));
        }
        Ok(Self { numbers, has_prereleases: bare.len() < text.len() })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn series_matches_versions_by_prefix() {
        let has = |series: &str, numbers, is_prerelease| {
            series.parse::<VersionSeries>().unwrap().contains(numbers, is_prerelease)
        };
        assert!(
            has("2.x", [2, 9, 1], false) && has("v2.4.*", [2, 4, 7], false) && has("x", [9, 0, 0], false)
        );
        assert!(!has("2.x", [20, 0, 0], false) && !has("2.4.x", [2, 5, 0], false));
        assert!(!has("2.x", [2, 1, 0], true) && has("2.x-0", [2, 1, 0], true));
        for text in ["", "2", "2.4.1", "x.2", "^2", "+2.x", "2.4.1.x", "2..x", "99999999999999999999.x"] {
            assert!(text.parse::<VersionSeries>().is_err(), "{text}");
        }
    }
}
