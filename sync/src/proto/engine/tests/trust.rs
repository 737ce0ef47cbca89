//! Tests with malicious, forked and revoked peers.

mod attacks;
mod forks;
mod quotas;
mod revocation;
mod revocation_heads;
