//! Set reconciliation: determines the scopes in which two full replicas differ.

pub mod iblt;
pub(super) mod summary;
