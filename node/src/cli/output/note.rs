//! Messages to the user, on standard error.

use std::borrow::Cow;
use std::io::{self, Write as _};

/// Prints a message for the user on standard error.
pub(in crate::cli) fn note(text: &str) {
    // If standard error is closed, there is nowhere to report the failure.
    let _ = writeln!(io::stderr().lock(), "{}", harmless(text));
}

/// Replaces terminal control characters, except newlines and tabs, with U+FFFD.
pub(super) fn harmless(text: &str) -> Cow<'_, str> {
    let steers = |c: char| steers(c) && !matches!(c, '\n' | '\t');
    if text.contains(steers) {
        let text = text.replace("\r\n", "\n");
        Cow::Owned(text.chars().map(|c| if steers(c) { char::REPLACEMENT_CHARACTER } else { c }).collect())
    } else {
        Cow::Borrowed(text)
    }
}

/// Returns whether a character can manipulate a terminal: a control character or a bidirectional override.
pub(in crate::cli) fn steers(c: char) -> bool {
    c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}
