//! `/v1/bundle` and `/v1/snapshot`: export and import of files for offline transfer and backup.
//!
//! Both directions are streamed, with only one chunk in memory at a time. Imported events are verified like those from
//! a peer, and the user who imports them does not become their author.

mod receipts;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::{Body, Bytes};
use axum::extract::{Extension, State};
use axum::http::{Uri, header};
use axum::response::{IntoResponse, Response};
use driftless_control::error::{ResourceName, StatusError};
use driftless_core::event::watermark::Watermark;
use driftless_core::ids::Author;
use driftless_core::name::{Document, Kind, Scope, ScopeKind};
use driftless_core::replica::MergeError;
use driftless_core::store::StoreError;
use driftless_fleet::catch_up;
use driftless_fleet::desired::survey_in;
use driftless_fleet::inputs::RelevantObjects;
use driftless_fleet::node_replica::NodeReplica;
use driftless_format::time::rfc3339;
use driftless_identity::{NodeIdentity, NodeRole, PeerIdentity, Principal};
use driftless_sync::bundle::{
    AuxiliaryRecord, BundleError, BundleHeader, BundleImportOutcome, BundlePart, BundleReader, Exporter,
    ImportError, Importer, Purpose, ScopeOutline, ScopeVectors, held_by_all, held_by_any,
};
use driftless_sync::proto::{Interest, PeerKind};
use futures_util::StreamExt as _;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::OwnedSemaphorePermit;

use crate::http::gate::PresentedCredential;
use crate::http::request::{is_true, query};
use crate::http::server::RequestStop;
use crate::{Api, Caller, CredentialOrigin};

/// Maximum wait for the next bytes of a bundle.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of bytes drained after an error in a bundle. A client that is still sending when the connection
/// closes would see a TCP reset instead of the response.
const DROPPED_BYTES_MAX: usize = 256 << 20;
/// Node-local records that a snapshot includes. Tokens are excluded, because a restore would reset their use counts.
pub const KEPT_RECORDS: [&str; 1] = ["active"];
/// Name prefix of node-local records in a snapshot.
pub const RECORD_PREFIX: &str = "record/";
/// Name prefix of the node's identity files in a snapshot.
pub const IDENTITY_PREFIX: &str = "identity/";

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ExportQuery {
    site: Option<String>,
    namespace: Option<String>,
    full: Option<String>,
    keys: Option<String>,
}

/// `GET /v1/bundle[?site=NAME&namespace=NAMESPACE][&full=true]`: a hub exports for a site, an edge for the
/// hubs.
pub(crate) async fn export(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    stop: Option<Extension<RequestStop>>,
    uri: Uri,
) -> Result<Response, StatusError> {
    let by = caller.name;
    let query: ExportQuery = query(&uri)?;
    let purpose = purpose(&api, &query)?;
    let permit = permit(&api)?;
    tracing::info!(by, ?purpose, "exporting a bundle");
    let peer_site = match &purpose {
        Purpose::Site { namespace, site } => Some(Scope::site(namespace, site)),
        Purpose::Hubs | Purpose::Snapshot => None,
    };
    let acknowledged = if is_true(query.full.as_deref()) {
        None
    } else {
        let acknowledged = api.backend().acknowledged(peer_site.clone()).await;
        Some(acknowledged.map_err(|error| StatusError::unavailable(error.to_string()))?)
    };
    let maker = BundleCreator::of(&api)?;
    let exporter = api.read(move |held| {
        let known = match acknowledged {
            Some(acknowledged) => known_to_recipient(held, peer_site.as_ref(), acknowledged)?,
            None => ScopeVectors::new(),
        };
        let scopes = scopes(held, &purpose, &maker.kind)?;
        let of =
            |scope: &Scope| ScopeOutline::of(held, scope, known.get(scope).unwrap_or(&Default::default()));
        Ok(Exporter::new(maker.head(held, purpose), scopes.iter().map(of).collect(), vec![])
            .noting_provisional(held))
    });
    let exporter = exporter.await??;
    Ok(stream(api, exporter, permit, stop))
}

