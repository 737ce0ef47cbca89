//! A stream of JSON lines, as a watch sends it.

use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use serde_json::Value;

use crate::ClientError;
use crate::client::HttpConnection;

/// Longest line, in bytes.
const LINE_BYTES_MAX: usize = 64 << 20;

/// A streamed response, read as one JSON value per line.
pub struct JsonLineStream {
    server: String,
    body: Incoming,
    buffer: Vec<u8>,
    /// Length of the prefix of `buffer` that is known to contain no newline.
    searched: usize,
    _connection: HttpConnection,
}

impl JsonLineStream {
    pub(crate) fn new(server: String, body: Incoming, connection: HttpConnection) -> Self {
        Self { server, body, buffer: Vec::new(), searched: 0, _connection: connection }
    }

    /// Returns the next line; `None` when the node has ended the stream.
    pub async fn next(&mut self) -> Result<Option<Value>, ClientError> {
        loop {
            if let Some(at) = self.buffer[self.searched..].iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.buffer.drain(..=self.searched + at).collect();
                self.searched = 0;
                if line.iter().all(u8::is_ascii_whitespace) {
                    continue;
                }
                return self.parse(&line).map(Some);
            }
            self.searched = self.buffer.len();
            if self.buffer.len() > LINE_BYTES_MAX {
                return Err(self.broken(format!("a line of more than {LINE_BYTES_MAX} bytes")));
            }
            match self.body.frame().await {
                None if self.buffer.is_empty() => return Ok(None),
                None => return Err(self.broken("it ended within a line".to_owned())),
                Some(Err(error)) => return Err(self.broken(error.to_string())),
                Some(Ok(frame)) => {
                    if let Some(bytes) = frame.data_ref() {
                        self.buffer.extend_from_slice(bytes);
                    }
                }
            }
        }
    }

    fn parse(&self, line: &[u8]) -> Result<Value, ClientError> {
        serde_json::from_slice(line)
            .map_err(|error| ClientError::NotJson { server: self.server.clone(), why: error.to_string() })
    }

    fn broken(&self, why: String) -> ClientError {
        ClientError::Broken { server: self.server.clone(), why, doubt: "" }
    }
}
