//! The QUIC transport, which carries frames between an engine and the network and makes no protocol decisions.
//!
//! A session is one long-lived bidirectional stream on one connection. The transport splits the stream into frames and
//! delivers them in order, in batches as they arrive. Outgoing frames pass through a bounded queue and are coalesced
//! into few writes.
//!
//! The engine counts events as in flight until the peer acknowledges them. Queue, send buffer and network together
//! therefore never contain more than its send window, whatever the size of single events.
//!
//! The session ends when either direction ends, or when the peer stays silent for too long. The caller manages
//! certificates and addresses.

mod pulse;
mod setup;

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use quinn::{Connection, ConnectionError, RecvStream, SendStream, VarInt};
use tokio::sync::mpsc;

use crate::proto::frame::{FRAME_BYTES_MAX, frame_length};

pub use pulse::Pulse;
pub use setup::{PING_EVERY, client_config, endpoint_config, server_config, transport};

#[doc(hidden)]
pub use crate::compat::quic::*;

/// Capacity of the outgoing queue to one peer, in frames. The engine keeps fewer in flight, and a peer that overflows
/// the queue is disconnected.
pub const OUTGOING_FRAMES_MAX: usize = 1_024;
/// Maximum number of bytes per read from a stream.
const READ_BYTES: usize = 64 * 1024;
/// Size in bytes up to which frames are coalesced into one write.
const WRITE_BYTES: usize = 64 * 1024;
/// Timeout for the dialler to open the session's stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for delivering the last frames of a closed session.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// Reason for the end of a session whose peer was killed and restarted.
const RESTARTED: &str = "the peer was restarted";
/// Maximum time for which a peer may accept no bytes before the session ends.
const WRITE_TIMEOUT: Duration = Duration::from_secs(120);

/// A request from the engine to the QUIC transport.
#[derive(Debug)]
pub enum Outgoing {
    /// Write one frame.
    Frame(Vec<u8>),
    /// Write all queued frames, then close the connection.
    Close {
        /// Numeric close reason for the peer.
        code: u32,
        /// Reason for the close, for the peer's operator.
        reason: String,
    },
}

/// This node's side of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionSide {
    /// This node dialled, so it opens the stream.
    Dialled,
    /// The peer dialled.
    Accepted,
}

/// Why a session ended, and how long its peer had been silent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionEnd {
    /// Human-readable close reason.
    pub reason: String,
    /// How long the peer had been silent at that time.
    pub silent: Duration,
}

/// Runs a session until it ends, and returns the reason.
///
/// `deliver` receives complete frames, and returns false to end the session. It is awaited before the next read, so a
/// busy node applies backpressure to its peers instead of queueing.
pub async fn run<F, D>(
    connection: &Connection,
    side: ConnectionSide,
    outgoing: mpsc::Receiver<Outgoing>,
    deliver: F,
) -> SessionEnd
where
    F: FnMut(Vec<Vec<u8>>) -> D,
    D: Future<Output = bool>,
{
    run_with(connection, side, outgoing, deliver, &Pulse::new(PING_EVERY)).await
}

/// Runs a session as [`run`] does, and lets other tasks read from `pulse` when the peer was last seen.
pub async fn run_with<F, D>(
    connection: &Connection,
    side: ConnectionSide,
    mut outgoing: mpsc::Receiver<Outgoing>,
    deliver: F,
    pulse: &Pulse,
) -> SessionEnd
where
    F: FnMut(Vec<Vec<u8>>) -> D,
    D: Future<Output = bool>,
{
    let opening = async {
        match side {
            ConnectionSide::Dialled => connection.open_bi().await,
            ConnectionSide::Accepted => connection.accept_bi().await,
        }
    };
    // Without a stream, no message of the engine reaches the peer, not even its last one.
    let (mut send, receive) = match tokio::time::timeout(OPEN_TIMEOUT, opening).await {
        Ok(Ok(streams)) => streams,
        Ok(Err(error)) => {
            return SessionEnd { reason: format!("no stream: {error}"), silent: silence(connection, pulse) };
        }
        Err(_) => {
            let reason = format!("no stream within {} s", OPEN_TIMEOUT.as_secs());
            connection.close(VarInt::from_u32(0), reason.as_bytes());
            return SessionEnd { reason, silent: OPEN_TIMEOUT };
        }
    };
    // A single future writes during the whole session. A new one would not know how much of a frame was
    // already sent.
    let mut writing = pin!(write_frames(&mut send, &mut outgoing));
    let mut is_silent = false;
    let reason = tokio::select! {
        reason = &mut writing => reason,
        reason = read_frames(receive, deliver) => if connection.close_reason().is_some() { reason } else {
            // The engine's last messages, such as the reason for refusing the peer, are already queued.
            let last = tokio::time::timeout(DRAIN_TIMEOUT, &mut writing);
            outgoing_ended(last.await.ok(), reason)
        },
        () = pulse.wait_for_timeout(connection) => {
            is_silent = true;
            format!("nothing was received for {} s", pulse.silent().as_secs())
        }
    };
    // The peer's reason for closing says more than a lost stream. Closing the connection would hide it.
    let reason = match connection.close_reason() {
        Some(why @ ConnectionError::ApplicationClosed(_)) => why.to_string(),
        // A stateless reset means that the peer does not know the connection, so it has restarted.
        Some(ConnectionError::Reset) => RESTARTED.to_owned(),
        _ => reason,
    };
    let silent = if is_silent { pulse.silent() } else { silence(connection, pulse) };
    // The caller can still read the peer's close code from a connection that is not closed twice.
    if connection.close_reason().is_none() {
        connection.close(VarInt::from_u32(0), reason.as_bytes());
    }
    SessionEnd { reason, silent }
}