/// `GET /v1/snapshot[?keys=true]`: exports everything that the node stores, and with `keys` also its identity.
pub(crate) async fn snapshot(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    Extension(vouched): Extension<PresentedCredential>,
    stop: Option<Extension<RequestStop>>,
    uri: Uri,
) -> Result<Response, StatusError> {
    let by = caller.name;
    let query: ExportQuery = query(&uri)?;
    let with_keys = is_true(query.keys.as_deref());
    let permit = permit(&api)?;
    if with_keys {
        check_keys(&api, &vouched)?;
    }
    tracing::warn!(by, with_keys, "taking a snapshot of this node");
    let maker = BundleCreator::of(&api)?;
    let mut records = api.backend().snapshot_records(with_keys).await?;
    if with_keys {
        let identity = api.backend().identity();
        let files = identity.map(|identity| identity.files()).transpose().map_err(StatusError::internal)?;
        for (name, value) in files.into_iter().flatten() {
            records.push(AuxiliaryRecord { name: format!("{IDENTITY_PREFIX}{name}"), value });
        }
    }
    let exporter = api.read(move |held| -> Result<Exporter, StatusError> {
        for name in KEPT_RECORDS {
            if let Some(value) = held.local(name).map_err(StatusError::internal)? {
                records.push(AuxiliaryRecord { name: format!("{RECORD_PREFIX}{name}"), value });
            }
        }
        let outlines =
            held.scopes().map(|scope| ScopeOutline::of(held, scope, &Default::default())).collect();
        Ok(Exporter::new(maker.head(held, Purpose::Snapshot), outlines, records).noting_provisional(held))
    });
    let exporter = exporter.await??;
    Ok(stream(api, exporter, permit, stop))
}

/// Allows exporting the node's keys only to callers that already have access to them. An administrator's credentials
/// can be revoked, but exported keys cannot be recalled.
pub(crate) fn check_keys(api: &Api, vouched: &PresentedCredential) -> Result<(), StatusError> {
    if vouched.issuer(api) == CredentialOrigin::Own {
        return Ok(());
    }
    let named = ResourceName { plural: "snapshots", kind: "Snapshot", name: "" };
    let why = "a node exports its keys only to a client on its own machine: use the admin.kubeconfig of its data directory";
    Err(StatusError::forbidden(named, why))
}

/// Determines the recipient of a bundle: the named site on a hub, and the hubs on an edge.
fn purpose(api: &Api, query: &ExportQuery) -> Result<Purpose, StatusError> {
    let local = api.local();
    match (&local.site, &query.site) {
        (None, None) => {
            Err(StatusError::bad_request("a hub exports for a site: name it, as in --site store-17"))
        }
        (None, Some(site)) => {
            let namespace = query.namespace.as_ref().unwrap_or(&local.namespace).clone();
            Ok(Purpose::Site { namespace, site: site.clone() })
        }
        (Some((_, own)), Some(site)) if own != site => Err(StatusError::bad_request(format!(
            "this node of site {own:?} exports for hubs only; export the bundle for {site:?} at a hub"
        ))),
        (Some(_), _) => Ok(Purpose::Hubs),
    }
}

/// Returns the scopes that a bundle covers.
fn scopes(held: &NodeReplica, purpose: &Purpose, maker: &PeerKind) -> Result<BTreeSet<Scope>, StatusError> {
    let Purpose::Site { namespace, site } = purpose else {
        return Ok(held.scopes().filter(|scope| maker.may_hold(scope)).cloned().collect());
    };
    let missing = || StatusError::not_found(ResourceName { plural: "sites", kind: "Site", name: site });
    let document = Document::new(Kind::Site, namespace, site).map_err(|_| missing())?;
    held.get(&document).map_err(StatusError::internal)?.ok_or_else(missing)?;
    site_scopes(held, &Watermark::default(), namespace, site).map_err(StatusError::internal)
}

/// Returns the scopes that a site needs, both in the latest state and in the complete state at `watermark`.
fn site_scopes(
    held: &NodeReplica,
    watermark: &Watermark,
    namespace: &str,
    site: &str,
) -> Result<BTreeSet<Scope>, StoreError> {
    let needs = |view| {
        survey_in(&view, namespace, site, &mut RelevantObjects::default()).map(|(survey, _)| survey.interest)
    };
    let (mut scopes, complete) = (needs(held.latest())?, held.complete_with(watermark));
    if !complete.is_latest() {
        scopes.append(&mut needs(complete)?);
    }
    Ok(scopes)
}

