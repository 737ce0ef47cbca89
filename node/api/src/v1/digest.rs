//! `GET /v1/digest` returns the digest of every stored scope, which `verify` compares between nodes.
//!
//! With `held`, it also returns each scope's set hash, computed from the events that can actually be read back from the
//! store.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::{Extension, State};
use axum::http::Uri;
use driftless_control::error::StatusError;
use driftless_core::name::Scope;
use driftless_core::replica::{SCRUB_STEP_BYTES, ScopeScrubReport};
use driftless_fleet::hubs::capabilities::Announcement;
use driftless_identity::caller::Right;
use driftless_model::v1::digest::{DigestReadBack, DigestRequest, DigestResponse};

use crate::http::request;
use crate::{Api, Caller};

/// Returns the digests of the scopes that the caller may read, by name, and one digest over all of them.
pub(crate) async fn digest(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    uri: Uri,
) -> Result<Json<DigestResponse>, StatusError> {
    let DigestRequest { prefix, read_back: depth } = request::query(&uri)?;
    let local = api.local().clone();
    let digests = api
        .read(move |held| {
            let may_read = |scope: &&Scope| {
                let is_readable = |namespace| caller.may(Right::Read, Some(namespace)).is_ok();
                scope.namespace().is_none_or(is_readable) && caller.may_see(&local, scope).is_ok()
            };
            let readable = held.scopes().filter(may_read);
            let named = readable.map(|scope| (scope.to_string(), held.digest(scope)));
            named.filter(|(name, _)| name.starts_with(&prefix)).collect::<BTreeMap<_, _>>()
        })
        .await?;
    let mut hasher = blake3::Hasher::new_derive_key("driftless digest of scopes v1");
    for (name, digest) in &digests {
        hasher.update(&(name.len() as u64).to_be_bytes()).update(name.as_bytes()).update(&digest.0);
    }
    let mut response = DigestResponse {
        node: api.local().node.clone(),
        digest: hasher.finalize().to_hex().to_string(),
        scopes: Some(digests.iter().map(|(name, digest)| (name.clone(), digest.to_string())).collect()),
        capabilities: Announcement::current().capabilities,
        ..Default::default()
    };
    if depth != DigestReadBack::Never {
        let (hashes, missing) =
            read_back(&api, digests.into_keys().collect(), depth == DigestReadBack::All).await?;
        response.set_hashes = Some(hashes);
        response.missing = Some(missing);
    }
    Ok(Json(response))
}

/// Returns the set hash of each scope, paired with the digest that it belongs to, and the number of missing events in
/// each scope that lacks any.
///
/// Scopes are read in small steps, so that other requests are served in between.
async fn read_back(
    api: &Api,
    scopes: Vec<String>,
    afresh: bool,
) -> Result<(BTreeMap<String, String>, BTreeMap<String, u64>), StatusError> {
    let mut hashes = BTreeMap::new();
    let mut missing = BTreeMap::new();
    for name in scopes {
        let Ok(scope) = name.parse::<Scope>() else { continue };
        let of = scope.clone();
        let known = api.read(move |held| held.scrubbed(&of).cloned()).await?.filter(|_| !afresh);
        let found = match known {
            Some(known) => Some(known),
            None => scrub(api, scope).await?,
        };
        // The node may have dropped the scope in between.
        let Some(found) = found else { continue };
        hashes.insert(name.clone(), format!("{} {}", found.digest, found.held));
        if found.missing > 0 {
            missing.insert(name, found.missing);
        }
    }
    Ok((hashes, missing))
}

/// Scrubs one scope by reading its log in steps. Returns `None` if the scope is not stored.
async fn scrub(api: &Api, scope: Scope) -> Result<Option<ScopeScrubReport>, StatusError> {
    let Some(mut scrub) = api.read(move |held| held.begin_scrub(&scope)).await? else { return Ok(None) };
    loop {
        let step = api.write(move |held| {
            let found = held.scrub_part(&mut scrub, SCRUB_STEP_BYTES);
            (scrub, found)
        });
        let (under_way, found) = step.await?;
        if let Some(found) = found.map_err(StatusError::internal)? {
            return Ok(Some(found));
        }
        scrub = under_way;
    }
}
