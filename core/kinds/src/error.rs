//! The errors of parsing kinds, document names and scopes.

use crate::Kind;

/// The reason why a name is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// No kind has this name.
    #[error("unknown kind {0:?}")]
    Kind(String),
    /// The name is not an RFC 1123 DNS name.
    #[error(
        "{0:?} is not a DNS name of lower-case letters, digits, '-' and '.' (63 characters a label, 253 in all)"
    )]
    Name(String),
    /// Names of namespaces and sites must be single labels.
    #[error("{0:?} is not a single DNS label of lower-case letters, digits and '-' (63 characters)")]
    Label(String),
    /// The name of a document of a site or an app must start with the name of its owner.
    #[error("{} is named <{owner}>.<name>, found {name:?}", .kind.with_article())]
    Owner {
        /// The kind whose rule is broken.
        kind: Kind,
        /// The owner whose name must precede the dot.
        owner: &'static str,
        /// The name as given.
        name: String,
    },
    /// The name of an entry must have the form `COLLECTION/KEY`.
    #[error(
        "{0:?} does not name an entry: write COLLECTION/KEY, with a collection of lower-case letters, digits and '-' \
         (63 characters), and a key without control characters (253 bytes with the collection)"
    )]
    Entry(String),
    /// Fleet-wide kinds have no namespace. All other kinds need one.
    #[error("{kind} belongs to {what}", kind = .0.with_article(), what = if .0.is_fleet_wide() { "the fleet and has no namespace" } else { "a namespace" })]
    Namespace(Kind),
    /// The text does not name a scope.
    #[error("{0:?} is not a scope (fleet, profiles/<ns>, sites/<ns>/<site>, catalog/<ns>/<app>)")]
    Scope(String),
}
