//! The windows of entries that are catching up on concurrent events.

use std::collections::BTreeMap;

use crate::document::entry::Window;
use crate::name::Document;

/// Most steps of all windows together, each of some 150 bytes. A window that exceeds the limit evicts the others.
const STEPS_MAX: usize = 1 << 16;
/// Fewest steps of a window that is worth keeping. A smaller one is found again at little cost.
const STEPS_MIN: usize = 8;

/// Windows by entry.
#[derive(Debug, Default)]
pub(in crate::replica) struct Windows {
    windows: BTreeMap<Document, Window>,
    steps: usize,
    /// The version of the authority that decided which events of the windows have effect.
    authority_version: u64,
}

impl Windows {
    /// Takes an entry's window out, unless the effect of its events may have changed.
    pub(in crate::replica) fn take(&mut self, document: &Document, authority_version: u64) -> Option<Window> {
        if authority_version != self.authority_version {
            *self = Self { authority_version, ..Self::default() };
        }
        self.remove(document)
    }

    /// Keeps the window of an entry that has none here.
    pub(in crate::replica) fn keep(&mut self, document: &Document, window: Window) {
        if window.len() < STEPS_MIN {
            return;
        }
        if self.steps + window.len() > STEPS_MAX {
            self.windows.clear();
            self.steps = 0;
        }
        self.steps += window.len();
        self.windows.insert(document.clone(), window);
    }

    pub(super) fn remove(&mut self, document: &Document) -> Option<Window> {
        self.windows.remove(document).inspect(|window| self.steps -= window.len())
    }
}
