//! Gives the demo and all tests the same features of dependencies, so that they share one build.
//!
//! Cargo unifies features only across the packages that a command selects, and compiles a dependency again for each
//! combination. This crate has no code. As a default member it takes part in `cargo run`, and as a dev-dependency in
//! `cargo test -p CRATE`. It has no effect on `cargo install`, on packages, or on programs that use the libraries.
