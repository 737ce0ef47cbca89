//! Enrolment: nodes join, renew their certificates, or change their key.

pub(crate) mod admission;
pub(crate) mod exchange;
pub(crate) mod former_keys;
pub(crate) mod renewal;
pub(crate) mod second_machine;
pub(crate) mod time;
