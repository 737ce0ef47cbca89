//! Consumers: a cursor in a log that commits together with a local projection, so that each event is applied exactly
//! once.
//!
//! Both are local records of the replica, which are not replicated:
//!
//! | key | value |
//! | --- | --- |
//! | `consumer/NAMESPACE/LOG \n NAME` | the cursor and the projection's generation |
//! | `projection/NAMESPACE/LOG \n NAME \n GENERATION \n KEY` | a value as JSON |
//!
//! A reset begins a new generation, which empties the projection atomically however large it is.

use std::collections::BTreeMap;
use std::marker::PhantomData;

use driftless_core::replica::Replica;
use driftless_core::store::BATCH_KEYS_MAX;
use pollster::block_on;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::store::CallMode;
use crate::value::ValueNode;
use crate::value::context::Location;
use crate::{Cursor, Error, Log, LogEvent, Store};

/// Maximum number of events between two commits of a consumer.
const BATCH_EVENTS_MAX: u64 = 4_096;
/// Maximum number of projection keys that one commit, and therefore one event, may change.
const BATCH_ROWS_MAX: usize = BATCH_KEYS_MAX - 1;
/// Bytes of changed values above which a consumer commits.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// A named reader of a log, which keeps a projection of it: a map from strings to `V` at this store.
///
/// The cursor and the projection are committed atomically, so each event is in the projection exactly once, whatever
/// crashes in between. The handler itself may see an event again after a crash.
///
/// ```
/// # use driftless_store::{Error, Store};
/// # fn main() -> Result<(), Error> {
/// let sales = Store::in_memory("office")?.space("shop").log::<i64>("sales");
/// sales.append(&99, "")?;
/// let turnover = sales.consumer::<i64>("turnover");
/// turnover.catch_up(|totals, sale| totals.upsert("all", |sum| *sum += sale.value))?;
/// assert_eq!(turnover.get("all")?, Some(99));
/// # Ok(())
/// # }
/// ```
pub struct Consumer<T, V> {
    log: Log<T>,
    name: String,
    of: PhantomData<fn(V) -> V>,
}

/// The stored state of a consumer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct ConsumerProgress {
    cursor: Cursor,
    generation: u64,
}

/// Changed values as JSON, by key. `None` removes one.
type ProjectionRows = BTreeMap<String, Option<String>>;

/// The projection of a consumer, as the handler of one event reads and changes it.
pub struct Projection<'a, V> {
    store: &'a Store,
    /// Prefix of the local record names of the projection's rows.
    prefix: &'a str,
    /// The changes of earlier events that are not committed yet.
    batch: &'a ProjectionRows,
    rows: ProjectionRows,
    of: PhantomData<fn(V) -> V>,
}

impl<V: Serialize + DeserializeOwned> Projection<'_, V> {
    /// Returns the value of a key.
    pub fn get(&self, key: &str) -> Result<Option<V>, Error> {
        let json = match self.rows.get(key).or_else(|| self.batch.get(key)) {
            Some(json) => json.clone().map(String::into_bytes),
            None => {
                let name = format!("{}{key}", self.prefix);
                self.store.read(move |home| home.replica().local(&name))??
            }
        };
        json.map(|json| parse(key, &json)).transpose()
    }

    /// Sets the value of a key.
    pub fn put(&mut self, key: &str, value: &V) -> Result<(), Error> {
        let encoded = crate::value::encode::encode(&crate::Whole(value));
        let encoded = encoded.map_err(|source| Error::Encode { key: key.to_owned(), source })?;
        self.rows.insert(key.to_owned(), Some(encoded.to_node().to_json()));
        Ok(())
    }

    /// Changes the value of a key, starting from `V::default()` if it has none.
    pub fn upsert(&mut self, key: &str, change: impl FnOnce(&mut V)) -> Result<(), Error>
    where
        V: Default,
    {
        let mut value = self.get(key)?.unwrap_or_default();
        change(&mut value);
        self.put(key, &value)
    }

    /// Removes a key, if it is there.
    pub fn delete(&mut self, key: &str) {
        self.rows.insert(key.to_owned(), None);
    }
}

impl<T, V> Consumer<T, V> {
    pub(super) fn new(log: &Log<T>, name: &str) -> Self {
        Self { log: log.clone(), name: name.to_owned(), of: PhantomData }
    }

