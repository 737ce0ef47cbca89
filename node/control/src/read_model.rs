//! Computed views of the fleet: resolved sites, their presence, and the statuses of sites, profiles and rollouts.

pub mod damage;
pub mod masks;
pub mod presence;
pub mod profile_status;
mod release_status;
pub mod resolved_site;
pub mod resolved_sites;
pub mod site_status;
pub mod sites;
pub mod statuses;
