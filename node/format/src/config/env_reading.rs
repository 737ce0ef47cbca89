//! Parses a `config.env` file back into a configuration, to detect manual edits.

use std::collections::BTreeMap;

use serde_json::Value;

use super::env::{to_env, variable_name};

/// Variables by name.
type EnvVariables = BTreeMap<String, String>;

/// Returns `config` with the values assigned in `lines`, the content of a `config.env` file.
///
/// A variable's path and type can only be recovered from `config`. Returns `None` if `lines` cannot be parsed, or if it
/// has the hash of `config` but contains variables that `config` does not produce.
pub fn read_env_back(config: &Value, lines: &str) -> Option<Value> {
    let written = variables(&to_env(config))?;
    let found = variables(lines)?;
    let mut read = config.clone();
    read["configHash"] = found.get("DRIFTLESS_CONFIG_HASH")?.as_str().into();
    for (part, prefix) in [("values", "CONFIG"), ("apps", "APP")] {
        apply_edits(&mut read[part], prefix, &written, &found);
    }
    let is_other = read["configHash"] != config["configHash"];
    (is_other || found.keys().all(|name| written.contains_key(name))).then_some(read)
}

fn apply_edits(map: &mut Value, prefix: &str, written: &EnvVariables, found: &EnvVariables) {
    let Some(map) = map.as_object_mut() else { return };
    map.retain(|key, value| {
        let name = variable_name(prefix, &[key]);
        if value.as_object().is_some_and(|map| !map.is_empty()) {
            apply_edits(value, &name, written, found);
        } else if written.get(&name) != found.get(&name) {
            let Some(text) = found.get(&name) else { return false };
            let typed = serde_json::from_str(text).ok().filter(|_| !value.is_string());
            *value = typed.unwrap_or_else(|| text.as_str().into());
        }
        true
    });
}

fn variables(lines: &str) -> Option<EnvVariables> {
    let mut found = EnvVariables::new();
    let mut rest = lines.trim_start_matches('\u{feff}').trim_start();
    while !rest.is_empty() {
        if rest.starts_with('#') {
            rest = rest.split_once('\n').map_or("", |(_, after)| after).trim_start();
            continue;
        }
        let (name, after) = rest.split_once('=')?;
        let mut characters = after.chars();
        let mut value = String::new();
        let mut quote = None;
        while let Some(next) = characters.next() {
            match (quote, next) {
                (None, '"' | '\'') => quote = Some(next),
                (None, _) if next.is_whitespace() => break,
                (Some(open), _) if open == next => quote = None,
                (Some('"'), '\\') if characters.as_str().starts_with(['"', '\\', '$', '`']) => {
                    value.push(characters.next()?)
                }
                _ => value.push(next),
            }
        }
        if quote.is_some() {
            return None;
        }
        found.insert(name.to_owned(), value);
        rest = characters.as_str().trim_start();
    }
    Some(found)
}

#[cfg(test)]
mod tests {
    use driftless_core::testing::random::{Random, seeds};
    use serde_json::json;

    use super::*;

    fn config(values: Value) -> Value {
        json!({"configHash": "aa", "values": {"pos": values}, "apps": {}})
    }

    #[test]
    fn edits_keep_the_type_of_their_value() {
        let before = config(json!({"tills": 2, "name": "a", "gone": true}));
        let edited = "# mine\r\nCONFIG_POS_TILLS=3 # busy\r\nCONFIG_POS_NAME='7'\r\nDRIFTLESS_CONFIG_HASH=aa";
        assert_eq!(read_env_back(&before, edited), Some(config(json!({"tills": 3, "name": "7"}))));
        assert_eq!(read_env_back(&before, &format!("{edited}\nOTHER=1")), None);
    }

    #[test]
    fn rendered_strings_round_trip_and_parsing_never_panics() {
        for seed in seeds(2_000) {
            let mut random = Random::new(seed);
            let characters: Vec<char> = "a=#'\"\\$` \n\ré".chars().collect();
            let text: String = (0..random.below(9)).filter_map(|_| random.pick(&characters)).collect();
            let before = config(json!({"name": "x"}));
            let after = config(json!({"name": text}));
            assert_eq!(read_env_back(&before, &to_env(&after)), Some(after));
            assert_eq!(read_env_back(&before, &text), None);
        }
    }
}
