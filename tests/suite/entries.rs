//! What programs in other languages read and write: a site's entries, and exports to Automerge.

mod automerge;
