//! Lost, stolen, replaced and offline keys.

mod decommission;
mod fixed_settings;
mod offline_authority;
mod rekey;
mod revocation;
mod turned_nodes;
