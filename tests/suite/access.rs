//! Rights and credentials.

mod people;
mod revoked;
mod rights;
mod roles;
mod strangers;
mod tokens;
