//! Administrative endpoints of the node: status, peers, cutting links, compaction and revocation.

use std::collections::{BTreeMap, BTreeSet};

use axum::Json;
use axum::body::Body;
use axum::extract::{Extension, State};
use axum::http::HeaderMap;
use axum::response::{IntoResponse as _, Response};
use driftless_control::error::StatusError;
use driftless_control::write::site_limits::SITES_NAMED_MAX;
use driftless_core::name::{Document, Kind};
use driftless_format::time::parse_duration;
use driftless_model::decode;
use driftless_model::v1::access::CallerIdentity;
use driftless_model::v1::authority::{RevokeKeysRequest, RevokeKeysResponse};
use driftless_model::v1::peers::{ALL_PEERS, CutPeerRequest, HealPeerRequest};
use serde::Deserialize as _;
use serde::de::DeserializeOwned;

use super::JsonResult;
use crate::http::gate::PresentedCredential;
use crate::http::{request, warnings};
use crate::{Api, Caller, CredentialOrigin, NodeOperation};

/// `GET /v1/whoami`.
pub(crate) async fn whoami(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
) -> Json<CallerIdentity> {
    let may_write = caller.may_write(api.local());
    Json(CallerIdentity {
        name: caller.name,
        roles: caller.roles,
        may_write: may_write.is_ok(),
        why: may_write.err(),
        node: api.local().node.clone(),
        fleet: api.local().fleet.to_string(),
        ..Default::default()
    })
}

/// `GET /v1/peers`.
pub(crate) async fn peers(State(api): State<Api>) -> JsonResult {
    operate(&api, NodeOperation::Peers).await
}

/// `GET /v1/audit/refused`.
pub(crate) async fn refused(State(api): State<Api>) -> JsonResult {
    operate(&api, NodeOperation::Refused).await
}

/// `POST /v1/peers/cut`: `{"peer": NAME | "all", "for": "10m"}`.
pub(crate) async fn cut(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    body: Body,
) -> JsonResult {
    let CutPeerRequest { peer, duration } = peer_request(&headers, body).await?;
    let for_ms = duration.as_deref().map(|text| {
        parse_duration(text)
            .ok_or_else(|| StatusError::bad_request(format!("for: {text:?} is not a duration such as 10m")))
    });
    operate(&api, NodeOperation::Cut { peer: named_peer(peer), for_ms: for_ms.transpose()?, by: caller.name })
        .await
}

/// `POST /v1/peers/heal`: `{"peer": NAME | "all"}`.
pub(crate) async fn heal(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    body: Body,
) -> JsonResult {
    let HealPeerRequest { peer } = peer_request(&headers, body).await?;
    operate(&api, NodeOperation::Heal { peer: named_peer(peer), by: caller.name }).await
}

/// `POST /v1/compact`: responds with the contents and size of the store before and after compaction.
pub(crate) async fn compact(State(api): State<Api>, Extension(caller): Extension<Caller>) -> JsonResult {
    operate(&api, NodeOperation::Compact { by: caller.name }).await
}

