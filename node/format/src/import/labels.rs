//! Converts free-form strings to names and label values, keeping distinct strings distinct.

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::schema::names::LABEL_BYTES_MAX;
use unicode_normalization::UnicodeNormalization as _;

/// Number of hex digits in the hash suffix that disambiguates colliding label values.
const HASH_SUFFIX_DIGITS: usize = 6;

/// Transliterates a string to a lower-case ASCII slug: `Köln Süd` becomes `koln-sud`.
pub(super) fn slugify(text: &str) -> String {
    let plain = deunicode::deunicode_with_tofu_cow(text, " ").to_ascii_lowercase();
    let words = plain.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    words.collect::<Vec<_>>().join("-")
}

/// Returns a unique label value for `text`: its slug plus a hash suffix.
pub(super) fn slug_with_hash(text: &str) -> String {
    let hash = blake3::hash(text.as_bytes()).to_hex();
    let start = cut(slugify(text), LABEL_BYTES_MAX - HASH_SUFFIX_DIGITS - 1);
    format!("{start}-{}", &hash[..HASH_SUFFIX_DIGITS]).trim_start_matches('-').to_owned()
}

/// All values of one label in a table, grouped by slug to detect collisions.
#[derive(Default)]
pub(super) struct LabelSlugs(BTreeMap<String, BTreeSet<String>>);

impl LabelSlugs {
    pub(super) fn add(&mut self, text: &str) {
        self.0.entry(plain(text)).or_default().insert(folded(text));
    }

    /// Returns the label value for `text`. If several strings share a slug, all but the one that equals the slug get a
    /// hash suffix.
    pub(super) fn value(&self, text: &str) -> String {
        let (plain, folded) = (plain(text), folded(text));
        let is_shared = plain.is_empty() || self.0.get(&plain).is_some_and(|texts| texts.len() > 1);
        if is_shared && folded != plain { slug_with_hash(&folded) } else { plain }
    }

    /// Describes each group of strings that share a slug, and the value that each gets.
    pub(super) fn collisions(&self) -> impl Iterator<Item = String> {
        self.0.values().filter(|texts| texts.len() > 1).map(|texts| {
            super::join_truncated(texts.iter().map(|text| format!("\"{text}\" is {}", self.value(text))), 5)
        })
    }
}

fn plain(text: &str) -> String {
    cut(slugify(text), LABEL_BYTES_MAX)
}

fn cut(mut latin: String, bytes_max: usize) -> String {
    latin.truncate(bytes_max);
    latin.trim_end_matches('-').to_owned()
}

/// Normalises letter case, spaces and punctuation, so that spellings of one name compare equal. `A+` and `-5` keep
/// their signs.
fn folded(text: &str) -> String {
    let is_between = |c: char| c.is_whitespace() || ".,'’´`\"-–—_/()".contains(c);
    let text = text.nfkc().collect::<String>().to_lowercase();
    let words: Vec<&str> = text.split(is_between).filter(|word| !word.is_empty()).collect();
    let sign = |is_there: bool| if is_there { "-" } else { "" };
    format!("{}{}{}", sign(text.starts_with('-')), words.join("-"), sign(text.ends_with('-')))
}

#[cfg(test)]
mod tests {
    use driftless_core::schema::names::check_dns_label;

    use super::*;

    #[test]
    fn distinct_names_stay_distinct_and_spelling_variants_merge() {
        let long = "Llanfair ".repeat(9);
        let (upper, lower) = (format!("{long} Upper"), format!("{long} Lower"));
        let texts = [
            "Köln",
            "Münster",
            "Munster",
            "東京",
            "山西",
            "陕西",
            "Казань",
            "A+",
            "A-",
            "A",
            "?",
            &upper,
            &lower,
        ];
        let mut labels = LabelSlugs::default();
        texts.iter().chain(&["St. Louis", "ST LOUIS"]).for_each(|text| labels.add(text));
        let values: BTreeSet<String> = texts.iter().map(|text| labels.value(text)).collect();
        assert_eq!(values.len(), texts.len(), "{values:?}");
        assert!(values.iter().all(|value| check_dns_label(value).is_ok()), "{values:?}");
        let read = ["Köln", "Munster", "Казань", "St. Louis", "ST LOUIS"].map(|text| labels.value(text));
        assert_eq!(read, ["koln", "munster", "kazan", "st-louis", "st-louis"]);
        assert_eq!(labels.collisions().count(), 4);
    }
}
