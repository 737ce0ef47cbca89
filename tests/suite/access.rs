//! End-to-end tests of authentication and authorisation.

mod namespaces;
mod revoked;
mod rights;
mod roles;
mod tokens;
mod unauthenticated;
mod users;
