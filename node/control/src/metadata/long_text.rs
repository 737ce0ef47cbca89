//! Compresses and chunks annotations that are too long for one stored value.
//!
//! kubectl's client-side apply keeps a copy of the whole manifest in an annotation, which compresses to a fraction of
//! its size.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use driftless_core::event::VALUE_BYTES_MAX;
use serde_json::{Map, Value, json};

/// Size of one chunk, in bytes. Several chunks fit in one event.
const PART_BYTES: usize = 16 * 1024;
/// Maximum size of one annotation's key and value, in bytes. It equals the Kubernetes limit for all annotations
/// together.
pub(crate) const TEXT_BYTES_MAX: usize = 256 * 1024;
/// Level of compression: zstd's default.
const LEVEL: i32 = 3;

/// Removes the annotations that are too long, and returns their compressed chunks by key.
///
/// A key consists of the hash of all chunks and a chunk number, so the chunks of concurrent writes never mix.
pub(super) fn split(annotations: &mut Map<String, Value>) -> Vec<(String, String)> {
    let is_long = |value: &Value| {
        // JSON escaping expands a string at most sixfold, so shorter strings need not be serialised.
        value.as_str().is_some_and(|text| text.len() > VALUE_BYTES_MAX / 6)
            && value.to_string().len() > VALUE_BYTES_MAX
    };
    let keys: Vec<String> =
        annotations.iter().filter(|(_, value)| is_long(value)).map(|(key, _)| key.clone()).collect();
    let mut parts = vec![];
    for key in keys {
        let whole = json!([key, annotations[&key]]).to_string();
        // If compression fails, keep the annotation; the replica then rejects it with its size limit.
        let Ok(bytes) = zstd::bulk::compress(whole.as_bytes(), LEVEL) else { continue };
        annotations.remove(&key);
        let text = STANDARD_NO_PAD.encode(&bytes);
        let digest = super::digest(&text);
        let pieces = text.as_bytes().chunks(PART_BYTES).map(String::from_utf8_lossy);
        parts.extend(pieces.zip(0..).map(|(piece, at)| (format!("{digest}.{at:03}"), piece.into_owned())));
    }
    parts
}

/// Reassembles annotations from their chunks, omitting any whose chunks are incomplete.
pub(super) fn joined(parts: &BTreeMap<String, String>) -> Vec<(String, String)> {
    let mut texts: BTreeMap<&str, String> = BTreeMap::new();
    for (key, part) in parts {
        let Some((_, digest, _)) = key_of(key) else { continue };
        texts.entry(digest).or_default().push_str(part);
    }
    texts
        .into_iter()
        .filter(|(digest, text)| super::digest(text) == *digest)
        .filter_map(|(_, text)| whole(&text))
        .collect()
}

/// Splits `long.HASH.NUMBER`.
fn key_of(key: &str) -> Option<(&str, &str, &str)> {
    let (word, rest) = key.split_once('.')?;
    let (digest, number) = rest.split_once('.')?;
    Some((word, digest, number))
}

fn whole(text: &str) -> Option<(String, String)> {
    let bytes = STANDARD_NO_PAD.decode(text).ok()?;
    // JSON escaping expands the value at most sixfold.
    let bytes = zstd::bulk::decompress(&bytes, 6 * TEXT_BYTES_MAX + 64).ok()?;
    serde_json::from_slice(&bytes).ok()
}
