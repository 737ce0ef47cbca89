//! Writes command results to standard output.
//!
//! A node's response may contain text written by any user at a site, so this module sanitises it to prevent terminal
//! escape injection.

use std::io::{self, IsTerminal as _, Write as _};

use super::OutputFormat;
use super::note::sanitise;
use crate::cli::failure::CliError;

/// Prints human-readable output with control characters replaced. If the reader closes the pipe, as `head` does, the
/// command ends quietly.
pub(in crate::cli) fn out(text: &str) -> Result<(), CliError> {
    bytes(sanitise(text).as_bytes())
}

/// Prints machine-readable output unchanged, unless standard output is a terminal, in which case it is sanitised.
pub(in crate::cli) fn exact(text: &str) -> Result<(), CliError> {
    if io::stdout().is_terminal() { out(text) } else { bytes(text.as_bytes()) }
}

/// Prints rendered output, treating it as machine-readable or human-readable according to the `-o` format.
pub(in crate::cli) fn out_as(output: &OutputFormat, text: &str) -> Result<(), CliError> {
    match output {
        OutputFormat::Json | OutputFormat::Yaml | OutputFormat::JsonPath(_) => exact(text),
        OutputFormat::Table | OutputFormat::Wide | OutputFormat::Name | OutputFormat::CustomColumns(_) => {
            out(text)
        }
    }
}

/// Prints bytes unchanged.
pub(in crate::cli) fn bytes(bytes: &[u8]) -> Result<(), CliError> {
    let mut stdout = io::stdout().lock();
    let written = stdout.write_all(bytes).and_then(|()| stdout.flush());
    written.map_err(|source| match source.kind() {
        io::ErrorKind::BrokenPipe => CliError::BrokenPipe,
        _ => CliError::io("write to", "standard output", source),
    })
}

#[cfg(test)]
mod tests {
    use std::borrow::Cow;

    use super::*;

    #[test]
    fn sanitise_keeps_text_and_replaces_control_characters() {
        for plain in ["store-17   ok\n\tnext", "Zürich, 東京, تونس", ""] {
            assert!(matches!(sanitise(plain), Cow::Borrowed(shown) if shown == plain));
        }
        assert_eq!(
            sanitise("a\u{1b}]0;title\u{7}b\u{9b}2Jc\r\nd\re"),
            "a\u{fffd}]0;title\u{fffd}b\u{fffd}2Jc\nd\u{fffd}e"
        );
        assert_eq!(sanitise("\u{202e}yleno"), "\u{fffd}yleno");
    }
}
