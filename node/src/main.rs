//! The binary `driftless` runs the daemons and the command line that talks to them.

/// jemalloc returns memory to the system after a store was opened and filled. The system's own allocator keeps it.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    driftless::cli::main()
}
