//! Synchronisation of stores: in one process, over byte streams, over QUIC and by files.

mod bundle;
mod deadline;
pub(crate) mod exchange;
#[cfg(feature = "quic")]
pub(crate) mod quic;
mod stream;

use std::collections::VecDeque;

use pollster::block_on;

use self::exchange::{PeerStore, SyncRoundInput, SyncRoundOutput};
use crate::member::StoreMember;
use crate::{Error, Store};

/// Simulated time that passes when neither of two stores has anything to send, so that timers expire without waiting.
const IDLE_MS: u64 = 1_000;
/// Number of consecutive rounds with nothing to send after which an unfinished sync fails.
const IDLE_TURNS_MAX: u32 = 8;
/// Approximate maximum bytes of frames per round: an eighth of the send window.
const TURN_BYTES: usize = 128 << 10;
/// Error message of a sync that ends without convergence.
const NOT_CONVERGED: &str = "one store does not accept all that the other one holds";

impl Store {
    /// Exchanges everything that one of two stores in this process has and the other lacks.
    ///
    /// It returns `Ok` once each has acknowledged all that the other held when the call began.
    pub fn sync(&self, other: &Self) -> Result<(), Error> {
        if self.is_same(other) {
            return Ok(());
        }
        if self.identity()?.fleet != other.identity()?.fleet {
            return Err(Error::Stranger(format!(
                "{} and {} belong to different fleets",
                self.name(),
                other.name()
            )));
        }
        for (store, peer) in [(self, other), (other, self)] {
            let (key, enrolment) = (peer.identity()?.author(), peer.identity()?.enrolment.clone());
            let who = format!("the store {}", peer.name());
            store.member()?.write(move |member| member.admit(&who, &key, &enrolment))??;
        }
        let peer = |store: &Self, is_dialled| {
            Ok::<_, Error>(PeerStore { key: store.identity()?.author(), is_dialled, is_local: true })
        };
        let (own, first) = SyncSessionGuard::begin(self, peer(other, true)?)?;
        let (theirs, answer) = SyncSessionGuard::begin(other, peer(self, false)?)?;
        pump_frames([&own, &theirs], [first, answer])?;
        own.confirm_directory().and(theirs.confirm_directory())
    }
}

/// Guard for one side of a sync session, which ends the session when dropped.
struct SyncSessionGuard<'a> {
    store: &'a Store,
    number: u64,
}

impl<'a> SyncSessionGuard<'a> {
    fn begin(store: &'a Store, peer: PeerStore) -> Result<(Self, SyncRoundOutput), Error> {
        let (number, turn) = store.member()?.write(move |member| member.begin(peer))??;
        Ok((Self { store, number }, turn))
    }

    /// Records that the store has received all of its peer's events.
    fn confirm_directory(&self) -> Result<(), Error> {
        Ok(self.store.member()?.write(StoreMember::confirm_directory)??)
    }

    /// Queues one round of the session on the store's writer thread, and returns a future of its result.
    fn turn(
        &self,
        arrived: SyncRoundInput,
    ) -> Result<impl Future<Output = Result<SyncRoundOutput, Error>>, Error> {
        let number = self.number;
        let turn = self.store.member()?.write_async(move |member| member.turn(number, arrived));
        Ok(async move { Ok(turn.await??) })
    }
}

impl Drop for SyncSessionGuard<'_> {
    fn drop(&mut self) {
        let number = self.number;
        // A closed store has no sessions left to end.
        let _ = self.store.member().map(|member| member.write(move |member| member.end(number)));
    }
}

/// Passes frames between two stores of this process, which process each round in parallel, until both are in sync.
fn pump_frames(sessions: [&SyncSessionGuard<'_>; 2], mut turns: [SyncRoundOutput; 2]) -> Result<(), Error> {
    let (mut now_ms, mut idle) = (0, 0);
    let mut sent = [VecDeque::new(), VecDeque::new()];
    loop {
        if let Some(reason) = turns.iter_mut().find_map(|turn| turn.ended.take()) {
            return Err(Error::Exchange(reason));
        }
        if turns.iter().any(|turn| turn.has_refused) || idle == IDLE_TURNS_MAX {
            return Err(Error::Exchange(NOT_CONVERGED.to_owned()));
        }
        if turns.iter().all(|turn| turn.is_synced) {
            return Ok(());
        }
        sent.iter_mut().zip(&mut turns).for_each(|(sent, turn)| sent.extend(turn.frames.drain(..)));
        let is_idle = sent.iter().all(VecDeque::is_empty)
            && turns.iter().all(|turn| turn.next_ms.is_none_or(|at| at > now_ms));
        (now_ms, idle) = if is_idle { (now_ms + IDLE_MS, idle + 1) } else { (now_ms, 0) };
        let [to_second, to_first] = [0, 1].map(|side| {
            let frames = next_frames(&mut sent[side]);
            SyncRoundInput { frames, is_peer_synced: turns[side].is_synced && sent[side].is_empty(), now_ms }
        });
        let (first, second) = (sessions[0].turn(to_first)?, sessions[1].turn(to_second)?);
        turns = [block_on(first)?, block_on(second)?];
    }
}

/// Takes the frames for one round. With a whole window per round, each store would be idle while the other one merges.
fn next_frames(sent: &mut VecDeque<Vec<u8>>) -> Vec<Vec<u8>> {
    let mut bytes = 0;
    let fits = |frame: &&Vec<u8>| {
        bytes += frame.len();
        bytes - frame.len() < TURN_BYTES
    };
    let count = sent.iter().take_while(fits).count();
    sent.drain(..count).collect()
}
