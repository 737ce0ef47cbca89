//! Command-line options shared by all measurements.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use clap::Args;
use driftless_core::store::{DiskOptions, StoreEngine};

/// Command-line options shared by all measurements.
#[derive(Debug, Clone, Args)]
pub(crate) struct BenchOptions {
    /// Use small sizes for a smoke test of a minute or two; the results are not meaningful
    #[arg(long, global = true)]
    pub(crate) quick: bool,
    /// Write results (JSON) and plots (SVG) to this directory, for `report`
    #[arg(long, global = true, value_name = "DIR")]
    pub(crate) out: Option<PathBuf>,
    /// Directory for stores [default: the system's temporary directory]
    #[arg(long, global = true, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Directory for the stores of in-process edges, such as /dev/shm [default: same as --dir]
    ///
    /// Fifty edges on one disk slow each other down, unlike the edges of a real fleet.
    #[arg(long, global = true, value_name = "DIR")]
    edge_dir: Option<PathBuf>,
    /// Storage engine, sled or redb, for embedded, flash, reopen, soak and the edges of memory and rollouts [default:
    /// sled]
    #[arg(long, global = true, value_name = "ENGINE")]
    pub(crate) store: Option<StoreEngine>,
    /// The driftless binary to measure, such as target/dist/driftless [default: the one next to this program]
    #[arg(long, global = true, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Number of edges
    #[arg(long, global = true)]
    pub(crate) edges: Option<usize>,
    /// Number of rounds for timed measurements; the median is reported
    #[arg(long, global = true)]
    pub(crate) repeat: Option<usize>,
}

impl BenchOptions {
    /// Returns `quick` if `--quick` was given, otherwise `full`.
    pub(crate) fn size<T>(&self, quick: T, full: T) -> T {
        if self.quick { quick } else { full }
    }

    /// Returns the report section name for `command`, with the storage engine appended unless it is the default.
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

    /// Returns the path of the `driftless` binary to measure. By default it is next to this program, where
    /// `cargo build` puts both.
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

    /// Creates a temporary directory for stores, removed on drop.
    pub(crate) fn scratch(&self) -> anyhow::Result<tempfile::TempDir> {
        scratch_in(&self.root())
    }

    /// Creates a temporary directory for the stores of edges, removed on drop.
    pub(crate) fn edge_scratch(&self) -> anyhow::Result<tempfile::TempDir> {
        scratch_in(&self.edge_dir.clone().unwrap_or_else(|| self.root()))
    }

    /// Returns the command line that reproduces the section `name` with these options, omitting `--out`.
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
