//! `Warning` response headers, which kubectl and the command line print.

use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use driftless_control::read_model::statuses::affects_status;
use driftless_core::name::Kind;

use crate::{Api, Caller};

/// Maximum number of documents that one response names. Proxies limit the size of headers.
const NAMED_MAX: usize = 10;

impl Api {
    /// Adds a warning for each damaged document that the caller may read and that the response may omit or depend on.
    ///
    /// `namespace` and `kind` say what the response covers; `None` means all.
    pub(crate) fn warn_of_damage(
        &self,
        caller: &Caller,
        namespace: Option<&str>,
        kind: Option<Kind>,
        response: impl IntoResponse,
    ) -> Response {
        let mut damaged = self.damaged().all();
        damaged.retain(|document| {
            kind.is_none_or(|kind| kind == document.kind() || affects_status(document.kind(), kind))
                && namespace.is_none_or(|namespace| namespace == document.namespace())
                && caller.may_read_document(self.local(), document).is_ok()
        });
        let named = damaged.iter().take(NAMED_MAX).map(|document| {
            format!(
                "{document} is damaged in the store of {}: it is left out or shown as last read, and sites that may \
                 depend on it are not resolved",
                self.local().node
            )
        });
        let more = (damaged.len() > NAMED_MAX).then(|| {
            format!("{} more documents are damaged; the node's log names them", damaged.len() - NAMED_MAX)
        });
        with(response.into_response(), &named.chain(more).collect::<Vec<_>>())
    }
}

/// Adds warnings to an answer.
pub(crate) fn with(mut answer: Response, warnings: &[String]) -> Response {
    for warning in warnings {
        answer.headers_mut().append(header::WARNING, quoted(warning));
    }
    answer
}

/// Quotes a warning for a header: RFC 7234, code 299, on one line.
fn quoted(warning: &str) -> HeaderValue {
    let mut text = String::with_capacity(warning.len().min(CHARS_MAX) + 16);
    text.push_str("299 - \"");
    for character in warning.chars().take(CHARS_MAX) {
        match character {
            '"' | '\\' => text.extend(['\\', character]),
            control if control.is_control() => text.push(' '),
            other => text.push(other),
        }
    }
    text.push('"');
    HeaderValue::from_bytes(text.as_bytes()).unwrap_or_else(|_| HeaderValue::from_static("299 - \"\""))
}

/// Maximum length of a warning, in characters.
const CHARS_MAX: usize = 1_000;

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn warning_header_is_one_quoted_line() {
        let said = quoted("say \"ö\"\nor \\ this");
        assert_eq!(said.as_bytes(), "299 - \"say \\\"ö\\\" or \\\\ this\"".as_bytes());
        assert!(quoted(&"x".repeat(9_000)).len() < 2 * CHARS_MAX);
    }
}
