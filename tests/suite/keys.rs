//! Lost, stolen, replaced and offline keys.

mod compromised_nodes;
mod decommission;
mod fixed_settings;
mod offline_authority;
mod rekey;
mod revocation;
