//! Authorisation: which keys may write which documents.
//!
//! Permissions are per document and fixed by a key's role. The fleet authority may write everything, and enrols hubs in
//! the scope `fleet`. Hubs enrol the nodes of a site in that site's scope.
//!
//! A revocation invalidates a key's events after the chain heads that it lists. A fork invalidates a chain from the
//! forked sequence number on. Both depend only on the set of events, not on their arrival order: [`Authority`] records
//! every [`KeyStatement`] and evaluates at query time which ones are in force.
//!
//! | statement | in force if its event precedes every fork of its chain, and its author is |
//! | --- | --- |
//! | a key belongs to a hub | the fleet authority |
//! | a key belongs to a site's node | the fleet authority, or a hub whose revocations leave the event valid |
//! | a key is revoked | the fleet authority, which names another key or decommissions the node's site |
//!
//! A revocation can also pin the ids of the last valid events. Their chain predecessors stay valid despite a fork.
//!
//! Whether an event is admitted to the set, and which events a checkpoint compacts, ignores revocations and forks. Both
//! depend only on whether a key was *ever* allowed to write the event. That is monotonic, so a replica never needs a
//! pruned event again.

mod proof;
mod revocation;
mod revocation_heads;
pub mod site_tombstone;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::revocation::Revocations;
use crate::authority::site_tombstone::{Decommission, marked_era};
use crate::document::Effect;
use crate::event::{ChainId, EXTENSION_CHECKPOINT, Event, Header, RegisterOperation};
use crate::ids::{Author, FleetId};
use crate::name::Writers;
use crate::name::{Document, Kind, Scope};

pub use self::proof::{PROOF_RECORDS_MAX, proves_revocation};
pub(crate) use self::revocation::StatementPosition;
pub use self::revocation::{RevocationCutoffs, RevocationList, RevocationPart, Revoked};
pub use self::revocation_heads::Heads;
pub(crate) use self::revocation_heads::{PinnedBranch, PinnedHead, pinned_heads};

#[doc(hidden)]
pub use crate::compat::authority::*;

/// The role for which a key was enrolled.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Enrolment {
    /// A hub.
    Hub {
        /// Name of its `Hub` document.
        name: String,
    },
    /// A node of a site.
    Site {
        /// The site's namespace.
        namespace: String,
        /// The site's name.
        site: String,
        /// The node's name within the site.
        node: String,
    },
}

impl Enrolment {
    /// Returns the scope of the document that records this enrolment.
    fn scope(&self) -> Scope {
        match self {
            Self::Hub { .. } => Scope::fleet(),
            Self::Site { namespace, site, .. } => Scope::site(namespace, site),
        }
    }

    /// Returns whether a key with this enrolment may write a document.
    fn permits(&self, document: &Document) -> bool {
        let writers = document.kind().definition().writers;
        match self {
            Self::Hub { name } => match writers {
                Writers::NamedHub => document.name() == name,
                Writers::Authority | Writers::OwnSite => false,
                Writers::Hubs | Writers::HubsAndOwnSite => !document.is_local_override(),
            },
            Self::Site { namespace, site, .. } => {
                // The applications of a site share one collection of entries, named after the site.
                (document.is_site_written() || writers == Writers::HubsAndOwnSite)
                    && document.namespace() == namespace
                    && document.owner() == Some(site)
            }
        }
    }
}

/// What a [`KeyStatement`] asserts about a key: enrolment or revocation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyClaim {
    /// The key is enrolled for a role.
    Enrolled(Enrolment),
    /// The key is revoked. Carries the whole revocation, or one part of a multi-part revocation.
    Revoked(Revoked),
}

/// An enrolment or revocation of one key by one event, which may or may not be in force.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyStatement {
    /// The key that is enrolled or revoked.
    pub key: Author,
    /// Whether the key is enrolled or revoked, with the details.
    pub claim: KeyClaim,
    /// Chain (author and writer epoch) of the event that made the statement.
    pub chain: ChainId,
    /// Sequence number of that event in its chain.
    pub seq: u64,
}

