//! Builds percent-encoded paths with queries.

use crate::cli::failure::Failure;

use std::fmt::Write as _;

/// Builder for a percent-encoded request path with its query string. Segments must be added before parameters.
#[derive(Debug, Clone)]
pub(in crate::cli) struct Query {
    text: String,
    has_parameter: bool,
}

impl Query {
    /// Starts with a path that needs no encoding.
    pub(in crate::cli) fn new(path: &str) -> Self {
        debug_assert!(path.starts_with('/') && !path.contains('?'));
        Self { text: path.to_owned(), has_parameter: false }
    }

    /// Appends a segment.
    pub(in crate::cli) fn segment(mut self, segment: &str) -> Self {
        debug_assert!(!self.has_parameter);
        self.text.push('/');
        encode(&mut self.text, segment);
        self
    }

    /// Appends a parameter.
    pub(in crate::cli) fn with(mut self, name: &str, value: &str) -> Self {
        self.text.push(if self.has_parameter { '&' } else { '?' });
        self.has_parameter = true;
        encode(&mut self.text, name);
        self.text.push('=');
        encode(&mut self.text, value);
        self
    }

    /// Appends a parameter if it has a value.
    pub(in crate::cli) fn with_some(self, name: &str, value: Option<&str>) -> Self {
        match value.filter(|value| !value.is_empty()) {
            Some(value) => self.with(name, value),
            None => self,
        }
    }

    /// Adds a parameter if there is one.
    pub(in crate::cli) fn with_parameter(self, parameter: Option<Parameter<'_>>) -> Self {
        parameter.into_iter().fold(self, |query, (name, value)| query.with(name, value))
    }

    /// Returns the encoded path and query string.
    pub(in crate::cli) fn as_str(&self) -> &str {
        &self.text
    }
}

/// The name and the value of a parameter.
pub(in crate::cli) type Parameter<'a> = (&'static str, &'a str);

/// Returns a random id for the `batch` parameter if a command makes several changes, so that `revert --all` can find
/// them.
pub(in crate::cli) fn batch(changes: usize) -> Result<Option<String>, Failure> {
    let random = |error| Failure::Refused(format!("the system gives no random numbers: {error}"));
    (changes > 1).then(|| Ok(format!("{:016x}", getrandom::u64().map_err(random)?))).transpose()
}

fn encode(out: &mut String, text: &str) {
    for byte in text.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => out.push(char::from(byte)),
            other => {
                write!(out, "%{other:02X}").expect("a String takes everything");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_escapes_its_place() {
        let query = Query::new("/apis").segment("a/b").with("x&y", "1=2 é").with_some("none", None);
        assert_eq!(query.as_str(), "/apis/a%2Fb?x%26y=1%3D2%20%C3%A9");
    }
}
