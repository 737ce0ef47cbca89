//! The requests and responses of the routes under `/v1`.

pub mod sites;
