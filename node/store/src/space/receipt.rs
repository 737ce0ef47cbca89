//! Waiting until a peer has writes on its disk.

use std::thread;
use std::time::{Duration, Instant};

use async_channel::bounded;
use driftless_core::name::{Scope, ScopeKind};
use driftless_core::replica::{CommitId, Replica};

use crate::{Error, Store};

/// Initial and maximum delay between two checks for an acknowledgement.
const PAUSES: (Duration, Duration) = (Duration::from_micros(500), Duration::from_millis(20));

/// Identifies writes that are durable at this store, for [`Store::wait_for`].
///
/// The receipt of a transaction that changed nothing covers everything in its space at that time, which includes what
/// it read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Receipt(pub(crate) Vec<CommitId>);

impl Receipt {
    pub(crate) fn of(commit: CommitId) -> Self {
        Self(vec![commit])
    }

    pub(crate) fn of_scopes<'s>(replica: &Replica, scopes: impl IntoIterator<Item = &'s Scope>) -> Self {
        let mut commits = vec![];
        for scope in scopes {
            let commit = |(chain, seq)| CommitId { scope: scope.clone(), chain, seq };
            commits.extend(
                replica.vector(scope).iter().map(|(chain, head)| (chain, head.last_place())).map(commit),
            );
        }
        Self(commits)
    }
}

impl Store {
    /// Returns a receipt for all current entries and logs of this store.
    ///
    /// Only a peer that replicates all of their spaces can acknowledge it.
    pub fn receipt(&self) -> Result<Receipt, Error> {
        let codec = self.codec().clone();
        self.read(move |home| {
            let (names, site) = (&codec.names, codec.names.prefix.strip_suffix('/'));
            let is_own = |scope: &&Scope| {
                matches!(scope.kind(), ScopeKind::Entries { namespace, collection }
                    if namespace == names.namespace && site.is_none_or(|site| site == collection))
            };
            Receipt::of_scopes(home.replica(), home.replica().scopes().filter(is_own))
        })
    }

    /// Waits until some peer has acknowledged that the writes of a receipt are on its disk.
    ///
    /// The peer may be reached in any way except by a file. Fails with [`Error::Unacknowledged`] after the timeout.
    pub fn wait_for(&self, receipt: &Receipt, timeout: Duration) -> Result<(), Error> {
        poll(timeout, || self.is_acknowledged(receipt))
    }

    /// Does what [`Store::wait_for`] does without blocking.
    pub async fn wait_for_async(&self, receipt: &Receipt, timeout: Duration) -> Result<(), Error> {
        let (store, receipt) = (self.clone(), receipt.clone());
        poll_async(timeout, move || store.is_acknowledged(&receipt)).await
    }

    fn is_acknowledged(&self, receipt: &Receipt) -> Result<bool, Error> {
        let commits = receipt.0.clone();
        self.read(move |home| {
            let holders = commits.iter().map(|commit| home.acknowledged_by(commit));
            let common = holders.reduce(|mut common, holders| {
                common.retain(|peer| holders.contains(peer));
                common
            });
            common.is_none_or(|common| !common.is_empty())
        })
    }
}

#[expect(clippy::disallowed_methods, reason = "shell: the timeout runs on the program's clock")]
pub(crate) fn poll(timeout: Duration, mut is_done: impl FnMut() -> Result<bool, Error>) -> Result<(), Error> {
    let (start, mut pause) = (Instant::now(), PAUSES.0);
    while !is_done()? {
        let left = timeout.checked_sub(start.elapsed()).ok_or(Error::Unacknowledged(timeout))?;
        thread::park_timeout(pause.min(left));
        pause = PAUSES.1.min(pause * 2);
    }
    Ok(())
}

/// Polls on a thread of its own, because the store has no runtime and so no timer. Dropping the future ends the thread.
pub(crate) async fn poll_async(
    timeout: Duration,
    mut is_done: impl FnMut() -> Result<bool, Error> + Send + 'static,
) -> Result<(), Error> {
    let (sender, outcome) = bounded(1);
    thread::spawn(move || {
        let outcome = poll(timeout, || Ok(sender.is_closed() || is_done()?));
        // Release the store handle before the caller resumes, so that the caller can close the store.
        drop(is_done);
        drop(sender.try_send(outcome));
    });
    outcome.recv().await.map_err(|_| Error::Closed)?
}
