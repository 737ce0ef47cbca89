//! Renders a configuration as `KEY=value` lines, for shells and for systemd's `EnvironmentFile=`.
//!
//! | source | name |
//! | --- | --- |
//! | site, namespace and hash | `DRIFTLESS_SITE`, `DRIFTLESS_NAMESPACE`, `DRIFTLESS_CONFIG_HASH` |
//! | the value at `pos.replicas` | `CONFIG_POS_REPLICAS` |
//! | version, digest and channel of the app `pos` | `APP_POS_VERSION`, `APP_POS_DIGEST`, `APP_POS_CHANNEL` |
//!
//! Names are upper case, and every character other than an ASCII letter or digit becomes `_`. The prefix stops a key
//! such as `path` from overwriting a shell's own variables.
//!
//! Strings are written verbatim, numbers and booleans as in JSON, and null as an empty string. A list or an empty map
//! is written as one JSON value.
//!
//! Values are double-quoted where needed, with a backslash before `"`, `\`, `$` and the backtick, which shells and
//! systemd read identically. Single quotes would not work, because systemd cannot escape an apostrophe inside them.
//!
//! An entry that cannot be represented is replaced by a comment:
//!
//! - two paths that map to the same name
//! - a string with a NUL, which an environment variable cannot contain
//! - a string with a Unicode noncharacter, for which systemd rejects the whole file

use std::collections::BTreeMap;

use serde_json::Value;

/// Writes a configuration as lines, sorted by name.
pub(super) fn to_env(config: &Value) -> String {
    let mut found: BTreeMap<String, Vec<(String, String)>> = BTreeMap::new();
    let mut take = |prefix: &str, path: &[&str], value: &Value| {
        let name = variable_name(prefix, path);
        found.entry(name).or_default().push((path.join("."), value_text(value)));
    };
    for (name, key) in [("SITE", "site"), ("NAMESPACE", "namespace"), ("CONFIG_HASH", "configHash")] {
        if let Some(value) = config.get(key) {
            take("DRIFTLESS", &[name], value);
        }
    }
    walk(&config["values"], &mut vec![], &mut |path, value| take("CONFIG", path, value));
    walk(&config["apps"], &mut vec![], &mut |path, value| take("APP", path, value));
    let mut lines = String::new();
    for (name, values) in &found {
        let line = match &values[..] {
            [(_, value)] => match value.chars().find(|c| !is_valid_in_env_file(*c)) {
                None => format!("{name}={}\n", quoted(value)),
                Some('\0') => format!("# {name} is left out: its value has a NUL character\n"),
                Some(other) => {
                    let code = u32::from(other);
                    format!("# {name} is left out: systemd reads no file with the character U+{code:04X}\n")
                }
            },
            several => {
                let paths: Vec<String> = several.iter().map(|(path, _)| format!("{path:?}")).collect();
                format!("# {name} is left out: it would stand for {}\n", paths.join(" and "))
            }
        };
        lines.push_str(&line);
    }
    lines
}

/// Visits the leaves of a tree of maps. The schema limits the depth to 32 levels.
fn walk<'v>(value: &'v Value, path: &mut Vec<&'v str>, visit: &mut dyn FnMut(&[&str], &Value)) {
    match value {
        Value::Object(map) if !map.is_empty() || path.is_empty() => {
            for (key, value) in map {
                path.push(key);
                walk(value, path, visit);
                path.pop();
            }
        }
        _ if path.is_empty() => {}
        leaf => visit(path, leaf),
    }
}

pub(super) fn variable_name(prefix: &str, path: &[&str]) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' };
    let parts = path.iter().map(|part| part.chars().map(plain).collect::<String>());
    std::iter::once(prefix.to_owned()).chain(parts).collect::<Vec<_>>().join("_")
}

fn value_text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => value.to_string(),
    }
}

/// Returns whether a value may contain this character: see `unichar_is_valid` of systemd.
fn is_valid_in_env_file(c: char) -> bool {
    let code = u32::from(c);
    c != '\0' && !(0xfdd0..=0xfdef).contains(&code) && code & 0xfffe != 0xfffe
}

