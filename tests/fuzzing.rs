//! Fuzz targets for all code that parses untrusted bytes. Each target is a function of a byte slice.
//!
//! A target must not panic on any input. If the input decodes, the target also checks that the value round-trips.
//! `cargo fuzz` runs the targets with coverage guidance (see `fuzz/`). An ordinary test runs them on seeded mutations
//! of the committed corpus, and so works everywhere.
//!
//! Random bytes never pass a frame's checksum or an event's signature, so the engine target adds valid checksums to its
//! frames, and the merging target signs the events that it builds.

mod bundle;
mod decoders;
mod engine;
mod merging;
mod mutation;
pub mod seeds;

use std::path::{Path, PathBuf};

use driftless_sync::sim::random::Random;

/// A fuzz target's name and function.
pub type FuzzTarget = (&'static str, fn(&[u8]));

/// All targets. Each has a folder of seeds in `fuzz/corpus` and a file in `fuzz/fuzz_targets`.
pub const TARGETS: &[FuzzTarget] = &[
    ("record", decoders::record),
    ("event", decoders::event),
    ("checkpoint", decoders::checkpoint),
    ("vector", decoders::vector),
    ("name", decoders::name),
    ("certificate", decoders::certificate),
    ("join", decoders::join),
    ("manifest", decoders::manifest),
    ("bundle", bundle::bundle),
    ("merging", merging::merging),
    ("engine", engine::engine),
];

/// Returns the target with this name. Panics if there is none, which means that a file in `fuzz/` is misnamed.
pub fn target(name: &str) -> fn(&[u8]) {
    TARGETS.iter().find(|(known, _)| *known == name).map(|(_, run)| *run).expect("a target of this name")
}

/// Returns the directory with a target's seeds.
pub fn corpus(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus").join(name)
}

/// Returns a target's committed seeds, sorted by file name.
pub fn committed(name: &str) -> std::io::Result<Vec<Vec<u8>>> {
    let mut files: Vec<PathBuf> =
        std::fs::read_dir(corpus(name))?.map(|entry| Ok(entry?.path())).collect::<std::io::Result<_>>()?;
    files.sort();
    files.iter().map(std::fs::read).collect()
}

/// Runs a target on the `count` mutated inputs numbered from `first`. A panic reports the number that reproduces the
/// input.
pub fn run(target: fn(&[u8]), seeds: &[Vec<u8>], first: u64, count: u64) {
    for number in first..first + count {
        let input = input(seeds, number);
        let outcome = std::panic::catch_unwind(|| target(&input));
        assert!(outcome.is_ok(), "input {number} of the mutations: {}", hex(&input));
    }
}

/// Returns the deterministic mutated input with this number.
pub fn input(seeds: &[Vec<u8>], number: u64) -> Vec<u8> {
    mutation::mutated(seeds, &mut Random::new(number))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
