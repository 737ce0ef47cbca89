//! The state that a store's writer thread owns: the replica, the fleet's members, and the sync sessions with them.

pub(crate) mod cache;
pub(crate) mod identity;
mod restore;
pub(crate) mod roster;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use driftless_core::authority::{Heads, RevocationList};
use driftless_core::capability::Capability;
use driftless_core::event::ChainId;
use driftless_core::event::record::LogRecord;
use driftless_core::ids::{Author, WriterEpoch, hex};
use driftless_core::name::{Document, Kind, Scope};
use driftless_core::owner::Commit;
use driftless_core::replica::{ChangeRequest, CommitId, DocumentWrite, MergeError, Replica, ReplicaConfig};
use driftless_core::store::{Store, StoreError};
use serde_json::json;

use self::cache::ValueCache;
use self::identity::{Identity, Spaces, member_name, random, unhex};
use self::roster::{Roster, StoreMemberStatus};
use crate::Error;
use crate::home::{Home, Watchers};
use crate::origin::{WriteOrigin, now_ms};
use crate::sync::exchange::{PeerStore, StoreSyncSession, SyncRoundInput, SyncRoundOutput};

/// Bytes of the log that are read at a time.
const READ_BYTES: usize = 1 << 20;
/// Events between two steps of a compaction. A step takes as long as some 30 small writes, and delays the one before it.
const EVENTS_PER_COMPACTION_STEP: u64 = 8;

/// The state of a standalone store, owned by its writer thread.
pub(crate) struct StoreMember {
    pub(crate) replica: Replica<Box<dyn Store>>,
    pub(crate) roster: Roster,
    /// The spaces that this store replicates, if its invitation limits them.
    pub(crate) spaces: Option<Spaces>,
    exchanges: BTreeMap<u64, StoreSyncSession>,
    /// The heads that each peer acknowledged in sync sessions that have ended since the store was opened.
    acknowledged: BTreeMap<Author, BTreeMap<(Scope, ChainId), u64>>,
    watchers: Watchers,
    pub(crate) cache: Arc<ValueCache>,
    /// Fingerprint of a directory that may be a restored backup, until the store has synced with another member.
    unconfirmed_directory: Option<Vec<u8>>,
    /// Log position at which the next compaction step is due. A failure disables compaction until the next start.
    compact_at: u64,
}

impl StoreMember {
    /// Opens the replica, and enrols the store if it is the first of its fleet.
    pub(crate) fn open(store: Box<dyn Store>, identity: &mut Identity) -> Result<Self, Error> {
        let boot = WriterEpoch::of_hub(random()?);
        let mut replica =
            Replica::open(store, ReplicaConfig { fleet: identity.fleet(), key: identity.key(), boot })?;
        if let Some(authority) = identity.authority() {
            replica.add_author(authority, WriterEpoch::of_hub(random()?));
        }
        let mut member = Self {
            roster: Roster::read(&replica)?,
            cache: Arc::new(ValueCache::new(replica.position())),
            replica,
            spaces: identity.spaces.clone(),
            exchanges: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
            watchers: Watchers::default(),
            unconfirmed_directory: None,
            compact_at: 0,
        };
        if identity.enrolment.is_empty() {
            identity.enrolment = member.enrol(identity, 0)?;
        } else {
            member.merge_enrolment(&identity.enrolment)?;
        }
        member.publish_status(None)?;
        Ok(member)
    }

    /// Returns the key of the fleet's authority, which only the first store has.
    pub(crate) fn authority(&self) -> Result<Author, Error> {
        self.replica.authors().nth(1).ok_or(Error::NotTheFirst)
    }

    /// Enrols the key of a store unless it is a member. Returns the records that enrol it.
    pub(crate) fn enrol(&mut self, identity: &Identity, time_ms: u64) -> Result<String, Error> {
        let (authority, documents) = (self.authority()?, roster::enrolling(identity)?);
        for (document, enrolment) in
            documents.iter().filter(|_| self.roster.member(&identity.author()).is_none())
        {
            let change = ChangeRequest::Put(json!({"spec": enrolment}));
            let write = DocumentWrite {
                author: Some(authority),
                ..DocumentWrite::new(document.clone(), change, &identity.name, time_ms)
            };
            self.replica.write(write)?;
        }
        Commit::commit(self)?;
        let records = documents.iter().map(|(document, _)| self.first_record_of(document));
        Ok(records.collect::<Result<Vec<_>, _>>()?.join(","))
    }

    fn first_record_of(&self, document: &Document) -> Result<String, Error> {
        let (fleet, mut after) = (self.replica.fleet(), 0);
        loop {
            let read = self.replica.log(&document.scope(), after, READ_BYTES)?;
            for entry in &read.entries {
                if let Ok(LogRecord::Group(group)) = LogRecord::decode(fleet, &entry.bytes)
                    && group.events().any(|event| event.header().document == *document)
                {
                    return Ok(hex(&entry.bytes));
                }
            }
            if read.end {
                return Err(Error::Stranger(format!("{} was not admitted to this fleet", document.name())));
            }
            after = read.next;
        }
    }

