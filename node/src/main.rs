//! The `driftless` binary: the hub and edge daemons, and the command-line client.

/// jemalloc, because it returns the memory used to open and fill a store to the system, which the system allocator does
/// not.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    driftless::cli::main()
}
