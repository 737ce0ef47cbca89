//! The table of the kinds of Driftless: for each kind its names, its scope, its writers and its merge rules.
//!
//! Code that treats kinds differently asks this table instead of listing kinds, so a new kind is one new row. The
//! table is a crate of its own because both the replica (`driftless-core`) and the API types (`driftless-model`) need
//! it, and a program that embeds a replica should not have to compile the API types. Both re-export it.
//!
//! ```
//! use driftless_kinds::{Kind, Placement, ServedKind};
//!
//! let kind: Kind = "Machine".parse()?;
//! assert_eq!(kind.definition().placement, Placement::WithinSite);
//! assert_eq!(ServedKind::by_plural("machines").map(|served| served.kind), Some(kind));
//! assert!(kind.is_status_report());
//! # Ok::<(), driftless_kinds::NameError>(())
//! ```
//!
//! The whole crate is supported API. Later releases add kinds, so give a `match` on [`Kind`] a wildcard arm.

#[macro_use]
mod macros;

mod definition;
mod error;
mod table;

use std::fmt;
use std::str::FromStr;

pub use definition::{KindDefinition, LatticeJoin, Placement, SERVED, ServedKind, Writers};
pub use error::NameError;
use table::EVERY_KIND;
pub use table::Kind;

impl Kind {
    /// Every kind except [`Kind::Entry`], in the order of the table.
    pub const ALL: [Self; EVERY_KIND.len() - 1] = {
        let mut all = [Self::Hub; EVERY_KIND.len() - 1];
        let (mut filled, mut row) = (0, 0);
        while row < EVERY_KIND.len() {
            if !matches!(EVERY_KIND[row], Self::Entry) {
                all[filled] = EVERY_KIND[row];
                filled += 1;
            }
            row += 1;
        }
        all
    };

    /// Returns the kind with this number in the encoding of events.
    pub fn from_code(code: u8) -> Option<Self> {
        EVERY_KIND.iter().copied().find(|kind| *kind as u8 == code)
    }

    /// Returns the kind's name, as in the field `kind` of a resource.
    pub const fn name(self) -> &'static str {
        self.definition().name
    }

    /// Returns the kind's name with its indefinite article, for messages: `a Site`, `an Override`.
    pub fn with_article(self) -> String {
        let article = if self.name().starts_with(['A', 'E', 'I', 'O']) { "an" } else { "a" };
        format!("{article} {self}")
    }

    /// Returns whether documents of this kind belong to the fleet and to no namespace.
    pub const fn is_fleet_wide(self) -> bool {
        matches!(self.definition().placement, Placement::Fleet)
    }

    /// Returns whether nodes write this kind continuously to report their state, as opposed to operators.
    pub const fn is_status_report(self) -> bool {
        matches!(self.definition().writers, Writers::NamedHub | Writers::OwnSite)
    }

    /// Returns whether a document of this kind can change the desired configuration of a site.
    pub const fn is_resolution_input(self) -> bool {
        self.definition().is_resolution_input
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Kind {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let found = EVERY_KIND.iter().copied().find(|kind| kind.name() == text);
        found.ok_or_else(|| NameError::Kind(text.chars().take(80).collect()))
    }
}