    /// Returns the position up to which the projection has the events.
    pub fn cursor(&self) -> Result<Cursor, Error> {
        Ok(block_on(self.progress(CallMode::Blocking))?.cursor)
    }

    /// Empties the projection, and makes the consumer resume after `cursor`, usually [`Cursor::START`].
    ///
    /// It refuses an expired cursor, because the projection may be all that is left of trimmed events.
    pub fn reset(&self, cursor: Cursor) -> Result<(), Error> {
        block_on(self.reset_in(CallMode::Blocking, Some(cursor)))
    }

    /// Keeps the projection, and makes the consumer resume after `cursor`.
    ///
    /// Seeking to [`Space::oldest`](crate::Space::oldest) of a trimmed space only skips the trimmed events, so no event
    /// is applied twice.
    pub fn seek(&self, cursor: Cursor) -> Result<(), Error> {
        let (id, scope, space) = (self.id()?, self.log.space.scope()?, self.log.space.name.clone());
        self.store().write(move |home| {
            let stored = load(home.replica(), &id)?;
            let cursor = stored.cursor.after_seek(cursor);
            cursor.validate(home.replica(), &scope, &space)?;
            save(home.replica_mut(), &id, ConsumerProgress { cursor, ..stored }, &ProjectionRows::new())
        })?
    }

    /// Deletes the consumer's cursor and projection.
    pub fn remove(&self) -> Result<(), Error> {
        block_on(self.reset_in(CallMode::Blocking, None))
    }

    async fn reset_in(&self, mode: CallMode, cursor: Option<Cursor>) -> Result<(), Error> {
        let (id, scope, space) = (self.id()?, self.log.space.scope()?, self.log.space.name.clone());
        let reset = self.store().write_in(mode, move |home| {
            cursor.map(|cursor| cursor.validate(home.replica(), &scope, &space)).transpose()?;
            let generation = load(home.replica(), &id)?.generation + 1;
            let replica = home.replica_mut();
            save(
                replica,
                &id,
                ConsumerProgress { cursor: cursor.unwrap_or_default(), generation },
                &ProjectionRows::new(),
            )?;
            let mut stale = replica.local_names(&format!("projection/{id}\n"))?;
            stale.extend(cursor.is_none().then(|| format!("consumer/{id}")));
            for names in stale.chunks(BATCH_KEYS_MAX) {
                replica.set_locals(names.iter().map(|name| (name.as_str(), None)).collect())?;
            }
            Ok(())
        });
        reset.await
    }

    async fn progress(&self, mode: CallMode) -> Result<ConsumerProgress, Error> {
        let id = self.id()?;
        self.store().read_in(mode, move |home| load(home.replica(), &id)).await
    }

    fn store(&self) -> &Store {
        &self.log.space.store
    }

    fn id(&self) -> Result<String, Error> {
        let log = self.log.document()?;
        Ok(format!("{}/{}\n{}", log.namespace(), log.name(), self.name.escape_default()))
    }
}

