//! Parses JSONPath templates and paths. Every syntax error reports the position of the offending character.

use serde_json::{Number, Value};

use super::escapes::unescape;
use super::{ComparisonOperator, EXPRESSION_BYTES_MAX, JsonPathFilter, JsonPathStep, TemplateNode};

/// Syntax error in a JSONPath expression. Positions are 1-based character offsets.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum ParseError {
    /// An unexpected character or word was found.
    #[error("jsonpath, character {at}: expected {expected}, found {found}")]
    Expected {
        /// 1-based character position of the error.
        at: usize,
        /// Description of what would be valid here.
        expected: &'static str,
        /// The text found there.
        found: String,
    },
    /// `{range}` and `{end}` do not pair up.
    #[error("jsonpath, character {at}: {why}")]
    Range {
        /// 1-based character position of the unmatched action.
        at: usize,
        /// Message naming the unmatched `{range}` or `{end}`.
        why: &'static str,
    },
    /// The expression is too long or too deeply nested.
    #[error("jsonpath: more than {max} {what}")]
    TooMuch {
        /// What exceeded the limit, such as "bytes" or "nested ranges".
        what: &'static str,
        /// The limit.
        max: usize,
    },
}

/// Maximum nesting depth of ranges and filters.
const NESTING_MAX: usize = 16;
/// Characters that end a key within a filter.
const FILTER_SIGNS: &str = "!<>=)";

pub(super) fn template(text: &str) -> Result<Vec<TemplateNode>, ParseError> {
    let mut cursor = JsonPathScanner::new(text)?;
    // A stack whose bottom is the template itself. Each open range pushes a level.
    let mut levels: Vec<(usize, Vec<JsonPathStep>, Vec<TemplateNode>)> = vec![(0, Vec::new(), Vec::new())];
    while !cursor.at_end() {
        let literal = cursor.take_while(|c| c != '{');
        if !literal.is_empty() {
            push(&mut levels, TemplateNode::Text(literal));
        }
        if cursor.eat('{') {
            action(&mut cursor, &mut levels)?;
        }
    }
    match levels.len() {
        1 => Ok(levels.remove(0).2),
        _ => {
            let at = levels.last().map_or(0, |(at, ..)| *at);
            Err(ParseError::Range { at, why: "this {range} has no {end}" })
        }
    }
}

pub(super) fn relaxed_path(text: &str) -> Result<Vec<JsonPathStep>, ParseError> {
    let mut cursor = JsonPathScanner::new(text.trim())?;
    let braced = cursor.eat('{');
    cursor.skip_spaces();
    let mut steps = Vec::new();
    if cursor.peek().is_some_and(|c| !".[$@}".contains(c)) {
        steps.push(JsonPathStep::Key(cursor.key("")?));
    }
    steps.extend(path(&mut cursor, 0)?);
    if braced && !cursor.eat('}') {
        return Err(cursor.expected("}"));
    }
    if !cursor.at_end() {
        return Err(cursor.expected("the end of the path"));
    }
    Ok(steps)
}

fn push(levels: &mut [(usize, Vec<JsonPathStep>, Vec<TemplateNode>)], node: TemplateNode) {
    levels.last_mut().expect("the template itself is never popped").2.push(node);
}

/// Parses the content of a pair of braces: a path, the start of a range, or its end.
fn action(
    cursor: &mut JsonPathScanner,
    levels: &mut Vec<(usize, Vec<JsonPathStep>, Vec<TemplateNode>)>,
) -> Result<(), ParseError> {
    let start = cursor.position();
    cursor.skip_spaces();
    if cursor.eat_word("range") {
        if levels.len() > NESTING_MAX {
            return Err(ParseError::TooMuch { what: "nested ranges", max: NESTING_MAX });
        }
        levels.push((start, path(cursor, 0)?, Vec::new()));
    } else if cursor.eat_word("end") {
        if levels.len() == 1 {
            return Err(ParseError::Range { at: start, why: "this {end} has no {range}" });
        }
        cursor.skip_spaces();
        let (_, over, body) = levels.pop().expect("its length was just checked");
        push(levels, TemplateNode::Range { over, body });
    } else {
        let steps = path(cursor, 0)?;
        push(levels, TemplateNode::Path(steps));
    }
    if cursor.eat('}') { Ok(()) } else { Err(cursor.expected("}")) }
}