/// `POST /v1/revoke`.
pub(crate) async fn revoke(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    Extension(vouched): Extension<PresentedCredential>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, StatusError> {
    let request = request::json(&headers, body).await?;
    // The node itself rejects a malformed request.
    let parsed = RevokeKeysRequest::deserialize(&request).unwrap_or_default();
    // A prepared revocation has no effect until the holder of the authority's key signs it.
    if !parsed.prepare {
        check_authority(&api, &vouched, &caller)?;
    }
    let sites = if parsed.site.is_none() { sites_by_hub(&api).await? } else { BTreeMap::new() };
    let response = operate(&api, NodeOperation::Revoke { request, by: caller.name }).await?;
    let revoked = decode::<RevokeKeysResponse>(&response.0).revoked.into_iter().flatten();
    let nodes: BTreeSet<String> = revoked.map(|key| key.node).chain(parsed.hub).collect();
    let found: Vec<String> =
        nodes.iter().filter_map(|hub| Some(uplink_warning(hub, sites.get(hub)?))).collect();
    Ok(warnings::with(response.into_response(), &found))
}

/// Returns the sites that were last seen at each of the other hubs.
async fn sites_by_hub(api: &Api) -> Result<BTreeMap<String, Vec<Document>>, StatusError> {
    let mut by_hub: BTreeMap<String, Vec<Document>> = BTreeMap::new();
    for site in api.read(|held| held.names(Kind::Site, None, &BTreeMap::new())).await? {
        if let Some(hub) = api.backend().presence(site.namespace(), site.name()).hub {
            by_hub.entry(hub).or_default().push(site);
        }
    }
    Ok(by_hub)
}

/// Returns the warning about the sites of a revoked hub. Hubs do not know which other hubs an edge may dial.
fn uplink_warning(hub: &str, sites: &[Document]) -> String {
    let name = |site: &Document| format!("{}/{}", site.namespace(), site.name());
    let named: Vec<String> = sites.iter().take(SITES_NAMED_MAX).map(name).collect();
    let more = match sites.len() - named.len() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    format!(
        "the sites of hub {hub} lose their uplink. They move to another hub, but an edge whose --hub names only \
         {hub}, or that can reach no other, stays offline until you give it another address: {}{more}",
        named.join(", ")
    )
}

/// `POST /v1/decommission`.
pub(crate) async fn decommission(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    Extension(vouched): Extension<PresentedCredential>,
    headers: HeaderMap,
    body: Body,
) -> JsonResult {
    let request = request::json(&headers, body).await?;
    check_authority(&api, &vouched, &caller)?;
    operate(&api, NodeOperation::Decommission { request, by: caller.name }).await
}

/// `GET /v1/authority`: returns the events on this node that await a signature by the fleet's authority.
pub(crate) async fn unsigned(State(api): State<Api>, Extension(caller): Extension<Caller>) -> JsonResult {
    operate(&api, NodeOperation::Unsigned { by: caller.name }).await
}

/// `POST /v1/authority`: imports events that the authority signed elsewhere.
pub(crate) async fn signed(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    body: Body,
) -> JsonResult {
    let answer = request::json(&headers, body).await?;
    operate(&api, NodeOperation::Signed { answer, by: caller.name }).await
}

/// Rejects a caller whose credential another hub issued, if this hub holds the authority's key and would sign with it.
///
/// Any hub can issue credentials with any name and role, so accepting them here would give every hub the power of the
/// authority's key.
pub(crate) fn check_authority(
    api: &Api,
    vouched: &PresentedCredential,
    caller: &Caller,
) -> Result<(), StatusError> {
    let signs = api.backend().identity().is_some_and(|identity| identity.authority.is_some());
    if !signs || vouched.issuer(api) >= CredentialOrigin::Here {
        return Ok(());
    }
    let node = &api.local().node;
    Err(StatusError::forbidden_path(
        "the fleet's authority",
        &format!(
            "it signs only for users with credentials of {node}, and another hub issued those of {}: use the \
             admin.kubeconfig of {node}'s data directory, or create credentials there (`driftless kubeconfig \
             --user NAME --role admin`)",
            caller.name
        ),
    ))
}

pub(crate) async fn operate(api: &Api, operation: NodeOperation) -> JsonResult {
    api.backend().operate(operation).await.map(Json)
}

/// Returns the name of a peer, or `None` for all peers.
fn named_peer(peer: String) -> Option<String> {
    (peer != ALL_PEERS).then_some(peer)
}

async fn peer_request<T: DeserializeOwned>(headers: &HeaderMap, body: Body) -> Result<T, StatusError> {
    let value = request::json(headers, body).await?;
    serde_json::from_value(value)
        .map_err(|error| StatusError::bad_request(format!("expected {{\"peer\": NAME or \"all\"}}: {error}")))
}
