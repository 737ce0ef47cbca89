//! The content quotas of namespaces, as the replica stores them.
//!
//! A quota is an annotation of a draft profile, which older nodes replicate and which applies to no site. The profile
//! has the namespace's name but lives in [`NAMESPACE`], where a tenant's own roles do not let it write.

use driftless_content::blobs::Quotas;
use driftless_core::name::Kind;
use driftless_core::replica::{LabelSelector, Replica};
use driftless_core::store::StoreError;
use driftless_format::size::parse_size;
use serde_json::{Value, json};

/// The namespace of the profiles that hold quotas.
pub const NAMESPACE: &str = "driftless-quotas";
/// Their annotation: a size such as `20GB`.
pub const QUOTA: &str = "driftless.dev/content-quota";

/// Returns the profile that assigns a quota to a namespace.
pub fn profile(namespace: &str, size: &str) -> Value {
    json!({
        "apiVersion": "driftless.dev/v1",
        "kind": "Profile",
        "metadata": {"name": namespace, "annotations": {QUOTA: size}},
        "spec": {"lifecycle": "Draft", "priority": 0, "selector": {"matchAll": true}},
    })
}

/// Parses a quota into bytes.
pub fn parse(text: &str) -> Result<u64, String> {
    parse_size(text).ok_or_else(|| format!("{text:?} is not a size such as 500MB or 20GiB"))
}

/// Returns each namespace that has a resource or an assigned quota. It visits each scope of the replica.
///
/// An older hub accepts any text as a quota. `on_invalid` gets the namespace and the reason, and the default applies.
pub fn read(replica: &Replica, on_invalid: impl Fn(&str, &str)) -> Result<Quotas, StoreError> {
    let mut quotas = Quotas::new();
    for scope in replica.scopes() {
        let new = scope.namespace().filter(|name| *name != NAMESPACE && !quotas.contains_key(*name));
        quotas.extend(new.filter(|_| replica.documents_in(scope) > 0).map(|name| (name.to_owned(), None)));
    }
    for document in replica.names(Kind::Profile, Some(NAMESPACE), &LabelSelector::new()) {
        let namespace = document.name();
        let profile = match replica.get(&document) {
            Err(error @ StoreError::Damaged { .. }) => {
                on_invalid(namespace, &error.to_string());
                None
            }
            profile => profile?,
        };
        let Some(profile) = profile else { continue };
        let Some(text) = profile.resource["metadata"]["annotations"][QUOTA].as_str() else { continue };
        match parse(text) {
            Ok(bytes) => drop(quotas.insert(namespace.to_owned(), Some(bytes))),
            Err(why) => on_invalid(namespace, &why),
        }
    }
    Ok(quotas)
}
