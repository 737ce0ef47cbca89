//! Builds JSON values from YAML parser events, enforcing all limits as the tree grows.

use std::collections::BTreeMap;

use granit_parser::{Event, Marker, Parser, ScalarStyle, Span, Tag};
use serde_json::{Map, Value};

use super::ruby;
use super::scalar::{self, ResolvedScalar};
use super::{
    ALIAS_BYTES_MAX, ALIAS_NODES_MAX, DEPTH_MAX, Dialect, ENTRIES_MAX, NODES_MAX, ParsedDocument, Sink,
    SourceLocation, YamlError, YamlStrictness,
};

/// Parses every YAML document in `text`, and passes each to `sink` as soon as it is complete.
pub(super) fn each_document(
    file: &str,
    text: &str,
    mode: Dialect,
    sink: &mut dyn Sink,
) -> Result<(), YamlError> {
    let options = granit_parser::options! {
        emit_comments: false,
        block_scalar_eof_without_line_feed: mode == Dialect::Ruby,
    };
    let mut tree = YamlTreeBuilder::new(file, mode, sink);
    for event in Parser::new_from_str_with_options(text, options) {
        let (event, span) = event.map_err(|error| {
            let at = source_location(file, *error.marker());
            let mut near = text.lines().enumerate().take(at.line).skip(at.line.saturating_sub(3));
            match near.find(|(_, line)| has_no_break_space(line)) {
                Some((line, _)) => no_break_space(SourceLocation { line: line + 1, column: 1, ..at }),
                None => YamlError::Syntax { at, detail: error.info() },
            }
        })?;
        tree.event(event, span)?;
    }
    Ok(())
}

/// Returns whether a line has a no-break space where YAML needs a space, as happens in text copied from web pages.
fn has_no_break_space(line: &str) -> bool {
    let Some((before, _)) = line.split_once('\u{a0}') else { return false };
    let before = before.trim_start_matches([' ', '-']);
    before.is_empty() || (before.ends_with(':') && !before.contains([' ', '"', '\'']))
}

fn no_break_space(at: SourceLocation) -> YamlError {
    YamlError::Syntax { at, detail: "a no-break space (U+00A0) is used in place of a space".to_owned() }
}

/// A fully parsed YAML node with its size, which counts against the alias expansion limits.
#[derive(Clone)]
struct YamlNode {
    value: Value,
    nodes: usize,
    bytes: usize,
    depth: usize,
}

/// A mapping or sequence that is not complete yet.
struct OpenCollection {
    at: Marker,
    anchor: usize,
    nodes: usize,
    bytes: usize,
    depth: usize,
    body: CollectionBody,
}

enum CollectionBody {
    Sequence(Vec<Value>),
    Mapping { map: Map<String, Value>, key: Option<MappingKey>, merged: Option<Vec<Value>> },
}

enum MappingKey {
    Named(String),
    Merge,
}

struct YamlTreeBuilder<'a> {
    file: &'a str,
    mode: Dialect,
    sink: &'a mut dyn Sink,
    open: Vec<OpenCollection>,
    anchors: BTreeMap<usize, YamlNode>,
    nodes: usize,
    /// Number of documents and subtrees that the sink has consumed.
    entries: usize,
    alias_nodes: usize,
    alias_bytes: usize,
    root: Option<(Value, usize)>,
}

impl<'a> YamlTreeBuilder<'a> {
    fn new(file: &'a str, mode: Dialect, sink: &'a mut dyn Sink) -> Self {
        Self {
            file,
            mode,
            sink,
            open: Vec::new(),
            anchors: BTreeMap::new(),
            nodes: 0,
            entries: 0,
            alias_nodes: 0,
            alias_bytes: 0,
            root: None,
        }
    }

    fn event(&mut self, event: Event<'_>, span: Span) -> Result<(), YamlError> {
        let at = span.start;
        match event {
            Event::DocumentStart(..) => {
                self.anchors.clear();
                self.root = None;
            }
            Event::DocumentEnd => {
                if let Some((value, line)) = self.root.take().filter(|(value, _)| !value.is_null()) {
                    self.entries += 1;
                    self.sink.document(ParsedDocument { value, file: self.file.to_owned(), line });
                }
            }
            Event::Scalar(text, style, anchor, tag) => {
                self.scalar(&text, style, anchor, tag.as_deref(), at)?;
            }
            Event::SequenceStart(_, anchor, tag) => {
                self.check_collection_tag(tag.as_deref(), "seq", at)?;
                self.open(CollectionBody::Sequence(Vec::new()), anchor, at)?;
            }
            Event::MappingStart(_, anchor, tag) => {
                self.check_collection_tag(tag.as_deref(), "map", at)?;
                let body = CollectionBody::Mapping { map: Map::new(), key: None, merged: None };
                self.open(body, anchor, at)?;
            }
            Event::SequenceEnd | Event::MappingEnd => self.close()?,
            Event::Alias(anchor) => self.alias(anchor, at)?,
            // The options turn off all other events with content.
            _ => {}
        }
        Ok(())
    }

