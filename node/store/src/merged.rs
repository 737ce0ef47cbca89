//! CRDTs and other value types with their own merge rule.
//!
//! Each is an object in the replica, whose children merge one by one. Outside of a store they serialize as plain
//! numbers, lists, maps and strings, and a store reads each of them from that plain form too.

mod bytes;
mod counter;
pub(crate) mod list;
mod map;
pub(crate) mod position;
pub(crate) mod set;
mod text;
mod whole;

pub use bytes::Bytes;
pub use counter::Counter;
pub use list::List;
pub use map::Map;
pub use set::Set;
pub use text::Text;
pub use whole::Whole;
