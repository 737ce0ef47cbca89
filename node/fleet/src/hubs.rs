//! The hubs of the fleet, the features that they know, and the limits that they hold writes to.

pub mod content;
pub mod content_quota;
pub mod site_addresses;
pub mod site_limit;

use driftless_core::ids::Author;
use driftless_core::name::{Document, FLEET_NAMESPACE, Kind};
use driftless_core::replica::{LabelSelector, Replica};
use driftless_core::store::StoreError;

/// Returns name and key of each hub that is not revoked, by name.
pub fn enrolled(replica: &Replica) -> Result<Vec<(String, Option<Author>)>, StoreError> {
    let mut hubs = vec![];
    for hub in replica.names(Kind::Hub, None, &LabelSelector::new()) {
        let key = match replica.get(&hub) {
            Ok(Some(view)) => view.resource["spec"]["key"].as_str().and_then(|key| key.parse().ok()),
            Ok(None) => continue,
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

/// Returns another hub whose status does not name this feature, if there is one.
pub fn lacking(replica: &Replica, feature: &str) -> Result<Option<String>, StoreError> {
    for (name, key) in enrolled(replica)? {
        let status = Document::new(Kind::HubStatus, FLEET_NAMESPACE, &name).expect("a hub's name is valid");
        let knows = replica.get(&status)?.is_some_and(|status| status.resource["spec"][feature] == true);
        if !knows && key != Some(replica.author()) {
            return Ok(Some(name));
        }
    }
    Ok(None)
}
