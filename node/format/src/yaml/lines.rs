//! Renders a document as YAML lines, each annotated with the JSON pointer of its value.

use driftless_core::json::pointer::below;
use serde_json::{Map, Value, json};

use super::emit::{ordered, to_yaml};

/// One line of rendered YAML, with the path of the value that it shows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct YamlLine {
    /// RFC 6901 pointer of the value on this line. Lines of a list have the pointer of the whole list.
    pub pointer: String,
    /// Whether the line begins a mapping whose keys follow.
    pub opens: bool,
    /// Text of the line, without its line end.
    pub text: String,
}

/// Returns the lines that [`to_yaml`] writes for a mapping.
pub fn lines(root: &Map<String, Value>) -> Vec<YamlLine> {
    let mut lines = Vec::new();
    push_lines(&mut lines, root, "", 0);
    lines
}

fn push_lines(lines: &mut Vec<YamlLine>, map: &Map<String, Value>, above: &str, indent: usize) {
    for (key, value) in ordered(map) {
        let pointer = below(above, key);
        let inner = value.as_object().filter(|inner| !inner.is_empty());
        let mut push = |text: &str, opens: bool| {
            let text = if text.is_empty() { String::new() } else { format!("{:indent$}{text}", "") };
            lines.push(YamlLine { pointer: pointer.clone(), opens, text });
        };
        match inner {
            None => to_yaml(&json!({key: value})).lines().for_each(|text| push(text, false)),
            Some(inner) => {
                // Format the key by rendering it with an empty map as its value.
                let opening = to_yaml(&json!({key: {}}));
                let opening = opening.trim_end().strip_suffix(" {}").unwrap_or_default();
                opening.lines().for_each(|text| push(text, true));
                push_lines(lines, inner, &pointer, indent + 2);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn lines_match_rendered_yaml() {
        let document = json!({
            "kind": "Profile", "apiVersion": "driftless.dev/v1",
            "metadata": {"name": "base", "labels": {"a.b/c": "no"}},
            "spec": {
                "text": "first\n\nthird\n", "empty": {}, "none": [], "users": [{"name": "ops", "roles": ["a"]}, 3],
                "deep": {"on": {"k: v": null}},
            },
        });
        let lines = lines(document.as_object().unwrap());
        let text: String = lines.iter().map(|line| format!("{}\n", line.text)).collect();
        assert_eq!(text, to_yaml(&document));
        let of = |text: &str| {
            let line = lines.iter().find(|line| line.text.trim() == text).unwrap();
            (line.pointer.as_str(), line.opens)
        };
        assert_eq!(of("metadata:"), ("/metadata", true));
        assert_eq!(of("a.b/c: \"no\""), ("/metadata/labels/a.b~1c", false));
        assert_eq!(of("- name: ops"), ("/spec/users", false));
        assert_eq!(of("third"), ("/spec/text", false));
    }
}
