//! Drift: differences between a site's active configuration and its observed state, and the modes that control how they
//! are handled.

use std::sync::Arc;

use driftless_core::json::canonical::same_value;
use driftless_core::resolve::path::ValuePath;
use driftless_core::schema::objects::field_at;
use driftless_model::meta::RawResource;
use driftless_model::resources::app::LayerAppsView;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::window::setting;

#[doc(hidden)]
pub use crate::compat::drift::*;

/// Profile annotation that sets drift modes, such as `Inform, net=Enforce, pos.debug=Ignore`.
pub const MODES: &str = "driftless.dev/drift";

/// How an edge handles drift.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DriftMode {
    /// The edge reports the drift and restores the desired value.
    #[default]
    Enforce,
    /// The edge only reports the drift.
    Inform,
    /// The edge neither reports nor restores the drift.
    Ignore,
}

/// One value whose observed state differs from the active configuration.
#[derive(Debug, Clone, PartialEq)]
pub struct ConfigDrift {
    /// Where the drift was observed: a file name, or `check`.
    pub source: &'static str,
    /// Path of the value, starting with `values` or `apps`. Empty if the source differs as a whole.
    pub keys: Vec<String>,
    /// The value of the active configuration, if it has one.
    pub desired: Option<Value>,
    /// The observed value, if any.
    pub observed: Option<Value>,
}

/// The drift modes that one profile's annotation sets.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Rules {
    /// Default mode for the values that the profile sets.
    own: Option<DriftMode>,
    paths: Vec<(ValuePath, DriftMode)>,
}

/// A site's drift modes: each of its profiles with that profile's rules, highest priority first.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Modes(Vec<(Rules, Arc<Value>)>);

/// Returns a site's compliance state for the status of its `Compliant` condition.
pub fn state(status: &str) -> &'static str {
    match status {
        "True" => "Compliant",
        "False" => "NonCompliant",
        _ => "Unknown",
    }
}

impl Modes {
    /// Parses the drift modes of profiles, given highest priority first. Invalid annotations are ignored.
    pub fn of(profiles: &[Arc<Value>]) -> Self {
        let rules = |profile: &Value| setting(profile, MODES).and_then(|text| Rules::parse(text).ok());
        if profiles.iter().all(|profile| rules(profile).is_none()) {
            return Self::default();
        }
        Self(
            profiles
                .iter()
                .map(|profile| (rules(profile).unwrap_or_default(), Arc::clone(profile)))
                .collect(),
        )
    }

    /// Returns the mode for the path of a [`ConfigDrift`].
    ///
    /// The highest profile that has a rule for the path or sets its value decides. Otherwise the highest profile with a
    /// default mode does.
    pub fn at(&self, keys: &[String]) -> DriftMode {
        let path = keys.split_first().filter(|(part, _)| *part == "values").map(|(_, path)| path);
        let decided = self.0.iter().find_map(|(rules, profile)| {
            let named = rules.named(path?);
            let set = keys.iter().try_fold(RawResource::new(profile).spec(), |map, key| map.get(key));
            named.or(set.map(|_| rules.own.unwrap_or_default()))
        });
        decided.or_else(|| self.0.iter().find_map(|(rules, _)| rules.own)).unwrap_or_default()
    }

    /// Returns the drift mode for a field of a Kubernetes object, or `None` if no profile specifies one.
    ///
    /// The highest profile that has a rule for the field or sets it decides, and otherwise the highest one that lists
    /// the app.
    pub fn in_cluster(&self, app: &str, object: &str, field: &[String]) -> Option<DriftMode> {
        let path = [&[object.to_owned()], field].concat();
        let by_field = self.0.iter().find_map(|(rules, profile)| {
            let sets = profile["spec"]["objects"].get(object).and_then(|object| field_at(object, field));
            rules.named(&path).map(Some).or(sets.map(|_| rules.own))
        });
        let by_app = self.0.iter().find_map(|(rules, profile)| {
            LayerAppsView::entries(RawResource::new(profile).spec())
                .any(|entry| entry.app == app)
                .then_some(rules.own)
        });
        by_field.or(by_app).unwrap_or_else(|| self.0.iter().find_map(|(rules, _)| rules.own))
    }
}

impl Rules {
    /// Returns the mode of the rule with the longest prefix of `path`.
    fn named(&self, path: &[String]) -> Option<DriftMode> {
        let named = self.paths.iter().filter(|(above, _)| path.starts_with(above.keys()));
        named.max_by_key(|(above, _)| above.keys().len()).map(|(_, mode)| *mode)
    }

