//! Fleet state that a node derives from its replica.

pub mod catch_up;
pub mod clock;
pub mod deletion;
pub mod desired;
pub mod drift;
pub mod follower;
pub mod held;
pub mod hub_answers;
pub mod hubs;
pub mod inputs;
pub mod override_expiry;
pub mod own_revocation;
pub mod rollout;
pub mod site_reports;
pub mod window;