/// Returns how long the peer had been silent if the connection timed out, and zero otherwise.
fn silence(connection: &Connection, pulse: &Pulse) -> Duration {
    match connection.close_reason() {
        Some(ConnectionError::TimedOut) => pulse.silent(),
        _ => Duration::ZERO,
    }
}

fn outgoing_ended(last: Option<String>, reason: String) -> String {
    match last {
        Some(close) if reason.is_empty() => close,
        _ => reason,
    }
}

/// Writes frames until the queue ends or requests a close. Returns the reason.
async fn write_frames(send: &mut SendStream, outgoing: &mut mpsc::Receiver<Outgoing>) -> String {
    let mut buffer = Vec::new();
    while let Some(first) = outgoing.recv().await {
        let mut next = Some(first);
        let mut close = None;
        while let Some(item) = next.take() {
            match item {
                Outgoing::Frame(bytes) => buffer.extend_from_slice(&bytes),
                Outgoing::Close { reason, .. } => close = Some(reason),
            }
            if close.is_none() && buffer.len() < WRITE_BYTES {
                next = outgoing.try_recv().ok();
            }
        }
        let mut rest = &buffer[..];
        while !rest.is_empty() {
            match tokio::time::timeout(WRITE_TIMEOUT, send.write(rest)).await {
                Ok(Ok(written)) => rest = &rest[written..],
                Ok(Err(error)) => return format!("sending failed: {error}"),
                Err(_) => return format!("the peer has read nothing for {} s", WRITE_TIMEOUT.as_secs()),
            }
        }
        buffer = Vec::new();
        if let Some(reason) = close {
            // The peer should read the last frames before it learns of the close. It may also be gone.
            let _ = send.finish();
            let _ = tokio::time::timeout(DRAIN_TIMEOUT, send.stopped()).await;
            return reason;
        }
    }
    "closed by this node".to_owned()
}

/// Splits the stream into frames and delivers them until it ends. Returns the reason.
async fn read_frames<F, D>(mut receive: RecvStream, mut deliver: F) -> String
where
    F: FnMut(Vec<Vec<u8>>) -> D,
    D: Future<Output = bool>,
{
    let mut buffer: Vec<u8> = Vec::new();
    loop {
        // The chunk is the connection's memory, so an idle session needs no read buffer.
        let chunk = match receive.read_chunk(READ_BYTES, true).await {
            Ok(Some(chunk)) => chunk.bytes,
            Ok(None) => return "the peer ended the session".to_owned(),
            Err(error) => return format!("receiving failed: {error}"),
        };
        buffer.extend_from_slice(&chunk);
        let mut frames = vec![];
        let mut start = 0;
        loop {
            match frame_length(&buffer[start..]) {
                Ok(Some(length)) if length <= buffer.len() - start => {
                    frames.push(buffer[start..start + length].to_vec());
                    start += length;
                }
                Ok(_) => break,
                Err(error) => return format!("the peer sent an invalid frame: {error}"),
            }
        }
        buffer.drain(..start);
        if buffer.is_empty() {
            buffer = Vec::new();
        }
        debug_assert!(buffer.len() <= FRAME_BYTES_MAX + READ_BYTES, "a frame is bounded");
        if !frames.is_empty() && !deliver(frames).await {
            return String::new();
        }
    }
}
