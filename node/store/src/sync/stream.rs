//! Synchronisation over any byte stream.
//!
//! A stream begins with a challenge-response handshake, in which each side proves that it has the key that the fleet
//! enrolled:
//!
//! ```text
//! handshake = "driftless store 1\n" | length u32 | {fleet, key, nonce, member, enrolment, capabilities} as JSON
//! proof     = signature [64] of the key over the binding and both handshakes, the received one first
//! message   = length u32 | one frame of the synchronisation protocol
//!           | 0          the receiver has acknowledged all events that the sender had at the start
//!           | 2³² - 1    the sender has ended
//! ```
//!
//! The *binding* is a secret that only the two ends of the transport know, if it has one (channel binding). Without it,
//! the handshake does not authenticate the bytes that follow. Events carry their own signatures, so an on-path attacker
//! can read and delay them, but not forge or change them.

use std::io::{BufReader, BufWriter, Read, Write};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use driftless_core::ids::Author;
use driftless_sync::proto::frame::FRAME_BYTES_MAX;
use pollster::block_on;
use serde::{Deserialize, Serialize};

use super::exchange::{PeerStore, SyncRoundInput, SyncRoundOutput};
use super::{NOT_CONVERGED, SyncSessionGuard};
use crate::home::Home;
use crate::member::identity::{Hex, random};
use crate::member::roster;
use crate::{Error, Store};

const MAGIC: &[u8; 18] = b"driftless store 1\n";
/// Maximum size of a handshake, in bytes. It contains an enrolment, which takes about 1 KB for each space of a limited
/// store.
const HANDSHAKE_BYTES_MAX: usize = 1 << 20;
/// Length value which signals that the receiver has acknowledged all of the sender's initial events.
const SYNCED: u32 = 0;
/// Length value that ends a stream.
const ENDED: u32 = u32::MAX;
/// Maximum number of frames queued between the reader thread and the sync session.
///
/// That is more than a full window of events and of acknowledgements, so two sides that both write never deadlock.
const FRAMES_MAX: usize = 512;
/// Time without any message after which an unfinished sync fails.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// Condition that ends a sync session over a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SyncUntil {
    /// Both stores have acknowledged all events that the other had at the start.
    Equal,
    /// The stream ends.
    Ended,
}

impl Store {
    /// Exchanges everything that one of two stores has and the other lacks, over any pair of byte streams.
    ///
    /// The other side makes the same call, or [`Store::follow`]. It returns `Ok` once each side has acknowledged all
    /// that the other held at the start. For a [`std::net::TcpStream`], pass `&stream` twice. The stream is not
    /// encrypted here, so use TLS or SSH for confidential data.
    ///
    /// Nothing can interrupt a blocking read of a borrowed stream. So that the call returns when a link goes silent,
    /// give the stream a read and a write timeout, or use [`Store::sync_over_with_timeout`].
    pub fn sync_over(&self, reader: impl Read + Send, writer: impl Write) -> Result<(), Error> {
        self.exchange_over(reader, writer, SyncUntil::Equal, &[], |_| ())
    }

    /// Keeps two stores equal over any pair of byte streams. Both sides send each write at once.
    ///
    /// The call returns when the other side ends the exchange, and fails when the stream does.
    pub fn follow(&self, reader: impl Read + Send, writer: impl Write) -> Result<(), Error> {
        self.exchange_over(reader, writer, SyncUntil::Ended, &[], |_| ())
    }

    /// Performs the handshake, calls `on_authenticated` with the peer's key, and syncs until the condition `until` is
    /// met.
    pub(crate) fn exchange_over(
        &self,
        reader: impl Read + Send,
        writer: impl Write,
        until: SyncUntil,
        binding: &[u8],
        on_authenticated: impl FnOnce(Author),
    ) -> Result<(), Error> {
        let mut reader = BufReader::new(reader);
        let mut writer = BufWriter::new(writer);
        let peer = self.handshake(&mut reader, &mut writer, binding)?;
        on_authenticated(peer.key);
        let (sender, arrived) = sync_channel(FRAMES_MAX);
        let commits = self.member()?.write(|member| member.watchers().add())?;
        let (session, turn) = SyncSessionGuard::begin(self, peer)?;
        std::thread::scope(|scope| {
            let waking = sender.clone();
            let wakes = commits.clone();
            scope.spawn(move || {
                while wakes.recv_blocking().is_ok() && waking.send(StreamInput::Committed).is_ok() {}
            });
            scope.spawn(move || read_messages(&mut reader, &sender));
            let outcome = session.run(turn, &arrived, &mut writer, until);
            commits.close();
            // The peer responds with its own end marker, which stops the reader thread. Errors are ignored, because it
            // may be gone.
            let _ = writer.write_all(&ENDED.to_be_bytes()).and_then(|()| writer.flush());
            drop(arrived);
            outcome
        })
    }

