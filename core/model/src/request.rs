//! Requests as values: each names its route and the type of its response, and any HTTP client can send it.

use std::fmt::Write as _;

use serde::de::DeserializeOwned;
use serde_json::Value;

/// A request to one route of a node's API.
pub trait ApiRequest {
    /// The body of a successful response.
    type Response: DeserializeOwned + Default;

    /// The HTTP method.
    const METHOD: Method = Method::Get;

    /// Returns the path and the query string.
    fn path(&self) -> RequestPath;

    /// Returns the JSON body, if the request has one.
    fn body(&self) -> Option<Value> {
        None
    }
}

/// The HTTP method of an [`ApiRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    /// `GET`.
    Get,
    /// `POST`.
    Post,
    /// `PUT`.
    Put,
    /// `DELETE`.
    Delete,
}

/// A decoded response, to which it dereferences, together with the JSON that the node sent.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Decoded<T> {
    /// The response as its type.
    pub body: T,
    /// The response as it was received, without the defaults that decoding adds.
    pub json: Value,
}

impl<T: DeserializeOwned + Default> From<Value> for Decoded<T> {
    fn from(json: Value) -> Self {
        Self { body: crate::decode(&json), json }
    }
}

impl<T> std::ops::Deref for Decoded<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.body
    }
}

/// Builder for a percent-encoded request path with its query string. Segments must be added before parameters.
#[derive(Debug, Clone)]
pub struct RequestPath {
    text: String,
    has_parameter: bool,
}

impl RequestPath {
    /// Starts with a path that needs no encoding.
    pub fn new(path: &str) -> Self {
        debug_assert!(path.starts_with('/') && !path.contains('?'));
        Self { text: path.to_owned(), has_parameter: false }
    }

    /// Appends a segment.
    pub fn segment(mut self, segment: &str) -> Self {
        debug_assert!(!self.has_parameter);
        self.text.push('/');
        encode(&mut self.text, segment);
        self
    }

    /// Appends the segments that name a document: its kind, its namespace unless that is empty, and its name.
    pub fn document(self, kind: &str, namespace: &str, name: &str) -> Self {
        let path = self.segment(kind);
        if namespace.is_empty() { path } else { path.segment(namespace) }.segment(name)
    }

    /// Appends a parameter.
    pub fn with(mut self, name: &str, value: &str) -> Self {
        self.text.push(if self.has_parameter { '&' } else { '?' });
        self.has_parameter = true;
        encode(&mut self.text, name);
        self.text.push('=');
        encode(&mut self.text, value);
        self
    }

    /// Appends a parameter if it has a value.
    pub fn with_some(self, name: &str, value: Option<&str>) -> Self {
        match value.filter(|value| !value.is_empty()) {
            Some(value) => self.with(name, value),
            None => self,
        }
    }

    /// Adds a parameter if there is one.
    pub fn with_parameter(self, parameter: Option<Parameter<'_>>) -> Self {
        parameter.into_iter().fold(self, |query, (name, value)| query.with(name, value))
    }

    /// Path and query.
    pub fn as_str(&self) -> &str {
        &self.text
    }
}

/// The name and the value of a parameter.
pub type Parameter<'a> = (&'static str, &'a str);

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
    fn segments_and_parameters_are_percent_encoded() {
        let query = RequestPath::new("/apis").segment("a/b").with("x&y", "1=2 é").with_some("none", None);
        assert_eq!(query.as_str(), "/apis/a%2Fb?x%26y=1%3D2%20%C3%A9");
    }
}