/// The events that made an enrolment: each chain, with the first sequence number at which it did.
type EnrolmentSources = Vec<(ChainId, u64)>;

/// The enrolled keys of a fleet, their revocations, and the chains that fork.
#[derive(Debug, Clone)]
pub struct Authority {
    fleet: FleetId,
    /// Enrolments by key, as sorted vectors: nearly all have one element, for which a B-tree would take 2 KB.
    enrolments: BTreeMap<Author, Vec<(Enrolment, EnrolmentSources)>>,
    revocations: BTreeMap<Author, Revocations>,
    /// The lowest forked sequence number of each forked chain.
    forks: BTreeMap<Scope, BTreeMap<ChainId, u64>>,
    /// Events after a fork that stay valid because a revocation pins the last of them by id.
    branches: BTreeMap<Scope, BTreeMap<ChainId, PinnedBranch>>,
    version: u64,
}

impl Authority {
    /// Creates an authority that knows only the fleet's own key.
    pub fn new(fleet: FleetId) -> Self {
        let enrolments = BTreeMap::new();
        let revocations = BTreeMap::new();
        let forks = BTreeMap::new();
        let branches = BTreeMap::new();
        Self { fleet, enrolments, revocations, forks, branches, version: 0 }
    }

    /// Returns whether this key was ever enrolled by an authorised issuer, ignoring revocations.
    pub fn is_enrolled(&self, author: &Author) -> bool {
        self.is_fleet(author) || self.enrolments(author).next().is_some()
    }

    /// Returns the roles for which an authorised issuer ever enrolled this key, ignoring revocations.
    pub fn enrolments(&self, author: &Author) -> impl Iterator<Item = &Enrolment> {
        let recorded = self.enrolments.get(author).into_iter().flatten();
        recorded
            .filter(|(enrolment, sources)| {
                sources.iter().any(|(chain, _)| self.could_enrol(&chain.author, enrolment))
            })
            .map(|(enrolment, _)| enrolment)
    }

    /// Returns the key's enrolments that are in force, that is, not invalidated by a fork or by the issuer's
    /// revocation.
    pub fn counted(&self, author: &Author) -> impl Iterator<Item = &Enrolment> {
        let recorded = self.enrolments.get(author).into_iter().flatten();
        recorded
            .filter(|(enrolment, sources)| self.is_enrolment_in_force(author, enrolment, sources))
            .map(|(enrolment, _)| enrolment)
    }

    /// Returns every enrolled key with its roles, revoked or not.
    pub fn enrolled(&self) -> impl Iterator<Item = (&Author, &Enrolment)> {
        self.enrolments.keys().flat_map(|author| self.enrolments(author).map(move |what| (author, what)))
    }

    /// Returns the key and name of every hub that was ever enrolled, including revoked ones.
    pub fn hubs(&self) -> impl Iterator<Item = (&Author, &str)> {
        let named = self
            .enrolments
            .iter()
            .filter(|(_, recorded)| recorded.iter().any(|(what, _)| matches!(what, Enrolment::Hub { .. })));
        named.flat_map(|(author, _)| {
            self.enrolments(author).filter_map(move |what| match what {
                Enrolment::Hub { name } => Some((author, name.as_str())),
                Enrolment::Site { .. } => None,
            })
        })
    }

    /// Returns whether any revocation is recorded. If not, no key is revoked or has lost its enrolment.
    pub fn has_revocations(&self) -> bool {
        !self.revocations.is_empty()
    }

    /// Returns whether an effective revocation names the key.
    pub fn is_revoked(&self, author: &Author) -> bool {
        self.revocations_of(author).is_some_and(|recorded| recorded.any(|place| self.may_revoke(place)))
    }

    /// Returns the positions of the events that revoke a key, for all complete revocations in force.
    pub(crate) fn revoking_events(&self, author: &Author) -> BTreeSet<StatementPosition> {
        self.revocations_of(author).map_or_else(BTreeSet::new, |recorded| {
            recorded.positions_in_force(|place| self.may_revoke(place))
        })
    }

