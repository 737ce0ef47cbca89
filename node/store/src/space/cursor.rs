//! Durable positions in the history of a space, and reading the replica's log from one.

use std::fmt;
use std::str::FromStr;

use driftless_core::event::ChainId;
use driftless_core::event::version_vector::ChainHead;
use driftless_core::name::Scope;
use driftless_core::replica::{HistoryEntry, Replica};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::Error;

/// Bytes of the log that one page reads.
const PAGE_BYTES: usize = 128 << 10;

/// A position in the change feed or in a log of a space, which stays valid across restarts.
///
/// It belongs to the store that issued it, because each store has its own order of concurrent commits. It converts to
/// and from a short string.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Cursor {
    /// The position of the last event that was read.
    pub(crate) position: u64,
    /// Number of that event's appends that were read, or 0 if all were.
    pub(crate) appends: u64,
    /// Checksum of the store and that event, which detects a different history at the same position.
    check: u64,
    /// Digest of the revocations and forks that were known when the cursor was issued.
    revocations: u64,
    /// Number of invalidated events up to this position. A change shows that events already read were withdrawn.
    skipped: u64,
    /// A digest of the trims whose loss [`Space::oldest`](crate::Space::oldest) has accepted, until the cursor is past them.
    trims: u64,
}

/// One page of events after a cursor.
pub(crate) struct Page {
    /// The valid events, each with the cursor after it.
    pub(crate) events: Vec<(HistoryEntry, Cursor)>,
    /// Whether `events` instead lists all earlier invalidated events, because some were invalidated after they were
    /// read.
    pub(crate) is_withdrawal: bool,
    pub(crate) next: Cursor,
    pub(crate) is_last: bool,
}

impl Cursor {
    /// The position before the first commit.
    pub const START: Self = Self { position: 0, appends: 0, check: 0, revocations: 0, skipped: 0, trims: 0 };

    pub(crate) fn oldest(replica: &Replica, scope: &Scope) -> Self {
        // A store receives each writer's events after that writer's gap, so events may precede the last gap.
        Self::START.skip_trimmed(replica, scope)
    }

    pub(crate) fn skip_trimmed(self, replica: &Replica, scope: &Scope) -> Self {
        Self { trims: trims(replica, scope), ..self }
    }

    /// Returns the cursor of a reader at `self` after it seeks to `wanted`. Seeking only to accept a trim keeps the
    /// position, so no event repeats.
    pub(crate) fn after_seek(self, wanted: Self) -> Self {
        if wanted.position == 0 && wanted.trims != 0 { Self { trims: wanted.trims, ..self } } else { wanted }
    }

    pub(crate) fn latest(replica: &Replica, scope: &Scope) -> Result<Self, Error> {
        let revocations = revocations(replica, scope);
        // The log can only be read forwards, so search for its last record in exponentially growing ranges.
        let (mut after, mut span) = (replica.position(), 1);
        while after > 0 && replica.events(scope, after, 1)?.entries.is_empty() {
            (after, span) = (after.saturating_sub(span), span * 2);
        }
        let mut cursor = Self { revocations, ..Self::oldest(replica, scope) };
        visit(replica, scope, if revocations == 0 { after } else { 0 }, u64::MAX, |row| {
            cursor.pass(replica, &row)
        })?;
        Ok(cursor.past_trims(replica, scope))
    }

    /// Fails if the cursor has expired, or is not from this space at this store.
    pub(crate) fn validate(self, replica: &Replica, scope: &Scope, space: &str) -> Result<(), Error> {
        let trimmed_through = replica.trimmed_through(scope);
        if self.read_through() < trimmed_through && self.trims != trims(replica, scope) {
            return Err(Error::CursorExpired(space.to_owned()));
        }
        let at = (self.position > 0).then(|| replica.event_at(scope, self.position)).transpose()?.flatten();
        if at.map_or(self.position > trimmed_through, |row| check(replica, &row) != self.check) {
            return Err(Error::CursorUnknown(space.to_owned()));
        }
        Ok(())
    }

