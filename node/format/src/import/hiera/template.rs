//! Path templates of a Hiera hierarchy, with variables and wildcards, and matching of file names against them.
//!
//! Wildcards are those of Ruby's `Dir.glob`: `*`, `**/`, `?`, `[a-z]` and `{a,b}`. None matches a leading dot.

use std::collections::BTreeMap;

/// Maximum number of backtracking steps per match. Adjacent variables can split a name in many ways.
const STEPS_MAX: usize = 10_000;
/// Maximum number of alternatives that one glob's braces may expand to.
const ALTERNATIVES_MAX: usize = 1_000;

/// Variable values, keyed by the canonical names that [`variable`] returns.
pub(super) type Bindings = BTreeMap<String, String>;

/// A parsed Hiera path or glob, after brace expansion.
#[derive(Clone)]
pub(super) struct HieraPathTemplate {
    pieces: Vec<TemplateToken>,
    /// The list variable of `mapped_paths`. If it is unset, the template matches no file.
    pub(super) list: Option<String>,
}

#[derive(Clone, PartialEq)]
enum TemplateToken {
    Text(String),
    Variable(String),
    Characters,
    Directories,
    /// One character of a class, as written between the brackets.
    Class(String),
}

/// Returns the canonical name of a variable, which is the same for `::os.family`, `facts.os.family` and
/// `facts."os".family`.
pub(super) fn variable(written: &str) -> String {
    let bare = written.trim().trim_start_matches("::").replace(['"', '\''], "");
    bare.strip_prefix("facts.").unwrap_or(&bare).to_owned()
}

impl HieraPathTemplate {
    pub(super) fn path(text: &str) -> Result<Self, String> {
        Self::parse(text, false)
    }

    /// Returns a template for each alternative in braces, in their order.
    pub(super) fn globs(text: &str) -> Result<Vec<Self>, String> {
        let (mut open, mut all) = (vec![text.to_owned()], vec![]);
        while let Some(glob) = open.pop() {
            match braces(&glob) {
                _ if all.len() + open.len() > ALTERNATIVES_MAX => {
                    return Err(format!("its glob {text} has too many braces"));
                }
                Some((before, inner, after)) => {
                    open.extend(inner.iter().rev().map(|one| format!("{before}{one}{after}")))
                }
                None => all.push(Self::parse(&glob, true)?),
            }
        }
        Ok(all)
    }

    fn parse(text: &str, is_glob: bool) -> Result<Self, String> {
        let (mut pieces, mut rest) = (vec![], text);
        while let Some(first) = rest.chars().next() {
            let tail = &rest[first.len_utf8()..];
            let (piece, after) = match (first, tail.split_once(if first == '%' { '}' } else { ']' })) {
                ('%', Some((inner, _))) if inner.starts_with('{') && inner.contains('(') => {
                    return Err(format!("its path {text} calls a function, which Puppet refuses there"));
                }
                ('%', Some((inner, after))) if inner.starts_with('{') => {
                    (TemplateToken::Variable(variable(&inner[1..])), after)
                }
                ('*', _) if is_glob && tail.starts_with("*/") => (TemplateToken::Directories, &tail[2..]),
                ('*', _) if is_glob => (TemplateToken::Characters, tail.trim_start_matches('*')),
                ('?', _) if is_glob => (TemplateToken::Class("!".to_owned()), tail),
                ('[', Some((class, after))) if is_glob => (TemplateToken::Class(class.to_owned()), after),
                _ => (TemplateToken::Text(first.to_string()), tail),
            };
            push(&mut pieces, piece);
            rest = after;
        }
        Ok(Self { pieces, list: None })
    }

    /// Converts the template for `mapped_paths` by substituting `list` for the loop variable `each`. A node table cell
    /// has one value, so the list is treated as having one element.
    pub(super) fn mapped(mut self, each: &str, list: &str) -> Self {
        let each = TemplateToken::Variable(variable(each));
        self.pieces
            .iter_mut()
            .filter(|piece| **piece == each)
            .for_each(|piece| *piece = TemplateToken::Variable(variable(list)));
        Self { list: Some(variable(list)), ..self }
    }

    pub(super) fn variables(&self) -> impl Iterator<Item = &str> {
        self.pieces.iter().filter_map(|piece| {
            if let TemplateToken::Variable(name) = piece { Some(name.as_str()) } else { None }
        })
    }

