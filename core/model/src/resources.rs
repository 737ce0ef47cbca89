//! The spec and status of each kind.

pub mod drift_report;
pub mod event;
pub mod internal_profile;
pub mod machine;
pub mod site;
pub mod site_status;
pub mod table;
pub mod view;
pub mod watch_event;