    /// Returns sets of events that each prove a key's revocation, smallest set first. A valid key has none.
    pub(crate) fn proofs_of_revocation(&self, author: &Author) -> Vec<Vec<StatementPosition>> {
        self.revocations_of(author)
            .map_or_else(Vec::new, |recorded| recorded.proofs(|place| self.may_revoke(place)))
    }

    /// Returns whether a key lost its enrolment because its issuer's revocation invalidated every enrolling event.
    pub fn is_disowned(&self, author: &Author) -> bool {
        let recorded = self.enrolments.get(author).into_iter().flatten();
        let mut enrolled = recorded.flat_map(|(enrolment, sources)| {
            let sources = sources.iter().filter(|(chain, _)| self.could_enrol(&chain.author, enrolment));
            sources.map(|(chain, seq)| self.survives_revocations(chain, &enrolment.scope(), *seq))
        });
        enrolled.next().is_some_and(|stands| !stands) && !enrolled.any(|stands| stands)
    }

    /// Returns whether a key belongs to the authority or to a hub.
    ///
    /// Such keys may write about a site before and after its decommissioning.
    pub fn outlives_sites(&self, author: &Author) -> bool {
        self.is_fleet(author) || self.is_known_hub(author)
    }

    /// Returns whether a key was revoked by a tombstone of the site with this scope.
    pub fn is_ended(&self, author: &Author, scope: &Scope) -> bool {
        let mut recorded = self.revocations.get(author).into_iter().flat_map(Revocations::positions);
        recorded.any(|(chain, _)| marked_era(scope, &chain.boot) > 0)
    }

    /// Returns whether an enrolment in force lets the author write a document. Ignores a revocation of the author
    /// itself.
    pub fn allows(&self, author: &Author, document: &Document) -> bool {
        self.is_fleet(author) || self.counted(author).any(|enrolment| enrolment.permits(document))
    }

    /// Returns whether the author was ever enrolled with permission to write a document. Once true, it stays true.
    pub fn could_write(&self, author: &Author, document: &Document) -> bool {
        self.is_fleet(author) || self.enrolments(author).any(|enrolment| enrolment.permits(document))
    }

    /// Returns whether the author was ever enrolled with permission to write in a scope. Once true, it stays true.
    pub fn could_write_in(&self, author: &Author, scope: &Scope) -> bool {
        let permits = |enrolment: &Enrolment| match enrolment {
            Enrolment::Hub { .. } => true,
            Enrolment::Site { namespace, site, .. } => scope.belongs_to(namespace, site),
        };
        self.is_fleet(author) || self.enrolments(author).any(permits)
    }

    /// Returns whether an event takes effect, given the recorded enrolments, revocations and forks.
    pub fn effect_of(&self, event: &Event) -> Effect {
        let header = event.header();
        let branch = || self.branch(&header.document.scope(), &header.chain);
        match self.effect(header) {
            Effect::Forked if branch().is_some_and(|branch| branch.ids.contains(&event.id())) => {
                self.effect_ignoring_forks(header)
            }
            effect => effect,
        }
    }

    /// Returns whether an event takes effect, judging by its header alone.
    ///
    /// A header cannot distinguish the branches of a fork, so every event after a fork is [`Effect::Forked`] here, even
    /// one that a revocation pins as valid. [`Authority::effect_of`] handles that case.
    pub fn effect(&self, header: &Header) -> Effect {
        let is_beyond_fork =
            || self.is_beyond_fork(&header.document.scope(), &header.chain, header.author_seq);
        if !self.forks.is_empty() && is_beyond_fork() {
            Effect::Forked
        } else {
            self.effect_ignoring_forks(header)
        }
    }

