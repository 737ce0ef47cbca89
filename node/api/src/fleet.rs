//! Computed views of the fleet: resolved sites, their presence, and the statuses of sites, profiles and rollouts.

pub(crate) mod damage;
mod damage_warnings;
pub(crate) mod listing;
pub(crate) mod masks;
pub(crate) mod presence;
pub(crate) mod profile_status;
pub(crate) mod pulse;
pub(crate) mod resolved_site;
pub(crate) mod resolved_sites;
pub(crate) mod rollouts;
pub(crate) mod site_details;
pub(crate) mod site_status;
pub(crate) mod sites;
pub(crate) mod statuses;