    /// Publishes this store's capabilities to the fleet. `older` is a member that was seen to have none.
    pub(crate) fn publish_status(&mut self, older: Option<&Author>) -> Result<(), Error> {
        let key = self.replica.author();
        let mut status = StoreMemberStatus {
            capabilities: roster::capabilities(),
            ..self.roster.status(&key).cloned().unwrap_or_default()
        };
        status.older.extend(older.map(member_name));
        if self.roster.member(&key).is_some_and(|own| own.spaces.is_none())
            && self.roster.status(&key) != Some(&status)
        {
            let document = Document::new(Kind::HubStatus, "", &member_name(&key))?;
            self.replica.write(DocumentWrite::new(
                document,
                ChangeRequest::Put(json!({"status": status})),
                "store",
                now_ms(),
            ))?;
            Commit::commit(self)?;
        }
        Ok(())
    }

    /// Revokes the keys of all stores with this name. Their writes that this store already has stay valid.
    pub(crate) fn remove(&mut self, name: &str, origin: &WriteOrigin) -> Result<(), Error> {
        let (authority, removed) = (self.authority()?, self.roster.keys_of(name));
        if removed.is_empty() || removed.contains(&self.replica.author()) {
            return Err(Error::NotFound(format!("a further store with the name {name}")));
        }
        for key in removed {
            // A long list takes several documents.
            for (number, list) in self.replica.written_by(&key).lists().iter().enumerate() {
                let heads = self.replica.heads_that_stand(&key, list)?;
                let resource = json!({"spec": MemberRevocationSpec { key: key.to_string(), list, heads }});
                let document = Document::new(Kind::Revocation, "", &format!("{}.{number}", key.short()))?;
                let write =
                    DocumentWrite::new(document, ChangeRequest::Put(resource), &origin.by, origin.time_ms);
                self.replica
                    .write(DocumentWrite { author: Some(authority), ..write.because(&origin.reason) })?;
            }
        }
        Ok(())
    }

    /// Merges the enrolment that a peer presents, and fails unless its key is then a member. `who` names the peer in
    /// errors.
    pub(crate) fn admit(&mut self, who: &str, key: &Author, enrolment: &str) -> Result<(), Error> {
        if self.roster.member(key).is_none() {
            self.merge_enrolment(enrolment)?;
        }
        match self.roster.member(key) {
            Some(_) => Ok(()),
            None if self.replica.authority().is_revoked(key) => {
                Err(Error::Stranger(format!("{who} was removed from this fleet")))
            }
            None => Err(Error::Stranger(format!("{who} was not admitted to this fleet"))),
        }
    }

    /// Merges the records that enrol a store, skipping scopes that this one does not replicate. Fails if they belong to
    /// another fleet.
    fn merge_enrolment(&mut self, enrolment: &str) -> Result<(), Error> {
        let foreign = || Error::Stranger("the other store belongs to another fleet".to_owned());
        let mut records = enrolment.split(',').map(unhex).collect::<Option<Vec<_>>>().ok_or_else(foreign)?;
        let (fleet, interest) = (self.replica.fleet(), roster::interest([self.spaces.as_ref()]));
        records.retain(|record| {
            LogRecord::decode(fleet, record).map_or(true, |record| interest.contains(record.scope()))
        });
        let merged = self.replica.merge(&records).map_err(|error| match error {
            MergeError::Violation(_) => foreign(),
            MergeError::Store(error) => Error::Disk(error),
        })?;
        Commit::commit(self)?;
        if merged.refused.is_empty() { Ok(()) } else { Err(foreign()) }
    }

    /// Starts a sync session with a member. Returns its unique number and the first frames to send.
    pub(crate) fn begin(&mut self, peer: PeerStore) -> Result<(u64, SyncRoundOutput), Error> {
        // The exchange starts from what is durable.
        Commit::commit(self)?;
        let member = self.roster.member(&peer.key);
        let member = member
            .ok_or_else(|| Error::Stranger("the other store was removed from this fleet".to_owned()))?;
        let interest = roster::interest([self.spaces.as_ref(), member.spaces.as_ref()]);
        let mut exchange = StoreSyncSession::begin(peer, interest, &mut self.replica)?;
        let number = self.exchanges.last_key_value().map_or(1, |(last, _)| last + 1);
        let turn = exchange.take_output();
        self.exchanges.insert(number, exchange);
        Ok((number, turn))
    }

