//! Computed views of the fleet: resolved sites, their presence, and the statuses of sites, profiles and rollouts.

pub(crate) mod caches;
pub mod damage;
pub mod masks;
pub mod presence;
mod profile_counters;
mod profile_selectors;
pub mod profile_status;
pub mod recent_sites;
pub(crate) mod release_status;
pub mod resolved_site;
pub mod resolved_sites;
pub(crate) mod selected_sites;
pub mod site_status;
pub mod sites;
mod sites_update;
pub mod statuses;
