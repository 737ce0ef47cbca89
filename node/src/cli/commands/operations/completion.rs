//! `completion` prints the completion script for a shell, or writes the man pages.

pub(in crate::cli) mod live;
mod man;

use std::path::PathBuf;

use clap::Args;
use clap::builder::ArgPredicate;
use clap_complete::Shell;

use crate::cli::failure::CliError;
use crate::cli::output::print;

/// Print a shell completion script, or write man pages
///
/// Bash, zsh and fish also complete kinds and resource names, which they request from the node that the command would
/// use.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless completion bash > /etc/bash_completion.d/driftless
  driftless completion zsh > ~/.zfunc/_driftless
  driftless completion --man /usr/local/share/man/man1")]
pub struct Completion {
    /// The shell
    #[arg(required = false, required_unless_present = "man")]
    #[arg(default_value_if("man", ArgPredicate::IsPresent, "bash"))]
    pub shell: Shell,
    /// Write a man page for each command into this directory
    #[arg(long, value_name = "DIR", conflicts_with = "shell")]
    pub man: Option<PathBuf>,
}

impl Completion {
    pub(in crate::cli) fn run(self, mut command: clap::Command) -> Result<(), CliError> {
        if let Some(dir) = &self.man {
            return man::write(command, dir);
        }
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut command, "driftless", &mut script);
        print::exact(&with_names(self.shell, &String::from_utf8_lossy(&script)))
    }
}

/// Extends clap's script, which completes only commands and options, to request resource names first.
fn with_names(shell: Shell, script: &str) -> String {
    let before =
        |function| script.replacen("_driftless() {", &format!("{function}\n_driftless_syntax() {{"), 1);
    match shell {
        Shell::Bash => before(include_str!("completion/names.bash")),
        Shell::Zsh => before(include_str!("completion/names.zsh")),
        Shell::Fish => format!("{script}{}", include_str!("completion/names.fish")),
        _ => script.to_owned(),
    }
}