/// Returns the events that the recipient is known to have, from receipts and session acknowledgements. For a site,
/// these are the events that all its nodes have; for the hubs, those that any hub has.
fn known_to_recipient(
    held: &NodeReplica,
    site: Option<&Scope>,
    acknowledged: Vec<(Author, ScopeVectors)>,
) -> Result<ScopeVectors, StatusError> {
    let mut nodes: BTreeMap<Author, Vec<ScopeVectors>> = BTreeMap::new();
    let receipts = receipts::of(held, site).map_err(StatusError::internal)?;
    let receipts = receipts.into_iter().map(|(author, receipt)| (author, receipt.scopes));
    for (author, holdings) in receipts.chain(acknowledged) {
        if !held.authority().is_revoked(&author) {
            nodes.entry(author).or_default().push(holdings);
        }
    }
    let nodes = nodes.into_values().map(held_by_any);
    Ok(if site.is_some() { held_by_all(nodes) } else { held_by_any(nodes) })
}

/// This node's identity and certificates, for the header of a bundle that it creates.
struct BundleCreator {
    kind: PeerKind,
    certificates: Vec<Vec<u8>>,
    made_ms: u64,
}

impl BundleCreator {
    fn of(api: &Api) -> Result<Self, StatusError> {
        let identity = api.backend().identity();
        let identity = identity.ok_or_else(|| StatusError::unavailable("this node has no certificates"))?;
        let NodeIdentity { role, chain, .. } = &*identity;
        let kind = match role.clone() {
            NodeRole::Hub { name, region } => PeerKind::Hub { name, region },
            NodeRole::Edge { namespace, site, node, .. } => PeerKind::Site { namespace, site, node },
        };
        let certificates = chain.iter().map(|certificate| certificate.to_vec()).collect();
        Ok(Self { kind, certificates, made_ms: api.now_ms() })
    }

    fn head(self, held: &NodeReplica, purpose: Purpose) -> BundleHeader {
        BundleHeader {
            fleet: held.fleet(),
            purpose,
            key: held.author(),
            maker: self.kind,
            boot: held.boot(),
            made_ms: self.made_ms,
            position: held.position(),
            certificates: self.certificates,
        }
    }
}

/// Streams a bundle as it is generated. If the store fails or the caller's credential is revoked, the file is
/// truncated.
fn stream(
    api: Api,
    exporter: Exporter,
    permit: OwnedSemaphorePermit,
    stop: Option<Extension<RequestStop>>,
) -> Response {
    type ExportState = (Api, Exporter, OwnedSemaphorePermit);
    let steps = futures_util::stream::try_unfold((api, exporter, permit), async |under: ExportState| {
        let (api, mut exporter, permit) = under;
        loop {
            let step = api.read(move |held| {
                let step = exporter.step(held);
                (exporter, step)
            });
            let (under_way, step) = step.await.map_err(std::io::Error::other)?;
            exporter = under_way;
            match step.map_err(std::io::Error::other)? {
                None => return Ok(None),
                Some(bytes) if bytes.is_empty() => {}
                Some(bytes) => {
                    return Ok::<_, std::io::Error>(Some((Bytes::from(bytes), (api, exporter, permit))));
                }
            }
        }
    });
    let steps =
        steps.map(move |step| RequestStop::check(stop.as_deref()).map_err(std::io::Error::other).and(step));
    ([(header::CONTENT_TYPE, "application/octet-stream")], Body::from_stream(steps)).into_response()
}

/// Acquires a permit to export or import a bundle. Concurrency is limited because each keeps the version vectors of all
/// its scopes in memory.
fn permit(api: &Api) -> Result<OwnedSemaphorePermit, StatusError> {
    let permit = Arc::clone(&api.0.bundles).try_acquire_owned();
    permit.map_err(|_| StatusError::too_many_requests("too many bundles at a time: try again in a moment"))
}