    /// Advances sync session `number`: merges the received frames, makes their events durable, and returns what to
    /// send.
    pub(crate) fn turn(
        &mut self,
        number: u64,
        arrived: SyncRoundInput,
    ) -> Result<SyncRoundOutput, StoreError> {
        let Some(exchange) = self.exchanges.get_mut(&number) else {
            return Ok(SyncRoundOutput {
                ended: Some("it is over".to_owned()),
                ..SyncRoundOutput::default()
            });
        };
        if exchange.receive(arrived, &mut self.replica)? {
            self.commit_and_notify(true)?;
        }
        Ok(self.exchanges.get_mut(&number).map(StoreSyncSession::take_output).unwrap_or_default())
    }

    /// Ends a sync session, and records what its peer has acknowledged.
    pub(crate) fn end(&mut self, number: u64) {
        let Some(exchange) = self.exchanges.remove(&number) else { return };
        let heads = self.acknowledged.entry(exchange.peer).or_default();
        for CommitId { scope, chain, seq } in exchange.end() {
            heads.entry((scope, chain)).and_modify(|known| *known = seq.max(*known)).or_insert(seq);
        }
    }

    /// Iterates over the peers that have a commit on their disks. A peer may be repeated.
    pub(crate) fn holders(&self, commit: &CommitId) -> impl Iterator<Item = Author> {
        let connected = self.exchanges.values().filter(|exchange| exchange.is_acknowledged(commit));
        let chain = (commit.scope.clone(), commit.chain);
        let earlier =
            self.acknowledged.iter().filter(move |(_, heads)| heads.get(&chain) >= Some(&commit.seq));
        connected.map(|exchange| exchange.peer).chain(earlier.map(|(peer, _)| *peer))
    }

    /// Commits, and notifies sync sessions and watchers. `is_awaited` means that a session must respond to its peer
    /// even if nothing has changed.
    fn commit_and_notify(&mut self, is_awaited: bool) -> Result<(), StoreError> {
        let mut changed = self.commit_replica()?;
        let mut has_changed = !changed.is_empty();
        self.notify_exchanges(&changed, is_awaited)?;
        // Adding or removing a store changes which events are valid, so the affected documents must be replayed.
        while self.replica.outdated() > 0 {
            self.cache.clear();
            self.replica.execute_outdated()?;
            let scopes = self.commit_replica()?;
            self.notify_exchanges(&scopes, false)?;
            changed.extend(scopes);
            has_changed = true;
        }
        if !has_changed {
            return Ok(());
        }
        if changed.iter().any(Roster::is_in) {
            self.cache.clear();
            self.roster = Roster::read(&self.replica)?;
        }
        self.watchers.wake();
        if self.replica.position() >= self.compact_at {
            self.compact_at = self.replica.position() + EVENTS_PER_COMPACTION_STEP;
            if let Err(error) = self.replica.rewrite_store(false) {
                tracing::warn!(%error, "compaction failed, and is disabled until the store is reopened");
                self.compact_at = u64::MAX;
            }
        }
        Ok(())
    }

    /// Commits, and returns the scopes that gained events. A failure clears the cache, so that reads fail too.
    fn commit_replica(&mut self) -> Result<BTreeSet<Scope>, StoreError> {
        let committed = self.replica.commit().inspect_err(|_| self.cache.clear())?;
        self.cache.invalidate(&self.replica);
        Ok(committed.scopes)
    }

    fn notify_exchanges(&mut self, changed: &BTreeSet<Scope>, is_awaited: bool) -> Result<(), StoreError> {
        for exchange in self.exchanges.values_mut().filter(|_| is_awaited || !changed.is_empty()) {
            exchange.committed(changed.iter().cloned().collect(), &mut self.replica)?;
        }
        Ok(())
    }
}

impl Home for StoreMember {
    fn replica(&self) -> &Replica {
        &self.replica
    }

    fn replica_mut(&mut self) -> &mut Replica {
        &mut self.replica
    }

    fn watchers(&mut self) -> &mut Watchers {
        &mut self.watchers
    }

    fn prepare(&mut self) -> Result<(), Error> {
        Ok(())
    }

    fn acknowledged_by(&self, commit: &CommitId) -> Vec<String> {
        self.holders(commit).map(|peer| member_name(&peer)).collect()
    }

    fn lacking(&self, capability: Capability) -> Vec<String> {
        self.roster.lacking(capability)
    }
}

impl Commit for StoreMember {
    fn commit(&mut self) -> Result<(), StoreError> {
        self.commit_and_notify(false)
    }

    fn close(&mut self) -> Result<(), StoreError> {
        self.replica.flush_to_segments()?;
        self.replica.flush_store()
    }
}

/// The spec of the `Revocation` that removes a member. The replica defines the format of the events that stay valid.
#[derive(serde::Serialize)]
struct MemberRevocationSpec<'a> {
    #[serde(flatten)]
    list: &'a RevocationList,
    key: String,
    #[serde(skip_serializing_if = "Heads::is_empty")]
    heads: Heads,
}