    /// Reads the next page of a space's scope.
    pub(crate) fn page(mut self, replica: &Replica, scope: &Scope, space: &str) -> Result<Page, Error> {
        self.validate(replica, scope, space)?;
        let revocations = revocations(replica, scope);
        if std::mem::replace(&mut self.revocations, revocations) != revocations && self.position > 0 {
            let mut invalidated = vec![];
            visit(replica, scope, 0, self.position, |row| {
                invalidated.extend((!row.effect.is_effective() && !row.event.is_snapshot()).then_some(row))
            })?;
            if std::mem::replace(&mut self.skipped, invalidated.len() as u64) != invalidated.len() as u64 {
                let events = invalidated.into_iter().map(|row| (row, self)).collect();
                return Ok(Page { events, is_withdrawal: true, next: self, is_last: false });
            }
        }
        let after = self.read_through();
        let read = replica.events(scope, after, PAGE_BYTES)?;
        let mut events = vec![];
        for row in read.entries.into_iter().filter(|row| row.position > after) {
            self.pass(replica, &row);
            events.extend((row.effect.is_effective() && !row.event.is_snapshot()).then_some((row, self)));
        }
        let next = if read.end { self.past_trims(replica, scope) } else { self };
        Ok(Page { events, is_withdrawal: false, next, is_last: read.end })
    }

    /// Returns the position of the last event that was fully read.
    pub(crate) fn read_through(self) -> u64 {
        self.position - u64::from(self.appends > 0)
    }

    /// Moves a cursor at the end of the log past the gaps of accepted trims, so that the next trim does not expire it.
    fn past_trims(self, replica: &Replica, scope: &Scope) -> Self {
        Self { position: self.position.max(replica.trimmed_through(scope)), trims: 0, ..self }
    }

    /// Returns the position after `read` of the `count` appends of this cursor's event.
    pub(crate) fn within(self, read: usize, count: usize) -> Self {
        Self { appends: if read < count { read as u64 } else { 0 }, ..self }
    }

    fn pass(&mut self, replica: &Replica, row: &HistoryEntry) {
        self.skipped +=
            u64::from(!row.effect.is_effective() && !row.event.is_snapshot() && row.position > self.position);
        (self.position, self.appends, self.check) = (row.position, 0, check(replica, row));
    }
}

/// Visits the events of a scope with positions above `after` and up to `through`.
fn visit(
    replica: &Replica,
    scope: &Scope,
    mut after: u64,
    through: u64,
    mut visit: impl FnMut(HistoryEntry),
) -> Result<(), Error> {
    loop {
        let read = replica.events(scope, after, PAGE_BYTES)?;
        read.entries
            .into_iter()
            .filter(|row| row.position > after && row.position <= through)
            .for_each(&mut visit);
        if read.end || read.next >= through {
            return Ok(());
        }
        after = read.next;
    }
}

fn check(replica: &Replica, row: &HistoryEntry) -> u64 {
    first_bytes(&row.event.id().0) ^ replica.tag()
}

/// Returns a digest that changes whenever a trim drops events of the scope here, or 0 if none has.
fn trims(replica: &Replica, scope: &Scope) -> u64 {
    replica.trimmed_through(scope) ^ replica.trim_epoch(scope).rotate_right(16)
}

/// Returns a digest that changes whenever events of the scope may have been invalidated, or 0 if none can have been.
fn revocations(replica: &Replica, scope: &Scope) -> u64 {
    let (authority, vector) = (replica.authority(), replica.vector(scope));
    let doubted = vector.iter().filter(|(chain, head)| {
        head.fork_place().is_some()
            || authority.is_revoked(&chain.author)
            || authority.is_disowned(&chain.author)
    });
    let digest = |digest: u64, (chain, head): (ChainId, ChainHead)| {
        digest.wrapping_add(
            first_bytes(&chain.boot.0) ^ first_bytes(&chain.author.0) ^ head.fork_place().unwrap_or(0),
        )
    };
    doubted.fold(0, digest)
}

fn first_bytes(bytes: &[u8]) -> u64 {
    u64::from_be_bytes(std::array::from_fn(|at| bytes[at]))
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { position, appends, check, revocations, skipped, trims } = self;
        write!(f, "{position:x}-{appends:x}-{check:x}-{revocations:x}-{skipped:x}-{trims:x}")
    }
}

impl FromStr for Cursor {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let parts: Option<Vec<u64>> =
            text.splitn(7, '-').map(|part| u64::from_str_radix(part, 16).ok()).collect();
        match parts.as_deref() {
            Some(&[position, appends, check, revocations, skipped, trims])
                if position > 0 || appends == 0 =>
            {
                Ok(Self { position, appends, check, revocations, skipped, trims })
            }
            _ => Err(Error::Parse { text: text.chars().take(80).collect(), expected: "cursor" }),
        }
    }
}

impl Serialize for Cursor {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Cursor {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}