/// `POST /v1/bundle`: imports a bundle into the replica and reports the result. An error says how many events were
/// imported before it.
pub(crate) async fn import(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    stop: Option<Extension<RequestStop>>,
    body: Body,
) -> Result<Json<Value>, StatusError> {
    let by = caller.name;
    let _permit = permit(&api)?;
    let interest = match api.local().site {
        None => Interest::All,
        Some(_) => Interest::Scopes(BTreeSet::new()),
    };
    let mut import = BundleImport {
        api,
        parts: BundleReader::default(),
        importer: Some(Importer::new(interest)),
        surveyed: false,
    };
    let mut frames = body.into_data_stream();
    let read = import.read(&mut frames, stop.as_deref()).await;
    let concluded = import.conclude().await;
    if let Err(error) = read {
        let dropped = async {
            let mut dropped = 0;
            while let Some(Ok(bytes)) = frames.next().await
                && dropped < DROPPED_BYTES_MAX
            {
                dropped += bytes.len();
            }
        };
        // Bound the drain, so that a client that stalls or keeps sending still gets the response.
        let _ = tokio::time::timeout(IDLE_TIMEOUT, dropped).await;
        return Err(error.after(concluded.map_or(0, |outcome| outcome.accepted)));
    }
    let outcome = concluded?;
    let head = import.importer.as_ref().and_then(Importer::head);
    tracing::info!(by, accepted = outcome.accepted, missing = outcome.missing_count, "a bundle was imported");
    let is_partial =
        import.api.local().site.is_some() && import.importer.as_ref().and_then(Importer::watermark).is_none();
    let is_provisional = is_partial && import.api.read(|held| held.is_catching_up()).await?;
    Ok(Json(report(&outcome, head, is_provisional)))
}

/// Reason why a bundle import was aborted.
enum ImportFailure {
    Bundle(BundleError),
    Import(ImportError),
    Status(StatusError),
}

impl ImportFailure {
    fn after(self, accepted: u64) -> StatusError {
        let progress_note = match accepted {
            0 => "; the node imported none of its events".to_owned(),
            _ => format!(
                "; the node had imported {accepted} of its events, which stay valid, but a site applies none \
                 of them until it has the rest"
            ),
        };
        let why = match self {
            Self::Status(error) => return error.with_more(&progress_note),
            Self::Import(ImportError::Store(error) | ImportError::Merge(MergeError::Store(error))) => {
                return match error {
                    StoreError::NoRoom(no_room) => {
                        StatusError::insufficient_storage(format!("{no_room}{progress_note}"))
                    }
                    error => StatusError::internal(error),
                };
            }
            Self::Import(error) => error.to_string(),
            Self::Bundle(error) => error.to_string(),
        };
        StatusError::unprocessable(format!("{why}{progress_note}"))
    }
}

/// An import in progress.
struct BundleImport {
    api: Api,
    parts: BundleReader,
    /// The importer; `None` while the writer thread is using it.
    importer: Option<Importer>,
    /// Whether the node's interest has been recomputed for the bundle's catalog events.
    surveyed: bool,
}

impl BundleImport {
    async fn read(
        &mut self,
        frames: &mut axum::body::BodyDataStream,
        stop: Option<&RequestStop>,
    ) -> Result<(), ImportFailure> {
        loop {
            let frame = tokio::time::timeout(IDLE_TIMEOUT, frames.next()).await.map_err(|_| {
                ImportFailure::Status(StatusError::bad_request("no data of the bundle arrived for 60 s"))
            })?;
            RequestStop::check(stop).map_err(ImportFailure::Status)?;
            match frame {
                None => return self.parts.finish().map_err(ImportFailure::Bundle),
                Some(Err(error)) => {
                    let why = format!("the bundle could not be read: {error}");
                    return Err(ImportFailure::Status(StatusError::bad_request(why)));
                }
                Some(Ok(bytes)) => self.parts.push(&bytes),
            }
            while let Some(part) = self.parts.take().map_err(ImportFailure::Bundle)? {
                self.take(part).await?;
            }
        }
    }

    async fn take(&mut self, part: BundlePart) -> Result<(), ImportFailure> {
        if let BundlePart::Head(head) = &part
            && head.fleet == self.api.local().fleet
        {
            let maker =
                maker_of(head).map_err(|why| ImportFailure::Status(StatusError::unprocessable(why)))?;
            let is_revoked = self.api.backend().refuses_bundle_of(maker).await;
            if is_revoked
                .map_err(|error| ImportFailure::Status(StatusError::unavailable(error.to_string())))?
            {
                return Err(ImportFailure::Import(ImportError::Revoked { maker: head.maker.to_string() }));
            }
            if head.purpose == Purpose::Snapshot {
                let why = "this is a snapshot, not a bundle: use `driftless snapshot restore`";
                return Err(ImportFailure::Status(StatusError::unprocessable(why)));
            }
        }
        let Some(mut importer) = self.importer.take() else { return Ok(()) };
        let site = self.api.local().site.clone();
        // A site's configuration determines which apps it is interested in, and precedes them in the bundle.
        let is_catalog = matches!(&part, BundlePart::Events(records)
            if records.iter().any(|one| matches!(one.record.scope().kind(), ScopeKind::Catalog { .. })));
        let update_interest =
            matches!(part, BundlePart::Head(_) | BundlePart::End { .. }) || (is_catalog && !self.surveyed);
        self.surveyed |= is_catalog && update_interest;
        let taken = self.api.write(move |held| {
            let outcome = match (site, update_interest) {
                (Some((namespace, site)), true) => {
                    site_scopes(held, &importer.watermark().unwrap_or_default(), &namespace, &site)
                        .map(|scopes| importer.set_interest(Interest::Scopes(scopes)))
                        .map_err(ImportError::from)
                }
                _ => Ok(()),
            };
            let outcome = outcome.and_then(|()| importer.take(part, held));
            (importer, outcome)
        });
        let (importer, outcome) = taken.await.map_err(ImportFailure::Status)?;
        self.importer = Some(importer);
        outcome.map_err(ImportFailure::Import)
    }

