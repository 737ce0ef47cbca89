//! The `driftless` binary as built for the tests. Like the released one, it only calls the library's main function.

fn main() -> std::process::ExitCode {
    driftless::cli::main()
}
