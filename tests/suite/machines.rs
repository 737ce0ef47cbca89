//! Failures of the machines and disks under nodes, and the system cost of a write.

mod clocks;
mod costs;
mod crash;
mod full_disk;
mod missing_resources;
mod old_disks;
mod power_loss;
mod snapshots;
mod space;
mod tampering;
