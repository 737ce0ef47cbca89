//! End-to-end tests of authentication and authorisation.

mod namespaces;
mod people;
mod revoked;
mod rights;
mod roles;
mod strangers;
mod tokens;