    /// Stores the bundle's receipt, and returns the result of the import.
    async fn conclude(&mut self) -> Result<BundleImportOutcome, StatusError> {
        let Some(importer) = self.importer.take() else {
            return Err(StatusError::unavailable("the node stopped while the bundle was imported"));
        };
        let site = self.api.local().site.clone();
        let concluded = self.api.write(move |held| {
            let outcome = importer.outcome(held);
            let receipt = importer.receipt().zip(importer.head());
            let kept = receipt.map_or(Ok(()), |(receipt, head)| {
                receipts::keep(held, head, receipt)?;
                if is_for(&head.purpose, site.as_ref()) && outcome.missing_count == 0 {
                    catch_up::record_bundle(held, &head.maker)
                } else {
                    Ok(())
                }
            });
            (importer, kept.map(|()| outcome))
        });
        let (importer, outcome) = concluded.await?;
        self.importer = Some(importer);
        outcome.map_err(StatusError::internal)
    }
}

/// Returns whether a bundle is addressed to this node: to its site `own`, or to the hubs if that is `None`.
fn is_for(purpose: &Purpose, own: Option<&(String, String)>) -> bool {
    match (purpose, own) {
        (Purpose::Site { namespace, site }, Some(own)) => (namespace, site) == (&own.0, &own.1),
        (Purpose::Hubs, None) => true,
        _ => false,
    }
}

/// Verifies that a bundle's certificates belong to the creator named in its header.
pub fn check_maker(head: &BundleHeader) -> Result<(), String> {
    maker_of(head).map(drop)
}

fn maker_of(head: &BundleHeader) -> Result<PeerIdentity, String> {
    let chain: Vec<_> = head.certificates.iter().map(|bytes| bytes.clone().into()).collect();
    let certified = PeerIdentity::from_connection_certs(&head.fleet, &chain)
        .map_err(|error| format!("the certificates in this bundle are invalid: {error}"))?;
    let is_same = match (&certified.principal, &head.maker) {
        (Principal::Hub { name }, PeerKind::Hub { name: maker, .. }) => name == maker,
        (
            Principal::Node { namespace, site, node },
            PeerKind::Site { namespace: in_namespace, site: at, node: maker },
        ) => (namespace, site, node) == (in_namespace, at, maker),
        _ => false,
    };
    if is_same && certified.key == head.key {
        Ok(certified)
    } else {
        Err(format!(
            "this bundle names {} as its exporter, but its certificate names {}",
            head.maker, certified.principal
        ))
    }
}

fn report(outcome: &BundleImportOutcome, head: Option<&BundleHeader>, is_provisional: bool) -> Value {
    let missing = outcome.missing.iter().map(|missing| {
        json!({
            "scope": missing.scope.to_string(),
            "author": missing.chain.author.to_string(),
            "boot": missing.chain.boot.to_string(),
            "from": missing.from_seq,
            "to": missing.to_seq,
            "isBefore": missing.is_before,
        })
    });
    json!({
        "maker": head.map(|head| head.maker.to_string()),
        "madeByHub": head.map(|head| head.maker.is_hub()),
        "made": head.map(|head| rfc3339(head.made_ms)),
        "accepted": outcome.accepted,
        "duplicates": outcome.duplicates,
        "void": outcome.void,
        "refused": outcome.refused,
        "parted": outcome.parted,
        "outside": outcome.outside.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "missing": missing.collect::<Vec<_>>(),
        "missingCount": outcome.missing_count,
        "provisional": is_provisional,
    })
}
