//! Web UI sessions: short-lived bearer tokens that represent a certificate or an access token on one node.
//!
//! The browser therefore stores no long-lived credential, and since no cookie is used, cross-site request forgery is
//! not possible. A session ends when it expires, its underlying credential lapses, the user signs out, or the node
//! restarts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use axum::extract::State;
use axum::http::HeaderMap;
use axum::{Extension, Json};
use driftless_control::error::StatusError;
use driftless_core::name::Kind;
use driftless_format::time::rfc3339;
use driftless_identity::caller::Right;
use driftless_model::encode;
use driftless_model::v1::session::UiSessionResponse;
use serde_json::{Value, json};

use crate::http::request::bearer;
use crate::http::server::{CredentialHolder, RequestStop};
use crate::{Api, Caller};

/// Prefix of every session token.
pub(crate) const PREFIX: &str = "session.";
const LIFETIME_MS: u64 = 8 * 3_600_000;
/// Maximum number of sessions per node. Further ones are rejected.
const SESSIONS_MAX: usize = 4_096;
/// Maximum number of sessions per caller. A further one evicts the caller's oldest.
const SESSIONS_PER_CALLER_MAX: usize = 64;

/// A node's web UI sessions, keyed by the hash of their token.
#[derive(Default)]
pub(crate) struct WebSessions(Mutex<BTreeMap<[u8; 32], Arc<WebSession>>>);

#[derive(Clone)]
struct WebSession {
    /// The [`Caller::quota_key`] of the session's user.
    quota_key: String,
    credential: CredentialHolder,
    expires_ms: u64,
}

/// `POST /v1/session`: creates a session. A session token is exchanged for a new one with the same expiry, so a sign-in
/// link works only once.
pub(crate) async fn begin(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    stop: Option<Extension<RequestStop>>,
    headers: HeaderMap,
) -> Result<Json<Value>, StatusError> {
    let namespaces = namespaces(&api, &caller).await?;
    let mut secret = [0; 32];
    getrandom::fill(&mut secret).map_err(StatusError::internal)?;
    let token = format!("{PREFIX}{}", blake3::Hash::from(secret).to_hex());
    let mut all = sessions(&api);
    let session = match bearer(&headers).filter(|shown| shown.starts_with(PREFIX)) {
        Some(shown) => WebSession::clone(&*all.remove(&key(shown)).ok_or_else(StatusError::session_ended)?),
        None => {
            let known = caller.clone();
            // A program that embeds the node calls without a server, and supplies the caller itself.
            let credential =
                stop.and_then(|stop| stop.holder()).unwrap_or_else(|| Arc::new(move || Some(known.clone())));
            WebSession { quota_key: caller.quota_key(), credential, expires_ms: api.now_ms() + LIFETIME_MS }
        }
    };
    all.retain(|_, other| api.now_ms() < other.expires_ms);
    let own = || all.iter().filter(|(_, other)| other.quota_key == session.quota_key);
    let oldest = own().min_by_key(|(_, other)| other.expires_ms).map(|(key, _)| *key);
    if let Some(oldest) = oldest.filter(|_| own().count() >= SESSIONS_PER_CALLER_MAX) {
        all.remove(&oldest);
    }
    if all.len() >= SESSIONS_MAX {
        return Err(StatusError::too_many_requests(&format!(
            "this node has reached its limit of {SESSIONS_MAX} sessions"
        )));
    }
    let expires = rfc3339(session.expires_ms);
    all.insert(key(&token), Arc::new(session));
    Ok(Json(encode(&UiSessionResponse {
        token,
        expires,
        may_write: caller.may_somewhere(api.local(), Right::Write).is_ok(),
        name: caller.name,
        node: api.local().node.clone(),
        site: api.local().site.as_ref().map(|(_, site)| site.clone()),
        namespaces: namespaces.into_iter().collect(),
        ..Default::default()
    })))
}

/// `DELETE /v1/session`.
pub(crate) async fn end(State(api): State<Api>, headers: HeaderMap) -> Json<Value> {
    let ended = bearer(&headers).and_then(|token| sessions(&api).remove(&key(token)));
    Json(json!({"ended": ended.is_some()}))
}

/// Returns the credential holder of a session token, or `None` if the session is unknown or has ended.
pub(crate) fn holder(api: &Api, token: &str) -> Option<CredentialHolder> {
    let session: Weak<WebSession> = Arc::downgrade(sessions(api).get(&key(token))?);
    let api = api.clone();
    let holder =
        move || (session.upgrade().filter(|session| api.now_ms() < session.expires_ms)?.credential)();
    holder().map(|_| Arc::new(holder) as CredentialHolder)
}

/// Returns the namespaces with sites or profiles that a caller may read, and those that its roles name.
async fn namespaces(api: &Api, caller: &Caller) -> Result<BTreeSet<String>, StatusError> {
    let names = api
        .read(|held| [Kind::Site, Kind::Profile].map(|kind| held.names(kind, None, &BTreeMap::new())))
        .await?;
    let named = caller.roles.iter().filter_map(|role| Some(role.split_once('@')?.1));
    let all: BTreeSet<&str> = names.iter().flatten().map(|name| name.namespace()).chain(named).collect();
    Ok(all
        .into_iter()
        .filter(|namespace| caller.may_list(Some(namespace)).is_ok())
        .map(str::to_owned)
        .collect())
}

fn sessions(api: &Api) -> MutexGuard<'_, BTreeMap<[u8; 32], Arc<WebSession>>> {
    api.0.sessions.0.lock().unwrap_or_else(PoisonError::into_inner)
}

fn key(token: &str) -> [u8; 32] {
    blake3::hash(token.as_bytes()).into()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use axum::http::header::AUTHORIZATION;

    use super::*;
    use crate::testing::TestBackend;

    #[tokio::test]
    async fn token_exchange_invalidates_old_token_and_keeps_expiry() {
        let bench = Arc::new(TestBackend::hub());
        let api = Api::new(bench.clone());
        let mia = Caller { name: "mia".to_owned(), roles: vec!["viewer".to_owned()], site: None };
        let trade = async |shown: &str| {
            let headers = HeaderMap::from_iter([(AUTHORIZATION, format!("Bearer {shown}").parse().unwrap())]);
            let answer = begin(State(api.clone()), Extension(mia.clone()), None, headers).await;
            answer.map(|answer| answer["token"].as_str().unwrap().to_owned())
        };
        let first = trade("an access token").await.unwrap();
        let watch = holder(&api, &first).unwrap();
        bench.pass(LIFETIME_MS - 1);
        let second = trade(&first).await.unwrap();
        assert!(watch().is_none() && trade(&first).await.is_err() && holder(&api, &second).is_some());
        bench.pass(1);
        assert!(holder(&api, &second).is_none());
        for _ in 0..2 * SESSIONS_PER_CALLER_MAX {
            trade("an access token").await.unwrap();
        }
        assert_eq!(sessions(&api).len(), SESSIONS_PER_CALLER_MAX);
    }
}
