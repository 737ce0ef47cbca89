//! Renews certificates before they expire, without an event and without an operator.
//!
//! New connections use the renewed certificates. Open connections go on.

use std::path::{Path, PathBuf};
use std::time::Duration;

use driftless_fleet::clock::now_seconds;
use driftless_identity::{
    IdentityError, NodeIdentity, PeerIdentity, https_server_config, write_admin_kubeconfig,
};

use super::exchange;
use crate::Runtime;
use crate::links::endpoint;
use crate::options::api_url;

/// Interval at which the certificates are checked.
const LOOK: Duration = Duration::from_secs(3_600);

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Renews this node's certificates when less than a third of their lifetime is left. Also renews them if
/// other nodes refuse one because of a revocation.
pub(crate) async fn keep_certificates(runtime: Runtime, data_dir: PathBuf) {
    loop {
        let identity = runtime.identity();
        if identity.needs_renewal(now_seconds()) || runtime.refuses_one_of(&identity) {
            match renew(&runtime, &data_dir).await {
                Ok(()) => tracing::info!("certificates renewed"),
                Err(error) => {
                    tracing::warn!(%error, "certificates were not renewed; trying again in an hour")
                }
            }
        }
        tokio::time::sleep(LOOK).await;
    }
}

/// Returns a hub's identity whose certificate names the hub's current hosts.
///
/// If the clock is earlier than the certificate's start, as on a machine without a battery, the old
/// certificate stays.
pub(crate) fn with_hosts(
    mut identity: NodeIdentity,
    hosts: &[String],
    data_dir: &Path,
) -> Result<NodeIdentity, IdentityError> {
    let now = now_seconds();
    let is_named = hosts.iter().all(|host| identity.hosts.contains(host));
    if !identity.is_hub() || is_named || now < identity.not_before {
        return Ok(identity);
    }
    identity.renew_hub(hosts, now)?;
    match identity.save(data_dir) {
        Ok(()) => tracing::info!(?hosts, "the certificate names other hosts"),
        // The certificate is valid for this run, and the next start makes another.
        Err(error) => tracing::warn!(%error, "the certificate for other hosts was not kept"),
    }
    Ok(identity)
}

async fn renew(runtime: &Runtime, data_dir: &Path) -> Result<(), Failure> {
    let mut identity = (*runtime.identity()).clone();
    if identity.is_hub() {
        let hosts = identity.hosts.clone();
        identity.renew_hub(&hosts, now_seconds())?;
    } else {
        exchange::renew(runtime, &mut identity).await?;
    }
    if NodeIdentity::load(data_dir)?.author() != identity.author() {
        return Err("the node has a new key: restart it".into());
    }
    identity.save(data_dir)?;
    write_admin_kubeconfig(data_dir, &identity, &api_url(runtime.api_address()))?;
    runtime.accept_with(endpoint::Accepting::new(&identity, runtime.ping_every())?);
    runtime.serve_api_with(https_server_config(&identity)?);
    runtime.set_identity(identity);
    Ok(())
}

impl Runtime {
    /// Returns whether other nodes refuse one of the node's certificates, and a renewal would help.
    fn refuses_one_of(&self, identity: &NodeIdentity) -> bool {
        let operator = PeerIdentity::from_connection_certs(&identity.fleet, &identity.operator.chain);
        let is_refused = operator.is_ok_and(|operator| self.credentials().refuses(&operator));
        // A hub whose own key was revoked cannot make a valid certificate.
        let can_renew = !identity.is_hub() || !self.credentials().refuses_issuer(&identity.author());
        self.refuses_issuer_of(identity) || (is_refused && can_renew)
    }

    /// Returns whether the hub that signed an edge's certificates was revoked.
    pub(crate) fn refuses_issuer_of(&self, identity: &NodeIdentity) -> bool {
        let own = PeerIdentity::from_connection_certs(&identity.fleet, &identity.chain);
        own.is_ok_and(|own| !identity.is_hub() && self.credentials().refuses_issuer(&own.issuer_key))
    }
}
