//! Validation errors, each with its field.

use super::FieldError;

/// Collects up to [`ERRORS_MAX`] errors.
#[derive(Debug, Default)]
pub(super) struct Errors(pub(super) Vec<FieldError>);

impl Errors {
    pub(super) fn push(&mut self, field: impl Into<String>, message: impl Into<String>) {
        if self.0.len() < ERRORS_MAX {
            self.0.push(FieldError::new(field, message));
        }
    }

    pub(super) fn into_result(self) -> Result<(), Vec<FieldError>> {
        if self.0.is_empty() { Ok(()) } else { Err(self.0) }
    }
}

/// The dotted path of a value under validation. It is printed only for an error.
#[derive(Clone, Copy)]
pub(super) enum FieldPath<'a> {
    /// A path that is already printed.
    Printed(&'a str),
    /// A key of the map at a path.
    Key(&'a Self, &'a str),
    /// An element of the list at a path.
    Index(&'a Self, usize),
}

impl From<FieldPath<'_>> for String {
    fn from(path: FieldPath<'_>) -> Self {
        match path {
            FieldPath::Printed(text) => text.to_owned(),
            FieldPath::Key(map, key) => join(&Self::from(*map), key),
            FieldPath::Index(list, index) => format!("{}[{index}]", Self::from(*list)),
        }
    }
}

/// Appends a key to a dotted path.
pub(super) fn join(at: &str, key: &str) -> String {
    let mut out = String::with_capacity(at.len() + 1 + key.len());
    out.push_str(at);
    crate::resolve::path::push_key(&mut out, key);
    out
}

/// Maximum number of errors that one validation reports.
pub const ERRORS_MAX: usize = 50;
