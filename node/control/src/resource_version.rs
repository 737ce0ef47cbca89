//! `resourceVersion` encoding: a node-local number plus a random tag that identifies the counter.
//!
//! Feeds number their changes, and history uses positions in this replica's log; both differ from node to node. The tag
//! lets a node reject a version from another node or from its own earlier run, so a client that fails over relists
//! instead of missing changes.

use driftless_model::meta::{LAST_APPLIED_ANNOTATION, RawResource};
use serde_json::Value;

use crate::error::StatusError;
use crate::json_text::{write_json, write_object};

/// Number of bits for the counter. No log reaches 2^40 events.
const POSITION_BITS: u32 = 40;
const POSITION_MAX: u64 = (1 << POSITION_BITS) - 1;

/// Number of hex digits in a content hash.
const CONTENT_DIGITS: usize = 16;

/// Formats and parses the resource versions of one log, or of the feeds of one run of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResourceVersionCodec {
    tag: u64,
}

impl ResourceVersionCodec {
    /// Creates the codec for the log with the random tag `log_tag`.
    pub fn new(log_tag: u64) -> Self {
        // A 23-bit tag keeps versions positive as signed 64-bit integers. It is never zero, so that no version is a
        // small number.
        Self { tag: (log_tag & 0x7f_ffff).max(1) }
    }

    /// Creates a codec from `random` whose tag is guaranteed to differ from that of `other`.
    pub(crate) fn other_than(other: Self, random: u64) -> Self {
        // Flipping bit 1 always changes the tag, even after masking and clamping.
        Some(Self::new(random)).filter(|versions| *versions != other).unwrap_or_else(|| Self::new(random ^ 2))
    }

    /// Returns the version for a position.
    pub fn format(&self, position: u64) -> String {
        assert!(position <= POSITION_MAX, "a log of more than 2^40 events");
        (self.tag << POSITION_BITS | position).to_string()
    }

    /// Returns the position in a version, or `None` for "any" (an empty string or `0`). Fails with 410 if the tag
    /// differs.
    pub fn parse(&self, text: &str) -> Result<Option<u64>, StatusError> {
        if text.is_empty() || text == "0" {
            return Ok(None);
        }
        let number: u64 = text.parse().map_err(|_| {
            StatusError::bad_request(format!("resourceVersion {:?} is not a number", clip(text)))
        })?;
        if number >> POSITION_BITS == self.tag {
            Ok(Some(number & POSITION_MAX))
        } else {
            Err(StatusError::expired("the resourceVersion is of another replica; list again"))
        }
    }
}

/// Returns whether two versions belong to one log.
pub fn is_same_log(one: &str, other: &str) -> bool {
    let tag = |text: &str| text.parse::<u64>().ok().map(|number| number >> POSITION_BITS);
    tag(one).is_some() && tag(one) == tag(other)
}

/// Returns a hash of a resource's labels, annotations (except kubectl's last-applied one) and spec, which is the same
/// on all nodes with the same content.
///
/// The hash is part of `metadata.selfLink`. With it, another node can tell whether the client read the
/// current content.
pub fn content_hash(resource: &Value) -> String {
    let mut hash = String::new();
    HashedContent::of(resource).write_hash(&mut hash);
    hash
}

/// The input of [`content_hash`]: the JSON list of a resource's labels, annotations and spec.
pub(crate) struct HashedContent {
    text: Vec<u8>,
    spec_start: usize,
}

impl HashedContent {
    pub(crate) fn of(resource: &Value) -> Self {
        let resource = RawResource::new(resource);
        let mut text = Vec::with_capacity(2_048);
        text.push(b'[');
        write_json(&mut text, &resource.metadata().labels().filter(|labels| !labels.is_empty()));
        text.push(b',');
        let annotations = resource.metadata().annotations().into_iter().flatten();
        let mut annotations = annotations.filter(|(key, _)| *key != LAST_APPLIED_ANNOTATION).peekable();
        match annotations.peek() {
            Some(_) => write_object(&mut text, annotations),
            None => write_json(&mut text, &Value::Null),
        }
        text.push(b',');
        let spec_start = text.len();
        write_json(&mut text, resource.spec());
        text.push(b']');
        Self { text, spec_start }
    }

    /// Appends the content hash.
    pub(crate) fn write_hash(&self, out: &mut String) {
        out.push_str(&blake3::hash(&self.text).to_hex()[..CONTENT_DIGITS]);
    }

    /// Returns the JSON of the spec.
    pub(crate) fn spec(&self) -> &[u8] {
        &self.text[self.spec_start..self.text.len() - 1]
    }
}

fn clip(text: &str) -> String {
    text.chars().take(40).collect()
}

/// JSON pointer of the annotation in which kubectl keeps the last applied manifest.
pub const LAST_APPLIED: &str = "/metadata/annotations/kubectl.kubernetes.io~1last-applied-configuration";

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn version_round_trips_to_position() {
        let versions = ResourceVersionCodec::new(0x12_3456);
        for position in [0, 1, 123_456_789, POSITION_MAX] {
            assert_eq!(versions.parse(&versions.format(position)).unwrap(), Some(position));
            assert!(versions.format(position).parse::<i64>().unwrap() > 0);
        }
        assert_eq!(versions.parse("0").unwrap(), None);
        assert_eq!(versions.parse("").unwrap(), None);
    }

    #[test]
    fn content_hash_ignores_status_and_last_applied_annotation() {
        let resource =
            |metadata: Value, x: u64| json!({"metadata": metadata, "spec": {"x": x}, "status": {"x": x}});
        let plain = content_hash(&resource(json!({"name": "a", "resourceVersion": "1"}), 1));
        let applied =
            json!({"annotations": {"kubectl.kubernetes.io/last-applied-configuration": "{}"}, "labels": {}});
        assert_eq!(content_hash(&resource(applied, 1)), plain);
        assert_ne!(content_hash(&resource(json!({"labels": {"a": "b"}}), 1)), plain);
        assert_ne!(content_hash(&resource(json!({}), 2)), plain);
    }

    #[test]
    fn content_hash_is_that_of_earlier_releases() {
        let metadata = json!({"labels": {"a": "b"}, "annotations": {"c": "d", "e": "f"}});
        for (resource, hashed) in [
            (json!({}), "[null,null,null]"),
            (json!({"metadata": metadata, "spec": {"x": 1}}), r#"[{"a":"b"},{"c":"d","e":"f"},{"x":1}]"#),
        ] {
            assert_eq!(content_hash(&resource), blake3::hash(hashed.as_bytes()).to_hex()[..16]);
        }
    }

    #[test]
    fn feed_and_log_versions_never_collide() {
        for random in 0..8 {
            for log in 0..8 {
                let log = ResourceVersionCodec::new(log);
                assert_ne!(ResourceVersionCodec::other_than(log, random), log);
            }
        }
    }

    #[test]
    fn version_of_another_replica_is_expired() {
        let ours = ResourceVersionCodec::new(0x12_3456);
        assert_eq!(
            ours.parse(&ResourceVersionCodec::new(0x12_3457).format(7)).unwrap_err().reason(),
            "Expired"
        );
        assert_eq!(ours.parse("7").unwrap_err().reason(), "Expired");
        assert_eq!(ours.parse("seven").unwrap_err().reason(), "BadRequest");
        assert_eq!(ours.parse("-1").unwrap_err().reason(), "BadRequest");
    }
}