    fn scalar(
        &mut self,
        text: &str,
        style: ScalarStyle,
        anchor: usize,
        tag: Option<&Tag>,
        at: Marker,
    ) -> Result<(), YamlError> {
        self.count(at)?;
        if self.mode == Dialect::Of(YamlStrictness::Strict)
            && style == ScalarStyle::Plain
            && has_no_break_space(text)
        {
            return Err(no_break_space(self.location(at)));
        }
        if self.wants_key() {
            let key = self.key(text, style, tag, at)?;
            if anchor != 0 {
                let value = Value::from(text);
                self.remember(anchor, &YamlNode { value, nodes: 1, bytes: text.len(), depth: 0 }, at)?;
            }
            return self.begin_entry(key, at);
        }
        let value = self.value(text, style, tag, at)?;
        self.finish(YamlNode { value, nodes: 1, bytes: text.len(), depth: 0 }, anchor, at)
    }

    fn key(
        &self,
        text: &str,
        style: ScalarStyle,
        tag: Option<&Tag>,
        at: Marker,
    ) -> Result<MappingKey, YamlError> {
        let plain = style == ScalarStyle::Plain && tag.is_none();
        if plain && text == "<<" {
            return Ok(MappingKey::Merge);
        }
        if self.mode == Dialect::Of(YamlStrictness::Lenient) {
            return Ok(MappingKey::Named(text.to_owned()));
        }
        if self.mode == Dialect::Ruby {
            return Ok(MappingKey::Named(if plain { ruby::key(text) } else { text.to_owned() }));
        }
        let found = match self.value(text, style, tag, at)? {
            Value::String(key) => return Ok(MappingKey::Named(key)),
            key @ (Value::Bool(_) | Value::Number(_)) if self.mode == Dialect::Kubectl => {
                return Ok(MappingKey::Named(key.to_string()));
            }
            Value::Null => "null",
            Value::Bool(_) => "a boolean",
            Value::Number(_) => "a number",
            Value::Array(_) | Value::Object(_) => "a collection",
        };
        Err(YamlError::KeyNotString { at: self.location(at), found, hint: format!("write {text:?}:") })
    }

    fn value(
        &self,
        text: &str,
        style: ScalarStyle,
        tag: Option<&Tag>,
        at: Marker,
    ) -> Result<Value, YamlError> {
        let wanted = match tag {
            None if style != ScalarStyle::Plain => return Ok(Value::from(text)),
            None => None,
            Some(tag) => match core_tag(tag) {
                Some("str") => return Ok(Value::from(text)),
                Some(name @ ("int" | "float" | "bool" | "null")) => Some(name),
                Some(_) => return Err(self.tag_error(tag, "is not for scalars", at)),
                None => return Err(self.tag_error(tag, "is not known here", at)),
            },
        };
        let plain = match self.mode {
            Dialect::Of(YamlStrictness::Strict) if wanted == Some("float") => {
                scalar::resolve_as_printed(text)
            }
            Dialect::Of(mode) => scalar::resolve(text, mode),
            Dialect::Printed => scalar::resolve_as_printed(text),
            Dialect::Ruby => ResolvedScalar::Value(ruby::resolve(text)),
            Dialect::Kubectl => scalar::resolve_as_kubectl(text),
        };
        let value = match plain {
            ResolvedScalar::Value(value) => value,
            ResolvedScalar::Ambiguous(readings, or_else) => {
                return Err(YamlError::Ambiguous {
                    at: self.location(at),
                    text: text.to_owned(),
                    readings,
                    quoted: format!("\"{text}\""),
                    or_else,
                });
            }
            ResolvedScalar::Unkept(why) => {
                return Err(YamlError::Number { at: self.location(at), text: text.to_owned(), why });
            }
        };
        let fits = match (wanted, &value) {
            (None, _) | (Some("null"), Value::Null) | (Some("bool"), Value::Bool(_)) => true,
            (Some("float"), Value::Number(_)) => true,
            (Some("int"), Value::Number(number)) => !number.is_f64(),
            _ => false,
        };
        match tag {
            Some(tag) if !fits => Err(self.tag_error(tag, "does not fit its value", at)),
            _ => Ok(value),
        }
    }