    /// Parses the annotation [`MODES`].
    pub fn parse(text: &str) -> Result<Self, String> {
        let mode = |word: &str| match word.trim().to_lowercase().as_str() {
            "enforce" => Ok(DriftMode::Enforce),
            "inform" => Ok(DriftMode::Inform),
            "ignore" => Ok(DriftMode::Ignore),
            _ => Err(format!(
                "{word:?} is not one of Enforce, Inform and Ignore; write \"Inform, net.policy=Enforce\""
            )),
        };
        let mut rules = Self::default();
        for rule in text.split([',', ';', '\n']).map(str::trim).filter(|rule| !rule.is_empty()) {
            match rule.rsplit_once('=') {
                None => rules.own = Some(mode(rule)?),
                Some((path, word)) => {
                    let path = ValuePath::parse(path.trim())
                        .map_err(|error| format!("{path:?} is not a path: {error}"))?;
                    rules.paths.push((path, mode(word)?));
                }
            }
        }
        Ok(rules)
    }
}

impl ConfigDrift {
    /// Creates a drift entry for a source that differs as a whole.
    pub fn whole(source: &'static str) -> Self {
        Self { source, keys: vec![], desired: None, observed: None }
    }

    /// Compares the `values` and `apps` of two configurations. Lists are compared as single values.
    pub fn between(source: &'static str, desired: &Value, observed: &Value) -> Vec<Self> {
        let mut found = vec![];
        for part in ["values", "apps"] {
            compare(source, &mut vec![part.to_owned()], desired.get(part), observed.get(part), &mut found);
        }
        found
    }

    /// Returns the path for display: `pos.replicas`, `app pos.version`, or an empty string for a whole source.
    pub fn path(&self) -> String {
        let Some((part, keys)) = self.keys.split_first() else { return String::new() };
        let path = ValuePath::new(keys).map_or_else(|_| keys.join("."), |path| path.to_string());
        if part == "apps" { format!("app {path}") } else { path }
    }

    /// Writes the observed value into a configuration.
    pub fn keep_in(&self, config: &mut Value) {
        let Some((last, above)) = self.keys.split_last() else { return };
        let Some(Value::Object(map)) = above.iter().try_fold(config, |map, key| map.get_mut(key)) else {
            return;
        };
        match &self.observed {
            Some(value) => map.insert(last.clone(), value.clone()),
            None => map.remove(last),
        };
    }
}

fn compare(
    source: &'static str,
    keys: &mut Vec<String>,
    desired: Option<&Value>,
    observed: Option<&Value>,
    found: &mut Vec<ConfigDrift>,
) {
    let mut below = |key: &String, desired, observed| {
        keys.push(key.clone());
        compare(source, keys, desired, observed, found);
        keys.pop();
    };
    match (desired, observed) {
        (Some(Value::Object(desired)), Some(Value::Object(observed))) => {
            let added = observed.keys().filter(|key| !desired.contains_key(*key));
            desired.keys().chain(added).for_each(|key| below(key, desired.get(key), observed.get(key)));
        }
        // Report each value of a missing map separately, because each can have its own mode.
        (Some(Value::Object(desired)), _) if !desired.is_empty() => {
            desired.iter().for_each(|(key, value)| below(key, Some(value), None));
        }
        (Some(desired), Some(observed)) if same_value(desired, observed) => {}
        (None, None) => {}
        _ => found.push(ConfigDrift {
            source,
            keys: keys.clone(),
            desired: desired.cloned(),
            observed: observed.cloned(),
        }),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn the_highest_profile_that_names_or_sets_a_path_decides() {
        let profile = |modes: &str, values| {
            Arc::new(json!({"metadata": {"annotations": {MODES: modes}}, "spec": {"values": values}}))
        };
        let modes = Modes::of(&[
            profile("inform, pos.log=Ignore, pos.log.audit = ENFORCE", json!({"pos": {"tills": 1}})),
            profile("", json!({"net": {"policy": "deny"}, "pos": {"tills": 2}})),
        ]);
        for (path, mode) in [
            ("values.pos.tills", DriftMode::Inform),
            ("values.pos.log.level", DriftMode::Ignore),
            ("values.pos.log.audit", DriftMode::Enforce),
            ("values.net.policy", DriftMode::Enforce),
            ("values.added", DriftMode::Inform),
        ] {
            assert_eq!(modes.at(ValuePath::parse(path).unwrap().keys()), mode, "{path}");
        }
        assert_eq!(Modes::of(&[]).at(&[]), DriftMode::Enforce);
        assert!(Rules::parse("pos=Report").is_err());
    }

    #[test]
    fn applying_differences_turns_desired_into_observed() {
        let mut desired =
            json!({"values": {"a": {"b": 1, "c": [1], "d": 2}}, "apps": {"pos": {"version": "1"}}});
        let observed =
            json!({"values": {"a": {"c": [1, 2], "d": 2}, "e": {"f": 1}}, "apps": {"pos": {"version": "2"}}});
        let found = ConfigDrift::between("config.json", &desired, &observed);
        assert_eq!(
            found.iter().map(ConfigDrift::path).collect::<Vec<_>>(),
            ["a.b", "a.c", "e", "app pos.version"]
        );
        found.iter().for_each(|difference| difference.keep_in(&mut desired));
        assert_eq!(desired, observed);
    }
}
