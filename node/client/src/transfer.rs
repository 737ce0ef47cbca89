//! Streaming uploads and downloads, which time out only when they stall.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::stream;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::Method;
use hyper::body::{Bytes, Frame, Incoming};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::client::HttpConnection;
use crate::error::WRITE_OUTCOME_UNKNOWN;
use crate::{ClientError, ClientRequest, ClientResponse, NodeClient};

/// Bytes that the client reads from a file at a time.
const CHUNK_BYTES: usize = 64 << 10;
/// Timeout for the next chunk of a download.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for an upload during which the node accepts no bytes, or does not respond after the last one.
///
/// It allows for the node writing the upload to disk, and for a node that keeps draining an upload that it has refused.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(120);

/// A streaming download from a node.
pub struct Download {
    server: String,
    body: Incoming,
    _connection: HttpConnection,
}

impl Download {
    /// Returns the number of remaining bytes, if the node sent a length.
    pub fn size(&self) -> Option<u64> {
        hyper::body::Body::size_hint(&self.body).exact()
    }

    /// Returns the next bytes; `None` at the end of the file.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        loop {
            let server = self.server.clone();
            let late =
                ClientError::Late { server: server.clone(), seconds: IDLE_TIMEOUT.as_secs(), doubt: "" };
            match tokio::time::timeout(IDLE_TIMEOUT, self.body.frame()).await.map_err(|_| late)? {
                None => return Ok(None),
                Some(Err(error)) => {
                    return Err(ClientError::Broken { server, why: error.to_string(), doubt: "" });
                }
                Some(Ok(frame)) => {
                    if let Ok(bytes) = frame.into_data() {
                        return Ok(Some(bytes));
                    }
                }
            }
        }
    }
}

impl NodeClient {
    /// Requests a file.
    pub async fn download(&self, path: &str) -> Result<Download, ClientError> {
        let (body, connection) = self.stream(ClientRequest::get(path)).await?;
        Ok(Download { server: self.server().to_owned(), body, _connection: connection })
    }

    /// Streams a file to a node and returns the JSON body of the response.
    ///
    /// The file is sent once, on a dedicated connection. There is no overall timeout as long as the node keeps
    /// accepting bytes.
    pub async fn upload(
        &self,
        path: &str,
        file: impl AsyncRead + Send + Unpin + 'static,
    ) -> Result<Value, ClientError> {
        let progress = Arc::new(UploadProgress::default());
        let frames = stream::try_unfold((file, Arc::clone(&progress)), async |(mut file, progress)| {
            let mut bytes = vec![0; CHUNK_BYTES];
            let read = progress.reading(file.read(&mut bytes)).await?;
            bytes.truncate(read);
            Ok((read > 0).then(|| (Frame::data(Bytes::from(bytes)), (file, progress))))
        });
        let body = Some(("application/octet-stream", StreamBody::new(frames).boxed_unsync()));
        let request = ClientRequest { method: Method::POST, ..ClientRequest::get(path) };
        let mut sender = self.connect().await?;
        sender.ready().await.map_err(|error| self.broken(error, ""))?;
        let answer = async {
            let response = sender.send_request(self.request_with(&request, body)?).await;
            let (parts, body) =
                response.map_err(|error| self.broken(error, WRITE_OUTCOME_UNKNOWN))?.into_parts();
            let bytes = self.collect(body, WRITE_OUTCOME_UNKNOWN).await?;
            Ok(ClientResponse::read(self.server(), parts.status, parts.headers, &bytes)?.value)
        };
        let server = self.server().to_owned();
        let seconds = UPLOAD_TIMEOUT.as_secs();
        let late = ClientError::Late { server, seconds, doubt: WRITE_OUTCOME_UNKNOWN };
        progress.unless_stalled(answer, UPLOAD_TIMEOUT).await.unwrap_or(Err(late))
    }
}

/// Stall detector for an upload. Counts the starts and ends of source reads, so the count is odd while a read is
/// pending.
#[derive(Default)]
struct UploadProgress(AtomicU64);

impl UploadProgress {
    async fn reading<T>(&self, read: impl Future<Output = T>) -> T {
        self.0.fetch_add(1, Ordering::Relaxed);
        let read = read.await;
        self.0.fetch_add(1, Ordering::Relaxed);
        read
    }

    /// Waits for the response to an upload. Returns `None` if the node accepted no bytes for `timeout`.
    ///
    /// Time spent waiting for the source file does not count as a stall.
    async fn unless_stalled<T>(&self, answer: impl Future<Output = T>, timeout: Duration) -> Option<T> {
        let mut answer = pin!(answer);
        let mut seen = self.0.load(Ordering::Relaxed);
        loop {
            if let Ok(answer) = tokio::time::timeout(timeout, &mut answer).await {
                return Some(answer);
            }
            let now = self.0.load(Ordering::Relaxed);
            if now == seen && now.is_multiple_of(2) {
                return None;
            }
            seen = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    const STALL_TIMEOUT: Duration = Duration::from_millis(5);

    #[tokio::test]
    async fn stalled_upload_times_out() {
        let progress = UploadProgress::default();
        progress.reading(async {}).await;
        assert_eq!(progress.unless_stalled(pending::<()>(), STALL_TIMEOUT).await, None);
        assert_eq!(progress.unless_stalled(async { 7 }, STALL_TIMEOUT).await, Some(7));
    }

    #[tokio::test]
    async fn slow_source_does_not_time_out() {
        let progress = UploadProgress::default();
        let slowly = async {
            progress.reading(tokio::time::sleep(20 * STALL_TIMEOUT)).await;
            "taken"
        };
        assert_eq!(progress.unless_stalled(slowly, STALL_TIMEOUT).await, Some("taken"));
    }
}