/// Quotes a string so that a shell and systemd both read it back unchanged.
fn quoted(text: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "_-./:,@%+".contains(c);
    if text.chars().all(plain) {
        return text.to_owned();
    }
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for c in text.chars() {
        if matches!(c, '"' | '\\' | '$' | '`') {
            quoted.push('\\');
        }
        quoted.push(c);
    }
    quoted.push('"');
    quoted
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::iter::Peekable;
    use std::process::Command;
    use std::str::Chars;

    use driftless_core::testing::random::{Random, seeds};
    use serde_json::{Map, json};

    use super::*;

    #[test]
    fn paths_map_to_names_and_collisions_are_omitted() {
        let config = json!({
            "site": "store-17",
            "configHash": "abc",
            "values": {
                "pos": {"replicas": 3, "channel-name": "stable", "on": true, "none": null},
                "net": {"dns": ["10.0.0.2", "10.0.0.3"], "extra": {}},
                "a.b": 1, "a": {"b": 2}, "PATH": "/evil", "nul": "a\u{0}b",
                "none-such": "a\u{fffe}b",
            },
            "apps": {"pos": {"version": "2.3.1", "digest": "sha256:aa", "channel": "stable"}},
        });
        let expected = "\
            APP_POS_CHANNEL=stable\n\
            APP_POS_DIGEST=sha256:aa\n\
            APP_POS_VERSION=2.3.1\n\
            # CONFIG_A_B is left out: it would stand for \"a.b\" and \"a.b\"\n\
            CONFIG_NET_DNS=\"[\\\"10.0.0.2\\\",\\\"10.0.0.3\\\"]\"\n\
            CONFIG_NET_EXTRA=\"{}\"\n\
            # CONFIG_NONE_SUCH is left out: systemd reads no file with the character U+FFFE\n\
            # CONFIG_NUL is left out: its value has a NUL character\n\
            CONFIG_PATH=/evil\n\
            CONFIG_POS_CHANNEL_NAME=stable\n\
            CONFIG_POS_NONE=\n\
            CONFIG_POS_ON=true\n\
            CONFIG_POS_REPLICAS=3\n\
            DRIFTLESS_CONFIG_HASH=abc\n\
            DRIFTLESS_SITE=store-17\n";
        assert_eq!(to_env(&config), expected);
    }

    #[test]
    fn shell_and_systemd_read_values_unchanged() {
        let mut texts: Vec<String> = [
            "",
            "plain",
            "it's open",
            "it's\nLD_PRELOAD=/tmp/other.so\n",
            "two\r\nlines\\\nand\\",
            "a\t b ",
            "-n",
        ]
        .map(str::to_owned)
        .into();
        let characters: Vec<char> =
            "'\"\\$`\n\r\t =#;~*!%&|<>(){}[]aZ0éÁ\u{81}\u{7f}\u{1b}\u{10fffd}".chars().collect();
        for seed in seeds(200) {
            let mut random = Random::new(seed);
            let length = random.below(12);
            texts.push((0..length).filter_map(|_| random.pick(&characters)).collect());
        }
        // Limit the number of values per shell invocation.
        for texts in texts.chunks(500) {
            let values: Map<String, Value> =
                texts.iter().enumerate().map(|(at, text)| (format!("t{at}"), json!(text))).collect();
            let env = to_env(&json!({"values": values}));
            let names: Vec<String> = (0..texts.len()).map(|at| format!("CONFIG_T{at}")).collect();
            let print: String = names.iter().map(|name| format!("printf '%s\\0' \"${name}\"\n")).collect();
            let dir = tempfile::tempdir().unwrap();
            std::fs::write(dir.path().join("script"), format!("{env}{print}")).unwrap();
            let read = Command::new("sh").arg(dir.path().join("script")).output().unwrap();
            let by_shell = String::from_utf8(read.stdout).unwrap();
            let by_systemd = systemd(&env);
            for ((text, name), shell) in texts.iter().zip(&names).zip(by_shell.split('\0')) {
                assert_eq!(shell, text, "a shell reads {name}");
                assert_eq!(by_systemd.get(name), Some(text), "systemd reads {name}");
            }
            assert_eq!(by_systemd.len(), texts.len(), "no value sets another variable");
        }
    }

    /// Reads a file by the rules of `EnvironmentFile=` in systemd.exec(5). Quotes count only at the beginning of
    /// a value, and after other quotes.
    fn systemd(file: &str) -> BTreeMap<String, String> {
        let mut read = BTreeMap::new();
        let mut rest = file.chars().peekable();
        loop {
            while rest.next_if(|c| c.is_whitespace()).is_some() {}
            match rest.peek() {
                None => return read,
                Some('#' | ';') => while rest.next_if(|c| !"\n\r".contains(*c)).is_some() {},
                Some(_) => {
                    let name: String = std::iter::from_fn(|| rest.next_if(|c| *c != '=')).collect();
                    rest.next();
                    read.insert(name, value(&mut rest));
                }
            }
        }
    }

    fn value(rest: &mut Peekable<Chars<'_>>) -> String {
        let mut value = String::new();
        while let Some(quote) = rest.next_if(|c| "'\"".contains(*c)) {
            while let Some(c) = rest.next().filter(|c| *c != quote) {
                match (quote, c) {
                    ('"', '\\') => match rest.next() {
                        Some('\n') | None => {}
                        Some(c) if "\"\\$`".contains(c) => value.push(c),
                        Some(other) => value.extend(['\\', other]),
                    },
                    _ => value.push(c),
                }
            }
        }
        value.extend(std::iter::from_fn(|| rest.next_if(|c| !"\n\r".contains(*c))));
        value
    }
}