/// Parses steps up to the end of an action, or of one side of a filter. `nesting` counts the filters around them.
fn path(cursor: &mut JsonPathScanner, nesting: usize) -> Result<Vec<JsonPathStep>, ParseError> {
    let ends = if nesting > 0 { FILTER_SIGNS } else { "" };
    let mut steps = Vec::new();
    loop {
        cursor.skip_spaces();
        match cursor.peek() {
            // Both refer to the current item, wherever they appear.
            Some('$' | '@') => cursor.skip(),
            Some('.') => {
                cursor.skip();
                if cursor.eat('.') {
                    steps.push(JsonPathStep::Descend);
                }
                match cursor.peek() {
                    Some('*') => {
                        cursor.skip();
                        steps.push(JsonPathStep::All);
                    }
                    // `{.}` is the value itself, and `.[0]` means `[0]`.
                    None | Some('[' | '}' | ' ') => {}
                    Some(c) if ends.contains(c) => {}
                    Some(_) => steps.push(JsonPathStep::Key(cursor.key(ends)?)),
                }
            }
            Some('[') => {
                cursor.skip();
                steps.push(bracket(cursor, nesting)?);
                if !cursor.eat(']') {
                    return Err(cursor.expected("]"));
                }
            }
            Some('"' | '\'') => steps.push(JsonPathStep::Literal(Value::String(cursor.quoted_text()?))),
            Some(c) if "+-".contains(c) || c.is_ascii_digit() => {
                steps.push(JsonPathStep::Literal(cursor.number()?))
            }
            Some(c) if c.is_alphabetic() => steps.push(JsonPathStep::Literal(boolean(cursor)?)),
            _ => return Ok(steps),
        }
    }
}

fn boolean(cursor: &mut JsonPathScanner) -> Result<Value, ParseError> {
    let at = cursor.position();
    match cursor.take_while(char::is_alphanumeric).as_str() {
        "true" => Ok(Value::Bool(true)),
        "false" => Ok(Value::Bool(false)),
        word => Err(ParseError::Expected {
            at,
            expected: "a path, a quoted string, a number, true or false",
            found: format!("{word:?}; a path starts with a dot, and a string needs quotes"),
        }),
    }
}

fn bracket(cursor: &mut JsonPathScanner, nesting: usize) -> Result<JsonPathStep, ParseError> {
    cursor.skip_spaces();
    if cursor.eat('?') {
        return filter(cursor, nesting);
    }
    let mut parts = vec![selection(cursor)?];
    cursor.skip_spaces();
    while cursor.eat(',') {
        cursor.skip_spaces();
        parts.push(selection(cursor)?);
        cursor.skip_spaces();
    }
    if parts.len() == 1 { Ok(parts.remove(0)) } else { Ok(JsonPathStep::Union(parts)) }
}

/// Parses a quoted key, an index, a slice or `*`.
fn selection(cursor: &mut JsonPathScanner) -> Result<JsonPathStep, ParseError> {
    match cursor.peek() {
        Some('*') => {
            cursor.skip();
            return Ok(JsonPathStep::All);
        }
        Some('\'' | '"') => return Ok(JsonPathStep::QuotedKey(cursor.quoted_key()?)),
        Some(c) if c == '-' || c == ':' || c.is_ascii_digit() => {}
        _ => return Err(cursor.expected("an index, a quoted key, * or ?()")),
    }
    let start = cursor.integer()?;
    if !cursor.eat(':') {
        return start.map(JsonPathStep::Index).ok_or_else(|| cursor.expected("an index"));
    }
    let end = cursor.integer()?;
    let step = if cursor.eat(':') { cursor.integer()? } else { None };
    match usize::try_from(step.unwrap_or(1)) {
        Ok(step @ 1..) => Ok(JsonPathStep::Slice { start, end, step }),
        _ => Err(cursor.expected("a step of at least 1 before this")),
    }
}

fn filter(cursor: &mut JsonPathScanner, nesting: usize) -> Result<JsonPathStep, ParseError> {
    if nesting >= NESTING_MAX {
        return Err(ParseError::TooMuch { what: "nested filters", max: NESTING_MAX });
    }
    if !cursor.eat('(') {
        return Err(cursor.expected("( after ?"));
    }
    let left = path(cursor, nesting + 1)?;
    let compare = match cursor.comparison() {
        Some(comparison) => Some((comparison, path(cursor, nesting + 1)?)),
        None => None,
    };
    if !cursor.eat(')') {
        return Err(cursor.expected("==, !=, <, <=, >, >= or )"));
    }
    Ok(JsonPathStep::Filter(Box::new(JsonPathFilter { left, compare })))
}

struct JsonPathScanner {
    chars: Vec<char>,
    next: usize,
}

impl JsonPathScanner {
    fn new(text: &str) -> Result<Self, ParseError> {
        if text.len() > EXPRESSION_BYTES_MAX {
            return Err(ParseError::TooMuch { what: "bytes", max: EXPRESSION_BYTES_MAX });
        }
        Ok(Self { chars: text.chars().collect(), next: 0 })
    }

    fn peek(&self) -> Option<char> {
        self.chars.get(self.next).copied()
    }

    fn at_end(&self) -> bool {
        self.next >= self.chars.len()
    }

    fn position(&self) -> usize {
        self.next + 1
    }

    fn eat(&mut self, wanted: char) -> bool {
        let found = self.peek() == Some(wanted);
        self.next += usize::from(found);
        found
    }

