//! The addresses at which a site's machines reach its edge nodes, which are included in the edges' certificates.
//!
//! They are stored in an annotation, so that hubs running the first release accept them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use driftless_core::name::{Document, Kind, is_label};
use driftless_core::replica::{LabelSelector, Replica};
use driftless_core::store::StoreError;
use driftless_model::meta::ObjectMeta;
use driftless_model::resources::hub_status::HubStatusSpec;
use serde_json::Value;

/// `Site` annotation with a comma-separated list of host names and IP addresses.
pub const ADDRESSES: &str = "driftless.dev/addresses";
/// Maximum number of addresses per site.
const ADDRESSES_MAX: usize = 32;
/// Maximum length of a host name, in bytes.
const NAME_BYTES_MAX: usize = 253;

/// Parses a site's address annotation, preserving its order, or returns why it is invalid.
pub fn parse(site: &Value) -> Result<Vec<String>, String> {
    let text = ObjectMeta::of(site).annotations.remove(ADDRESSES).unwrap_or_default();
    let words = text.split(|c: char| c == ',' || c.is_whitespace()).filter(|word| !word.is_empty());
    let addresses = words.map(address).collect::<Result<Vec<_>, _>>()?;
    if addresses.len() > ADDRESSES_MAX {
        Err(format!("a site has {ADDRESSES_MAX} addresses at most"))
    } else {
        Ok(addresses)
    }
}

/// Returns the addresses that may appear in the certificates of a site's edges.
///
/// Hub hosts are excluded, because otherwise an operator of one namespace could make an edge impersonate a hub.
pub fn certified(replica: &Replica, namespace: &str, site: &str) -> Result<BTreeSet<String>, StoreError> {
    let site = Document::new(Kind::Site, namespace, site).ok().map_or(Ok(None), |site| replica.get(&site))?;
    let mut addresses =
        BTreeSet::from_iter(site.and_then(|site| parse(&site.resource).ok()).unwrap_or_default());
    if addresses.is_empty() {
        return Ok(addresses);
    }
    for hub in replica.list(Kind::HubStatus, None, &LabelSelector::new())? {
        let listed = HubStatusSpec::of(&hub.resource).addresses;
        let hosts = listed.iter().filter_map(|listed| Some(listed.rsplit_once(':')?.0));
        for host in hosts.chain([hub.document.name()]).filter_map(|host| address(host).ok()) {
            addresses.remove(&host);
        }
    }
    Ok(addresses)
}

/// Validates a host name or IP address and returns its canonical form.
fn address(word: &str) -> Result<String, String> {
    let name = word.trim_end_matches('.').to_lowercase();
    let ip = word.trim_matches(['[', ']']).parse::<IpAddr>().ok().map(|ip| ip.to_canonical());
    let ends_with_number =
        name.rsplit('.').next().is_some_and(|last| last.bytes().all(|byte| byte.is_ascii_digit()));
    let is_name = name.len() <= NAME_BYTES_MAX && name.split('.').all(is_label) && !ends_with_number;
    match ip {
        Some(ip) if ip.is_loopback() || ip.is_unspecified() => {
            Err(format!("{word:?} is not an address for other machines"))
        }
        Some(ip) => Ok(ip.to_string()),
        None if name == "localhost" || name.ends_with(".invalid") => {
            Err(format!("{word:?} is not an address for other machines"))
        }
        None if is_name => Ok(name),
        None => Err(format!("{word:?} is neither a host name nor an IP address; leave the port out")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn addresses_are_canonicalised() {
        let parsed = |text: &str| parse(&json!({"metadata": {"annotations": {ADDRESSES: text}}}));
        let expected = ["edge.store-17.example", "10.0.17.2", "fd00::1", "10.0.0.1"].map(str::to_owned);
        assert_eq!(
            parsed("Edge.Store-17.example., 10.0.17.2,\n[FD00:0::1] ::ffff:10.0.0.1,"),
            Ok(expected.into())
        );
        for wrong in [
            "edge:7421",
            "*.example",
            "10.0.17",
            "127.0.0.1",
            "localhost",
            "n1.a.b.edge.driftless.invalid",
            "köln",
        ] {
            assert!(parsed(wrong).is_err(), "{wrong}");
        }
    }
}
