//! Benchmarks of Driftless. `docs/BENCHMARKS.md` has the commands, the figures and their explanation.
//!
//! Every figure comes from observations of a run. The code contains none. A run that measures time also measures the
//! reference for comparison, on one disk.

#![allow(clippy::disallowed_methods, reason = "measuring means reading clocks")]

mod command;
mod measurements;
mod options;
mod report;
mod rig;
mod virtual_fleet;

use clap::Parser as _;

/// The allocator of the daemons, because some measurements run hubs and edges in this program.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> anyhow::Result<()> {
    command::Command::parse().run()
}