    fn open(&mut self, body: CollectionBody, anchor: usize, at: Marker) -> Result<(), YamlError> {
        self.count(at)?;
        if self.wants_key() {
            return Err(YamlError::KeyNotString {
                at: self.location(at),
                found: "a collection",
                hint: "write its text in quotes; did a {{template}} stay in the file?".to_owned(),
            });
        }
        if self.open.len() >= DEPTH_MAX {
            return Err(self.too_much(at, "levels of nesting", DEPTH_MAX));
        }
        self.open.push(OpenCollection { at, anchor, nodes: 1, bytes: 0, depth: 0, body });
        Ok(())
    }

    fn close(&mut self) -> Result<(), YamlError> {
        let open = self.open.pop().expect("the parser closes only what it opened");
        let value = match open.body {
            CollectionBody::Sequence(items) => Value::Array(items),
            CollectionBody::Mapping { mut map, merged, .. } => {
                for source in merged.into_iter().flatten() {
                    let Value::Object(source) = source else {
                        return Err(YamlError::Alias {
                            at: self.location(open.at),
                            why: "a merge key << takes a mapping or a list of mappings",
                        });
                    };
                    for (key, value) in source {
                        map.entry(key).or_insert(value);
                    }
                }
                Value::Object(map)
            }
        };
        let node = YamlNode { value, nodes: open.nodes, bytes: open.bytes, depth: open.depth + 1 };
        self.finish(node, open.anchor, open.at)
    }

    fn alias(&mut self, anchor: usize, at: Marker) -> Result<(), YamlError> {
        let Some(node) = self.anchors.get(&anchor) else {
            return Err(YamlError::Alias {
                at: self.location(at),
                why: "this alias is inside the node that it refers to; write the value out",
            });
        };
        let nodes = node.nodes;
        let bytes = node.bytes;
        let depth = node.depth;
        self.charge(nodes, bytes, at)?;
        if self.open.len() + depth > DEPTH_MAX {
            return Err(self.too_much(at, "levels of nesting", DEPTH_MAX));
        }
        let node = self.anchors[&anchor].clone();
        if self.wants_key() {
            return match node.value {
                Value::String(key) => self.begin_entry(MappingKey::Named(key), at),
                _ => Err(YamlError::KeyNotString {
                    at: self.location(at),
                    found: "an alias of something else",
                    hint: "write the key out".to_owned(),
                }),
            };
        }
        self.finish(node, 0, at)
    }

    fn wants_key(&self) -> bool {
        self.open.last().is_some_and(|open| matches!(&open.body, CollectionBody::Mapping { key: None, .. }))
    }

    fn begin_entry(&mut self, new: MappingKey, at: Marker) -> Result<(), YamlError> {
        let place = self.location(at);
        let Some(OpenCollection { nodes, bytes, body: CollectionBody::Mapping { map, key, merged }, .. }) =
            self.open.last_mut()
        else {
            unreachable!("a key is wanted only in a mapping")
        };
        let (repeated, name) = match &new {
            MappingKey::Named(name) => (map.contains_key(name), name.as_str()),
            MappingKey::Merge => (merged.is_some(), "<<"),
        };
        if repeated && !matches!(self.mode, Dialect::Kubectl | Dialect::Ruby) {
            return Err(YamlError::DuplicateKey { at: place, key: name.to_owned() });
        }
        *nodes += 1;
        *bytes += name.len();
        *key = Some(new);
        Ok(())
    }

    /// Adds a finished node to its parent.
    fn finish(&mut self, node: YamlNode, anchor: usize, at: Marker) -> Result<(), YamlError> {
        if anchor != 0 {
            self.remember(anchor, &node, at)?;
        }
        let Some(node) = self.offer(node) else { return Ok(()) };
        let Some(parent) = self.open.last_mut() else {
            self.root = Some((node.value, at.line()));
            return Ok(());
        };
        parent.nodes += node.nodes;
        parent.bytes += node.bytes;
        parent.depth = parent.depth.max(node.depth);
        match &mut parent.body {
            CollectionBody::Sequence(items) => items.push(node.value),
            CollectionBody::Mapping { map, key, merged } => match key.take() {
                Some(MappingKey::Named(name)) => {
                    map.insert(name, node.value);
                }
                Some(MappingKey::Merge) => {
                    let sources = match node.value {
                        Value::Array(sources) => sources,
                        other => vec![other],
                    };
                    // In Ruby a merge also replaces the keys above it.
                    if self.mode == Dialect::Ruby {
                        let entries = sources.iter().rev().filter_map(Value::as_object).flatten();
                        map.extend(entries.map(|(key, value)| (key.clone(), value.clone())));
                    }
                    *merged = Some(sources);
                }
                None => unreachable!("collections as keys are refused when they open"),
            },
        }
        Ok(())
    }