    /// Returns the effect of an event without regard to forks.
    fn effect_ignoring_forks(&self, header: &Header) -> Effect {
        let chain = &header.chain;
        let document = &header.document;
        // Operator-written documents keep their full history, so a checkpoint of one is invalid.
        let is_false_checkpoint =
            header.extensions.contains_key(&EXTENSION_CHECKPOINT) && !document.is_site_written();
        if is_false_checkpoint || !self.could_write(&chain.author, document) {
            return Effect::Void;
        }
        let stands = self.survives_revocations(chain, &document.scope(), header.author_seq);
        let counts = self.allows(&chain.author, document) && stands;
        if counts { Effect::Effective } else { Effect::Withdrawn }
    }

    /// Returns the lowest sequence number at which a chain forks, if any.
    pub fn fork(&self, scope: &Scope, chain: &ChainId) -> Option<u64> {
        self.forks.get(scope)?.get(chain).copied()
    }

    /// Returns whether any chain of a scope has forked.
    pub(crate) fn has_forks(&self, scope: &Scope) -> bool {
        self.forks.get(scope).is_some_and(|chains| !chains.is_empty())
    }

    /// Iterates over the forked chains, each with its lowest forked sequence number.
    pub fn forks(&self) -> impl Iterator<Item = (&Scope, &ChainId, u64)> {
        self.forks
            .iter()
            .flat_map(|(scope, chains)| chains.iter().map(move |(chain, seq)| (scope, chain, *seq)))
    }

    /// Returns a counter that increases on every change. Cached event effects stay valid while it is unchanged.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Records that a chain forks at `seq`. Only the lowest such sequence number is kept.
    pub fn note_fork(&mut self, scope: &Scope, chain: ChainId, seq: u64) {
        self.version += 1;
        let first = self.forks.entry(scope.clone()).or_default().entry(chain).or_insert(seq);
        *first = seq.min(*first);
    }

    /// Removes the recorded fork of a chain that the replica no longer stores.
    pub fn forget_fork(&mut self, scope: &Scope, chain: &ChainId) {
        let chains = self.forks.get_mut(scope);
        self.version += u64::from(chains.is_some_and(|chains| chains.remove(chain).is_some()));
    }

    /// Removes all forks of a scope.
    pub fn forget_forks(&mut self, scope: &Scope) {
        self.version += 1;
        self.forks.remove(scope);
        self.branches.remove(scope);
    }

    /// Records a statement. Returns false if it is already known.
    pub fn add(&mut self, statement: &KeyStatement) -> bool {
        self.version += 1;
        let KeyStatement { key, claim, chain, seq } = statement;
        match claim {
            KeyClaim::Enrolled(enrolment) => {
                let is_new = !self.knows(statement);
                if is_new {
                    *entry(entry(self.enrolments.entry(*key).or_default(), enrolment), chain) = *seq;
                }
                is_new
            }
            KeyClaim::Revoked(recorded) => {
                self.revocations.entry(*key).or_default().add((*chain, *seq), recorded)
            }
        }
    }

    /// Returns whether a statement is recorded.
    pub fn knows(&self, statement: &KeyStatement) -> bool {
        let KeyStatement { key, claim, chain, seq } = statement;
        match claim {
            KeyClaim::Enrolled(enrolment) => {
                let recorded = self.enrolments.get(key).into_iter().flatten();
                let mut sources =
                    recorded.filter(|(what, _)| what == enrolment).flat_map(|(_, sources)| sources);
                sources.any(|(source, first)| source == chain && first <= seq)
            }
            KeyClaim::Revoked(recorded) => {
                self.revocations.get(key).is_some_and(|known| known.knows((*chain, *seq), recorded))
            }
        }
    }

    /// Removes a statement whose event the replica no longer stores.
    pub fn remove(&mut self, statement: &KeyStatement) {
        self.version += 1;
        let KeyStatement { key, claim, chain, seq } = statement;
        match claim {
            KeyClaim::Enrolled(enrolment) => {
                let Some(recorded) = self.enrolments.get_mut(key) else { return };
                recorded.retain_mut(|(what, sources)| {
                    sources.retain(|(source, _)| what != enrolment || source != chain);
                    !sources.is_empty()
                });
                if recorded.is_empty() {
                    self.enrolments.remove(key);
                }
            }
            KeyClaim::Revoked(recorded) => {
                let Some(known) = self.revocations.get_mut(key) else { return };
                known.remove((*chain, *seq), recorded);
                if known.is_empty() {
                    self.revocations.remove(key);
                }
            }
        }
    }

