//! Options that all measurements share.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use clap::Args;
use driftless_core::store::{DiskOptions, StoreEngine};

/// Options that all measurements share.
#[derive(Debug, Clone, Args)]
pub(crate) struct Options {
    /// Use small sizes, to test that everything runs in a minute or two; the figures mean little.
    #[arg(long, global = true)]
    pub(crate) quick: bool,
    /// Write figures with their environment (JSON) and plots (SVG) into this directory, for `report`.
    #[arg(long, global = true, value_name = "DIR")]
    pub(crate) out: Option<PathBuf>,
    /// The directory for stores; the system's temporary directory unless given.
    #[arg(long, global = true, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// The directory for the stores of edges in this process, such as /dev/shm; beside the others unless given.
    ///
    /// Fifty edges on one disk delay each other, which those of a fleet do not.
    #[arg(long, global = true, value_name = "DIR")]
    edge_dir: Option<PathBuf>,
    /// The engine for the stores of embedded, flash, reopen, soak and the edges of memory and rollouts: sled or redb; sled unless given.
    #[arg(long, global = true, value_name = "ENGINE")]
    pub(crate) store: Option<StoreEngine>,
    /// The driftless binary whose memory is measured, such as target/dist/driftless; the one beside this program
    /// unless given.
    #[arg(long, global = true, value_name = "FILE")]
    program: Option<PathBuf>,
    /// The number of edges.
    #[arg(long, global = true)]
    pub(crate) edges: Option<usize>,
    /// The number of rounds for timed measurements; medians are reported.
    #[arg(long, global = true)]
    pub(crate) repeat: Option<usize>,
}

impl Options {
    /// Returns `quick` in a smoke run, else `full`.
    pub(crate) fn size<T>(&self, quick: T, full: T) -> T {
        if self.quick { quick } else { full }
    }

    /// Returns the name of a section about stores: the command, and the engine unless it is the default.
    pub(crate) fn section(&self, command: &str) -> String {
        match self.store {
            Some(engine) if engine != StoreEngine::default() => format!("{command}-{engine}"),
            _ => command.to_owned(),
        }
    }

    /// Returns the options for a store on disk.
    pub(crate) fn disk(&self) -> DiskOptions {
        DiskOptions { engine: self.store, ..DiskOptions::default() }
    }

    /// Returns the directory for results, if one is given.
    pub(crate) fn out_dir(&self) -> Option<&Path> {
        self.out.as_deref()
    }

    /// Returns the driftless binary to measure. The default is the one beside this program, where `cargo build` puts
    /// both.
    pub(crate) fn program(&self) -> anyhow::Result<PathBuf> {
        let beside = std::env::current_exe()?.with_file_name("driftless");
        let program = self.program.clone().unwrap_or(beside);
        ensure!(
            program.exists(),
            "{} is missing: build it with `cargo build -p driftless` in the same profile",
            program.display()
        );
        Ok(program)
    }

    /// Returns the number of rounds.
    pub(crate) fn rounds(&self) -> usize {
        self.repeat.unwrap_or(self.size(1, 5)).max(1)
    }

    /// Makes a directory for stores. Dropping it removes the directory.
    pub(crate) fn scratch(&self) -> anyhow::Result<tempfile::TempDir> {
        scratch_in(&self.root())
    }

    /// Makes a directory for the stores of edges.
    pub(crate) fn edge_scratch(&self) -> anyhow::Result<tempfile::TempDir> {
        scratch_in(&self.edge_dir.clone().unwrap_or_else(|| self.root()))
    }

    /// Returns the command that repeats a section with these options, without the directory for results.
    pub(crate) fn command(&self, name: &str) -> String {
        let options = Self { out: None, ..self.clone() };
        ["driftless-bench", name]
            .into_iter()
            .map(str::to_owned)
            .chain(options.arguments())
            .collect::<Vec<_>>()
            .join(" ")
    }

    /// Returns these options as arguments for another process.
    pub(crate) fn arguments(&self) -> Vec<String> {
        let number = |value: Option<usize>| value.map(|value| value.to_string());
        let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let options = [
            ("--out", path(&self.out)),
            ("--dir", path(&self.dir)),
            ("--edge-dir", path(&self.edge_dir)),
            ("--store", self.store.map(|engine| engine.to_string())),
            ("--program", path(&self.program)),
            ("--edges", number(self.edges)),
            ("--repeat", number(self.repeat)),
        ];
        let given = options.into_iter().filter_map(|(option, value)| Some([option.to_owned(), value?]));
        self.quick.then(|| "--quick".to_owned()).into_iter().chain(given.flatten()).collect()
    }

    pub(crate) fn root(&self) -> PathBuf {
        self.dir.clone().unwrap_or_else(std::env::temp_dir)
    }
}

fn scratch_in(dir: &Path) -> anyhow::Result<tempfile::TempDir> {
    let made = tempfile::Builder::new().prefix("driftless-bench-").tempdir_in(dir);
    made.with_context(|| format!("making a directory in {}", dir.display()))
}
