//! Serves one HTTP/1.1 request as RFC 9112 requires.
//!
//! A handler may respond before reading the whole request. Closing the connection at that point would give a client
//! that is still sending a TCP reset instead of the response, so the server drains the rest of the body, even after
//! announcing `Connection: close`.
//!
//! A request body fails once its credential is revoked or expires, and the client then gets 401.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Bytes;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Version, header};
use axum::response::{IntoResponse, Response};
use axum::{BoxError, Router};
use driftless_control::error::StatusError;
use hyper::Request;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tower_service::Service as _;

use super::credential::{CredentialLapsed, RequestCredential};
use crate::BODY_BYTES_MAX;

/// Maximum time spent draining the unread body of a request that has been answered.
const BODY_DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum wait for the next frame while draining a request body.
const BODY_DRAIN_IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Handles one request, and drains any part of its body that the handler left unread.
pub(super) async fn serve_request(
    mut router: Router,
    request: Request<Incoming>,
    credential: RequestCredential,
) -> Response {
    // A client that sent `Expect: 100-continue` may never send its body.
    let may_keep_body = request.headers().contains_key(header::EXPECT);
    let (owner, mut unread) = oneshot::channel();
    let was_cut = Arc::new(AtomicBool::new(false));
    let request = request.map(|body| ReclaimableBody {
        body: Some(body),
        owner: Some(owner),
        credential,
        was_cut: Arc::clone(&was_cut),
    });
    let mut response = match check_host(request.version(), request.headers()) {
        Ok(()) => router.call(request).await.unwrap_or_else(|never| match never {}),
        Err(error) => {
            drop(request);
            error.into_response()
        }
    };
    if was_cut.load(Ordering::Relaxed) && response.status() != StatusCode::UNAUTHORIZED {
        response = StatusError::refused_meanwhile().into_response();
    }
    let Ok(rest) = unread.try_recv() else { return response };
    let is_short = rest.size_hint().upper().is_some_and(|bytes| bytes <= BODY_BYTES_MAX as u64);
    if may_keep_body || !is_short {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    // The task ends with the connection, if not before.
    tokio::spawn(timeout(BODY_DRAIN_TIMEOUT, drain(rest)));
    response
}

/// Reads and discards the rest of a body.
async fn drain(mut body: Incoming) {
    loop {
        let frame = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx));
        let Ok(Some(Ok(_))) = timeout(BODY_DRAIN_IDLE_TIMEOUT, frame).await else { return };
    }
}

/// Checks the `Host` of a request: RFC 9112, section 3.2.
fn check_host(version: Version, headers: &HeaderMap) -> Result<(), StatusError> {
    let mut hosts = headers.get_all(header::HOST).iter();
    let host = hosts.next();
    if hosts.next().is_some() {
        return Err(StatusError::bad_request("the request has more than one Host header"));
    }
    match host {
        Some(host) if !host.as_bytes().iter().all(is_of_host) => {
            Err(StatusError::bad_request("the Host header names no host"))
        }
        None if version == Version::HTTP_11 => {
            Err(StatusError::bad_request("the request has no Host header, which HTTP/1.1 requires"))
        }
        _ => Ok(()),
    }
}

/// Returns whether RFC 3986 allows a character in a host or its port.
fn is_of_host(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-._~%!$&'()*+,;=:[]".contains(byte)
}

/// Request body that is handed back to the server for draining if the handler drops it before the end.
struct ReclaimableBody {
    body: Option<Incoming>,
    owner: Option<oneshot::Sender<Incoming>>,
    credential: RequestCredential,
    /// Set once the body has failed because its credential lapsed. It yields no frames after that.
    was_cut: Arc<AtomicBool>,
}

impl Body for ReclaimableBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if self.was_cut.load(Ordering::Relaxed) {
            return Poll::Ready(None);
        }
        let frame = match &mut self.body {
            Some(body) => Pin::new(body).poll_frame(cx),
            None => Poll::Ready(None),
        };
        if matches!(frame, Poll::Ready(None | Some(Err(_)))) {
            self.body = None;
        }
        if frame.is_ready() && self.credential.has_lapsed() {
            self.was_cut.store(true, Ordering::Relaxed);
            return Poll::Ready(Some(Err(CredentialLapsed.into())));
        }
        frame.map_err(BoxError::from)
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), Body::size_hint)
    }
}

impl Drop for ReclaimableBody {
    fn drop(&mut self) {
        let unread = self.body.take().filter(|body| !body.is_end_stream());
        if let (Some(body), Some(owner)) = (unread, self.owner.take()) {
            // The connection may have ended before its request.
            drop(owner.send(body));
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn request_needs_exactly_one_valid_host_header() {
        let check = |version, hosts: &[&str]| {
            let hosts = hosts.iter().map(|host| (header::HOST, HeaderValue::from_str(host).unwrap()));
            check_host(version, &hosts.collect()).map_err(|error| error.code().as_u16())
        };
        for host in ["hub-eu", "hub_eu:7421", "127.0.0.1:7421", "[fe80::1%25eth0]:7421", ""] {
            assert_eq!(check(Version::HTTP_11, &[host]), Ok(()), "{host:?}");
        }
        for hosts in [&[][..], &["a", "a"], &["a b"], &["a/b"], &["a@b"]] {
            assert_eq!(check(Version::HTTP_11, hosts), Err(400), "{hosts:?}");
        }
        assert_eq!(check(Version::HTTP_10, &[]), Ok(()));
        assert_eq!(check(Version::HTTP_10, &["a", "b"]), Err(400));
    }
}
