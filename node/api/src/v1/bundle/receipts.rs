//! Stores the receipts from imported bundles, so that the next bundle for their creator contains only events that it
//! lacks.
//!
//! Receipts are only an optimisation: if one is lost or too large to store, the next bundle contains everything.
//!
//! Record names are `receipt/<scope of the site>/<key>` and `receipt/hubs/<key>`.

use driftless_core::ids::Author;
use driftless_core::name::Scope;
use driftless_core::store::StoreError;
use driftless_fleet::node_replica::NodeReplica;
use driftless_sync::bundle::{BundleHeader, BundleReceipt};

/// Maximum number of receipts from one site's nodes, or from hubs.
const RECEIPTS_MAX: usize = 16;
/// Maximum size of a receipt that is kept, in bytes.
const RECEIPT_BYTES_MAX: usize = 256 << 10;

/// Returns the receipts of a site's nodes, or those of hubs for `None`.
pub(super) fn of(
    held: &NodeReplica,
    site: Option<&Scope>,
) -> Result<Vec<(Author, BundleReceipt)>, StoreError> {
    let prefix = prefix(site);
    let mut receipts = vec![];
    for name in held.local_names(&prefix)? {
        let author = name.strip_prefix(&prefix).and_then(|key| key.parse().ok());
        let bytes = match held.local(&name) {
            // A damaged receipt counts as missing.
            Err(StoreError::Damaged { .. }) => None,
            bytes => bytes?,
        };
        let receipt = bytes.and_then(|bytes| BundleReceipt::decode(&bytes).ok());
        receipts.extend(author.zip(receipt));
    }
    Ok(receipts)
}

/// Stores a receipt durably, evicting another if the limit is reached.
pub(super) fn keep(
    held: &mut NodeReplica,
    head: &BundleHeader,
    arrived: BundleReceipt,
) -> Result<(), StoreError> {
    let site = head.maker.own_scope();
    let before = of(held, site.as_ref())?;
    let prefix = prefix(site.as_ref());
    let known = before.iter().find(|(author, _)| *author == head.key);
    if known.is_none() && before.len() >= RECEIPTS_MAX {
        let revoked = before.iter().find(|(author, _)| held.authority().is_revoked(author));
        let (dropped, _) = revoked.unwrap_or(&before[0]);
        held.set_local(&format!("{prefix}{dropped}"), None)?;
    }
    let receipt = match known {
        Some((_, known)) => known.clone().renew(arrived),
        None => arrived,
    };
    let bytes = receipt.encode();
    let value = (bytes.len() <= RECEIPT_BYTES_MAX).then_some(bytes);
    held.set_local(&format!("{prefix}{}", head.key), value)
}

fn prefix(site: Option<&Scope>) -> String {
    match site {
        Some(scope) => format!("receipt/{scope}/"),
        None => "receipt/hubs/".to_owned(),
    }
}
