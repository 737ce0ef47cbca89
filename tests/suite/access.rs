//! Rights and credentials.

mod namespaces;
mod people;
mod revoked;
mod rights;
mod roles;
mod strangers;
mod tokens;
