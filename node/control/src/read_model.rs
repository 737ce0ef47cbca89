//! Sites, and their desired and active configurations.

pub mod damage;
pub mod masks;
pub mod presence;
pub mod profile_status;
pub mod resolved_site;
pub mod resolved_sites;
pub mod site_status;
pub mod sites;
pub mod statuses;