    /// Returns `key` and, transitively, every key that it enrolled or revoked.
    ///
    /// A new statement about `key` may change the effect of any of their events.
    pub fn resting_on(&self, key: &Author) -> BTreeSet<Author> {
        let mut resting = BTreeSet::new();
        let mut open = vec![*key];
        while let Some(issuer) = open.pop() {
            // Only statements issued by the fleet authority or a hub are recorded.
            let is_issuer = self.is_fleet(&issuer) || self.is_known_hub(&issuer);
            if !resting.insert(issuer) || !is_issuer {
                continue;
            }
            let issued = self.enrolments.iter().filter(|(_, recorded)| {
                recorded.iter().flat_map(|(_, sources)| sources).any(|(chain, _)| chain.author == issuer)
            });
            open.extend(issued.map(|(author, _)| *author));
            // Keys that the fleet's authority revoked depend on its statements too.
            let revoked = self
                .revocations
                .iter()
                .filter(|(_, recorded)| recorded.positions().any(|(c, _)| c.author == issuer));
            open.extend(revoked.map(|(author, _)| *author));
        }
        resting
    }

    fn is_fleet(&self, author: &Author) -> bool {
        author.0 == self.fleet.0
    }

    /// Returns whether a key could issue this enrolment, without regard to revocations and forks.
    fn could_enrol(&self, issuer: &Author, enrolment: &Enrolment) -> bool {
        let is_site = matches!(enrolment, Enrolment::Site { .. });
        self.is_fleet(issuer) || (is_site && self.is_known_hub(issuer))
    }

    /// Returns whether the fleet's authority ever enrolled a key as a hub's. No other key can do so.
    fn is_known_hub(&self, author: &Author) -> bool {
        let recorded = self.enrolments.get(author).into_iter().flatten();
        recorded.into_iter().any(|(what, _)| matches!(what, Enrolment::Hub { .. }))
    }

    /// Returns whether at least one of the events that made this enrolment is still valid.
    fn is_enrolment_in_force(&self, key: &Author, enrolment: &Enrolment, sources: &EnrolmentSources) -> bool {
        let scope = enrolment.scope();
        sources.iter().any(|(chain, seq)| {
            let is_site = matches!(enrolment, Enrolment::Site { .. });
            let may_enrol = self.is_fleet(&chain.author) || (is_site && self.is_hub(&chain.author));
            may_enrol
                && if self.is_beyond_fork(&scope, chain, *seq) {
                    self.enrols_on_branch(key, enrolment, (&scope, chain))
                } else {
                    self.survives_revocations(chain, &scope, *seq)
                }
        })
    }

    /// Returns whether a key has a hub enrolment in force.
    ///
    /// This depends only on statements of the fleet authority, so the mutual recursion terminates.
    fn is_hub(&self, author: &Author) -> bool {
        let recorded = self.enrolments.get(author).into_iter().flatten();
        recorded
            .filter(|(what, _)| matches!(what, Enrolment::Hub { .. }))
            .any(|(what, sources)| self.is_enrolment_in_force(author, what, sources))
    }

    fn is_beyond_fork(&self, scope: &Scope, chain: &ChainId, seq: u64) -> bool {
        self.fork(scope, chain).is_some_and(|first| seq >= first)
    }

    /// Returns whether an event stays valid under every revocation of its author.
    fn survives_revocations(&self, chain: &ChainId, scope: &Scope, seq: u64) -> bool {
        let recorded = self.revocations_of(&chain.author);
        recorded.is_none_or(|recorded| {
            recorded.keep_valid((scope, &chain.boot, seq), |place| self.may_revoke(place))
        })
    }