impl<T: DeserializeOwned, V: Serialize + DeserializeOwned> Consumer<T, V> {
    /// Passes each new event to `handler`, and returns their number once it has reached the end of the log.
    ///
    /// An error of the handler, or an event that is not a `T`, is returned after the events before it are committed.
    /// If the removal of a store withdraws events that are in the projection, the consumer rebuilds it from the start.
    /// After a trim it cannot, and returns [`Error::Withdrawn`] until it is [reset](Consumer::reset) or [moved](Consumer::seek).
    /// One event may change up to 399 keys.
    pub fn catch_up(
        &self,
        handler: impl FnMut(&mut Projection<'_, V>, &LogEvent<T>) -> Result<(), Error>,
    ) -> Result<u64, Error> {
        block_on(self.catch_up_in(CallMode::Blocking, handler))
    }

    /// Does what [`Consumer::catch_up`] does, and blocks only where the handler reads a committed value.
    pub async fn catch_up_async(
        &self,
        handler: impl FnMut(&mut Projection<'_, V>, &LogEvent<T>) -> Result<(), Error>,
    ) -> Result<u64, Error> {
        self.catch_up_in(CallMode::Async, handler).await
    }

    /// Keeps the projection up to date as events arrive, and returns only with an error, such as one of the handler.
    pub fn follow(
        &self,
        handler: impl FnMut(&mut Projection<'_, V>, &LogEvent<T>) -> Result<(), Error>,
    ) -> Error {
        block_on(self.follow_in(CallMode::Blocking, handler))
    }

    /// Does what [`Consumer::follow`] does until the future is dropped.
    pub async fn follow_async(
        &self,
        handler: impl FnMut(&mut Projection<'_, V>, &LogEvent<T>) -> Result<(), Error>,
    ) -> Error {
        self.follow_in(CallMode::Async, handler).await
    }

    /// Returns the committed value of a key in the projection.
    pub fn get(&self, key: &str) -> Result<Option<V>, Error> {
        block_on(self.get_in(CallMode::Blocking, key))
    }

    /// Does what [`Consumer::get`] does without blocking.
    pub async fn get_async(&self, key: &str) -> Result<Option<V>, Error> {
        self.get_in(CallMode::Async, key).await
    }

    /// Returns the committed keys of the projection that begin with a prefix, with their values, by key.
    pub fn list(&self, prefix: &str) -> Result<Vec<(String, V)>, Error> {
        let (id, prefix) = (self.id()?, prefix.to_owned());
        let rows = self.store().read(move |home| {
            let rows = row_prefix(&id, load(home.replica(), &id)?);
            let row = |name: String| Ok((name[rows.len()..].to_owned(), home.replica().local(&name)?));
            home.replica()
                .local_names(&format!("{rows}{prefix}"))?
                .into_iter()
                .map(row)
                .collect::<Result<Vec<_>, Error>>()
        })??;
        rows.into_iter()
            .map(|(key, json)| parse(&key, &json.unwrap_or_default()).map(|value| (key, value)))
            .collect()
    }

    async fn get_in(&self, mode: CallMode, key: &str) -> Result<Option<V>, Error> {
        let (id, row) = (self.id()?, key.to_owned());
        let json = self.store().read_in(mode, move |home| {
            Ok(home.replica().local(&(row_prefix(&id, load(home.replica(), &id)?) + &row))?)
        });
        json.await?.map(|json| parse(key, &json)).transpose()
    }

    async fn follow_in(
        &self,
        mode: CallMode,
        mut handler: impl FnMut(&mut Projection<'_, V>, &LogEvent<T>) -> Result<(), Error>,
    ) -> Error {
        let commits = match self.store().write_in(mode, |home| Ok(home.watchers().add())).await {
            Ok(commits) => commits,
            Err(error) => return error,
        };
        loop {
            if let Err(error) = self.catch_up_in(mode, &mut handler).await {
                return error;
            }
            if commits.recv().await.is_err() {
                return Error::Closed;
            }
        }
    }

    async fn catch_up_in(
        &self,
        mode: CallMode,
        mut handler: impl FnMut(&mut Projection<'_, V>, &LogEvent<T>) -> Result<(), Error>,
    ) -> Result<u64, Error> {
        let mut count = 0;
        loop {
            match self.run(mode, &mut handler, &mut count).await {
                // Another run of this consumer has committed first.
                Err(Error::Contended) => {}
                Err(Error::Withdrawn(log)) => match self.reset_in(mode, Some(Cursor::START)).await {
                    Err(Error::CursorExpired(_)) => return Err(Error::Withdrawn(log)),
                    reset => reset?,
                },
                outcome => return outcome.map(|()| count),
            }
        }
    }

    /// Handles events from the stored cursor on, and adds those that it commits to `count`.
    async fn run(
        &self,
        mode: CallMode,
        handler: &mut impl FnMut(&mut Projection<'_, V>, &LogEvent<T>) -> Result<(), Error>,
        count: &mut u64,
    ) -> Result<(), Error> {
        let stored = self.progress(mode).await?;
        let prefix = row_prefix(&self.id()?, stored);
        let mut batch = ProjectionBatch {
            stored,
            cursor: stored.cursor,
            rows: ProjectionRows::new(),
            events: 0,
            bytes: 0,
        };
        let mut events = self.log.read(stored.cursor);
        let outcome = loop {
            let handled = events.advance(mode).await.map(|event| {
                let mut projection = Projection {
                    store: self.store(),
                    prefix: &prefix,
                    batch: &batch.rows,
                    rows: ProjectionRows::new(),
                    of: PhantomData,
                };
                handler(&mut projection, &event?).map(|()| projection.rows)
            });
            let rows = match handled {
                Some(Ok(rows)) => rows,
                Some(Err(error)) => break Err(error),
                None => {
                    batch.cursor = events.cursor();
                    break Ok(());
                }
            };
            if !batch.can_add(&rows) {
                *count += self.commit(mode, &mut batch).await?;
            }
            batch.bytes += rows.values().flatten().map(String::len).sum::<usize>();
            batch.rows.extend(rows);
            (batch.cursor, batch.events) = (events.cursor(), batch.events + 1);
        };
        *count += self.commit(mode, &mut batch).await?;
        outcome
    }

    /// Commits a batch unless another run has moved the cursor, and returns the number of its events.
    async fn commit(&self, mode: CallMode, batch: &mut ProjectionBatch) -> Result<u64, Error> {
        let (id, expected, rows) = (self.id()?, batch.stored, std::mem::take(&mut batch.rows));
        let progress = ConsumerProgress { cursor: batch.cursor, ..expected };
        if progress != expected {
            let commit =
                self.store().write_in(mode, move |home| match load(home.replica(), &id)? == expected {
                    true => save(home.replica_mut(), &id, progress, &rows),
                    false => Err(Error::Contended),
                });
            commit.await?;
        }
        (batch.stored, batch.bytes) = (progress, 0);
        Ok(std::mem::take(&mut batch.events))
    }
}

/// The changes of a projection since the consumer's last commit.
struct ProjectionBatch {
    stored: ConsumerProgress,
    cursor: Cursor,
    rows: ProjectionRows,
    events: u64,
    bytes: usize,
}

impl ProjectionBatch {
    fn can_add(&self, rows: &ProjectionRows) -> bool {
        let new = rows.keys().filter(|key| !self.rows.contains_key(*key)).count();
        self.rows.len() + new <= BATCH_ROWS_MAX
            && self.events < BATCH_EVENTS_MAX
            && self.bytes < BATCH_BYTES_MAX
    }
}

/// Returns the last log position that all consumers whose ids start with `prefix` have fully read, and the name of the
/// slowest.
pub(super) fn slowest(replica: &Replica, prefix: &str) -> Result<Option<(u64, String)>, Error> {
    let position = |record: &String| {
        let id = &record["consumer/".len()..];
        let name = id.split_once('/').map_or(id, |(_namespace, name)| name).replace('\n', "/");
        Ok((load(replica, id)?.cursor.read_through(), name))
    };
    let positions = replica
        .local_names(&format!("consumer/{prefix}"))?
        .iter()
        .map(position)
        .collect::<Result<Vec<_>, Error>>();
    Ok(positions?.into_iter().min())
}

fn load(replica: &Replica, id: &str) -> Result<ConsumerProgress, Error> {
    let name = format!("consumer/{id}");
    let progress = replica.local(&name)?.map(|json| serde_json::from_slice(&json)).transpose();
    Ok(progress.map_err(|source| Error::Decode { key: name, source })?.unwrap_or_default())
}

fn save(
    replica: &mut Replica,
    id: &str,
    progress: ConsumerProgress,
    rows: &ProjectionRows,
) -> Result<(), Error> {
    let (name, prefix) = (format!("consumer/{id}"), row_prefix(id, progress));
    let json = serde_json::to_vec(&progress).map_err(|source| Error::Encode { key: name.clone(), source })?;
    let names: Vec<String> = rows.keys().map(|key| format!("{prefix}{key}")).collect();
    let rows = names
        .iter()
        .zip(rows.values())
        .map(|(name, json)| (name.as_str(), json.clone().map(String::into_bytes)));
    Ok(replica.set_locals(rows.chain([(name.as_str(), Some(json))]).collect())?)
}

fn row_prefix(id: &str, progress: ConsumerProgress) -> String {
    format!("projection/{id}\n{}\n", progress.generation)
}

fn parse<V: DeserializeOwned>(key: &str, json: &[u8]) -> Result<V, Error> {
    let decoded = crate::value::decode::decode(Some(&ValueNode::parse(json)), Location::NOWHERE, [b'1'; _]);
    decoded.map(|decoded| decoded.value).map_err(|source| Error::Decode { key: key.to_owned(), source })
}
