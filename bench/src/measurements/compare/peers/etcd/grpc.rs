//! A minimal gRPC and Protocol Buffers client for three etcd calls. Field numbers follow etcd's `rpc.proto`.
//!
//! All calls share one HTTP/2 connection, as in etcd's own client.

use std::net::SocketAddr;

use anyhow::{Context as _, ensure};
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use hyper::Request;
use hyper::body::Bytes;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// HTTP/2 flow-control window, in bytes.
const WINDOW_BYTES: u32 = 16 << 20;
/// Length of the gRPC message prefix: a compression flag and a 32-bit length.
const HEAD_BYTES: usize = 5;
/// Protocol Buffers wire types.
const VARINT: u64 = 0;
const DELIMITED: u64 = 2;

/// A gRPC connection to an etcd server, closed on drop.
pub(in super::super) struct Channel {
    address: SocketAddr,
    requests: SendRequest<Bytes>,
    _task: JoinSet<Result<(), h2::Error>>,
}

/// The stream of response messages of one gRPC call.
pub(super) struct GrpcResponses {
    body: RecvStream,
    buffer: Vec<u8>,
    /// Keeps the request stream open, because closing it would end a watch.
    _request: SendStream<Bytes>,
}

impl Channel {
    pub(super) async fn open(address: SocketAddr) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let mut settings = h2::client::Builder::new();
        settings.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
        let (requests, connection) = settings.handshake(stream).await?;
        let mut task = JoinSet::new();
        task.spawn(connection);
        Ok(Self { address, requests, _task: task })
    }

    /// Makes a unary call and returns its response message.
    pub(super) async fn call(&self, method: &str, message: ProtobufMessage) -> anyhow::Result<Vec<u8>> {
        let mut responses = self.send(method, message, true).await?;
        let response = responses.next().await?;
        while responses.body.data().await.transpose()?.is_some() {}
        let trailers = responses.body.trailers().await?.context("a status")?;
        ensure!(
            trailers.get("grpc-status").is_some_and(|status| status == "0"),
            "{method} failed: {trailers:?}"
        );
        Ok(response)
    }

    /// Makes a streaming call and returns its unbounded stream of responses.
    pub(super) async fn stream(
        &self,
        method: &str,
        message: ProtobufMessage,
    ) -> anyhow::Result<GrpcResponses> {
        self.send(method, message, false).await
    }

    async fn send(
        &self,
        method: &str,
        ProtobufMessage(message): ProtobufMessage,
        is_last: bool,
    ) -> anyhow::Result<GrpcResponses> {
        let head = Request::post(format!("http://{}/etcdserverpb.{method}", self.address));
        let head = head.header("content-type", "application/grpc").header("te", "trailers").body(())?;
        let (response, mut request) = self.requests.clone().ready().await?.send_request(head, false)?;
        let framed = [&[0][..], &u32::try_from(message.len())?.to_be_bytes(), &message].concat();
        request.send_data(framed.into(), is_last)?;
        Ok(GrpcResponses { body: response.await?.into_body(), buffer: vec![], _request: request })
    }
}

impl GrpcResponses {
    pub(super) async fn next(&mut self) -> anyhow::Result<Vec<u8>> {
        loop {
            if let Some([_, length @ ..]) = self.buffer.first_chunk::<HEAD_BYTES>() {
                let end = HEAD_BYTES + usize::try_from(u32::from_be_bytes(*length))?;
                if let Some(message) = self.buffer.get(HEAD_BYTES..end).map(<[u8]>::to_vec) {
                    self.buffer.drain(..end);
                    return Ok(message);
                }
            }
            let bytes = self.body.data().await.context("the call ended without a response")??;
            self.body.flow_control().release_capacity(bytes.len())?;
            self.buffer.extend_from_slice(&bytes);
        }
    }
}

/// An encoded Protocol Buffers message, built field by field.
#[derive(Default)]
pub(super) struct ProtobufMessage(pub(super) Vec<u8>);

impl ProtobufMessage {
    pub(super) fn number(self, field: u64, value: u64) -> Self {
        self.varint(field << 3 | VARINT).varint(value)
    }

    pub(super) fn bytes(self, field: u64, value: &[u8]) -> Self {
        let mut message = self.varint(field << 3 | DELIMITED).varint(value.len() as u64);
        message.0.extend_from_slice(value);
        message
    }

    fn varint(mut self, mut value: u64) -> Self {
        while value >= 0x80 {
            self.0.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.0.push(value as u8);
        self
    }
}

/// Returns the strings or nested messages in a repeated field.
pub(super) fn fields(message: &[u8], wanted: u64) -> impl Iterator<Item = &[u8]> {
    all(message).filter(move |(tag, ..)| *tag == wanted << 3 | DELIMITED).map(|(.., bytes)| bytes)
}

/// Returns the string or nested message in a field.
pub(super) fn field(message: &[u8], wanted: u64) -> Option<&[u8]> {
    fields(message, wanted).next()
}

/// Returns the value of a varint field. A field whose value is 0 is not encoded, and yields `None`.
pub(super) fn number(message: &[u8], wanted: u64) -> Option<u64> {
    all(message).find(|(tag, ..)| *tag == wanted << 3 | VARINT).map(|(_, number, _)| number)
}

/// Iterates over a message's fields as (tag, varint value or length, payload).
fn all(mut rest: &[u8]) -> impl Iterator<Item = (u64, u64, &[u8])> {
    std::iter::from_fn(move || {
        let (tag, number) = (take_varint(&mut rest)?, take_varint(&mut rest)?);
        let length = if tag & 7 == DELIMITED { usize::try_from(number).ok()? } else { 0 };
        Some((tag, number, rest.split_off(..length)?))
    })
}

fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    let bytes = rest.split_off(..=rest.iter().position(|byte| byte & 0x80 == 0)?)?;
    Some(bytes.iter().rev().fold(0, |value, byte| value << 7 | u64::from(byte & 0x7f)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_matches_protobuf_guide() {
        let message = ProtobufMessage::default().number(1, 150).bytes(2, b"testing").0;
        assert_eq!(message, b"\x08\x96\x01\x12\x07testing");
        assert_eq!((number(&message, 1), field(&message, 2)), (Some(150), Some(&b"testing"[..])));
        assert_eq!((number(&message, 2), field(&message[..6], 2)), (None, None));
    }
}
