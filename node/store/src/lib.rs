//! An embedded, replicated, event-sourced database.
//!
//! A [`Store`] keeps values of your own serde types. Each write is signed and durable when the call returns, and
//! records its writer and reason. The stores of a fleet all accept writes while they are partitioned, and converge when
//! they sync: fields are multi-value registers, and [`Counter`], [`Set`], [`List`], [`Map`] and [`Text`] are CRDTs.
//!
//! A [`Space`] adds [transactions](Space::transact) over [`Table`]s and [`Log`]s, a durable [change
//! feed](Space::changes), and [`Consumer`]s with exactly-once projections. Transactions use optimistic concurrency
//! control and are serializable within one store. There is no consensus, so no invariant holds across stores.
//!
//! ```
//! use driftless_store::{Error, Store};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Debug, Serialize, Deserialize)]
//! struct Till { replicas: u32 }
//!
//! fn main() -> Result<(), Error> {
//!     # let dir = tempfile::tempdir().expect("a directory");
//!     # std::env::set_current_dir(dir.path()).expect("a directory");
//!     let shop = Store::open("shop")?;
//!     shop.put("tills/17", &Till { replicas: 2 }, "opening day")?;
//!     let copy = shop.replica("copy")?;
//!     copy.put("tills/17", &Till { replicas: 3 }, "Saturdays")?;
//!     shop.sync(&copy)?;
//!     println!("{:?}", shop.get::<Till>("tills/17")?);
//!     shop.history("tills/17")?.iter().for_each(|entry| println!("{entry}"));
//!     # assert_eq!(shop.get::<Till>("tills/17")?.map(|till| till.replicas), Some(3));
//!     # assert_eq!(shop.history("tills/17")?.len(), 2);
//!     Ok(())
//! }
//! ```
//!
//! The supported API is what this crate root exports. `docs/reference/embedded-store.md` has the merge rules, costs
//! and failure modes.

/// Compiles the examples in the README as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../../README.md")]
struct Readme;

/// Compiles the examples in `docs/reference/embedded-store.md` as doctests.
#[cfg(all(doctest, feature = "quic"))]
#[doc = include_str!("../../../docs/reference/embedded-store.md")]
struct Guide;

mod error;
mod history;
mod home;
mod member;
mod merged;
mod origin;
mod space;
mod store;
mod sync;
mod value;

pub use driftless_core::store::{PowerLossRisk, StoreEngine};
pub use error::Error;
pub use history::Revision;
pub use history::conflict::{Conflict, Side};
pub use history::fields::FieldChange;
pub use home::{Home, Watchers};
pub use member::identity::{Access, Invitation};
pub use merged::{Bytes, Counter, List, Map, Set, Text, Whole};
pub use space::Space;
pub use space::consumer::{Consumer, Projection};
pub use space::cursor::Cursor;
pub use space::feed::{Changes, Commit, EntryChange};
pub use space::log::{Log, LogEvent, LogEvents};
pub use space::receipt::Receipt;
pub use space::retention::Trimmed;
pub use space::table::Table;
pub use space::transaction::{Committed, Transaction};
pub use store::entry::Version;
pub use store::items::ItemStream;
pub use store::range::Range;
pub use store::tasks::Tasks;
pub use store::watch::{Change, Watch, WatchStream};
pub use store::{Group, OpenOptions, Store};
#[cfg(feature = "quic")]
pub use sync::quic::{Link, LinkState, Server};
