//! An edge's API-only certificate, which stays valid for ten years, so that the API works while the edge is offline.
//!
//! It is valid only for server authentication and has no SPIFFE id, so no node accepts its holder as a peer. It lists
//! only the node's own name and the addresses that operators gave its site, so a stolen key cannot impersonate the API
//! of another site.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;

use driftless_core::ids::Author;
use rcgen::{ExtendedKeyUsagePurpose, IsCa, KeyUsagePurpose, SanType};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::server::ParsedCertificate;
use rustls_pki_types::{CertificateDer, ServerName};

use super::{
    API_NAME_SUFFIX, ISSUER_LIFETIME, IssueError, common_params, peer, pem, root_store, serial, signed_by_hub,
};
use crate::directory::{IdentityDirectory, IdentityError};
use crate::tls::{provider, unix_time};
use crate::{NodeIdentity, NodeRole};

/// An edge's API-only certificate and its issuer's. The key is the node's.
#[derive(Debug, Clone)]
pub struct ApiCertificate {
    pub(crate) name: String,
    pub(crate) chain: Vec<CertificateDer<'static>>,
}

impl ApiCertificate {
    /// Issues the certificate of a site's node for ten years, in PEM. `addresses` are host names and IP addresses.
    pub fn issue(
        hub: &NodeIdentity,
        (namespace, site, node): (&str, &str, &str),
        key: Author,
        addresses: &BTreeSet<String>,
        now: u64,
    ) -> Result<String, IssueError> {
        let name = name_of(namespace, site, node);
        let mut params = common_params(node, now, ISSUER_LIFETIME)?;
        // Valid from 1970, so that a client whose clock is behind accepts it whenever it accepts the issuer.
        params.not_before = rcgen::date_time_ymd(1970, 1, 2);
        params.serial_number = Some(serial(&format!("{name} {addresses:?}"), &key.0, now));
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.subject_alt_names = vec![SanType::DnsName(name.try_into()?)];
        for address in addresses {
            params.subject_alt_names.push(match address.parse() {
                Ok(ip) => SanType::IpAddress(ip),
                Err(_) => SanType::DnsName(address.clone().try_into()?),
            });
        }
        // A client that dials an IP address sends no server name (SNI), so this certificate must cover the loopback
        // addresses too.
        if addresses.iter().any(|address| address.parse::<IpAddr>().is_ok()) {
            let own = [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()];
            params.subject_alt_names.extend(own.map(SanType::IpAddress));
        }
        let certificate = signed_by_hub(&hub.issuing_hub()?, &params, key, now)?;
        Ok(pem::encode_certificates(&[certificate, hub.chain[1].clone()]))
    }

    /// Reads a certificate. Returns `None` unless a hub of the fleet made it for this node's key and name.
    pub fn from_pem(node: &NodeIdentity, text: &str) -> Option<Self> {
        let NodeRole::Edge { namespace, site, node: own, .. } = &node.role else { return None };
        let name = name_of(namespace, site, own);
        let chain = pem::decode_certificates(text).ok()?;
        let (leaf, issuer) = chain.split_first()?;
        let parsed = ParsedCertificate::try_from(leaf).ok()?;
        let issued = unix_time(node.issued_at().max(peer::issued_at(issuer.first()?)?));
        let algorithms = provider().signature_verification_algorithms.all;
        let roots = root_store(&node.fleet);
        verify_server_cert_signed_by_trust_anchor(&parsed, &roots, issuer, issued, algorithms).ok()?;
        verify_server_name(&parsed, &ServerName::try_from(name.as_str()).ok()?).ok()?;
        (peer::key_of(leaf)? == node.author()).then_some(Self { name, chain })
    }

    /// Loads the certificate in `dir/identity`. Returns `None` if it is missing or invalid, in which case the next
    /// renewal replaces it.
    pub fn load(dir: &Path, node: &NodeIdentity) -> Result<Option<Self>, IdentityError> {
        Ok(IdentityDirectory::open(dir).read_api_chain()?.and_then(|text| Self::from_pem(node, &text)))
    }

    /// Writes the certificate to `dir/identity`, durably.
    pub fn save(&self, dir: &Path) -> Result<(), IdentityError> {
        IdentityDirectory::open(dir).write_api_chain(&pem::encode_certificates(&self.chain))
    }

    /// Returns the name and the content of the certificate's file, for [`NodeIdentity::restore`].
    pub fn file(&self) -> (&'static str, Vec<u8>) {
        (crate::directory::API_CHAIN, pem::encode_certificates(&self.chain).into_bytes())
    }

    /// Returns whether the certificate is valid for a host name or an IP address.
    pub fn names(&self, address: &str) -> bool {
        let leaf = self.chain.first().and_then(|leaf| ParsedCertificate::try_from(leaf).ok());
        leaf.zip(ServerName::try_from(address).ok())
            .is_some_and(|(leaf, name)| verify_server_name(&leaf, &name).is_ok())
    }

    /// Returns the addresses of its site that the certificate names, without those of loopback.
    pub fn addresses(&self) -> BTreeSet<String> {
        let is_of_site =
            |name: &String| *name != self.name && !name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        self.chain.iter().take(1).flat_map(peer::hosts_of).filter(is_of_site).collect()
    }

    /// Returns the TLS server name by which clients select this certificate.
    pub fn name(&self) -> &str {
        &self.name
    }
}

fn name_of(namespace: &str, site: &str, node: &str) -> String {
    format!("{node}.{site}.{namespace}{API_NAME_SUFFIX}")
}
