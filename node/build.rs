//! Embeds the Git commit, which `driftless version` shows.

use std::path::Path;
use std::process::Command;

/// Environment variable with the commit: an input for builds outside a Git checkout, and the output for the crate.
const VARIABLE: &str = "DRIFTLESS_COMMIT";

fn main() {
    println!("cargo::rerun-if-env-changed={VARIABLE}");
    // The reflog of HEAD grows with each commit and checkout. Cargo would always rebuild for a missing file.
    let watched =
        ["HEAD", "logs/HEAD"].into_iter().filter_map(|file| git(&["rev-parse", "--git-path", file]));
    for path in watched.filter(|path| Path::new(path).exists()) {
        println!("cargo::rerun-if-changed={path}");
    }
    let commit = std::env::var(VARIABLE).ok().or_else(|| git(&["rev-parse", "HEAD"]));
    println!("cargo::rustc-env={VARIABLE}={}", commit.unwrap_or_default());
}

/// Runs Git in the workspace's own checkout. An unpacked archive may lie inside an unrelated repository.
fn git(arguments: &[&str]) -> Option<String> {
    Path::new("../.git").exists().then_some(())?;
    let output =
        Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
