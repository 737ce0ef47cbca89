//! Looks up a key for one node, as `puppet lookup` would with only this hierarchy.
//!
//! A variable may be missing from the node table. If it selects between files, the lookup stops and returns the
//! variable's name, so that the caller can try each value. If it is only interpolated, it is empty, as in Puppet, and
//! the lookup records a warning.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::layers::{HieraLayer, Layers};
use super::merge::{LookupOption, Strategy};
use super::template::variable;
use crate::yaml::UNREPRESENTABLE;

/// Maximum depth of recursive lookups.
const DEPTH_MAX: usize = 32;
/// Maximum number of bytes that the interpolations of one key may produce, because a few lines can expand
/// exponentially.
const WORK_BYTES_MAX: usize = 8 << 20;
/// Fixed cost of each interpolation, in bytes, counted against the limit in addition to its result.
const INTERPOLATION_BYTES: usize = 256;
/// Maximum nesting depth of values, across lookups. A resource must stay below serde_json's limit of 128 levels.
const NESTING_MAX: usize = 96;

/// The claim values assumed for a lookup. `None` represents any value that matches no data file.
pub(super) type Claims<'l> = BTreeMap<&'l str, Option<&'l str>>;

/// Reason why a Hiera lookup ended without a result.
pub(super) enum LookupInterrupt<'l> {
    /// The result depends on this claim, for which no value has been assumed yet.
    Claim(&'l str),
    /// The value cannot be imported, for the given reason.
    Refused(String),
}

impl From<String> for LookupInterrupt<'_> {
    fn from(why: String) -> Self {
        Self::Refused(why)
    }
}

/// State of one Hiera lookup, including the nested lookups that its interpolations trigger.
pub(super) struct Lookup<'l, 'a> {
    layers: &'l Layers,
    /// Indices of the layers that can apply to the node, highest priority first.
    read: &'a [usize],
    variable: &'a dyn Fn(&str) -> Option<&'a str>,
    claims: &'a Claims<'l>,
    /// Reasons why Puppet might return a different value on the real node.
    pub(super) warnings: BTreeSet<String>,
    /// Stack of the keys currently being looked up, for cycle detection.
    stack: Vec<String>,
    nesting: usize,
    work_bytes: usize,
}

