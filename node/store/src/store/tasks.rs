//! The async form of the calls that address single entries.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::CallMode;
use crate::{Conflict, Error, Group, Revision, Side, Store};

/// The calls of a [`Store`] as futures, which run on any runtime and block no thread.
///
/// They mean the same as the blocking calls of that name. Spaces, tables and logs have methods that end in `_async`.
#[derive(Debug, Clone)]
pub struct Tasks(Store);

impl Store {
    /// Returns the store for async code.
    pub fn tasks(&self) -> Tasks {
        Tasks(self.clone())
    }
}

impl Tasks {
    /// See [`Store::put`].
    pub async fn put<T: Serialize + ?Sized>(&self, key: &str, value: &T, reason: &str) -> Result<(), Error> {
        self.group(reason, |group| group.put(key, value)).await
    }

    /// See [`Store::update`].
    pub async fn update<T: Serialize + DeserializeOwned>(
        &self,
        key: &str,
        reason: &str,
        mut change: impl FnMut(&mut T),
    ) -> Result<(), Error> {
        let document = self.0.names().document(key)?;
        self.0
            .transact_in(CallMode::Async, None, reason, move |tx| tx.update_document(&document, &mut change))
            .await?;
        Ok(())
    }

    /// See [`Store::delete`].
    pub async fn delete(&self, key: &str, reason: &str) -> Result<(), Error> {
        self.group(reason, |group| group.delete(key)).await
    }

    /// See [`Store::group`].
    pub async fn group(
        &self,
        reason: &str,
        fill: impl FnOnce(&mut Group<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut group = Group::new(&self.0);
        fill(&mut group)?;
        group.commit(CallMode::Async, reason).await
    }

    /// See [`Store::get`].
    pub async fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, Error> {
        self.0.get_in(CallMode::Async, self.0.names().document(key)?).await
    }

    /// See [`Store::list`].
    pub async fn list<T: DeserializeOwned>(&self, prefix: &str) -> Result<Vec<(String, T)>, Error> {
        self.0.list_in(CallMode::Async, prefix, &[]).await
    }

    /// See [`Store::history`].
    pub async fn history(&self, key: &str) -> Result<Vec<Revision>, Error> {
        Ok(Revision::all(self.0.events_of(CallMode::Async, key).await?))
    }

    /// See [`Store::conflicts`].
    pub async fn conflicts(&self, prefix: &str) -> Result<Vec<Conflict>, Error> {
        self.0.conflicts_in(CallMode::Async, prefix).await
    }

    /// See [`Store::settle`].
    pub async fn settle(&self, conflict: &Conflict, side: &Side, reason: &str) -> Result<(), Error> {
        self.0.resolve_in(CallMode::Async, conflict, side, reason).await
    }
}
