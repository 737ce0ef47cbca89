//! `ContentQuota` resources, which limit the bytes of content that each namespace may store on a hub.

use driftless_content::blobs::Quotas;
use driftless_core::name::Kind;
use driftless_core::replica::{LabelSelector, Replica};
use driftless_core::store::StoreError;
use driftless_format::size::parse_size;
use driftless_model::resources::content_quota::ContentQuotaSpec;
use serde_json::{Value, json};

/// The name of a namespace's only `ContentQuota`.
pub const NAME: &str = "default";

/// Builds a `ContentQuota` resource with a limit such as `20GB`.
pub fn resource(size: &str) -> Value {
    json!({
        "apiVersion": "driftless.dev/v1",
        "kind": Kind::ContentQuota.name(),
        "metadata": {"name": NAME},
        "spec": ContentQuotaSpec { limit: size.to_owned(), ..Default::default() },
    })
}

/// Parses the limit of a `ContentQuota` resource, in bytes.
pub fn limit(resource: &Value) -> Result<u64, String> {
    let text = ContentQuotaSpec::of(resource).limit;
    parse_size(&text).ok_or_else(|| format!("{text:?} is not a size such as 500MB or 20GiB"))
}

/// Returns every namespace that contains a live resource, with its assigned quota, if any.
///
/// A damaged or invalid quota is reported to `on_invalid` with its namespace and the reason, and the default applies.
pub fn read(replica: &Replica, on_invalid: impl Fn(&str, &str)) -> Result<Quotas, StoreError> {
    let mut quotas = Quotas::new();
    for kind in Kind::ALL.into_iter().filter(|kind| !kind.is_fleet_wide()) {
        let mut namespace = String::new();
        // Seeking past the greatest name skips the rest of a namespace.
        while let Some(next) = replica.names_after(kind, &namespace, "\u{10ffff}", 1).pop() {
            next.namespace().clone_into(&mut namespace);
            quotas.insert(namespace.clone(), None);
        }
    }
    for document in replica.names(Kind::ContentQuota, None, &LabelSelector::new()) {
        let bytes = match replica.get(&document) {
            Ok(Some(quota)) => limit(&quota.resource),
            Ok(None) => continue,
            Err(error @ StoreError::Damaged { .. }) => Err(error.to_string()),
            Err(error) => return Err(error),
        };
        let bytes = bytes.inspect_err(|why| on_invalid(document.namespace(), why));
        quotas.insert(document.namespace().to_owned(), bytes.ok());
    }
    Ok(quotas)
}
