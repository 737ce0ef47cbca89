//! Puppet's merge strategies, and the `lookup_options` that select them.
//!
//! Behaviour matches Puppet 7.23 and its `deep_merge` 1.1 gem, including their quirks.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use regex::Regex;
use serde_json::Value;

/// An entry of `lookup_options`.
pub(super) struct LookupOption {
    pub(super) key: String,
    /// The compiled regular expression, if `key` starts with `^`.
    pub(super) pattern: Option<Regex>,
    /// The merge strategy, or the reason why matching keys cannot be imported.
    pub(super) strategy: Result<Strategy, String>,
}

/// Hiera merge strategy: how one key's values from several files are combined.
pub(super) enum Strategy {
    /// The value with the highest priority wins.
    First,
    /// Values are flattened into one list without duplicates, highest priority first.
    Unique,
    /// Maps are merged at the top level only.
    Hash,
    /// Maps are merged recursively, and lists are combined by union.
    Deep(DeepMergeOptions),
}

#[derive(Default)]
pub(super) struct DeepMergeOptions {
    /// The `knockout_prefix`, which marks values to remove, and its compiled pattern.
    knockout: Option<(String, Regex)>,
    sorts: bool,
    merges_hash_arrays: bool,
}

/// Whether the two operands of a deep merge alias each other in Ruby. The `deep_merge` gem merges a new value with a
/// shallow copy of itself, which affects the result.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OperandAliasing {
    Separate,
    Copies,
    /// Both operands are the same Ruby object, so mutating one mutates the other.
    Same,
}

impl LookupOption {
    pub(super) fn read(key: &str, options: &Value) -> Result<Self, String> {
        let unknown = |_| {
            "the import does not know this form of pattern, so the keys that it matches may differ".to_owned()
        };
        if key.contains("%{") {
            return Err(
                "the import interpolates no options, so the keys that this covers may differ".to_owned()
            );
        }
        let pattern =
            key.starts_with('^').then(|| Regex::new(&key.replace(r"\Z", "$").replace(r"\h", "[[:xdigit:]]")));
        Ok(Self {
            key: key.to_owned(),
            pattern: pattern.transpose().map_err(unknown)?,
            strategy: Strategy::read(options),
        })
    }

    pub(super) fn covers(&self, key: &str) -> bool {
        self.pattern.as_ref().map_or(self.key == key, |pattern| pattern.is_match(key))
    }
}

impl Strategy {
    fn read(options: &Value) -> Result<Self, String> {
        match &options["convert_to"] {
            Value::Null => {}
            kind if kind.to_string().contains("Sensitive") => {
                return Err("it is Sensitive, and every node would hold it".to_owned());
            }
            kind => return Err(format!("only Puppet can convert it to {kind}")),
        }
        let merge = &options["merge"];
        let refused = || format!("Puppet refuses its options {options}");
        let more = || merge.as_object().into_iter().flatten().filter(|(key, _)| *key != "strategy");
        let plain = match merge.get("strategy").unwrap_or(merge).as_str() {
            None if merge.is_null() && (options.is_object() || options.is_null()) => Self::First,
            Some("first" | "default") => Self::First,
            Some("unique") => Self::Unique,
            Some("hash") => Self::Hash,
            Some("deep") => {
                return more()
                    .try_fold(DeepMergeOptions::default(), DeepMergeOptions::with)
                    .map(Self::Deep)
                    .ok_or_else(refused);
            }
            Some(other @ ("unconstrained_deep" | "reverse_deep")) => {
                return Err(format!("only Puppet knows the strategy {other}"));
            }
            _ => return Err(refused()),
        };
        if more().next().is_some() { Err(refused()) } else { Ok(plain) }
    }

    /// Merges the values in `found`, highest priority first. `locations` is the number of locations that Puppet
    /// searched, which affects the `unique` strategy.
    pub(super) fn of(&self, found: Vec<Value>, locations: usize) -> Result<Option<Value>, String> {
        let mut found = found.into_iter();
        let first = match (self, found.next()) {
            (_, None) => return Ok(None),
            (Self::Unique, Some(Value::Array(items))) if locations == 1 => Value::Array(unique(items)),
            (Self::Unique, Some(value)) if locations > 1 => Value::Array(flat(value)),
            (_, Some(value)) => value,
        };
        found.try_fold(first, |higher, lower| self.merge(higher, lower)).map(Some)
    }

    fn merge(&self, higher: Value, lower: Value) -> Result<Value, String> {
        match (self, higher, lower) {
            (Self::First, higher, _) => Ok(higher),
            (Self::Unique, _, Value::Null | Value::Object(_)) => {
                Err("Puppet refuses a map or a null in a unique merge".to_owned())
            }
            (Self::Unique, higher, lower) => Ok(Value::Array(unique([flat(higher), flat(lower)].concat()))),
            (Self::Hash, Value::Object(higher), Value::Object(lower)) => {
                Ok(lower.into_iter().chain(higher).collect())
            }
            (Self::Hash, ..) => Err("Puppet refuses a value that is not a map in a hash merge".to_owned()),
            (Self::Deep(deep), higher, lower) => deep.merge(higher, lower, OperandAliasing::Separate),
        }
    }
}

impl DeepMergeOptions {
    fn with(self, (key, value): (&String, &Value)) -> Option<Self> {
        Some(match (key.as_str(), value) {
            ("knockout_prefix" | "sort_merged_arrays" | "merge_hash_arrays", Value::Null)
            | ("merge_debug", _) => self,
            ("knockout_prefix", Value::String(prefix)) if !prefix.is_empty() => {
                Self { knockout: Some((prefix.clone(), Regex::new(&format!("(?m)^{prefix}")).ok()?)), ..self }
            }
            ("sort_merged_arrays", Value::Bool(sorts)) => Self { sorts: *sorts, ..self },
            ("merge_hash_arrays", Value::Bool(merges)) => Self { merges_hash_arrays: *merges, ..self },
            _ => return None,
        })
    }