    /// Performs the mutually authenticating handshake, and returns the peer.
    fn handshake(
        &self,
        reader: &mut impl Read,
        writer: &mut impl Write,
        binding: &[u8],
    ) -> Result<PeerStore, Error> {
        let identity = self.identity()?;
        // The side with the greater nonce dials. Release 0.2.0 reports being in sync too early unless it dials, so keep
        // this nonce small.
        let mut nonce = random::<32>()?;
        nonce[..8].fill(0);
        let own = StoreHandshake {
            fleet: identity.fleet,
            key: Hex(identity.author().0),
            nonce: Hex(nonce),
            member: identity.member(),
            enrolment: identity.enrolment.clone(),
            capabilities: roster::capabilities(),
        };
        let own_bytes = serde_json::to_vec(&own).map_err(|error| Error::Exchange(error.to_string()))?;
        let send = |writer: &mut dyn Write, bytes: &[u8]| {
            writer.write_all(bytes).and_then(|()| writer.flush()).map_err(broken)
        };
        send(writer, &[&MAGIC[..], &length(own_bytes.len()), &own_bytes].concat())?;
        let mut magic = [0; MAGIC.len()];
        reader.read_exact(&mut magic).map_err(broken)?;
        if magic != *MAGIC {
            return Err(Error::Exchange("the peer is not a store of a compatible version".to_owned()));
        }
        let found = read_length(reader)? as usize;
        if found > HANDSHAKE_BYTES_MAX {
            return Err(Error::Exchange(format!("a greeting of {found} bytes")));
        }
        let mut peer_bytes = vec![0; found];
        reader.read_exact(&mut peer_bytes).map_err(broken)?;
        let peer: StoreHandshake = serde_json::from_slice(&peer_bytes)
            .map_err(|error| Error::Exchange(format!("the greeting: {error}")))?;
        if peer.fleet != own.fleet {
            return Err(Error::Stranger("the other store belongs to another fleet".to_owned()));
        }
        // Each side signs the handshake that it received first, so a proof cannot be reflected back.
        let to_sign = [&MAGIC[..], binding, &peer_bytes, &own_bytes].concat();
        let proof = self.member()?.read(move |member| member.replica.sign(&to_sign))?;
        send(writer, &proof)?;
        let mut proof = [0; 64];
        reader.read_exact(&mut proof).map_err(broken)?;
        let key = Author(peer.key.0);
        let signed = [&MAGIC[..], binding, &own_bytes, &peer_bytes].concat();
        if !key.signed(&signed, &proof) || peer.nonce == own.nonce {
            return Err(Error::Stranger("the other side does not hold the key that it names".to_owned()));
        }
        self.member()?.write(move |member| {
            member.admit("the other store", &key, &peer.enrolment)?;
            member.publish_status(peer.capabilities.is_empty().then_some(&key))?;
            Ok(PeerStore { key, is_dialled: own.nonce.0 > peer.nonce.0, is_local: false })
        })?
    }
}

