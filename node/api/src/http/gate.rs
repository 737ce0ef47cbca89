//! Middleware for every request: authentication, authorisation, concurrency limits and the staleness check. It also
//! adds the headers common to all responses.

use axum::extract::{MatchedPath, Request, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Uri, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use driftless_control::error::StatusError;
use driftless_format::time::{human_duration, parse_duration, rfc3339};
use driftless_identity::caller::{Caller, CallerCredential, CredentialOrigin, Right};
use driftless_identity::quota::QuotaPermit;
use hyper::body::Body as _;
use serde::Deserialize;

use super::accept::Representation;
use super::metrics::RequestTimer;
use super::request::{ListQuery, bearer, is_true, query};
use super::server::{ConnectionHandle, CredentialHolder, PresentedChain, RequestStop};
use crate::access::{RoutePermission, RouteRule};
use crate::ui::session;
use crate::{Api, Freshness, REQUESTS_MAX, REQUESTS_PER_CALLER_MAX};

const POSITION: HeaderName = HeaderName::from_static("x-driftless-position");
const AS_OF: HeaderName = HeaderName::from_static("x-driftless-as-of");
const LAST_CONTACT: HeaderName = HeaderName::from_static("x-driftless-last-contact");
const NODE: HeaderName = HeaderName::from_static("x-driftless-node");
const BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");
/// Prefix of the Kubernetes impersonation headers.
const IMPERSONATION: &str = "impersonate-";

/// Admits or rejects a request before its handler runs, and adds the common response headers.
pub(crate) async fn gate(State(api): State<Api>, request: Request, next: Next) -> Response {
    let timed = RequestTimer::begin(&request);
    // If the client accepts no supported representation, `admit` rejects the request.
    let form = Representation::negotiate(&request).unwrap_or(Representation::Json);
    let is_watch = form != Representation::Json
        && query(request.uri()).is_ok_and(|query: ListQuery| is_true(query.watch.as_deref()));
    let response = match admit(&api, request) {
        Ok((request, permit)) => {
            let response = next.run(request).await;
            // The body of a watch outlives this function, and holds a permit of its own.
            drop(permit);
            response
        }
        Err(error) => error.into_response(),
    };
    let mut response = form.write(response, is_watch).await;
    api.0.counters.record_response(&timed, response.status());
    add_proxy_headers(&mut response);
    add_freshness_headers(&api, response.headers_mut());
    response
}

fn admit(api: &Api, mut request: Request) -> Result<(Request, Option<RequestPermits>), StatusError> {
    let _step = tracing::trace_span!("check").entered();
    let route = request.extensions().get::<MatchedPath>().map(MatchedPath::as_str);
    // Without a rule, the path or method does not exist. Only authenticated callers may learn that.
    let rule = route.and_then(|route| RouteRule::of_route(request.method(), route));
    if rule.is_some_and(|rule| rule.needs == RoutePermission::Nothing) {
        return Ok((request, None));
    }
    let by_token = request.extensions().get::<Caller>().is_none();
    if by_token {
        let holder = holder_of_token(api, &request)?;
        request.extensions_mut().insert(holder().ok_or_else(StatusError::refused_meanwhile)?);
        if let Some(stop) = request.extensions_mut().get_mut::<RequestStop>() {
            stop.set_holder(holder);
        }
    }
    let caller = request.extensions().get::<Caller>().ok_or_else(StatusError::unauthorized)?;
    let refused = |why: &str| StatusError::forbidden_path(request.uri().path(), why);
    if request.headers().keys().any(|name| name.as_str().starts_with(IMPERSONATION)) {
        let why =
            format!("{} may not impersonate others: use the credentials of the other user", caller.name);
        return Err(refused(&why));
    }
    if let Some(rule) = rule {
        rule.allows(caller, api.local()).map_err(|why| refused(&why))?;
        // A web UI session must not be able to create credentials that outlive it.
        let administers = matches!(
            rule.needs,
            RoutePermission::Everywhere(Right::Administer) | RoutePermission::There(Right::Administer)
        );
        if administers && bearer(request.headers()).is_some_and(|token| token.starts_with(session::PREFIX)) {
            return Err(refused("a web UI session may not administer; use the command line"));
        }
    }
    Representation::negotiate(&request)?;
    check_staleness(api, request.uri())?;
    let share = api.0.callers.take(caller.quota_key(), "requests");
    let share = share.ok_or_else(|| {
        StatusError::too_many_requests(&format!(
            "too many requests: the limit is {REQUESTS_PER_CALLER_MAX} concurrent requests for each caller"
        ))
    })?;
    let permit = std::sync::Arc::clone(&api.0.requests).try_acquire_owned();
    let permit = permit.map_err(|_| {
        StatusError::too_many_requests(&format!(
            "too many requests: the limit is {REQUESTS_MAX} concurrent requests"
        ))
    })?;
    let vouched = PresentedCredential::of(&request, by_token);
    request.extensions_mut().insert(vouched);
    Ok((request, Some((permit, share))))
}

/// Slot in the node's concurrent-request limit, and one unit of the caller's own quota.
type RequestPermits = (tokio::sync::OwnedSemaphorePermit, QuotaPermit<String>);

/// Credential that the caller presented, kept for the few handlers that need its issuer. The issuer is determined
/// lazily, because that costs two signature verifications.
#[derive(Clone)]
pub(crate) struct PresentedCredential {
    token: Option<String>,
    certificates: Option<PresentedChain>,
}

impl PresentedCredential {
    fn of(request: &Request, by_token: bool) -> Self {
        let token = bearer(request.headers()).filter(|_| by_token).map(str::to_owned);
        Self { token, certificates: request.extensions().get().cloned() }
    }

    pub(crate) fn issuer(&self, api: &Api) -> CredentialOrigin {
        match (&self.token, &self.certificates) {
            (Some(token), _) => api.backend().voucher(CallerCredential::Token(token)),
            (None, Some(PresentedChain(chain))) => {
                api.backend().voucher(CallerCredential::Certificates(chain))
            }
            // A program that embeds the node calls it in-process, and already has its keys.
            (None, None) => CredentialOrigin::Own,
        }
    }
}

/// Authenticates the request's bearer token. A rejection is counted, and logged with the client's address.
fn holder_of_token(api: &Api, request: &Request) -> Result<CredentialHolder, StatusError> {
    let has_certificate = request.extensions().get().is_some_and(|PresentedChain(chain)| !chain.is_empty());
    let refusal = if has_certificate { StatusError::refused_certificate } else { StatusError::unauthorized };
    let token = bearer(request.headers()).ok_or_else(refusal)?;
    holder_of(api, token, request.extensions().get())
}

/// Returns the holder of an access token or a web UI session token.
pub(crate) fn holder_of(
    api: &Api,
    token: &str,
    newcomer: Option<&ConnectionHandle>,
) -> Result<CredentialHolder, StatusError> {
    if token.starts_with(session::PREFIX) {
        let holder = session::holder(api, token).ok_or_else(StatusError::session_ended)?;
        newcomer.inspect(|newcomer| newcomer.mark_authenticated());
        return Ok(holder);
    }
    if let Some(holder) = newcomer.and_then(|connection| connection.verified_holder(token)) {
        return Ok(holder);
    }
    match api.backend().bearer(token) {
        Ok(holder) => {
            newcomer.inspect(|newcomer| newcomer.mark_verified(token, &holder));
            Ok(holder)
        }
        Err(why) => {
            api.0.counters.refused_token();
            newcomer.inspect(|newcomer| newcomer.log_rejected_token(&why));
            Err(StatusError::refused_token(&why))
        }
    }
}

#[derive(Deserialize)]
struct StalenessQuery {
    #[serde(rename = "max-staleness")]
    max_staleness: Option<String>,
}

fn check_staleness(api: &Api, uri: &Uri) -> Result<(), StatusError> {
    if uri.query().is_none() {
        return Ok(());
    }
    let Some(text) = query::<StalenessQuery>(uri)?.max_staleness else { return Ok(()) };
    let limit_ms = parse_duration(&text).ok_or_else(|| {
        StatusError::bad_request(format!("max-staleness: {text:?} is not a duration such as 30s"))
    })?;
    let Some(as_of_ms) = api.backend().freshness().as_of_ms else {
        return Err(StatusError::unavailable(
            "this node's staleness is unknown: it has not been in sync with a hub since it started",
        ));
    };
    let age_ms = api.now_ms().saturating_sub(as_of_ms);
    if age_ms > limit_ms {
        Err(StatusError::unavailable(format!(
            "this node's data is {} old, and the request allows {text}",
            human_duration(age_ms)
        )))
    } else {
        Ok(())
    }
}

/// Adds headers that tell proxies not to cache the response, and not to buffer a streamed one.
fn add_proxy_headers(response: &mut Response) {
    let is_stream = response.body().size_hint().exact().is_none();
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    if is_stream {
        // nginx would otherwise wait until its buffers are full.
        headers.insert(BUFFERING, HeaderValue::from_static("no"));
    }
}

fn add_freshness_headers(api: &Api, headers: &mut HeaderMap) {
    let Freshness { as_of_ms, last_contact_ms } = api.backend().freshness();
    let time = |time_ms: Option<u64>| {
        let known = time_ms.and_then(|time_ms| HeaderValue::try_from(rfc3339(time_ms)).ok());
        known.unwrap_or(HeaderValue::from_static("unknown"))
    };
    let as_of = time(as_of_ms);
    let last_contact = if last_contact_ms == as_of_ms { as_of.clone() } else { time(last_contact_ms) };
    headers.insert(POSITION, HeaderValue::from(*api.backend().positions().borrow()));
    headers.insert(AS_OF, as_of);
    headers.insert(LAST_CONTACT, last_contact);
    // Node names are host names. A name that no header can carry is left out.
    if let Ok(node) = HeaderValue::from_str(&api.local().node) {
        headers.insert(NODE, node);
    }
}
