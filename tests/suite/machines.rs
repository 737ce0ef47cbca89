//! The machines and disks below nodes: their failures, and what a write asks of them.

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
