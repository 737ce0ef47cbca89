//! Logging to standard error, as human-readable text or JSON lines.
//!
//! `RUST_LOG` sets the filter. The default level is `info` for daemons and `warn` for other commands.

use std::ffi::OsStr;
use std::io::IsTerminal as _;

use clap::ValueEnum;
use tracing_subscriber::EnvFilter;

/// The format of log lines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Human-readable text, one line per record
    #[default]
    Text,
    /// One JSON object per line
    Json,
}

/// Installs the process-wide log subscriber. Later calls have no effect.
pub fn init(format: LogFormat, is_daemon: bool) {
    let default_level = if is_daemon { "info" } else { "warn" };
    let (filter, warning) = match std::env::var(EnvFilter::DEFAULT_ENV) {
        Err(_) => (EnvFilter::new(default_level), None),
        Ok(text) => match EnvFilter::try_new(&text) {
            Ok(filter) => (filter, None),
            Err(error) => {
                (EnvFilter::new(default_level), Some(format!("RUST_LOG={text:?} is not understood: {error}")))
            }
        },
    };
    // A node must keep serving when its log cannot be written. By default the subscriber reports a failed write on
    // standard error, and panics if that fails too.
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .log_internal_errors(false);
    // Keep any subscriber that the embedding program or a test has already installed.
    let _ = match format {
        LogFormat::Text => {
            let no_color = std::env::var_os("NO_COLOR").unwrap_or_default();
            let term = std::env::var_os("TERM").unwrap_or_default();
            builder.with_ansi(has_colours(std::io::stderr().is_terminal(), &no_color, &term)).try_init()
        }
        LogFormat::Json => builder.json().flatten_event(true).with_current_span(false).try_init(),
    };
    if let Some(complaint) = warning {
        tracing::warn!("{complaint}; logging from {default_level} on");
    }
}

/// Returns whether to colour logs: only on a terminal other than `TERM=dumb`, and only if `NO_COLOR` (no-color.org) is
/// empty.
fn has_colours(is_terminal: bool, no_color: &OsStr, term: &OsStr) -> bool {
    is_terminal && no_color.is_empty() && term != "dumb"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colours_require_a_terminal_and_respect_no_color() {
        let has = |is_terminal, no_color: &str, term: &str| {
            has_colours(is_terminal, no_color.as_ref(), term.as_ref())
        };
        assert!(has(true, "", "xterm") && has(true, "", ""));
        assert!(!has(true, "1", "xterm") && !has(true, "", "dumb") && !has(false, "", "xterm"));
    }
}
