//! JSON utilities: canonical encoding (RFC 8785) and JSON pointers (RFC 6901).

pub mod canonical;
pub mod pointer;
