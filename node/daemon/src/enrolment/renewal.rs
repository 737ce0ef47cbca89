//! Renews certificates before they expire, without an event and without an operator.
//!
//! New connections use the renewed certificates. Open connections go on.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use driftless_fleet::clock::now_seconds;
use driftless_fleet::hubs::site_addresses;
use driftless_identity::{
    ApiCertificate, IdentityError, NodeIdentity, PeerIdentity, https_server_config_with,
    write_admin_kubeconfig,
};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::{exchange, time};
use crate::Runtime;
use crate::links::endpoint;
use crate::options::api_url;

/// Interval at which the certificates are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Delay after a renewal attempt. After a failure, reconnecting to a hub ends it early.
const RETRY_INTERVAL: Duration = Duration::from_secs(3_600);

/// Minimum interval between two checks of the site's addresses.
const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_secs(2);

type BoxedRenewalError = Box<dyn std::error::Error + Send + Sync>;

/// State shared by the tasks that renew a node's certificates.
#[derive(Debug)]
pub(crate) struct Renewals {
    pub(crate) data_dir: PathBuf,
    /// Whether an edge needs an early renewal, to learn the correct time or to get its API-only certificate.
    is_wanted: AtomicBool,
    /// Lock that a task holds while it replaces the certificates.
    replace_lock: Mutex<()>,
}

impl Renewals {
    pub(crate) fn new(data_dir: &Path, is_wanted: bool) -> Self {
        Self { data_dir: data_dir.to_owned(), is_wanted: is_wanted.into(), replace_lock: Mutex::default() }
    }
}

/// Runs the loop that renews this node's certificates when they are due. An edge uses the `given` hub addresses, if
/// any.
pub(crate) async fn renew_when_due(runtime: Runtime, given: Vec<String>) {
    let mut is_linked = runtime.time().is_linked.subscribe();
    loop {
        if !runtime.is_renewal_due() {
            sleep(CHECK_INTERVAL).await;
            continue;
        }
        is_linked.mark_unchanged();
        if renew(&runtime, &runtime.uplink_addresses(&given).await).await {
            sleep(RETRY_INTERVAL).await;
            continue;
        }
        let found_hub = async { while is_linked.changed().await.is_ok() && !*is_linked.borrow() {} };
        // The next attempt follows either way.
        let _ = timeout(RETRY_INTERVAL, found_hub).await;
    }
}

/// Renews an edge's certificates whenever its site's addresses differ from those in its API-only certificate.
pub(crate) async fn follow_addresses(runtime: Runtime, given: Vec<String>) {
    let Some(site) = runtime.local().site.clone() else { return };
    let mut positions = runtime.positions();
    let mut named = named_addresses(&runtime);
    let mut tried: Option<(BTreeSet<String>, Instant)> = None;
    loop {
        positions.mark_unchanged();
        let (namespace, name) = site.clone();
        let wanted =
            runtime.owner.read_async(move |node| site_addresses::certified(&node.replica, &namespace, &name));
        // The writer thread reports store failures.
        let Ok(Ok(wanted)) = wanted.await else { return };
        let is_due = tried.as_ref().is_none_or(|(last, again)| *last != wanted || Instant::now() >= *again);
        if wanted != named && is_due && *runtime.time().is_linked.borrow() {
            // The hub may not have replicated the addresses yet, or may run an older release.
            let is_repeated = tried.as_ref().is_some_and(|(last, _)| *last == wanted);
            renew(&runtime, &runtime.uplink_addresses(&given).await).await;
            named = named_addresses(&runtime);
            tried = Some((
                wanted.clone(),
                Instant::now() + if is_repeated { RETRY_INTERVAL } else { CHECK_INTERVAL },
            ));
        }
        sleep(ADDRESS_CHECK_INTERVAL).await;
        if wanted == named && positions.changed().await.is_err() {
            return;
        }
    }
}

/// Returns the addresses in the edge's API-only certificate. A certificate that cannot be read has none.
fn named_addresses(runtime: &Runtime) -> BTreeSet<String> {
    let api = ApiCertificate::load(&runtime.renewals().data_dir, &runtime.identity());
    api.ok().flatten().map(|api| api.addresses()).unwrap_or_default()
}

