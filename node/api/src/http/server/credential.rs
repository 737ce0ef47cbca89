//! Aborts a transfer when the credential of its request is revoked or expires.
//!
//! Routes authenticate a request once, at its start. The server rechecks the credential for each frame of a request
//! body (see `exchange.rs`) and of a download, so no route has to. It also closes the connection of any long response
//! whose credential is no longer valid, because a client that stops reading would otherwise keep its slot.

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::header;
use axum::response::Response;
use hyper::body::{Body as _, Frame, SizeHint};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::Caller;

/// Interval between credential checks during a long response. The connection closes one interval after a failed check,
/// which gives a watch time to send its error event.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Largest response that is sent without further checks, in bytes.
const SHORT_RESPONSE_BYTES: u64 = 64 << 10;

/// Callback that returns the caller behind a certificate or token, or `None` once it is revoked or expired. It is
/// called for each request, and repeatedly while a body is in transit.
pub type CredentialHolder = Arc<dyn Fn() -> Option<Caller> + Send + Sync>;

/// The credential of one request. It is empty until the request is authenticated.
#[derive(Clone, Default)]
pub(super) struct RequestCredential(Arc<Mutex<Option<CredentialHolder>>>);

/// The credential of the long response that a connection is sending, if there is one.
#[derive(Clone, Default)]
pub(super) struct ResponseMonitor(watch::Sender<Option<RequestCredential>>);

/// A response body under a [`ResponseMonitor`].
struct MonitoredBody {
    body: Body,
    monitor: ResponseMonitor,
    /// Credential of a download, which is checked before each frame. `None` for other responses.
    download: Option<RequestCredential>,
}

/// The credential became invalid during a transfer. The transfer is incomplete.
#[derive(Debug, thiserror::Error)]
#[error("the credential was revoked or has expired")]
pub(super) struct CredentialLapsed;

impl RequestCredential {
    pub(super) fn set(&self, holder: CredentialHolder) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(holder);
    }

    pub(super) fn holder(&self) -> Option<CredentialHolder> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns whether the request was authenticated with a credential that is no longer valid.
    pub(super) fn has_lapsed(&self) -> bool {
        self.holder().is_some_and(|holder| holder().is_none())
    }
}

impl ResponseMonitor {
    /// Monitors a response until its body is dropped, unless it is short.
    pub(super) fn monitor(&self, response: Response, credential: RequestCredential) -> Response {
        if response.body().size_hint().upper().is_some_and(|bytes| bytes <= SHORT_RESPONSE_BYTES) {
            return response;
        }
        let media_type = response.headers().get(header::CONTENT_TYPE);
        let is_download = media_type.is_some_and(|media_type| media_type == "application/octet-stream");
        let download = is_download.then(|| credential.clone());
        self.0.send_replace(Some(credential));
        response.map(|body| Body::new(MonitoredBody { body, monitor: self.clone(), download }))
    }

    /// Completes when the connection must close because the credential of its current response is no longer valid.
    pub(super) async fn lapsed(&self) {
        let mut current = self.0.subscribe();
        loop {
            let credential = current.borrow_and_update().clone();
            let lapses = async {
                let Some(credential) = credential else { return std::future::pending().await };
                while !credential.has_lapsed() {
                    sleep(CHECK_INTERVAL).await;
                }
                sleep(CHECK_INTERVAL).await;
            };
            tokio::select! {
                biased;
                Ok(()) = current.changed() => {}
                () = lapses => return,
            }
        }
    }
}

impl hyper::body::Body for MonitoredBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        match Pin::new(&mut self.body).poll_frame(cx) {
            Poll::Ready(Some(Ok(_))) if self.download.as_ref().is_some_and(RequestCredential::has_lapsed) => {
                Poll::Ready(Some(Err(axum::Error::new(CredentialLapsed))))
            }
            polled => polled,
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for MonitoredBody {
    fn drop(&mut self) {
        self.monitor.0.send_replace(None);
    }
}
