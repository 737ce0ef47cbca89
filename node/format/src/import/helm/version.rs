//! Semantic versions of charts: precedence, and encoding in `Release` names.

use std::cmp::Ordering;

use driftless_core::schema::series::VersionSeries;

/// A semantic version (semver.org 2.0.0). As in Helm, a leading `v` is allowed, and minor or patch numbers
/// may be missing.
///
/// Equality and order follow precedence, which ignores build metadata.
#[derive(Clone, Debug)]
pub struct SemanticVersion {
    numbers: [u64; 3],
    prerelease: Vec<PrereleaseIdentifier>,
}

/// A prerelease identifier. Numeric identifiers sort before alphanumeric ones, as semver requires.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum PrereleaseIdentifier {
    Number(u64),
    Text(String),
}

/// Error from parsing a semantic version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a semantic version like 2.4.0 or 2.4.0-beta.1: {why}")]
pub struct VersionError {
    text: String,
    why: &'static str,
}

impl SemanticVersion {
    /// Parses a version.
    pub fn parse(text: &str) -> Result<Self, VersionError> {
        let wrong = |why| VersionError { text: text.chars().take(80).collect(), why };
        let bare = text.strip_prefix('v').unwrap_or(text);
        let (bare, build) = bare.split_once('+').map_or((bare, None), |(bare, build)| (bare, Some(build)));
        let (core, prerelease) = bare.split_once('-').map_or((bare, None), |(core, pre)| (core, Some(pre)));
        let mut numbers = [0; 3];
        for (at, part) in core.split('.').enumerate() {
            let number = numbers.get_mut(at).ok_or_else(|| wrong("more than three numbers"))?;
            if part.is_empty() || !part.bytes().all(|byte| byte.is_ascii_digit()) {
                return Err(wrong("a part that is not a number"));
            }
            *number = part.parse().map_err(|_| wrong("a number beyond 64 bits"))?;
        }
        let identifiers_ok = |part: &str| {
            part.split('.').all(|id| {
                !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
            })
        };
        if !prerelease.is_none_or(identifiers_ok) || !build.is_none_or(identifiers_ok) {
            return Err(wrong("only letters, digits, dashes and dots may follow - or +"));
        }
        let prerelease = prerelease.into_iter().flat_map(|pre| pre.split('.')).map(identifier).collect();
        Ok(Self { numbers, prerelease })
    }

    /// Returns whether this version is in a version range such as `2.x`.
    pub fn is_in(&self, series: &VersionSeries) -> bool {
        series.contains(self.numbers, self.is_prerelease())
    }

    /// Returns whether this is a prerelease, which `stable` never follows.
    pub fn is_prerelease(&self) -> bool {
        !self.prerelease.is_empty()
    }
}

impl Ord for SemanticVersion {
    fn cmp(&self, other: &Self) -> Ordering {
        // A release comes after all its prereleases.
        let prerelease = match (self.is_prerelease(), other.is_prerelease()) {
            (true, true) => self.prerelease.cmp(&other.prerelease),
            (a, b) => b.cmp(&a),
        };
        self.numbers.cmp(&other.numbers).then(prerelease)
    }
}

