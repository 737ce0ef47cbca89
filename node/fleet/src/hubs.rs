//! The fleet's hubs, node capabilities, and the limits that hubs enforce on writes.

pub mod capabilities;
pub mod content;
pub mod content_quota;
pub mod site_addresses;
pub mod site_limit;

use driftless_core::ids::Author;
use driftless_core::name::Kind;
use driftless_core::replica::{LabelSelector, Replica};
use driftless_core::store::StoreError;

#[doc(hidden)]
pub use crate::compat::hubs::*;

/// Returns the name and key of each hub that has not been revoked, sorted by name.
pub fn enrolled(replica: &Replica) -> Result<Vec<(String, Option<Author>)>, StoreError> {
    let mut hubs = vec![];
    for hub in replica.names(Kind::Hub, None, &LabelSelector::new()) {
        let key = match replica.state(&hub) {
            Ok(Some(state)) if state.is_live() => state
                .values("/spec/key")
                .first()
                .and_then(|key| serde_json::from_str::<String>(&key.value).ok()?.parse().ok()),
            Ok(_) => continue,
            // A hub whose document is damaged still counts, with an unknown key.
            Err(StoreError::Damaged { key: Some(_), .. }) => None,
            Err(error) => return Err(error),
        };
        hubs.push((hub.name().to_owned(), key));
    }
    Ok(hubs
        .into_iter()
        .filter(|(_, key)| key.is_none_or(|key| !replica.authority().is_revoked(&key)))
        .collect())
}
