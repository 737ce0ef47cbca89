//! `GET /v1/pulse`: the web UI's only watch. It streams a line whenever anything changed, which tells the UI to reload
//! its data.

use std::convert::Infallible;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{Uri, header};
use axum::response::{IntoResponse, Response};
use driftless_control::authorization::check_reading_in;
use driftless_control::error::StatusError;
use driftless_control::rollouts::linked_hubs;
use driftless_format::time::rfc3339;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::sites::{Listing, listing};
use crate::http::request;
use crate::http::server::RequestStop;
use crate::v1::changes::{wait, waiter};
use crate::{Api, Caller};

/// Polling interval, and the minimum age of a listing before a write causes it to be rebuilt.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Minimum interval between two notifications.
const LINE_EVERY: Duration = Duration::from_millis(400);
/// Interval at which presence is polled. It is also the delay of one extra notification after the last change, because
/// other hubs and cached counts lag slightly.
const PRESENCE_EVERY: Duration = Duration::from_secs(1);
/// Keep-alive interval. After this much silence, an empty line stops proxies from closing the watch and shows that the
/// node is alive.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// Time without any hub contact by its site after which an edge that has no uplink of its own counts as disconnected.
const CONTACT_MS: u64 = 2_000;

#[derive(Deserialize)]
struct PulseQuery {
    namespace: Option<String>,
    /// Duration after which the watch ends.
    wait: Option<String>,
}

struct PulseWatch {
    api: Api,
    namespace: String,
    stop: Option<RequestStop>,
    ends: Option<Instant>,
    last_sent: Option<(u64, blake3::Hash, bool)>,
    needs_followup: bool,
    _permit: tokio::sync::OwnedSemaphorePermit,
}

pub(crate) async fn pulse(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    stop: Option<Extension<RequestStop>>,
    uri: Uri,
) -> Result<Response, StatusError> {
    let query: PulseQuery = request::query(&uri)?;
    let namespace = query.namespace.unwrap_or_else(|| api.local().namespace.clone());
    check_reading_in(&caller, Some(&namespace))?;
    let ends = query.wait.map(|text| wait(Some(&text), 0)).transpose()?.map(|time| Instant::now() + time);
    let pulse = PulseWatch {
        _permit: waiter(&api)?,
        api,
        namespace,
        stop: stop.map(|stop| stop.0),
        ends,
        last_sent: None,
        needs_followup: false,
    };
    let lines = futures_util::stream::unfold(pulse, |mut pulse| async move {
        // The client reconnects, and gets the error in that response.
        let line =
            pulse.next().await.inspect_err(|error| tracing::debug!(%error, "web UI watch ended")).ok()??;
        Some((Ok::<_, Infallible>(line), pulse))
    });
    Ok(([(header::CONTENT_TYPE, "application/jsonl")], Body::from_stream(lines)).into_response())
}

impl PulseWatch {
    /// Waits for the next line. Returns `None` at the end of the watch.
    async fn next(&mut self) -> Result<Option<String>, StatusError> {
        let begun = Instant::now();
        let mut pause = if self.last_sent.is_some() { LINE_EVERY } else { Duration::ZERO };
        while self.ends.is_none_or(|ends| Instant::now() < ends) {
            tokio::select! {
                () = sleep(std::mem::replace(&mut pause, POLL_INTERVAL)) => RequestStop::check(self.stop.as_ref())?,
                () = RequestStop::stopped(&mut self.stop) => break,
            }
            let position = *self.api.backend().positions().borrow();
            let suffices = |last: &Listing| {
                last.built_at.elapsed()
                    < if last.position < position { POLL_INTERVAL } else { PRESENCE_EVERY }
            };
            let listing = listing(&self.api, &self.namespace, suffices).await?;
            let now = (listing.position, listing.digest, self.is_cut_off().await?);
            let before = self.last_sent.replace(now);
            if before != Some(now) || (self.needs_followup && begun.elapsed() > PRESENCE_EVERY) {
                self.needs_followup = before.is_some_and(|before| before != now);
                return Ok(Some(format!("{}\n", self.line(now.2).await?)));
            }
            if begun.elapsed() >= SILENCE_MAX {
                return Ok(Some("\n".to_owned()));
            }
        }
        Ok(None)
    }

    async fn is_cut_off(&self) -> Result<bool, StatusError> {
        let contact_ms = self.api.backend().freshness().last_contact_ms;
        let is_silent = contact_ms.is_none_or(|at_ms| self.api.now_ms().saturating_sub(at_ms) > CONTACT_MS);
        Ok(self.api.local().site.is_some() && is_silent && linked_hubs(&self.api).await?.is_empty())
    }

    async fn line(&self, is_cut_off: bool) -> Result<Value, StatusError> {
        let as_of_ms = self.api.backend().freshness().as_of_ms;
        // An edge that has had no hub contact since it started can report only the time of its newest change.
        let newest_ms = if as_of_ms.is_none() { self.api.newest_change_ms().await? } else { None };
        Ok(
            json!({"isCutOff": is_cut_off, "asOf": as_of_ms.map(rfc3339), "newestChange": newest_ms.map(rfc3339)}),
        )
    }
}
