//! Trimming the history of a space. The replica does the work: see `Replica::begin_trim`.

use std::time::Duration;

use driftless_core::capability::Capability;
use driftless_core::name::Scope;
use driftless_core::replica::Replica;
use driftless_core::store::CompactionStatus;
use pollster::block_on;

use super::consumer;
use crate::member::StoreMember;
use crate::origin::now_ms;
use crate::store::CallMode;
use crate::{Cursor, Error, Space};

/// Bytes of the log that one step of the search for the horizon reads.
const STEP_BYTES: usize = 1 << 20;

/// The outcome of [`Space::trim`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Trimmed {
    /// The number of writes that were dropped. A transaction has one for each entry and log.
    pub writes: u64,
    /// The consumer, as `SPACE/LOG/NAME`, whose unread events stopped the trim before the retention horizon.
    pub held_back_by: Option<String>,
}

impl Space {
    /// Drops the commits, log events and deleted keys that are older than `keep`, and compacts the store's files.
    ///
    /// Current values and conflicts stay, and so does what a consumer at this store has not read. Every other store
    /// drops the same when it next syncs, and receives a snapshot of each entry that was last written or trimmed before
    /// the horizon, or has lost a write.
    ///
    /// Only the first store can do this, and only while no member runs release 0.2.0. Reads and writes of other threads
    /// continue between its steps.
    pub fn trim(&self, keep: Duration) -> Result<Trimmed, Error> {
        block_on(self.trim_in(CallMode::Blocking, keep))
    }

    /// Does what [`Space::trim`] does without blocking. Dropping the future abandons the trim, which is harmless.
    pub async fn trim_async(&self, keep: Duration) -> Result<Trimmed, Error> {
        self.trim_in(CallMode::Async, keep).await
    }

    /// Returns the cursor before the first commit that trimming has left at this store.
    pub fn oldest(&self) -> Result<Cursor, Error> {
        let scope = self.scope()?;
        self.store.read(move |home| Cursor::oldest(home.replica(), &scope))
    }

    /// Returns a cursor that resumes where an expired one stopped, skipping the trimmed commits.
    pub fn skip_trimmed(&self, cursor: Cursor) -> Result<Cursor, Error> {
        let scope = self.scope()?;
        self.store.read(move |home| cursor.skip_trimmed(home.replica(), &scope))
    }

    async fn trim_in(&self, mode: CallMode, keep: Duration) -> Result<Trimmed, Error> {
        let (store, scope) = (&self.store, self.scope()?);
        store.member()?.read(|member| member.authority())??;
        store.require(Capability::Retention)?;
        store.member()?.read(StoreMember::check_trim)??;
        let (now_ms, keep_ms) = (now_ms(), u64::try_from(keep.as_millis()).unwrap_or(u64::MAX));
        let prefix = format!("{}/{}/", store.names().namespace, self.name);
        let mut search = store
            .read_in(mode, move |home| {
                let slowest = consumer::slowest(home.replica(), &prefix)?;
                let (cutoff_ms, end) = (now_ms.checked_sub(keep_ms), home.replica().position());
                Ok(HorizonSearch {
                    scope,
                    now_ms,
                    cutoff_ms,
                    slowest,
                    end,
                    after: 0,
                    through: 0,
                    found: Trimmed::default(),
                })
            })
            .await?;
        while search.after < search.end {
            search = store.read_in(mode, move |home| search.step(home.replica())).await?;
        }
        let HorizonSearch { scope, through, found, .. } = search;
        if found.writes == 0 {
            return Ok(found);
        }

        let epoch = self.trim_epoch(mode).await?;
        let mut trim =
            store.write_in(mode, move |home| Ok(home.replica_mut().begin_trim(&scope, through)?)).await?;
        let mut is_done = false;
        while !is_done {
            let origin = store.origin("");
            let step = store.write_in(mode, move |home| {
                let is_done = home.replica_mut().trim_step(&mut trim, &origin.by, origin.time_ms)?;
                Ok((trim, is_done))
            });
            (trim, is_done) = step.await?;
        }
        if self.trim_epoch(mode).await? == epoch {
            return Ok(Trimmed { writes: 0, ..found });
        }
        self.compact(mode).await?;
        Ok(found)
    }

    /// Returns the number of the last trim that has taken effect. Fails while a restored store is still receiving one.
    async fn trim_epoch(&self, mode: CallMode) -> Result<u64, Error> {
        let scope = self.scope()?;
        let epoch = self.store.read_in(mode, move |home| match home.replica() {
            replica if replica.is_trim_pending(&scope) => Err(Error::Restored),
            replica => Ok(replica.trim_epoch(&scope)),
        });
        epoch.await
    }

    /// Copies the live records to new files, which returns the space of the dropped ones to the file system.
    async fn compact(&self, mode: CallMode) -> Result<(), Error> {
        let step = |is_wanted| {
            self.store.write_in(mode, move |home| Ok(home.replica_mut().rewrite_store(is_wanted)?))
        };
        // A compaction that began during the trim has copied records that are dropped by now.
        while step(false).await? == CompactionStatus::UnderWay {}
        let mut progress = step(true).await?;
        while progress == CompactionStatus::UnderWay {
            progress = step(false).await?;
        }
        Ok(())
    }
}

/// The search for the longest prefix of a space's log that may be dropped.
struct HorizonSearch {
    scope: Scope,
    now_ms: u64,
    /// The time of the newest event to drop, or `None` if that is before 1970.
    cutoff_ms: Option<u64>,
    /// The last position that all consumers have read, with the name of the slowest.
    slowest: Option<(u64, String)>,
    /// The position up to which the log was read, and the one at which the search ends.
    after: u64,
    end: u64,
    /// The last position of the prefix.
    through: u64,
    found: Trimmed,
}

impl HorizonSearch {
    fn step(mut self, replica: &Replica) -> Result<Self, Error> {
        let read = replica.events(&self.scope, self.after, STEP_BYTES)?;
        let after = std::mem::replace(&mut self.after, if read.end { self.end } else { read.next });
        for row in read.entries.iter().filter(|row| row.position > after) {
            let time_ms = row.event.header().time_ms;
            // A clock that is years ahead must not stop retention, so its writes go with the next old one.
            if row.event.is_snapshot() || time_ms > self.now_ms {
                continue;
            }
            let is_old = Some(time_ms) <= self.cutoff_ms;
            let unread = self.slowest.as_ref().filter(|(position, _)| is_old && row.position > *position);
            if !is_old || unread.is_some() {
                self.found.held_back_by = unread.map(|(_, name)| name.clone());
                self.after = self.end;
                break;
            }
            self.through = row.position;
            self.found.writes += u64::from(!row.event.continues_write());
        }
        Ok(self)
    }
}
