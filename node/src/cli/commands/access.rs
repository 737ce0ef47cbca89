//! Credentials: tokens, kubeconfigs, keys, and the fleet's authority.

pub(in crate::cli) mod auth;
pub(in crate::cli) mod authority;
pub(in crate::cli) mod kubeconfig;
pub(in crate::cli) mod pull_user;
pub(in crate::cli) mod rekey;
pub(in crate::cli) mod revoke;
pub(in crate::cli) mod roles;
pub(in crate::cli) mod token;
