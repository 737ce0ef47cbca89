//! Reports tests that cannot run on a machine, so that CI sees them.

use std::fs::OpenOptions;
use std::io::Write as _;

/// Reports that the calling test is skipped because the machine lacks `need`.
///
/// `need` is the name of a program, or one of `data`, `fuse-loop`, `mount`, `netns`, `ptrace`, `root` and
/// `sync-attribute`.
///
/// The function prints the report. It also appends need, test and reason, separated by tabs, to the file that
/// `DRIFTLESS_SKIPPED` names. CI reads this file, and fails if the machine has what the test needed.
pub fn skipped(need: &str, why: &str) {
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a test");
    eprintln!("skipped: {test} needs {need}: {why}");
    if let Some(file) = std::env::var_os("DRIFTLESS_SKIPPED") {
        let line = format!("{need}\t{test}\t{}\n", why.replace(['\n', '\t'], " "));
        let written = OpenOptions::new().create(true).append(true).open(&file);
        written
            .and_then(|mut file| file.write_all(line.as_bytes()))
            .expect("the list of skipped tests is written");
    }
}
