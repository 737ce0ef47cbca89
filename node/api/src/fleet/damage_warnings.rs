//! Reports damaged documents in `Warning` headers, which kubectl and the CLI print.

use axum::response::{IntoResponse, Response};
use driftless_core::name::Kind;

use super::statuses::can_move;
use crate::write::warnings;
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
            kind.is_none_or(|kind| kind == document.kind() || can_move(document.kind(), kind))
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
        warnings::with(response.into_response(), &named.chain(more).collect::<Vec<_>>())
    }
}