    fn take_while(&mut self, mut test: impl FnMut(char) -> bool) -> String {
        let start = self.next;
        while self.peek().is_some_and(&mut test) {
            self.next += 1;
        }
        self.chars[start..self.next].iter().collect()
    }

    fn skip_spaces(&mut self) {
        self.take_while(char::is_whitespace);
    }

    fn skip(&mut self) {
        self.next += 1;
    }

    /// Consumes `word` if it is next in the input as a whole word, and returns whether it was.
    fn eat_word(&mut self, word: &str) -> bool {
        let behind = self.next + word.len();
        let is_here = self.chars[self.next..].iter().copied().take(word.len()).eq(word.chars());
        let found = is_here && self.chars.get(behind).is_none_or(|c| ends_key(*c));
        self.next = if found { behind } else { self.next };
        found
    }

    /// Reads a key after a dot. A backslash escapes the next character, so `a\.b` is the key `a.b`.
    fn key(&mut self, ends: &str) -> Result<String, ParseError> {
        let mut key = String::new();
        while let Some(c) = self.peek() {
            if c == '\\' {
                self.next += 1;
                key.push(self.peek().ok_or_else(|| self.expected("a character after the backslash"))?);
            } else if ends_key(c) || ends.contains(c) {
                break;
            } else {
                key.push(c);
            }
            self.next += 1;
        }
        if key.is_empty() { Err(self.expected("a key")) } else { Ok(key) }
    }

    fn quoted_text(&mut self) -> Result<String, ParseError> {
        let at = self.position();
        let (text, quote) = self.quoted()?;
        unescape(&text, quote).ok_or_else(|| ParseError::Expected {
            at,
            expected: "escapes such as \\n and \\u00e9",
            found: format!("{quote}{text}{quote}"),
        })
    }

    /// Reads a quoted key. A backslash escapes the next character.
    fn quoted_key(&mut self) -> Result<String, ParseError> {
        let (text, _) = self.quoted()?;
        let mut is_escaped = false;
        let is_kept = |c: &char| {
            is_escaped = *c == '\\' && !is_escaped;
            !is_escaped
        };
        Ok(text.chars().filter(is_kept).collect())
    }

    /// Reads a quoted string. Returns its raw contents and the quote character.
    fn quoted(&mut self) -> Result<(String, char), ParseError> {
        let Some(quote @ ('"' | '\'')) = self.peek() else {
            return Err(self.expected("a quoted text"));
        };
        self.next += 1;
        let mut is_escaped = false;
        let text = self.take_while(|c| {
            let goes_on = c != quote || is_escaped;
            is_escaped = c == '\\' && !is_escaped;
            goes_on
        });
        if self.eat(quote) { Ok((text, quote)) } else { Err(self.expected("the closing quote")) }
    }

    fn number(&mut self) -> Result<Value, ParseError> {
        let at = self.position();
        let text = self.take_while(|c| c.is_ascii_digit() || "+-.".contains(c));
        let integer = text.parse::<i64>().ok().map(Value::from);
        let fraction = || text.parse().ok().and_then(Number::from_f64).map(Value::Number);
        let invalid = || ParseError::Expected { at, expected: "a number", found: format!("{text:?}") };
        integer.or_else(fraction).ok_or_else(invalid)
    }

    fn integer(&mut self) -> Result<Option<i64>, ParseError> {
        self.skip_spaces();
        let start = self.position();
        let text = self.take_while(|c| c == '-' || c.is_ascii_digit());
        self.skip_spaces();
        match text.as_str() {
            "" => Ok(None),
            text => text.parse().map(Some).map_err(|_| ParseError::Expected {
                at: start,
                expected: "an integer",
                found: format!("{text:?}"),
            }),
        }
    }

    fn comparison(&mut self) -> Option<ComparisonOperator> {
        let pair = (self.peek()?, self.chars.get(self.next + 1).copied());
        let (found, length) = match pair {
            ('=', Some('=')) => (ComparisonOperator::Equal, 2),
            ('!', Some('=')) => (ComparisonOperator::NotEqual, 2),
            ('<', Some('=')) => (ComparisonOperator::LessOrEqual, 2),
            ('>', Some('=')) => (ComparisonOperator::GreaterOrEqual, 2),
            ('<', _) => (ComparisonOperator::Less, 1),
            ('>', _) => (ComparisonOperator::Greater, 1),
            _ => return None,
        };
        self.next += length;
        Some(found)
    }

    fn expected(&self, expected: &'static str) -> ParseError {
        let found = self.peek().map_or("the end".to_owned(), |c| format!("{c:?}"));
        ParseError::Expected { at: self.position(), expected, found }
    }
}

/// Returns whether a character ends a key after a dot.
fn ends_key(c: char) -> bool {
    c.is_whitespace() || ".,[]$@{}".contains(c)
}