    /// Substitutes the `known` values for their variables.
    pub(super) fn with(&self, known: &Bindings) -> Self {
        let mut pieces = vec![];
        for piece in &self.pieces {
            let value = if let TemplateToken::Variable(name) = piece { known.get(name) } else { None };
            push(
                &mut pieces,
                value.map_or_else(|| piece.clone(), |value| TemplateToken::Text(value.clone())),
            );
        }
        Self { pieces, list: self.list.clone() }
    }

    /// Returns the literal prefix shared by all matching file names.
    pub(super) fn start(&self) -> &str {
        if let Some(TemplateToken::Text(text)) = self.pieces.first() { text } else { "" }
    }

    /// Returns every assignment of variables under which the template matches `name`. A variable never matches a `/`.
    pub(super) fn bindings(&self, name: &str) -> Vec<Bindings> {
        let (mut open, mut found) = (vec![(0, 0, Bindings::new())], vec![]);
        for _ in 0..STEPS_MAX {
            let Some((piece, at, bound)) = open.pop() else { break };
            let Some(next) = self.pieces.get(piece) else {
                if at == name.len() && !found.contains(&bound) {
                    found.push(bound);
                }
                continue;
            };
            for length in next.lengths(name, at, &bound) {
                let mut bound = bound.clone();
                if let TemplateToken::Variable(variable) = next {
                    bound.insert(variable.clone(), name[at..at + length].to_owned());
                }
                open.push((piece + 1, at + length, bound));
            }
        }
        found
    }
}

impl TemplateToken {
    /// Returns the possible lengths, in bytes, of this token's match at offset `at` of `name`.
    fn lengths(&self, name: &str, at: usize, bound: &Bindings) -> Vec<usize> {
        let rest = &name[at..];
        let part = rest.split('/').next().unwrap_or_default();
        let ends = || part.char_indices().map(|(at, c)| at + c.len_utf8());
        let exactly = |text: &String| Vec::from_iter(rest.starts_with(text).then_some(text.len()));
        let is_hidden = rest.starts_with('.') && (at == 0 || name[..at].ends_with('/'));
        match self {
            Self::Text(text) => exactly(text),
            Self::Variable(variable) => bound.get(variable).map_or_else(|| ends().collect(), exactly),
            Self::Directories => {
                let ends = rest.match_indices('/').map(|(at, _)| at + 1);
                let shown = ends.take_while(|end| !is_hidden && !rest[..*end].contains("/."));
                [0].into_iter().chain(shown).collect()
            }
            Self::Characters | Self::Class(_) if is_hidden => vec![],
            Self::Characters => [0].into_iter().chain(ends()).collect(),
            Self::Class(class) => {
                Vec::from_iter(part.chars().next().filter(|c| is_in(class, *c)).map(char::len_utf8))
            }
        }
    }
}

/// Appends a token, concatenating adjacent literals and collapsing repeated slashes.
fn push(pieces: &mut Vec<TemplateToken>, piece: TemplateToken) {
    match (pieces.last_mut(), piece) {
        (_, TemplateToken::Variable(name)) if name.is_empty() => {}
        (Some(TemplateToken::Text(before)), TemplateToken::Text(text)) => {
            before.push_str(if before.ends_with('/') { text.trim_start_matches('/') } else { &text });
        }
        (_, piece) => pieces.push(piece),
    }
}

fn is_in(class: &str, c: char) -> bool {
    let listed = class.strip_prefix(['!', '^']);
    let all: Vec<char> = listed.unwrap_or(class).chars().collect();
    let (mut rest, mut is_listed) = (&all[..], false);
    while let Some(first) = rest.first() {
        let (last, after) =
            if let [_, '-', last, after @ ..] = rest { (last, after) } else { (first, &rest[1..]) };
        is_listed |= (first..=last).contains(&&c);
        rest = after;
    }
    is_listed != listed.is_some()
}

/// Splits a glob at its first `{a,b}` group into prefix, alternatives and suffix, skipping `%{…}` variables.
fn braces(glob: &str) -> Option<(&str, Vec<&str>, &str)> {
    let (open, _) = glob.match_indices('{').find(|(at, _)| !glob[..*at].ends_with('%'))?;
    let (mut depth, mut start, mut inner) = (0, open + 1, vec![]);
    for (at, byte) in glob.bytes().enumerate().skip(open + 1) {
        match (byte, depth) {
            (b'{', _) => depth += 1,
            (b',' | b'}', 0) => {
                inner.push(&glob[start..at]);
                start = at + 1;
                if byte == b'}' {
                    return Some((&glob[..open], inner, &glob[start..]));
                }
            }
            (b'}', _) => depth -= 1,
            _ => {}
        }
    }
    None
}