impl PartialOrd for SemanticVersion {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for SemanticVersion {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for SemanticVersion {}

/// Encodes a version as the suffix of a `Release` name, `<app>.<suffix>`. A version that is a valid DNS name is
/// unchanged.
///
/// Lower-case letters and digits are kept, as is a dash or dot that is neither first, last, nor next to another dash or
/// dot. Any other byte becomes `x--` and two hexadecimal digits: `1.0.0+Rc` becomes `1.0.0x--2bx--52c`.
///
/// Only this escape produces `--`, so the encoding is injective, and it depends on nothing but the version. The caller
/// must reject names that are too long for DNS.
pub fn release_suffix(version: &SemanticVersion, text: &str) -> String {
    debug_assert!(SemanticVersion::parse(text).as_ref() == Ok(version), "the text is the version's");
    name_suffix(text)
}

/// Like [`release_suffix`], but for any version string, whether or not it is a semantic version.
pub fn name_suffix(text: &str) -> String {
    let bytes = text.as_bytes();
    let joins = |byte: Option<&u8>| byte.is_none_or(|byte| matches!(byte, b'-' | b'.'));
    let mut name = String::with_capacity(text.len());
    for (at, byte) in bytes.iter().enumerate() {
        let before = at.checked_sub(1).and_then(|at| bytes.get(at));
        let plain = match byte {
            b'a'..=b'z' | b'0'..=b'9' => true,
            b'-' | b'.' => !joins(before) && !joins(bytes.get(at + 1)),
            _ => false,
        };
        if plain {
            name.push(char::from(*byte));
        } else {
            name.push_str(&format!("x--{byte:02x}"));
        }
    }
    name
}

fn identifier(text: &str) -> PrereleaseIdentifier {
    match text.parse() {
        Ok(number) if text.bytes().all(|byte| byte.is_ascii_digit()) => PrereleaseIdentifier::Number(number),
        _ => PrereleaseIdentifier::Text(text.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proptest::prelude::*;

    use super::*;

    fn suffix(text: &str) -> String {
        release_suffix(&SemanticVersion::parse(text).unwrap(), text)
    }

    #[test]
    fn precedence_follows_semver() {
        let ascending = [
            "1.0.0-alpha",
            "1.0.0-alpha.1",
            "1.0.0-alpha.beta",
            "1.0.0-beta",
            "1.0.0-beta.2",
            "1.0.0-beta.11",
            "1.0.0-rc.1",
            "1.0.0",
            "v1.0.1",
            "1.2",
            "1.10.0",
            "2",
        ];
        let versions: Vec<_> = ascending.iter().map(|text| SemanticVersion::parse(text).unwrap()).collect();
        assert!(versions.is_sorted_by(|a, b| a < b), "{versions:?}");
        assert_eq!(SemanticVersion::parse("1.0.0+a").unwrap(), SemanticVersion::parse("v1+b").unwrap());
        for text in [
            "",
            "v",
            "latest",
            "1.2.3.4",
            "1..2",
            "1.0.0-",
            "1.0.0-a..b",
            "1.0.0-ä",
            "1.0 0",
            "99999999999999999999.0.0",
            "+1",
        ] {
            assert!(SemanticVersion::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn dns_safe_versions_are_not_escaped() {
        assert_eq!(suffix("2.4.0-beta.1"), "2.4.0-beta.1");
        assert_eq!(suffix("v3.31.4-build2026"), "v3.31.4-build2026");
        assert_eq!(suffix("1.0.0+Rc"), "1.0.0x--2bx--52c");
        assert_eq!(suffix("1.0.0--"), "1.0.0x--2dx--2d");
        assert_eq!(suffix("1.0.0-a-.b"), "1.0.0-ax--2dx--2eb");
    }

    proptest! {
        #[test]
        fn names_are_dns_names_and_differ_where_versions_differ(
            a in "v?[0-9]{1,2}(\\.[0-9]){0,2}(-[xX0-2A-]{1,4}(\\.[xX2b-]{1,4}){0,2})?(\\+[xX0b.2-]{1,5})?",
            b in "v?[0-9]{1,2}(\\.[0-9]){0,2}(-[xX0-2A-]{1,4}(\\.[xX2b-]{1,4}){0,2})?(\\+[xX0b.2-]{1,5})?",
        ) {
            let (Ok(first), Ok(second)) = (SemanticVersion::parse(&a), SemanticVersion::parse(&b)) else { return Ok(()) };
            let first = release_suffix(&first, &a);
            let second = release_suffix(&second, &b);
            prop_assert_eq!(a == b, first == second);
            let document = driftless_core::name::Document::new(
                driftless_core::name::Kind::Release, "default", &format!("pos.{first}"));
            // Only a label that is too long for DNS makes the name invalid.
            let too_long = first.split('.').any(|label| label.len() > driftless_core::name::NAME_LABEL_BYTES_MAX);
            prop_assert_eq!(document.is_ok(), !too_long, "{}", first);
            prop_assert_eq!(restored(&first), a);
        }
    }

    /// Decodes a name suffix, to prove that the encoding is lossless.
    fn restored(name: &str) -> String {
        let mut parts = name.split("--");
        let mut text = parts.next().unwrap().to_owned();
        for part in parts {
            assert_eq!(text.pop(), Some('x'));
            text.push(char::from(u8::from_str_radix(&part[..2], 16).unwrap()));
            text.push_str(&part[2..]);
        }
        text
    }
}
