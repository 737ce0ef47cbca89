//! Short display forms of event ids and JSON pointers.

use driftless_core::json::pointer::keys;

/// Abbreviates an event id to 12 characters, enough to compare by eye.
pub(in crate::cli) fn short(id: &str) -> String {
    id.chars().take(12).collect()
}

/// Formats a JSON pointer (RFC 6901) as a path with dots. Keys that contain dots get brackets.
pub(in crate::cli) fn dotted(pointer: &str) -> String {
    let mut out = String::new();
    for key in keys(pointer) {
        if key.contains(['.', '[', ']', '"']) || key.is_empty() {
            out.push_str(&format!("[{key:?}]"));
        } else {
            if !out.is_empty() {
                out.push('.');
            }
            out.push_str(&key);
        }
    }
    out
}
