//! Auxiliary registers of an entry, which are not directly part of its value.
//!
//! Beside the value under `/spec`, an entry has the kinds of its sets and lists under `/kinds`, and the chunks of
//! values that are too large for one register under `/chunks`.

use driftless_core::json::pointer::below;

use super::ROOT;

/// The value of the register of an object whose children have registers of their own.
pub(crate) const MARKER: &str = "{}";

pub(super) fn kind_path(path: &str) -> String {
    below("/kinds", &path[ROOT.len()..])
}

pub(super) fn chunk_path(id: &str, index: u64) -> String {
    format!("/chunks/{id}/{index}")
}

/// Reassembles the JSON text of a chunked register value. Returns `None` if `json` is not a chunk reference or a chunk
/// is missing.
pub(crate) fn joined_chunks<'a>(json: &str, register: impl Fn(&str) -> Option<&'a str>) -> Option<String> {
    let (id, count) = chunks_of(json)?;
    (0..count).map(|index| serde_json::from_str::<String>(register(&chunk_path(&id, index))?).ok()).collect()
}

/// Returns the id and the number of the chunks that a register refers to, if it does.
pub(super) fn chunks_of(json: &str) -> Option<(String, u64)> {
    serde_json::from_str(json.strip_prefix(r#"["$one","chunks","#)?.strip_suffix(']')?).ok()
}
