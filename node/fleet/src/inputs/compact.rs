//! The compact form of [`SiteFacts`], in which a hub keeps thousands of sites.
//!
//! A parsed report takes about 10 KB, yet the reports of a fleet differ in little but a few strings: the node's name,
//! configuration hashes and the time of activation. The compact form replaces each of those with an *alias*, so that
//! sites can share the rest. Within a report, equal strings have equal aliases.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use driftless_model::meta::{RawMetadata, RawResource};
use serde_json::{Value, json};

use super::SiteFacts;
use crate::interner::Interner;

/// The aliases, one character each. A report that needs more is kept as it is.
const ALIASES: &str = "abcdefghijklmnopqrstuvwxyz";
/// The alias of every string that a report does not contain.
const ABSENT: &str = "-";
/// The fields, at any depth, whose values are aliased.
const ALIASED_FIELDS: [&str; 2] = ["configHash", "appliedAt"];
const CLAIMS: &str = "claims";
const NODE: &str = "node";

/// The parts that compact sites share.
#[derive(Debug, Default)]
pub(super) struct SharedSiteParts {
    values: Interner<Value>,
    labels: Interner<BTreeMap<String, String>>,
    activated: Interner<BTreeMap<String, u64>>,
}

impl SharedSiteParts {
    /// Reduces `resource` to the spec and `report` to the aliased status, and deduplicates them.
    pub(super) fn compact(&mut self, site: SiteFacts) -> SiteFacts {
        let aliased = site.report.as_ref().and_then(|_| aliased(site.aliased_status(), site.claims.len()));
        let (report, aliased) = match aliased {
            Some((status, texts)) => (
                Some(self.values.intern(Arc::new(Value::from_iter([("status", status)])))),
                Some(texts.into()),
            ),
            None => (site.report, None),
        };
        SiteFacts {
            uid: RawMetadata::of(&site.resource).uid().map(Box::from),
            resource: self.values.intern(Arc::new(json!({"spec": RawResource::new(&site.resource).spec()}))),
            report,
            aliased,
            labels: self.labels.intern(site.labels),
            claims: self.labels.intern(site.claims),
            activated: self.activated.intern(site.activated),
            ..site
        }
    }
}

impl SiteFacts {
    /// Returns the labels of the `Site`.
    pub fn labels(&self) -> &BTreeMap<String, String> {
        &self.labels
    }

    /// Returns the uid of the `Site`.
    pub fn uid(&self) -> Option<&str> {
        self.uid.as_deref().or_else(|| RawMetadata::of(&self.resource).uid())
    }

    /// Returns the `status` of the site's `SiteStatus` as it is stored, or null if the site has not reported.
    pub fn reported_status(&self) -> Cow<'_, Value> {
        if self.aliased.is_none() {
            return Cow::Borrowed(self.aliased_status());
        }
        let mut status = self.aliased_status().clone();
        visit_aliased(&mut status, &mut |alias| *alias = self.text_of(alias).to_owned());
        if let Some(fields) = status.as_object_mut().filter(|_| !self.claims.is_empty()) {
            fields.entry(CLAIMS).or_insert_with(|| json!(self.claims));
        }
        Cow::Owned(status)
    }

    /// Like [`Self::reported_status`], but without a copy. Its hashes and times are meaningful only through
    /// [`Self::alias_of`] and [`Self::text_of`], and it may lack the claims and the name of a site's only node.
    pub fn aliased_status(&self) -> &Value {
        self.report.as_deref().map_or(&Value::Null, |report| RawResource::new(report).status())
    }

    /// Converts a configuration hash for comparison with those in [`Self::aliased_status`].
    pub fn alias_of<'a>(&self, text: &'a str) -> &'a str {
        let Some(texts) = self.aliased.as_ref().filter(|_| !text.is_empty()) else { return text };
        texts.iter().position(|known| **known == *text).map_or(ABSENT, |at| &ALIASES[at..=at])
    }

    /// Returns the stored form of a hash or a time from [`Self::aliased_status`].
    pub fn text_of<'a>(&'a self, alias: &'a str) -> &'a str {
        let Some(texts) = self.aliased.as_ref().filter(|_| !alias.is_empty()) else { return alias };
        ALIASES.find(alias).and_then(|at| texts.get(at)).map_or(alias, |text| text)
    }

    /// Returns whether both have the same resource and report, in the same form.
    pub fn is_same(&self, other: &Self) -> bool {
        self.aliased == other.aliased && self.report == other.report && self.resolves_like(other)
    }
}