impl<'l: 'a, 'a> Lookup<'l, 'a> {
    pub(super) fn new(
        layers: &'l Layers,
        read: &'a [usize],
        variable: &'a dyn Fn(&str) -> Option<&'a str>,
        claims: &'a Claims<'l>,
    ) -> Self {
        Self {
            layers,
            read,
            variable,
            claims,
            warnings: BTreeSet::new(),
            stack: vec![],
            nesting: 0,
            work_bytes: 0,
        }
    }

    /// Returns the value of a key; `None` if no layer of the node has it.
    pub(super) fn key(&mut self, key: &str) -> Result<Option<Value>, LookupInterrupt<'l>> {
        if self.stack.iter().any(|open| open == key) || self.stack.len() >= DEPTH_MAX {
            return Err(format!("its lookups form a cycle, or nest {DEPTH_MAX} deep").into());
        }
        self.stack.push(key.to_owned());
        let found = self.strategy(key).and_then(|strategy| self.merged(key, strategy));
        self.stack.pop();
        found
    }

    /// Returns whether `layer` applies under the assumed claims, or the claim that must be decided first.
    pub(super) fn reads(&self, layer: &'l HieraLayer) -> Result<bool, LookupInterrupt<'l>> {
        let decided = |name: &str| self.claims.get(name).copied();
        if layer.claims.iter().any(|(name, value)| decided(name).is_some_and(|own| own != Some(value))) {
            return Ok(false);
        }
        layer
            .claims
            .keys()
            .find(|name| decided(name).is_none())
            .map_or(Ok(true), |name| Err(LookupInterrupt::Claim(name)))
    }

    /// Returns the merge strategy for `key`. An exact `lookup_options` entry takes precedence over the first matching
    /// pattern.
    ///
    /// Patterns of lower layers are tried first. If several layers define the same entry, the highest wins.
    pub(super) fn strategy(&self, key: &str) -> Result<&'l Strategy, LookupInterrupt<'l>> {
        let mut covering: Vec<&'l LookupOption> = vec![];
        for layer in self.read.iter().rev().map(|at| &self.layers.all[*at]) {
            let mut rules =
                self.layers.files[layer.file].rules.iter().filter(|rule| rule.covers(key)).peekable();
            if rules.peek().is_some() && self.reads(layer)? {
                covering.extend(rules);
            }
        }
        let first = covering.iter().find(|rule| rule.pattern.is_none()).or(covering.first());
        match first.and_then(|first| covering.iter().rfind(|rule| rule.key == first.key)) {
            Some(rule) => Ok(rule.strategy.as_ref().map_err(Clone::clone)?),
            None => Ok(&Strategy::First),
        }
    }

    fn merged(&mut self, key: &str, strategy: &Strategy) -> Result<Option<Value>, LookupInterrupt<'l>> {
        let (layers, read) = (self.layers, self.read);
        let level = |at: &usize| &layers.levels.all[layers.all[*at].level];
        let mut of_entries = vec![];
        for entry in read.chunk_by(|a, b| level(a).entry == level(b).entry) {
            let mut found = vec![];
            for layer in entry.iter().map(|at| &layers.all[*at]) {
                let Some(value) = layers.files[layer.file].keys.get(key) else { continue };
                if self.reads(layer)? {
                    found.push(self.interpolate(value)?);
                    if matches!(strategy, Strategy::First) {
                        return Ok(found.pop());
                    }
                }
            }
            let places = match level(&entry[0]).paths {
                Some(paths) => paths,
                None if found.is_empty() || !matches!(strategy, Strategy::Unique) => entry.len(),
                None => entry.iter().try_fold(0, |count, at| {
                    self.reads(&layers.all[*at]).map(|reads| count + usize::from(reads))
                })?,
            };
            of_entries.extend(strategy.of(found, places)?);
        }
        // Puppet looks in three hierarchies: the global one, the environment's and a module's.
        let of_hierarchy = strategy.of(of_entries, layers.levels.entries)?;
        Ok(strategy.of(Vec::from_iter(of_hierarchy), 3)?)
    }

    /// Expands every `%{…}` in the strings and keys of a value.
    pub(super) fn interpolate(&mut self, value: &Value) -> Result<Value, LookupInterrupt<'l>> {
        if self.nesting >= NESTING_MAX {
            return Err(format!("its lookups nest values more than {NESTING_MAX} deep").into());
        }
        self.nesting += 1;
        let result = self.walk(value);
        self.nesting -= 1;
        result
    }

    fn walk(&mut self, value: &Value) -> Result<Value, LookupInterrupt<'l>> {
        Ok(match value {
            Value::String(text) => self.text(text)?,
            Value::Array(items) => {
                items.iter().map(|item| self.interpolate(item)).collect::<Result<_, _>>()?
            }
            Value::Object(map) => {
                let mut result = Map::new();
                for (key, value) in map {
                    let key = printed(&self.text(key)?)?;
                    if result.insert(key.clone(), self.interpolate(value)?).is_some() {
                        return Err(format!("two of its keys become {key:?}").into());
                    }
                }
                Value::Object(result)
            }
            other => other.clone(),
        })
    }

    fn text(&mut self, text: &str) -> Result<Value, LookupInterrupt<'l>> {
        let (mut result, mut rest) = (String::new(), text);
        while let Some((before, (expression, after))) =
            rest.split_once("%{").and_then(|(before, tail)| Some((before, tail.split_once('}')?)))
        {
            let (function, argument) = call(expression.trim());
            let value = match function {
                "alias" if text.len() != expression.len() + "%{}".len() => {
                    return Err("Puppet refuses an alias within a longer string".to_owned().into());
                }
                "alias" | "lookup" | "hiera" => self.dotted(argument)?,
                "literal" => Value::from(argument),
                "scope" => self.scope(&variable(argument)),
                other => return Err(format!("Puppet has no interpolation function {other}").into()),
            };
            self.work_bytes += value.to_string().len() + INTERPOLATION_BYTES;
            if self.work_bytes > WORK_BYTES_MAX || self.stack.len() >= DEPTH_MAX {
                return Err("its interpolations form a cycle, or grow beyond 8 MiB".to_owned().into());
            }
            if function == "alias" {
                return Ok(value);
            }
            // Puppet interpolates the result once more.
            self.stack.push(String::new());
            let value = self.interpolate(&value);
            self.stack.pop();
            result.extend([before, &printed(&value?)?]);
            rest = after;
        }
        Ok(Value::String(result + rest))
    }

    fn scope(&mut self, name: &str) -> Value {
        let known = (self.variable)(name).or_else(|| *self.claims.get(name)?);
        if known.is_none() && !name.is_empty() {
            self.warnings
                .insert(format!("it treats %{{{name}}} as empty; add that column to the table of nodes"));
        }
        Value::from(known.unwrap_or_default())
    }

    /// Looks up a dotted key such as `servers.0`, whose later segments index into the value.
    fn dotted(&mut self, written: &str) -> Result<Value, LookupInterrupt<'l>> {
        let segments = segments(written).ok_or_else(|| format!("Puppet refuses the key {written:?}"))?;
        let mut found = self.key(segments[0])?;
        for segment in &segments[1..] {
            found = match (found, segment.parse::<i64>()) {
                (None | Some(Value::Null), _) => None,
                (Some(Value::Object(mut map)), _) => map.remove(*segment),
                (Some(Value::Array(items)), Ok(at)) => {
                    usize::try_from(at).ok().and_then(|at| items.into_iter().nth(at))
                }
                _ => {
                    return Err(format!(
                        "Puppet refuses {written:?}, because {segment:?} is not a key of a map"
                    )
                    .into());
                }
            };
        }
        Ok(found.unwrap_or_else(|| {
            self.warnings
                .insert(format!("it treats {written} as empty, because no level defines it; a module may"));
            Value::from("")
        }))
    }
}

