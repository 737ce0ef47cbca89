//! Snapshots: events that carry the state of an entry, so that a trim can drop the events before them.
//!
//! A snapshot depends on all heads of its entry. Its values keep their stamps, origins and transaction marks. A
//! large state takes several consecutive events of one group. Only the fleet's authority writes snapshots.
//!
//! ```text
//! extension = epoch varint | number of parts that follow, varint | a part of the packed state
//! ```

use crate::document::causal_order::History;
use crate::document::role::Role;
use crate::document::{Chains, DocumentState, Kept};
use crate::event::codec::{Reader, Writer};
use crate::event::{EXTENSION_CREATION, EXTENSION_SNAPSHOT, Event};
use crate::name::Kind;

/// Most bytes of the packed state in one event.
const PART_BYTES: usize = 60 << 10;
/// Most bytes of the packed state in one group.
pub(crate) const SNAPSHOT_BYTES_MAX: usize = 8 * PART_BYTES;

/// The extension of one event of a snapshot.
struct Part<'e> {
    epoch: u64,
    following: u64,
    bytes: &'e [u8],
}

impl<'e> Part<'e> {
    fn of(event: &'e Event) -> Option<Self> {
        let header = event.header();
        let extension = header.extensions.get(&EXTENSION_SNAPSHOT)?;
        if header.document.kind() != Kind::Entry || header.chain.author.0 != header.fleet.0 {
            return None;
        }
        let mut reader = Reader::new(extension);
        let (epoch, following) = (reader.varint("epoch").ok()?, reader.varint("parts").ok()?);
        Some(Self { epoch, following, bytes: &extension[reader.position()..] })
    }
}

impl Event {
    /// Returns whether the event is a snapshot of an entry, or a part of one. It has no operations, and changes no value.
    pub fn is_snapshot(&self) -> bool {
        Part::of(self).is_some()
    }

    /// Returns the number of the trim for which a snapshot was written.
    pub(crate) fn snapshot_epoch(&self) -> Option<u64> {
        Part::of(self).map(|part| part.epoch)
    }

    /// Returns whether the event is known to start an incarnation, without its dependencies.
    pub(crate) fn is_creation(&self) -> bool {
        self.header().dependencies.is_empty() || self.header().extensions.contains_key(&EXTENSION_CREATION)
    }
}

impl DocumentState {
    /// Returns the extensions of the events of a snapshot, or the size of a state that is too large for one.
    pub(crate) fn to_snapshot(&self, epoch: u64) -> Result<Vec<Vec<u8>>, usize> {
        // The events that remain say what the heads and chains are.
        let (heads, seen, kept) = (vec![], Chains::default(), Kept::default());
        let mut packed = Writer::default();
        Self { heads, seen, kept, lamport: 0, ..self.clone() }.pack(&mut packed);
        if packed.bytes.len() > SNAPSHOT_BYTES_MAX {
            return Err(packed.bytes.len());
        }
        let parts = packed.bytes.chunks(PART_BYTES);
        let following = (0..parts.len() as u64).rev();
        let extension = |(bytes, following)| {
            let mut writer = Writer::default();
            writer.varint(epoch);
            writer.varint(following);
            writer.fixed(bytes);
            writer.bytes
        };
        Ok(parts.zip(following).map(extension).collect())
    }
}

/// Returns the state in the newest complete snapshot that has effect, and the step of its last event.
pub(super) fn newest(history: &History<'_>) -> Option<(usize, DocumentState)> {
    let part = |step: usize| {
        Part::of(history.steps[step].event).filter(|_| history.steps[step].role == Role::Snapshot)
    };
    let ends = (0..history.steps.len())
        .filter_map(|step| Some((part(step).filter(|part| part.following == 0)?, step)));
    let (end, last) = ends.max_by_key(|(part, step)| (part.epoch, history.steps[*step].stamp))?;
    let (mut parts, mut step) = (vec![end.bytes], last);
    while history.steps[step].event.continues_write() {
        step = *history.steps[step].dependencies.first()?;
        parts.push(part(step)?.bytes);
    }
    parts.reverse();
    Some((last, DocumentState::unpack(&mut Reader::new(&parts.concat())).ok()?))
}