    /// Offers a node to the sink if it is at the sink's depth, and returns it unless consumed.
    fn offer(&mut self, node: YamlNode) -> Option<YamlNode> {
        if self.open.is_empty() || self.open.len() != self.sink.depth() {
            return Some(node);
        }
        let keys = self.open.iter().map(|open| match &open.body {
            _ if open.anchor != 0 => None,
            CollectionBody::Sequence(_) => Some(""),
            CollectionBody::Mapping { key: Some(MappingKey::Named(key)), .. } => Some(key.as_str()),
            CollectionBody::Mapping { .. } => None,
        });
        let Some(keys) = keys.collect::<Option<Vec<_>>>() else { return Some(node) };
        if let Some(value) = self.sink.part(&keys, node.value) {
            return Some(YamlNode { value, ..node });
        }
        self.entries += 1;
        self.nodes = self.nodes.saturating_sub(node.nodes);
        if let Some(OpenCollection { body: CollectionBody::Mapping { key, .. }, .. }) = self.open.last_mut() {
            *key = None;
        }
        None
    }

    /// Stores a copy of an anchored node. The copy counts against the alias limits, which bounds the cost of nested
    /// anchors.
    fn remember(&mut self, anchor: usize, node: &YamlNode, at: Marker) -> Result<(), YamlError> {
        self.charge(node.nodes, node.bytes, at)?;
        self.anchors.insert(anchor, node.clone());
        Ok(())
    }

    fn charge(&mut self, nodes: usize, bytes: usize, at: Marker) -> Result<(), YamlError> {
        self.alias_nodes += nodes;
        self.alias_bytes += bytes;
        if self.alias_nodes > ALIAS_NODES_MAX {
            return Err(self.too_much(at, "nodes behind anchors and aliases", ALIAS_NODES_MAX));
        }
        if self.alias_bytes > ALIAS_BYTES_MAX {
            return Err(self.too_much(at, "bytes behind anchors and aliases", ALIAS_BYTES_MAX));
        }
        Ok(())
    }

    fn count(&mut self, at: Marker) -> Result<(), YamlError> {
        self.nodes += 1;
        if self.nodes > NODES_MAX {
            return Err(self.too_much(at, "nodes", NODES_MAX));
        }
        if self.entries >= ENTRIES_MAX {
            return Err(self.too_much(at, "documents and list entries", ENTRIES_MAX));
        }
        Ok(())
    }

    fn check_collection_tag(&self, tag: Option<&Tag>, own: &str, at: Marker) -> Result<(), YamlError> {
        match tag {
            None => Ok(()),
            Some(tag) => match core_tag(tag) {
                Some(name) if name == own => Ok(()),
                Some(_) => Err(self.tag_error(tag, "does not fit its value", at)),
                None => Err(self.tag_error(tag, "is not known here", at)),
            },
        }
    }

    fn tag_error(&self, tag: &Tag, why: &'static str, at: Marker) -> YamlError {
        let shown = match core_tag(tag) {
            Some(name) => format!("!!{name}"),
            None => tag.to_string(),
        };
        YamlError::Tag { at: self.location(at), tag: shown, why }
    }

    fn too_much(&self, at: Marker, what: &'static str, max: usize) -> YamlError {
        YamlError::TooMuch { at: self.location(at), what, max }
    }

    fn location(&self, at: Marker) -> SourceLocation {
        source_location(self.file, at)
    }
}

fn core_tag(tag: &Tag) -> Option<&str> {
    // A lone `!` means "do not interpret", which makes a scalar text.
    if tag.parts() == ("", "!") {
        return Some("str");
    }
    (tag.handle() == "tag:yaml.org,2002:").then(|| tag.suffix())
}

fn source_location(file: &str, at: Marker) -> SourceLocation {
    SourceLocation { file: file.into(), line: at.line().max(1), column: at.col() + 1 }
}