impl SyncSessionGuard<'_> {
    /// Runs sync rounds until the condition `until` is met or the session fails.
    fn run(
        &self,
        mut turn: SyncRoundOutput,
        arrived: &Receiver<StreamInput>,
        writer: &mut impl Write,
        until: SyncUntil,
    ) -> Result<(), Error> {
        let clock = SyncClock::start();
        // Start of the current wait for the peer.
        let mut waits_since_ms = 0;
        let mut was_equal = false;
        // Whether the `SYNCED` marker has been sent, and whether it has been received.
        let mut sent_synced = false;
        let mut received_synced = false;
        loop {
            write_round(writer, &turn, &mut sent_synced).map_err(broken)?;
            if let Some(reason) = turn.ended {
                return Err(Error::Exchange(reason));
            }
            if turn.has_refused && until == SyncUntil::Equal {
                return Err(Error::Exchange(NOT_CONVERGED.to_owned()));
            }
            let is_equal = sent_synced && received_synced;
            if is_equal && until == SyncUntil::Equal {
                return Ok(());
            }
            if is_equal || was_equal {
                waits_since_ms = clock.now_ms();
            } else if clock.now_ms() > waits_since_ms + IDLE_TIMEOUT.as_millis() as u64 {
                return Err(Error::Exchange(NOT_CONVERGED.to_owned()));
            }
            was_equal = is_equal;
            let wait = turn.next_ms.map_or(IDLE_TIMEOUT, |at_ms| clock.until(at_ms).min(IDLE_TIMEOUT));
            let first = match arrived.recv_timeout(wait) {
                Ok(message) => Some(message),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(Error::Exchange("the stream has ended".to_owned()));
                }
            };
            let mut frames = vec![];
            for message in first.into_iter().chain(arrived.try_iter().take(FRAMES_MAX)) {
                match message {
                    StreamInput::Committed => continue,
                    StreamInput::Frame(frame) => frames.push(frame),
                    StreamInput::Synced => {
                        received_synced = true;
                        self.confirm_directory()?;
                    }
                    StreamInput::Ended if until == SyncUntil::Ended || (sent_synced && received_synced) => {
                        return Ok(());
                    }
                    StreamInput::Ended => {
                        return Err(Error::Exchange("the other side has ended it".to_owned()));
                    }
                    StreamInput::Broken(error) => return Err(broken(error)),
                }
                waits_since_ms = clock.now_ms();
            }
            turn = block_on(self.turn(SyncRoundInput {
                frames,
                is_peer_synced: received_synced,
                now_ms: clock.now_ms(),
            })?)?;
        }
    }
}

/// Writes a round's frames, and the `SYNCED` marker the first time that the peer has acknowledged everything.
fn write_round(
    writer: &mut impl Write,
    turn: &SyncRoundOutput,
    sent_synced: &mut bool,
) -> std::io::Result<()> {
    for frame in &turn.frames {
        writer.write_all(&length(frame.len()))?;
        writer.write_all(frame)?;
    }
    if turn.is_synced && !*sent_synced {
        *sent_synced = true;
        writer.write_all(&SYNCED.to_be_bytes())?;
    }
    writer.flush()
}

#[derive(Serialize, Deserialize)]
struct StoreHandshake {
    fleet: Hex<32>,
    key: Hex<32>,
    nonce: Hex<32>,
    member: String,
    enrolment: String,
    /// Release 0.2.0 sends none.
    #[serde(default)]
    capabilities: Vec<String>,
}

/// Input to the sync loop: a message from the stream, or a notice of a local commit.
enum StreamInput {
    /// This store has committed something that the other side may lack.
    Committed,
    Frame(Vec<u8>),
    Synced,
    Ended,
    Broken(std::io::Error),
}

/// Reads messages until the stream or the sync session ends.
fn read_messages(reader: &mut impl Read, arrived: &SyncSender<StreamInput>) {
    loop {
        let message = read_message(reader).unwrap_or_else(StreamInput::Broken);
        let is_last = matches!(message, StreamInput::Ended | StreamInput::Broken(_));
        if arrived.send(message).is_err() || is_last {
            return;
        }
    }
}

fn read_message(reader: &mut impl Read) -> std::io::Result<StreamInput> {
    let mut length = [0; 4];
    reader.read_exact(&mut length)?;
    match u32::from_be_bytes(length) {
        SYNCED => Ok(StreamInput::Synced),
        ENDED => Ok(StreamInput::Ended),
        // Allow for the frame's own length prefix.
        length if length as usize > FRAME_BYTES_MAX + 8 => {
            Err(std::io::Error::other(format!("a frame of {length} bytes")))
        }
        length => {
            let mut frame = vec![0; length as usize];
            reader.read_exact(&mut frame)?;
            Ok(StreamInput::Frame(frame))
        }
    }
}

fn read_length(reader: &mut impl Read) -> Result<u32, Error> {
    let mut length = [0; 4];
    reader.read_exact(&mut length).map_err(broken)?;
    Ok(u32::from_be_bytes(length))
}

fn length(bytes: usize) -> [u8; 4] {
    u32::try_from(bytes).unwrap_or(ENDED - 1).to_be_bytes()
}

fn broken(error: std::io::Error) -> Error {
    Error::Exchange(error.to_string())
}

/// Monotonic clock that starts with a sync session.
struct SyncClock(Instant);

impl SyncClock {
    #[expect(clippy::disallowed_methods, reason = "shell: the time of an exchange begins with it")]
    fn start() -> Self {
        Self(Instant::now())
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.0.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn until(&self, at_ms: u64) -> Duration {
        Duration::from_millis(at_ms.saturating_sub(self.now_ms()))
    }
}
