//! Parses document names from requests, and reads documents in small batches on the writer thread.

use driftless_core::name::{Document, Kind};
use driftless_core::replica::View;
use driftless_identity::caller::Caller;

use crate::Control;
use crate::authorization::check_reading;
use crate::error::StatusError;
use driftless_model::kinds::ServedKind;

/// Maximum number of documents per read request to the writer thread.
pub const DOCUMENTS_PER_READ: usize = 256;

/// Reads documents in batches of [`DOCUMENTS_PER_READ`], omitting those that do not exist.
pub async fn views(control: &Control, documents: Vec<Document>) -> Result<Vec<View>, StatusError> {
    let mut views = Vec::with_capacity(documents.len());
    for documents in documents.chunks(DOCUMENTS_PER_READ) {
        let documents = documents.to_vec();
        let read = control.read(move |held| {
            documents.iter().map(|document| held.get(document)).collect::<Result<Vec<_>, _>>()
        });
        views.extend(read.await?.map_err(StatusError::internal)?.into_iter().flatten());
    }
    Ok(views)
}

/// Parses the name of a kind, or its plural.
pub fn kind_of(text: &str) -> Result<Kind, StatusError> {
    match (text.parse::<Kind>(), ServedKind::by_plural(text)) {
        (Ok(kind), _) => Ok(kind),
        (Err(_), Some(served)) => Ok(served.kind),
        (Err(error), None) => Err(StatusError::bad_request(error.to_string())),
    }
}

/// Builds a document name from request parameters. Namespaced kinds default to the node's own namespace.
pub fn document(
    control: &Control,
    kind: &str,
    namespace: Option<&str>,
    name: &str,
) -> Result<Document, StatusError> {
    let kind = kind_of(kind)?;
    let namespace = match (kind.is_fleet_wide(), namespace) {
        (true, _) => "",
        (false, None | Some("")) => &control.local().namespace,
        (false, Some(namespace)) => namespace,
    };
    Document::new(kind, namespace, name).map_err(|error| StatusError::bad_request(error.to_string()))
}

/// Parses the name of a document, and checks that the caller may read it.
pub fn readable(
    control: &Control,
    caller: &Caller,
    kind: &str,
    namespace: Option<&str>,
    name: &str,
) -> Result<Document, StatusError> {
    let document = document(control, kind, namespace, name)?;
    check_reading(control, caller, &document)?;
    Ok(document)
}
