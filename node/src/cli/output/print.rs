//! Writes command results to standard output.
//!
//! A node's response may contain text written by any user at a site, so this module sanitises it to prevent terminal
//! escape injection.

use std::io::{self, IsTerminal as _, Write as _};

use super::Output;
use super::note::harmless;
use crate::cli::failure::Failure;

/// Prints human-readable output with control characters replaced. If the reader closes the pipe, as `head` does, the
/// command ends quietly.
pub(in crate::cli) fn out(text: &str) -> Result<(), Failure> {
    bytes(harmless(text).as_bytes())
}

/// Prints machine-readable output unchanged, unless standard output is a terminal, in which case it is sanitised.
pub(in crate::cli) fn exact(text: &str) -> Result<(), Failure> {
    if io::stdout().is_terminal() { out(text) } else { bytes(text.as_bytes()) }
}

/// Prints rendered output, treating it as machine-readable or human-readable according to the `-o` format.
pub(in crate::cli) fn out_as(output: &Output, text: &str) -> Result<(), Failure> {
    match output {
        Output::Json | Output::Yaml | Output::JsonPath(_) => exact(text),
        Output::Table | Output::Wide | Output::Name | Output::CustomColumns(_) => out(text),
    }
}

/// Prints bytes unchanged.
pub(in crate::cli) fn bytes(bytes: &[u8]) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    let written = stdout.write_all(bytes).and_then(|()| stdout.flush());
    written.map_err(|source| match source.kind() {
        io::ErrorKind::BrokenPipe => Failure::ReaderGone,
        _ => Failure::io("write to", "standard output", source),
    })
}

#[cfg(test)]
mod tests {
    use std::borrow::Cow;

    use super::*;

    #[test]
    fn text_is_shown_and_steers_nothing() {
        for plain in ["store-17   ok\n\tnext", "Zürich, 東京, تونس", ""] {
            assert!(matches!(harmless(plain), Cow::Borrowed(shown) if shown == plain));
        }
        assert_eq!(
            harmless("a\u{1b}]0;title\u{7}b\u{9b}2Jc\r\nd\re"),
            "a\u{fffd}]0;title\u{fffd}b\u{fffd}2Jc\nd\u{fffd}e"
        );
        assert_eq!(harmless("\u{202e}yleno"), "\u{fffd}yleno");
    }
}