/// Returns a status with aliases and the strings that they replace, or `None` if there are too many.
fn aliased(status: &Value, string_claims: usize) -> Option<(Value, Vec<Box<str>>)> {
    let mut status = status.clone();
    let fields = status.as_object_mut()?;
    let claims = fields.get(CLAIMS).and_then(Value::as_object);
    if string_claims > 0 && claims.is_some_and(|claims| claims.len() == string_claims) {
        fields.remove(CLAIMS);
    }
    let mut texts: Vec<Box<str>> = Vec::new();
    visit_aliased(&mut status, &mut |text| {
        let at = texts.iter().take(ALIASES.len()).position(|known| **known == **text).unwrap_or_else(|| {
            texts.push(text.as_str().into());
            texts.len() - 1
        });
        *text = ALIASES.get(at..=at).unwrap_or(ABSENT).to_owned();
    });
    (texts.len() <= ALIASES.len()).then_some((status, texts))
}

fn visit_aliased(status: &mut Value, visit: &mut impl FnMut(&mut String)) {
    // The names of several nodes are compared with keys, and appear in messages.
    if status.get("nodes").is_none()
        && let Some(Value::String(node)) = status.get_mut(NODE)
        && !node.is_empty()
    {
        visit(node);
    }
    visit_fields(status, visit);
}

fn visit_fields(value: &mut Value, visit: &mut impl FnMut(&mut String)) {
    for (field, value) in value.as_object_mut().into_iter().flatten() {
        match value {
            Value::String(text) if !text.is_empty() && ALIASED_FIELDS.contains(&field.as_str()) => {
                visit(text)
            }
            _ => visit_fields(value, visit),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use driftless_core::name::{Document, Kind};
    use driftless_core::testing::random::{Random, seeds};

    use super::*;

    #[test]
    fn any_report_survives_compaction() {
        let mut shared = SharedSiteParts::default();
        let many_hashes = (0..40).map(|node| (node.to_string(), json!({"configHash": node.to_string()})));
        let statuses = seeds(2_000).map(|seed| random_value(&mut Random::new(seed), 3));
        for status in statuses.chain([many_hashes.collect()]) {
            let site = Document::new(Kind::Site, "acme", "store-17").unwrap();
            let report = Some(Arc::new(json!({"status": status})));
            let site = shared.compact(SiteFacts::new(site, Arc::default(), report, [1, 2]));
            assert_eq!(*site.reported_status(), status);
            for hash in TEXTS {
                let is_equal = site.aliased_status()["configHash"] == site.alias_of(hash);
                assert_eq!(is_equal, status["configHash"] == hash, "{status}");
            }
        }
    }

    const TEXTS: [&str; 5] = ["", "a", "b", ABSENT, "77f0"];

    fn random_value(random: &mut Random, depth: u8) -> Value {
        match random.below(2 + u64::from(depth)) {
            0 if random.chance(300) => json!(1),
            0 | 1 => json!(random.pick(&TEXTS)),
            _ => {
                let mut fields = vec!["configHash", "appliedAt", NODE, "nodes", CLAIMS];
                fields.retain(|_| random.chance(500));
                fields.into_iter().map(|field| (field, random_value(random, depth - 1))).collect()
            }
        }
    }
}
