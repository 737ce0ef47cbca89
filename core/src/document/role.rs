//! Classifies an event by what applying it does to its document.

use super::Effect;
use super::checkpoint::Checkpoint;
use crate::event::{Event, RegisterOperation};

/// What applying an event does to its document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum EventRole {
    /// The event's operations are applied.
    Operations,
    /// The event is a checkpoint, which replaces the events that it compacts.
    Checkpoint(Box<Checkpoint>),
    /// The event is an invalidated checkpoint. It sets no values, but replicas may have pruned the events that it
    /// compacts.
    WithdrawnCheckpoint(Box<Checkpoint>),
    /// The event is a snapshot of an entry. It changes nothing while the events before it are present.
    Snapshot,
    /// The event needs a newer release, and changes nothing until this node is upgraded.
    Unknown { version: u32 },
    /// The event changes nothing.
    Void,
}

impl EventRole {
    pub(super) fn of(event: &Event, effect: Effect) -> Self {
        let checkpoint = || Checkpoint::in_event(event);
        if event.header().incarnation == 0 {
            return Self::Void;
        }
        match effect {
            Effect::Effective => {}
            Effect::Withdrawn => {
                return checkpoint()
                    .map_or(Self::Void, |checkpoint| Self::WithdrawnCheckpoint(Box::new(checkpoint)));
            }
            Effect::Void | Effect::Forked => return Self::Void,
        }
        if event.needs_newer_version() {
            let version = event.header().schema.max(crate::event::SCHEMA_VERSION + 1);
            return Self::Unknown { version };
        }
        match checkpoint() {
            Some(checkpoint) => Self::Checkpoint(Box::new(checkpoint)),
            None if event.is_append() => Self::Void,
            None if event.is_snapshot() => Self::Snapshot,
            None => Self::Operations,
        }
    }

    pub(super) fn is_applied(&self) -> bool {
        matches!(self, Self::Operations | Self::Checkpoint(_))
    }

    pub(super) fn operations<'e>(&self, event: &'e Event) -> &'e [RegisterOperation] {
        match self {
            Self::Operations => event.operations(),
            Self::Checkpoint(_)
            | Self::WithdrawnCheckpoint(_)
            | Self::Snapshot
            | Self::Unknown { .. }
            | Self::Void => &[],
        }
    }
}

/// Returns whether an event writes `/spec` or any path under it.
pub(super) fn writes_spec(event: &Event) -> bool {
    event.operations().iter().any(|operation| {
        operation.path().strip_prefix("/spec").is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    })
}
