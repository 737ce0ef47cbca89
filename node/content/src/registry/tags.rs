//! Tag patterns, and the tag naming conventions of cosign.

use crate::Digest;
use crate::oci::is_signature_tag;

#[doc(hidden)]
pub use crate::compat::registry_tags::*;

/// Returns whether an image tag matches any of the comma-separated `patterns`, in which `*` matches any text. Cosign's
/// tags never match.
pub fn matches_any_pattern(patterns: &str, tag: &str) -> bool {
    !is_signature_tag(tag) && patterns.split(',').any(|pattern| matches(pattern.trim(), tag))
}

/// Returns the tags under which cosign stores an image's signatures, its attestations, and the fallback index of its
/// referrers.
pub fn cosign_tags(image: Digest) -> [String; 3] {
    [".sig", ".att", ""].map(|end| format!("sha256-{}{end}", image.hex()))
}

fn matches(pattern: &str, tag: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else { return pattern == tag };
    let (middle, end) = rest.rsplit_once('*').unwrap_or(("", rest));
    let inner = tag.strip_prefix(start).and_then(|tag| tag.strip_suffix(end));
    inner
        .and_then(|inner| middle.split('*').try_fold(inner, |left, part| Some(left.split_once(part)?.1)))
        .is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn by_definition(pattern: &str, tag: &str) -> bool {
        match pattern.chars().next() {
            None => tag.is_empty(),
            Some('*') => (0..=tag.len()).any(|at| by_definition(&pattern[1..], &tag[at..])),
            Some(first) => tag.starts_with(first) && by_definition(&pattern[1..], &tag[1..]),
        }
    }

    fn all_words(letters: &str, length: usize) -> Vec<String> {
        let Some(shorter) = length.checked_sub(1) else { return vec![String::new()] };
        let longer = |word: String| letters.chars().map(move |letter| format!("{letter}{word}"));
        all_words(letters, shorter).into_iter().flat_map(longer).chain([String::new()]).collect()
    }

    #[test]
    fn short_patterns_agree_with_reference_matcher() {
        for pattern in all_words("1.*", 5) {
            for tag in all_words("1.", 5) {
                assert_eq!(
                    matches_any_pattern(&pattern, &tag),
                    by_definition(&pattern, &tag),
                    "{pattern} {tag}"
                );
            }
        }
        assert!(matches_any_pattern("2.*, 1.*", "1.0"));
        assert!(!cosign_tags(Digest::of(b"")).iter().any(|tag| matches_any_pattern("*", tag)));
    }
}
