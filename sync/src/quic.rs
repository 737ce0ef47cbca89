//! The QUIC shell: carries frames between an engine and the network, and makes no decisions of its own.
//!
//! A session is one long-lived bidirectional stream on one connection. The shell cuts frames from the stream
//! and delivers them in order, in batches as they arrive. The engine's frames pass through a bounded queue
//! and leave in few writes.
//!
//! The engine counts events as in flight until the peer acknowledges them. Queue, send buffer and network
//! together therefore never hold more of them than its window. The size of single events does not matter.
//!
//! The session ends when either direction ends, or when the peer stays silent for too long. The node itself
//! manages certificates and addresses.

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

/// Most frames in the queue to one peer. The engine keeps fewer in flight, and a peer that needs more is
/// disconnected.
pub const OUTGOING_FRAMES_MAX: usize = 1_024;
/// Most bytes that one read takes from a stream.
const READ_BYTES: usize = 64 * 1024;
/// Largest write into which the shell combines frames.
const WRITE_BYTES: usize = 64 * 1024;
/// Longest time until the dialler must have opened the session's stream.
const OPENING: Duration = Duration::from_secs(10);
/// Longest time for delivering the last frames of a closed session.
const DRAIN: Duration = Duration::from_secs(2);
/// Reason for the end of a session whose peer was killed and restarted.
const RESTARTED: &str = "the peer was restarted";
/// Longest time for which a peer may accept no bytes.
const STUCK: Duration = Duration::from_secs(120);

/// A request of the engine to the shell.
#[derive(Debug)]
pub enum Outgoing {
    /// Write one frame.
    Frame(Vec<u8>),
    /// Write all queued frames, then close the connection.
    Close {
        /// Code of the close, for the peer.
        code: u32,
        /// Reason for the close, for the peer's operator.
        reason: String,
    },
}

/// This node's side of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// This node dialled, so it opens the stream.
    Dialled,
    /// The peer dialled.
    Accepted,
}

/// The end of a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ended {
    /// The reason.
    pub reason: String,
    /// How long the peer had been silent at that time.
    pub silent: Duration,
}

/// Runs a session until it ends, and returns the reason.
///
/// `deliver` receives complete frames. The shell waits for it before it reads more, so a busy node slows its
/// peers down instead of queueing. It returns false to end the session.
pub async fn run<F, D>(
    connection: &Connection,
    side: Side,
    outgoing: mpsc::Receiver<Outgoing>,
    deliver: F,
) -> Ended
where
    F: FnMut(Vec<Vec<u8>>) -> D,
    D: Future<Output = bool>,
{
    run_with(connection, side, outgoing, deliver, &Pulse::new(PING_EVERY)).await
}

/// Runs a session as [`run`] does. Other tasks can see in `pulse` when the peer was last heard.
pub async fn run_with<F, D>(
    connection: &Connection,
    side: Side,
    mut outgoing: mpsc::Receiver<Outgoing>,
    deliver: F,
    pulse: &Pulse,
) -> Ended
where
    F: FnMut(Vec<Vec<u8>>) -> D,
    D: Future<Output = bool>,
{
    let opening = async {
        match side {
            Side::Dialled => connection.open_bi().await,
            Side::Accepted => connection.accept_bi().await,
        }
    };
    // Without a stream, no message of the engine reaches the peer, not even its last one.
    let (mut send, receive) = match tokio::time::timeout(OPENING, opening).await {
        Ok(Ok(streams)) => streams,
        Ok(Err(error)) => {
            return Ended { reason: format!("no stream: {error}"), silent: silence(connection, pulse) };
        }
        Err(_) => {
            let reason = format!("no stream within {} s", OPENING.as_secs());
            connection.close(VarInt::from_u32(0), reason.as_bytes());
            return Ended { reason, silent: OPENING };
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
            let last = tokio::time::timeout(DRAIN, &mut writing);
            outgoing_ended(last.await.ok(), reason)
        },
        () = pulse.end(connection) => {
            is_silent = true;
            format!("nothing was heard for {} s", pulse.silent().as_secs())
        }
    };
    // The peer's reason for closing says more than a lost stream. Closing the connection would hide it.
    let reason = match connection.close_reason() {
        Some(why @ ConnectionError::ApplicationClosed(_)) => why.to_string(),
        // The peer does not know the connection, so it is a new run of that node.
        Some(ConnectionError::Reset) => RESTARTED.to_owned(),
        _ => reason,
    };
    let silent = if is_silent { pulse.silent() } else { silence(connection, pulse) };
    // The caller can still read the peer's close code from a connection that is not closed twice.
    if connection.close_reason().is_none() {
        connection.close(VarInt::from_u32(0), reason.as_bytes());
    }
    Ended { reason, silent }
}

/// Returns how long the peer was silent before its connection ended by itself.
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
            match tokio::time::timeout(STUCK, send.write(rest)).await {
                Ok(Ok(written)) => rest = &rest[written..],
                Ok(Err(error)) => return format!("sending failed: {error}"),
                Err(_) => return format!("the peer has taken nothing for {} s", STUCK.as_secs()),
            }
        }
        buffer = Vec::new();
        if let Some(reason) = close {
            // The peer should read the last frames before it learns of the close. It may also be gone.
            let _ = send.finish();
            let _ = tokio::time::timeout(DRAIN, send.stopped()).await;
            return reason;
        }
    }
    "closed by this node".to_owned()
}

/// Cuts frames from the stream and delivers them until the stream ends. Returns the reason.
async fn read_frames<F, D>(mut receive: RecvStream, mut deliver: F) -> String
where
    F: FnMut(Vec<Vec<u8>>) -> D,
    D: Future<Output = bool>,
{
    let mut buffer: Vec<u8> = Vec::new();
    loop {
        // These bytes belong to the connection, so a waiting session holds no buffer.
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
                Err(error) => return format!("the peer sent no frame: {error}"),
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
