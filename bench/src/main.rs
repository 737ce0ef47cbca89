//! Benchmarks for Driftless. `docs/reference/performance.md` has the results, and `bench/README.md` the methods.
//!
//! A run that measures time also measures its baseline, on the same disk.

#![allow(clippy::disallowed_methods, reason = "measuring means reading clocks")]

mod command;
mod measurements;
mod options;
mod report;
mod rig;
mod virtual_fleet;

use clap::Parser as _;

/// The daemons' allocator, because some measurements run hubs and edges in this process.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> anyhow::Result<()> {
    command::BenchCli::parse().run()
}