    fn merge(&self, higher: Value, lower: Value, sides: OperandAliasing) -> Result<Value, String> {
        let inner = if sides == OperandAliasing::Separate {
            OperandAliasing::Separate
        } else {
            OperandAliasing::Same
        };
        Ok(match (higher, lower) {
            (Value::Null, lower) => lower,
            (higher, Value::Null | Value::Bool(false)) => higher,
            (Value::Object(higher), Value::Object(mut lower)) => {
                for (key, value) in higher {
                    let merged = match lower.remove(&key) {
                        None | Some(Value::Null | Value::Bool(false)) => {
                            self.merge(value.clone(), value, OperandAliasing::Copies)?
                        }
                        Some(below) => self.merge(value, below, inner)?,
                    };
                    lower.insert(key, merged);
                }
                Value::Object(lower)
            }
            (Value::Object(higher), lower) if higher.is_empty() => lower,
            // The gem takes the first key as it is, and merges the others with themselves.
            (Value::Object(higher), _) => {
                let (is_one, higher) = (higher.len() == 1, Value::Object(higher));
                if !is_one && self.merge(higher.clone(), higher.clone(), OperandAliasing::Same)? != higher {
                    return Err("a map replaces another kind of value, and Puppet's result depends on the order of its keys".to_owned());
                }
                higher
            }
            (Value::Array(higher), Value::Array(lower)) => Value::Array(self.lists(higher, lower, sides)?),
            (Value::Array(higher), _) => {
                higher.into_iter().filter(|item| self.knocked_out(item).is_none()).collect()
            }
            (higher, _) if self.knocked_out(&higher).is_some() => Value::from(""),
            (higher, _) => higher,
        })
    }

    fn lists(
        &self,
        mut higher: Vec<Value>,
        mut lower: Vec<Value>,
        sides: OperandAliasing,
    ) -> Result<Vec<Value>, String> {
        let is_bare = |item: &Value| self.knockout.as_ref().is_some_and(|(prefix, _)| item == prefix);
        if higher.iter().any(is_bare) {
            lower.clear();
            higher.retain(|item| sides != OperandAliasing::Same && !is_bare(item));
        }
        if sides == OperandAliasing::Same {
            higher = self.knock_out_within(higher);
            lower.clone_from(&higher);
        } else {
            let marked: BTreeSet<String> = higher
                .iter()
                .filter_map(|item| Some([self.knocked_out(item)?, item.to_string()]))
                .flatten()
                .collect();
            lower.retain(|item| marked.is_empty() || !marked.contains(&item.to_string()));
            higher.retain(|item| self.knocked_out(item).is_none());
        }
        let mut merged = if self.merges_hash_arrays && higher.iter().chain(&lower).all(Value::is_object) {
            let inner = if sides == OperandAliasing::Separate {
                OperandAliasing::Separate
            } else {
                OperandAliasing::Same
            };
            let mut higher = higher.into_iter();
            let pairs =
                lower.into_iter().map(|lower| self.merge(higher.next().unwrap_or_default(), lower, inner));
            let pairs: Vec<Value> = pairs.collect::<Result<_, _>>()?;
            pairs.into_iter().chain(higher).collect()
        } else {
            unique([lower, higher].concat())
        };
        if self.sorts {
            sort(&mut merged)?;
        }
        Ok(merged)
    }

    /// Removes knocked-out elements while iterating over the list, reproducing a quirk of the `deep_merge` gem that can
    /// drop other elements too.
    fn knock_out_within(&self, mut items: Vec<Value>) -> Vec<Value> {
        let (mut read, mut kept) = (0, 0);
        while let Some(item) = items.get(read).cloned() {
            match self.knocked_out(&item) {
                Some(target) => items.retain(|other| {
                    *other != item && serde_json::to_string(other).is_ok_and(|other| other != target)
                }),
                None => {
                    items[kept] = item;
                    kept += 1;
                }
            }
            read += 1;
        }
        items.truncate(kept);
        items
    }

    /// If `value` is a string with the knockout prefix, returns the JSON of the string that it removes.
    fn knocked_out(&self, value: &Value) -> Option<String> {
        let (text, (_, pattern)) = value.as_str().zip(self.knockout.as_ref())?;
        Some(pattern.replace_all(text, ""))
            .filter(|rest| rest != text)
            .map(|rest| Value::from(rest).to_string())
    }
}

fn flat(value: Value) -> Vec<Value> {
    match value {
        Value::Array(items) => items.into_iter().flat_map(flat).collect(),
        other => vec![other],
    }
}

fn unique(mut items: Vec<Value>) -> Vec<Value> {
    let mut seen = BTreeSet::new();
    items.retain(|item| seen.insert(item.to_string()));
    items
}

/// Sorts a list of only strings or only numbers. Fails on other lists, whose elements Ruby cannot compare.
fn sort(items: &mut [Value]) -> Result<(), String> {
    if items.iter().all(Value::is_string) {
        items.sort_by(|a, b| a.as_str().cmp(&b.as_str()));
    } else if items.iter().all(Value::is_number) {
        items.sort_by(|a, b| a.as_f64().partial_cmp(&b.as_f64()).unwrap_or(Ordering::Equal));
    } else if items.iter().any(|item| *item != items[0]) {
        return Err("sort_merged_arrays needs a list of only strings or only numbers".to_owned());
    }
    Ok(())
}
