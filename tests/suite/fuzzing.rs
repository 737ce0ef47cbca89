//! Runs every target of [`driftless_tests::fuzzing`] with mutations of its corpus.
//!
//! `DRIFTLESS_FUZZ_INPUTS` sets the number of inputs for each target, and `DRIFTLESS_FUZZ_FIRST` the number of the
//! first.

use std::time::Instant;

use driftless_core::testing::cases;
use driftless_tests::fuzzing::{TARGETS, committed, corpus, run, seeds};

/// Number of inputs per target in the second test tier.
const INPUTS: u32 = 20_000;
/// Default number of inputs for the slower targets that create a replica for each input.
const INPUTS_OF_REPLICAS: u32 = 2_000;

#[test]
fn no_input_panics_a_decoder_or_the_engine() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first = number("DRIFTLESS_FUZZ_FIRST").unwrap_or(0);
    let only = std::env::var("DRIFTLESS_FUZZ_TARGET").ok();
    let is_there = |only: &String| TARGETS.iter().any(|(name, _)| name == only);
    assert!(only.as_ref().is_none_or(is_there), "there is no target {only:?}");
    for (name, target) in TARGETS.iter().filter(|(name, _)| only.as_deref().is_none_or(|only| only == *name))
    {
        let is_costly = matches!(*name, "bundle" | "engine" | "merging");
        let usual = if is_costly { INPUTS_OF_REPLICAS } else { INPUTS };
        let count = number("DRIFTLESS_FUZZ_INPUTS").unwrap_or(cases(usual).into());
        let seeds = seeds_of(name);
        seeds.iter().for_each(|seed| target(seed));
        let began = now();
        run(*target, &seeds, first, count);
        eprintln!(
            "{name}: {count} inputs of {} seeds in {:.1} s",
            seeds.len(),
            began.elapsed().as_secs_f64()
        );
    }
}

#[test]
fn every_target_has_its_file_and_its_seeds() {
    for (name, _) in TARGETS {
        let file = corpus("").with_file_name("fuzz_targets").join(format!("{name}.rs"));
        let text =
            std::fs::read_to_string(&file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
        assert!(text.contains(&format!("target(\"{name}\")")), "{name}");
        let seeds = seeds_of(name);
        assert!(!seeds.is_empty(), "{name}");
        // After a format change, the decoders would reject stale seeds immediately, and fuzzing would cover little.
        let made = if *name == "certificate" { seeds.clone() } else { seeds::of(name) };
        assert!(made == seeds, "the corpus of {name} is not what is written today: see write_the_corpus");
    }
}

/// Writes the corpus: `cargo test -p driftless-tests --test suite write_the_corpus -- --ignored`.
#[test]
#[ignore = "writes files; run it after a change of a format"]
fn write_the_corpus() {
    for (name, _) in TARGETS.iter().filter(|(name, _)| *name != "certificate") {
        let dir = corpus(name);
        std::fs::create_dir_all(&dir).unwrap();
        for (number, seed) in seeds::of(name).iter().enumerate() {
            std::fs::write(dir.join(format!("seed-{number:02}")), seed).unwrap();
        }
    }
}

/// Returns the committed seeds, or fresh ones for certificates, which expire.
fn seeds_of(name: &str) -> Vec<Vec<u8>> {
    match name {
        "certificate" => seeds::certificates(),
        _ => committed(name).unwrap_or_else(|error| panic!("{}: {error}", corpus(name).display())),
    }
}

#[expect(clippy::disallowed_methods, reason = "says how fast it was, and decides nothing")]
fn now() -> Instant {
    Instant::now()
}