/// Reissues a hub's certificate if it does not cover all of `hosts`, and returns the resulting identity.
///
/// The old certificate is kept if the clock is before its start of validity, as on a machine without a real-time clock
/// battery.
pub(crate) fn with_hosts(
    mut identity: NodeIdentity,
    hosts: &[String],
    data_dir: &Path,
) -> Result<NodeIdentity, IdentityError> {
    let now = now_seconds();
    let is_named = hosts.iter().all(|host| identity.hosts.contains(host));
    if !identity.is_hub() || is_named {
        return Ok(identity);
    }
    if now < identity.not_before {
        tracing::warn!(
            ?hosts,
            "the certificate does not name these hosts: set the clock, and restart the hub"
        );
        return Ok(identity);
    }
    identity.renew_hub(hosts, now)?;
    match identity.save(data_dir) {
        Ok(()) => tracing::info!(?hosts, "certificate reissued for new host names"),
        // The certificate is usable until the node stops, and the next start reissues it.
        Err(error) => tracing::warn!(%error, "cannot save the reissued certificate"),
    }
    Ok(identity)
}

/// Renews the node's certificates and returns whether it succeeded. A hub signs its own; an edge asks the first hub in
/// `addresses` that responds.
pub(crate) async fn renew(runtime: &Runtime, addresses: &[String]) -> bool {
    let renewed = replace_certificates(runtime, addresses).await;
    match &renewed {
        Ok(()) => tracing::info!("certificates renewed"),
        Err(error) => tracing::warn!(%error, "certificates were not renewed; trying again later"),
    }
    renewed.is_ok()
}

async fn replace_certificates(runtime: &Runtime, addresses: &[String]) -> Result<(), BoxedRenewalError> {
    let Renewals { data_dir, is_wanted, replace_lock: turn } = runtime.renewals();
    let mut identity = (*runtime.identity()).clone();
    let mut api = None;
    if identity.is_hub() {
        let hosts = identity.hosts.clone();
        identity.renew_hub(&hosts, now_seconds())?;
    } else {
        let extras = exchange::renew(runtime, addresses, &mut identity).await?;
        api = extras.api_pem.as_ref().and_then(|pem| ApiCertificate::from_pem(&identity, pem));
        if api.is_none() && extras.api_pem.is_some() {
            tracing::warn!(
                "the hub sent an API-only certificate that does not fit this node; the node ignores it"
            );
        }
        time::correct(identity.issued_at());
        runtime.time().save().await;
    }
    let _turn = turn.lock().await;
    if NodeIdentity::load(data_dir)?.author() != identity.author() {
        return Err("the node has a new key: restart it".into());
    }
    identity.save(data_dir)?;
    api.map_or(Ok(()), |api| api.save(data_dir))?;
    let (api, clock) = (ApiCertificate::load(data_dir, &identity)?, &runtime.time().clock);
    runtime.accept_with(endpoint::AcceptConfigs::new(&identity, clock, runtime.ping_every())?);
    runtime.serve_api_with(https_server_config_with(&identity, api.as_ref(), clock)?);
    write_admin_kubeconfig(data_dir, &identity, &api_url(runtime.api_address()))?;
    runtime.set_identity(identity);
    is_wanted.store(false, Ordering::Relaxed);
    Ok(())
}

impl Runtime {
    /// Returns whether less than a third of the certificates' lifetime is left, an early renewal is needed, or peers
    /// reject a certificate.
    pub(crate) fn is_renewal_due(&self) -> bool {
        let identity = self.identity();
        identity.needs_renewal(now_seconds())
            || self.renewals().is_wanted.load(Ordering::Relaxed)
            || self.refuses_one_of(&identity)
    }

    /// Returns whether other nodes refuse one of the node's certificates, and a renewal would help.
    fn refuses_one_of(&self, identity: &NodeIdentity) -> bool {
        let operator = PeerIdentity::from_connection_certs(&identity.fleet, &identity.operator.chain);
        // Nodes of older releases ignore the node key in the certificate, so the check does too.
        let is_refused = operator.is_ok_and(|operator| self.credentials().refuses(&operator, None));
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
