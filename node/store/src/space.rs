//! Spaces: the unit of atomicity, replication and access, with their tables, logs and change feed.

pub(crate) mod consumer;
pub(crate) mod cursor;
pub(crate) mod feed;
pub(crate) mod log;
pub(crate) mod receipt;
pub(crate) mod retention;
pub(crate) mod table;
pub(crate) mod transaction;

use std::sync::Arc;

use driftless_core::name::Scope;
use pollster::block_on;

use crate::store::CallMode;
use crate::{Changes, Committed, Cursor, Error, Log, Store, Table, Transaction};

/// A named part of a store, whose tables and logs share transactions, a change feed and access rights.
///
/// ```
/// # use driftless_store::{Counter, Error, Store};
/// # fn main() -> Result<(), Error> {
/// let shop = Store::in_memory("till")?.space("shop");
/// let (stock, sales) = (shop.table::<Counter>("stock"), shop.log::<u32>("sales"));
/// stock.put("milk", &Counter::new(100), "delivery")?;
/// shop.transact("sale", |tx| {
///     tx.update(&stock, "milk", |count| count.add(-1))?;
///     tx.append(&sales, &99)
/// })?;
/// assert_eq!(stock.get("milk")?.map(|count| count.value()), Some(99));
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Space {
    pub(crate) store: Store,
    pub(crate) name: Arc<str>,
}

impl Store {
    /// Returns a space, which exists from its first write on.
    ///
    /// Its name has up to 63 lower-case letters, digits and `-`. Calls on a space with another name fail.
    pub fn space(&self, name: &str) -> Space {
        Space { store: self.clone(), name: name.into() }
    }
}

impl Space {
    /// Returns the name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns a table of this space. Its entries have the full keys `SPACE/TABLE/KEY`.
    pub fn table<T>(&self, name: &str) -> Table<T> {
        Table::new(self, name)
    }

    /// Returns a log of this space.
    pub fn log<T>(&self, name: &str) -> Log<T> {
        Log::new(self, name)
    }

    /// Runs a transaction, whose writes are durable together when the call returns, or are not made at all.
    ///
    /// Transactions of one store are serializable: `body` runs again if another write has changed what it read, so it
    /// should have no other effects. Every other store sees all of its writes or none. Of concurrent transactions at
    /// different stores, the same one wins every field that both wrote, and appends and additions of both stay.
    ///
    /// A transaction writes up to 64 entries and logs, and 496 KiB.
    pub fn transact<R>(
        &self,
        reason: &str,
        body: impl FnMut(&mut Transaction<'_>) -> Result<R, Error>,
    ) -> Result<Committed<R>, Error> {
        block_on(self.store.transact_in(CallMode::Blocking, Some(self), reason, body))
    }

    /// Does what [`Space::transact`] does without blocking. `body` also runs again after waiting for an entry.
    pub async fn transact_async<R>(
        &self,
        reason: &str,
        body: impl FnMut(&mut Transaction<'_>) -> Result<R, Error>,
    ) -> Result<Committed<R>, Error> {
        self.store.transact_in(CallMode::Async, Some(self), reason, body).await
    }

    /// Returns the commits after a cursor, from all stores, in the causal order in which this store received them.
    pub fn changes(&self, cursor: Cursor) -> Changes {
        Changes::new(self, cursor)
    }

    /// Returns the cursor after the last commit that this store has.
    pub fn latest(&self) -> Result<Cursor, Error> {
        let scope = self.scope()?;
        self.store.read(move |home| Cursor::latest(home.replica(), &scope))?
    }

    pub(crate) fn scope(&self) -> Result<Scope, Error> {
        self.store.names().scope(&self.name)
    }

    /// Returns the full key of a table or log, whose name must not contain a slash.
    pub(crate) fn key_of(&self, name: &str) -> Result<String, Error> {
        if self.name.contains('/') || name.contains('/') || name.is_empty() {
            let text = format!("{}/{name}", self.name).chars().take(80).collect();
            return Err(Error::Parse { text, expected: "name of the form SPACE/TABLE or SPACE/LOG" });
        }
        Ok(format!("{}/{name}", self.name))
    }
}