/// Splits `lookup('key')` into function and argument. Any other expression names a variable.
fn call(expression: &str) -> (&str, &str) {
    let called = expression.strip_suffix(')').and_then(|rest| rest.split_once('(')).and_then(
        |(function, argument)| {
            let inner = ['\'', '"'].into_iter().find_map(|quote| {
                argument.strip_prefix(quote)?.strip_suffix(quote).filter(|inner| !inner.contains(quote))
            })?;
            (!inner.is_empty()).then_some((function, inner))
        },
    );
    called.unwrap_or(("scope", expression))
}

/// Splits a key at the dots outside of quotes.
fn segments(key: &str) -> Option<Vec<&str>> {
    let (mut all, mut rest) = (vec![], key);
    loop {
        let (segment, after) = match rest.trim_start().chars().next()? {
            quote @ ('"' | '\'') => rest.trim_start()[1..].split_once(quote)?,
            _ => rest.split_at(rest.find('.').unwrap_or(rest.len())),
        };
        all.push(Some(segment).filter(|segment| !segment.is_empty())?);
        match after.trim_start() {
            "" => return Some(all),
            after => rest = after.strip_prefix('.')?,
        }
    }
}

/// Formats a value for interpolation into a string, as Ruby would.
fn printed(value: &Value) -> Result<String, String> {
    let is_plain = |text: &str| text.chars().all(|c| matches!(c, ' '..='~') && !"#\"\\".contains(c));
    let element = |item: &Value| match item {
        Value::Null => Ok("nil".to_owned()),
        Value::String(text) if is_plain(text) => Ok(item.to_string()),
        Value::String(_) => printed(&Value::Object(Map::new())),
        other => printed(other),
    };
    match value {
        Value::Null => Ok(String::new()),
        Value::String(text) => {
            text.strip_prefix(UNREPRESENTABLE).map_or(Ok(text.clone()), |what| Err(format!("it uses {what}")))
        }
        Value::Bool(_) => Ok(value.to_string()),
        Value::Number(number)
            if number.as_f64().is_some_and(|n| n == 0.0 || (1e-4..1e15).contains(&n.abs()))
                || !number.is_f64() =>
        {
            Ok(number.to_string())
        }
        Value::Array(items) => {
            Ok(format!("[{}]", items.iter().map(element).collect::<Result<Vec<_>, _>>()?.join(", ")))
        }
        _ => Err("it interpolates a value that only Ruby can convert to a string; alias() keeps its type"
            .to_owned()),
    }
}
