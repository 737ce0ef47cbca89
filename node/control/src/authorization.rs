//! Checks that a caller may read a document, a site or a namespace.

use crate::Control;
use crate::error::{ResourceName, StatusError, named};
use driftless_core::name::Document;
use driftless_identity::caller::Caller;

/// Fails with 403 unless the caller may read `document`.
pub fn check_reading(control: &Control, caller: &Caller, document: &Document) -> Result<(), StatusError> {
    caller
        .may_read_document(control.local(), document)
        .map_err(|why| StatusError::forbidden(named(document), &why))
}

/// Fails with 403 unless the caller may read the site's desired configuration.
pub fn check_reading_site(control: &Control, caller: &Caller, site: &Document) -> Result<(), StatusError> {
    check_reading(control, caller, site)?;
    caller.may_see(control.local(), &site.scope()).map_err(|why| StatusError::forbidden(named(site), &why))
}

/// Fails with 403 unless the caller may read in `namespace`, or in all namespaces for `None`.
pub fn check_reading_in(caller: &Caller, namespace: Option<&str>) -> Result<(), StatusError> {
    let named = ResourceName { plural: "namespaces", kind: "Namespace", name: namespace.unwrap_or_default() };
    caller.may_list(namespace).map_err(|why| StatusError::forbidden(named, &why))
}