    /// Returns the revocations of a key. The fleet's own key cannot be revoked, because only that key could
    /// revoke it.
    fn revocations_of(&self, author: &Author) -> Option<&Revocations> {
        self.revocations.get(author).filter(|_| !self.is_fleet(author))
    }

    /// Returns whether a revocation event is in force: the fleet authority wrote it, before any fork of its chain.
    fn may_revoke(&self, (chain, seq): &(ChainId, u64)) -> bool {
        // This runs for each event of a revoked key, and forks are rare.
        let is_beyond = || !self.forks.is_empty() && self.is_beyond_fork(&Scope::fleet(), chain, *seq);
        self.is_fleet(&chain.author) && !is_beyond()
    }

    /// Extracts the enrolments and revocations that an event makes, whether or not they are in force.
    ///
    /// Returns none if the event's author is not allowed to issue them.
    pub fn statements(&self, event: &Event) -> Vec<KeyStatement> {
        match self.decommission(event) {
            Some(record) => record.statements(event),
            None => self.statement(event).into_iter().collect(),
        }
    }

    /// Returns the site tombstone that an event carries.
    ///
    /// Only the fleet's authority can create one. Nothing can revert it, because replicas have dropped the
    /// site's data.
    pub fn decommission(&self, event: &Event) -> Option<Decommission> {
        self.is_fleet(&event.header().chain.author).then(|| Decommission::in_event(event)).flatten()
    }

    fn statement(&self, event: &Event) -> Option<KeyStatement> {
        let header = event.header();
        let document = &header.document;
        let chain = header.chain;
        let seq = header.author_seq;
        let is_fleet = self.is_fleet(&chain.author);
        let (key, claim) = match document.kind() {
            Kind::Hub if is_fleet => {
                let enrolment = Enrolment::Hub { name: document.name().to_owned() };
                (enrolled_key(event)?, KeyClaim::Enrolled(enrolment))
            }
            // Statements from unauthorised issuers are ignored, because they would only waste memory.
            Kind::Member if is_fleet || self.is_known_hub(&chain.author) => {
                let (site, node) = document.name().split_once('.')?;
                let namespace = document.namespace().to_owned();
                let site = site.to_owned();
                let node = node.to_owned();
                (enrolled_key(event)?, KeyClaim::Enrolled(Enrolment::Site { namespace, site, node }))
            }
            Kind::Revocation if is_fleet => {
                (enrolled_key(event)?, KeyClaim::Revoked(RevocationList::in_event(event).into()))
            }
            _ => return None,
        };
        Some(KeyStatement { key, claim, chain, seq })
    }
}

#[cfg(test)]
impl Authority {
    /// Adds an enrolment, as if the fleet's authority had written it in its first event.
    pub(crate) fn enrol(&mut self, key: Author, enrolment: Enrolment) {
        let chain = ChainId { author: self.fleet.into(), boot: crate::ids::WriterEpoch([0; 16]) };
        self.add(&KeyStatement { key, claim: KeyClaim::Enrolled(enrolment), chain, seq: 1 });
    }
}

/// Returns the value that an event writes to a register.
fn put_value(event: &Event, wanted: &str) -> Option<Value> {
    event.operations().iter().find_map(|operation| match operation {
        RegisterOperation::Put { path, value } if path == wanted => serde_json::from_str(value).ok(),
        _ => None,
    })
}

fn enrolled_key(event: &Event) -> Option<Author> {
    put_value(event, "/spec/key")?.as_str()?.parse().ok()
}

/// Returns the value of a key in a sorted list. A new key gets the default value.
fn entry<'l, K: Ord + Clone, V: Default>(list: &'l mut Vec<(K, V)>, key: &K) -> &'l mut V {
    let index = list.binary_search_by(|(known, _)| known.cmp(key)).unwrap_or_else(|place| {
        list.reserve_exact(1);
        list.insert(place, (key.clone(), V::default()));
        place
    });
    &mut list[index].1
}

#[cfg(test)]
mod tests;
