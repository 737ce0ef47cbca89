//! Reconciles one object with its desired state by server-side apply.
//!
//! Hashes in an annotation on the object show which desired values are new, and these are always applied. Any other
//! field that differs is drift, which is handled according to its mode (see `drift`). Every apply is therefore forced,
//! and omits the drifted fields that must be left alone.

mod drift;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use driftless_core::schema::objects::ObjectKey;
use driftless_fleet::desired::goal::{ADOPT, RECREATE};
use driftless_fleet::site_reports::cluster::Readiness;
use serde_json::{Value, json};

use super::Applier;
use crate::apply_set::{ADOPTED, APP, KEY, MARK, NAME, PART_OF, is_ours};
use crate::fields::{self, Field, Mark, annotation, items, text};
use crate::kubernetes::discovery::Resource;
use crate::kubernetes::{Lost, Refusal, Verb};
use crate::live::Watched;
use crate::plan::{Wanted, is_container};
use crate::problem::{Pauses, Problem, Retry};
use crate::readiness::{completion, is_terminating};

/// Backoff after a failed attempt that involves a write.
const WRITE: Pauses = (Duration::from_millis(250), Duration::from_secs(60));
/// Backoff after a failed attempt that only reads.
const READ: Pauses = (Duration::from_millis(250), Duration::from_secs(10));

/// Which changes to an app's objects are currently allowed. Restoring previously applied state is always allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Gate {
    Open,
    /// The objects come from the previous release: missing ones are created, but none is updated.
    OnlyMissing,
    Closed,
}

/// Result of reconciling one object.
pub(super) enum Outcome {
    /// The object is applied, and this is its live state.
    Applied(Arc<Value>),
    /// Nothing needs to be applied: a Job has completed and been removed, or the namespace belongs to someone else.
    Needless,
    /// A change is pending, but not allowed yet.
    Waits,
    Lacks(Problem),
}

/// In-memory state of the reconciler for one object. Losing it only costs extra API requests.
#[derive(Default)]
pub(super) struct Memory {
    /// Hashes of the desired object, and the object from which they were computed.
    mark: Mark,
    marked: Weak<Value>,
    /// Whether the object has been applied with the current hashes.
    was_applied: bool,
    has_finished: bool,
    /// The last live state known to have no drift, which need not be compared again.
    quiet: Weak<Value>,
    /// Live values of the fields that the chart generates randomly, which are preserved across applies.
    random: BTreeMap<Field, Value>,
    retry: Option<Retry>,
    drift: drift::Memory,
}

/// Context of one attempt to reconcile an object.
struct Attempt<'a> {
    wanted: &'a Wanted,
    resource: Resource,
    /// The desired object as it is hashed: with Secret values filled in, and randomly generated fields set to null.
    marked: Arc<Value>,
    salt: String,
    memory: &'a mut Memory,
    is_adopted: bool,
}

impl Memory {
    /// Resets the backoff and the limit on drift restorations, when the desired cluster state changes.
    pub(super) fn try_again(&mut self) {
        self.retry = None;
        self.drift.try_again();
    }

    pub(super) fn is_deleted(&mut self) {
        (self.was_applied, self.has_finished) = (false, false);
    }

    /// Resets this state after the cluster has lost its data, keeping only randomly generated values.
    pub(super) fn start_over(&mut self) {
        *self = Self { random: std::mem::take(&mut self.random), ..Self::default() };
    }
}

impl Applier {
    pub(super) async fn converge(&mut self, wanted: &Wanted, gate: Gate) -> Result<Outcome, Lost> {
        let mut memory = self.objects.remove(&wanted.key).unwrap_or_default();
        let outcome = self.attempt(wanted, gate, &mut memory).await;
        let outcome = outcome.map(|outcome| match (outcome, memory.retry.take()) {
            (Outcome::Lacks(_), Some(retry)) => {
                self.again_at(retry.again);
                let is_definite = retry.problem.state == Readiness::Failed;
                let problem =
                    if is_definite { retry.problem.clone() } else { self.aged(&retry.problem, retry.since) };
                memory.retry = Some(retry);
                Outcome::Lacks(problem.at(&wanted.key))
            }
            (Outcome::Lacks(problem), None) => Outcome::Lacks(problem.at(&wanted.key)),
            (outcome, _) => outcome,
        });
        self.objects.insert(wanted.key.clone(), memory);
        outcome
    }

    /// Records the Jobs and Pods that a controller deleted after they succeeded, so that they are not run again.
    pub(super) fn note_finished(&mut self) {
        for (key, last) in std::mem::take(&mut self.live.gone) {
            let memory = self.objects.get_mut(&key).filter(|memory| memory.was_applied);
            if let Some(memory) = memory.filter(|memory| memory.mark.0 == annotation(&last, MARK)) {
                memory.has_finished = completion(&key, &last).is_ok();
            }
        }
    }

    async fn attempt(&mut self, wanted: &Wanted, gate: Gate, memory: &mut Memory) -> Result<Outcome, Lost> {
        let key = &wanted.key;
        let Some(resource) =
            self.resource_of(wanted).filter(|found| found.is_namespaced != key.namespace.is_empty())
        else {
            return Ok(self.unknown_kind(wanted, gate, memory));
        };
        let marked = match self.with_secrets(wanted).await? {
            Ok(marked) => without_random(marked, &wanted.random),
            Err(problem) => {
                memory.retry = None;
                return Ok(Outcome::Lacks(problem));
            }
        };
        let salt = if key.is("", "Secret") {
            text(&self.parent["metadata"]["uid"]).to_owned()
        } else {
            String::new()
        };
        if !std::ptr::eq(memory.marked.as_ptr(), Arc::as_ptr(&marked)) {
            let mark = Mark::of(&marked, &wanted.app, &salt);
            if mark != memory.mark {
                (memory.mark, memory.retry, memory.quiet) = (mark, None, Weak::new());
                memory.is_deleted();
            }
            memory.marked = Arc::downgrade(&marked);
        }
        let member = self.live.get(&self.members(&resource), key).await?;
        if let Some(retry) =
            memory.retry.as_ref().filter(|retry| !retry.is_due() && retry.problem.reason != "UnknownKind")
        {
            return Ok(Outcome::Lacks(retry.problem.clone()));
        }
        let mut attempt = Attempt { wanted, resource, marked, salt, memory, is_adopted: false };
        match member {
            Err(refusal) => Ok(self.refused(&mut attempt, &refusal)),
            Ok(Some(live)) if std::ptr::eq(attempt.memory.quiet.as_ptr(), Arc::as_ptr(&live)) => {
                Ok(Outcome::Applied(live))
            }
            Ok(Some(live)) if is_ours(key, &live) => self.update(&mut attempt, live, gate).await,
            Ok(_) => self.begin(&mut attempt, gate).await,
        }
    }

    /// Reconciles an object that is not in the ApplySet: it is missing, belongs to someone else, or has lost its label.
    async fn begin(&mut self, attempt: &mut Attempt<'_>, gate: Gate) -> Result<Outcome, Lost> {
        let Wanted { key, app, is_optional, .. } = attempt.wanted;
        if *is_optional
            && let Ok(Some(found)) = self.live.get(&Watched::one(attempt.resource.clone(), key), key).await?
            && !is_ours(key, &found)
        {
            return Ok(Outcome::Needless);
        }
        if attempt.memory.has_finished
            || self.live.gone.get(key).is_some_and(|last| attempt.has_succeeded(last))
        {
            return Ok(Outcome::Needless);
        }
        if gate == Gate::Closed && !attempt.memory.was_applied {
            return Ok(Outcome::Waits);
        }
        let live = match self.read(&attempt.resource.path(key)).await? {
            Ok(live) => live,
            Err(Refusal { code: 404, .. }) => return self.create(attempt).await,
            Err(refusal) => return Ok(self.refused(attempt, &refusal)),
        };
        if is_ours(key, &live) {
            return self.update(attempt, Arc::new(live), gate).await;
        }
        let is_managed = items(&live["metadata"]["managedFields"])
            .any(|entry| entry["manager"] == NAME && entry["operation"] == "Apply");
        let is_offered = annotation(&live, ADOPT) == "true" || self.goal.permits(ADOPT, app, key);
        if *is_optional {
            return Ok(Outcome::Needless);
        } else if !is_offered && !is_managed {
            let way = format!(
                "it exists already; to take it over, annotate it with {ADOPT}=true, or a profile with {ADOPT}"
            );
            return Ok(attempt.fail(Problem::failed("NotAdopted", way), READ));
        }
        attempt.is_adopted = true;
        self.update(attempt, Arc::new(live), gate).await
    }

    async fn create(&mut self, attempt: &mut Attempt<'_>) -> Result<Outcome, Lost> {
        if attempt.memory.was_applied && !self.restores_whole(attempt) {
            return Ok(Outcome::Lacks(Problem::failed("Fighting", "something keeps deleting it")));
        }
        let mut body = self.body(attempt);
        // No object has this resource version, so the server rejects the apply if someone else has just created one of
        // this name.
        body["metadata"]["resourceVersion"] = json!("1");
        Ok(self.send(attempt, &body, &[]).await?.unwrap_or_else(|refusal| self.refused(attempt, &refusal)))
    }

    async fn update(
        &mut self,
        attempt: &mut Attempt<'_>,
        live: Arc<Value>,
        gate: Gate,
    ) -> Result<Outcome, Lost> {
        let key = &attempt.wanted.key;
        if is_terminating(&live) {
            attempt.memory.retry = None;
            return Ok(Outcome::Lacks(Problem::progressing(
                "Terminating",
                "it is being deleted, and is made again then",
            )));
        }
        attempt.keep_random(&live);
        attempt.is_adopted |= annotation(&live, ADOPTED) == "true";
        let is_marked = annotation(&live, MARK) == attempt.memory.mark.0
            && live["metadata"]["labels"][PART_OF] == *self.id;
        let is_new = !is_marked && !attempt.memory.was_applied;
        attempt.memory.was_applied |= is_marked;
        if is_new && (gate != Gate::Open || self.belongs_to_unknown(&live, attempt.wanted)) {
            return Ok(if attempt.wanted.is_optional { Outcome::Needless } else { Outcome::Waits });
        }
        if !is_marked && !is_new && !self.restores_whole(attempt) {
            return Ok(Outcome::Lacks(Problem::failed(
                "Fighting",
                "something keeps removing our label or annotations",
            )));
        }
        let verdict = self.drift(attempt, live).await?;
        if is_marked && verdict.restored.is_empty() {
            if verdict.staying.is_empty() {
                attempt.memory.quiet = Arc::downgrade(&verdict.live);
            }
            return Ok(Outcome::Applied(verdict.live));
        }
        let mut body = self.body(attempt);
        body["metadata"]["uid"] = verdict.live["metadata"]["uid"].clone();
        verdict.leave_in(&mut body);
        match self.send(attempt, &body, &verdict.fields_that_stay()).await? {
            Ok(applied) => {
                self.report.restored.extend(verdict.restored);
                Ok(applied)
            }
            Err(refusal) if refusal.is_immutable() && self.may_recreate(attempt, &verdict.live) => {
                attempt.memory.is_deleted();
                let refused = self.delete(&attempt.resource, key, &verdict.live).await?;
                let again = Problem::progressing("Terminating", "it is made again for an immutable field");
                Ok(attempt.fail(refused.unwrap_or(again), WRITE))
            }
            Err(refusal) => Ok(self.refused(attempt, &refusal)),
        }
    }

    /// Sends a server-side apply. `drifted` lists the fields that are deliberately left different from the desired
    /// object.
    async fn send(
        &mut self,
        attempt: &mut Attempt<'_>,
        body: &Value,
        staying: &[&Field],
    ) -> Result<Result<Outcome, Refusal>, Lost> {
        let answer = self.write(Verb::Apply, &attempt.path(), body).await?;
        Ok(answer.map(|answer| {
            tracing::info!(object = %attempt.wanted.key, app = attempt.wanted.app, "applied");
            let live = self.live.note(&self.members(&attempt.resource), answer);
            attempt.memory.was_applied = true;
            attempt.memory.drift.note_answer(body, &live, staying);
            Outcome::Applied(live)
        }))
    }

    /// Returns the body to apply: the desired object with the ApplySet label and Driftless's annotations.
    fn body(&self, attempt: &Attempt<'_>) -> Value {
        let mut body = attempt.whole();
        body["metadata"]["labels"][PART_OF] = json!(self.id);
        let annotations = &mut body["metadata"]["annotations"];
        annotations[KEY] = json!(attempt.wanted.key.to_string());
        annotations[APP] = json!(attempt.wanted.app);
        annotations[MARK] = json!(attempt.memory.mark.0);
        if attempt.is_adopted {
            annotations[ADOPTED] = json!("true");
        }
        body
    }

    fn refused(&mut self, attempt: &mut Attempt<'_>, refusal: &Refusal) -> Outcome {
        if refusal.code == 404 && refusal.message.contains("could not find the requested resource") {
            self.miss_kind();
        }
        let problem = match refusal.code {
            _ if refusal.is_immutable() => {
                let way = format!("a profile with {RECREATE} lets Driftless make it again");
                // The server's cause quotes the whole value, and names the rule last.
                let causes: Vec<&str> =
                    refusal.causes.iter().filter_map(|cause| cause.rsplit(": ").next()).collect();
                Problem::failed("Immutable", format!("{}; {way}: {}", causes.join(", "), refusal.message))
            }
            400 | 422 => Problem::failed("Refused", &refusal.message),
            _ => Problem::progressing("Refused", &refusal.message),
        };
        attempt.fail(problem, WRITE)
    }

    fn unknown_kind(&mut self, wanted: &Wanted, gate: Gate, memory: &mut Memory) -> Outcome {
        let problem = match self.resource_of(wanted) {
            Some(found) if found.is_namespaced => {
                Problem::failed("InvalidObject", "its key needs a namespace")
            }
            Some(_) => Problem::failed("InvalidObject", "its kind has no namespaces"),
            None if gate == Gate::Closed => return Outcome::Waits,
            None => {
                self.miss_kind();
                Problem::progressing(
                    "UnknownKind",
                    format!("the cluster serves no such kind in {}", text(&wanted.object["apiVersion"])),
                )
            }
        };
        memory.retry = Some(Retry::after(memory.retry.as_ref(), problem.clone(), READ));
        Outcome::Lacks(problem)
    }

    fn may_recreate(&self, attempt: &Attempt<'_>, live: &Value) -> bool {
        let Wanted { key, app, .. } = attempt.wanted;
        self.goal.permits(RECREATE, app, key) && !attempt.is_adopted && self.may_replace(key, live)
    }

    /// Returns whether an object can be deleted and recreated without losing data.
    pub(super) fn may_replace(&self, key: &ObjectKey, live: &Value) -> bool {
        !is_container(key) && self.why_kept(key, live).is_none()
    }

    /// Returns whether an object belongs to another app that this node currently cannot render.
    fn belongs_to_unknown(&self, live: &Value, wanted: &Wanted) -> bool {
        let owner = annotation(live, APP);
        owner != wanted.app && self.planning.is_unknown(owner)
    }
}

impl Attempt<'_> {
    fn path(&self) -> String {
        format!("{}?fieldManager={NAME}&force=true", self.resource.path(&self.wanted.key))
    }

    /// Returns the complete desired object, with randomly generated fields set to their existing live values.
    fn whole(&self) -> Value {
        let mut whole = Value::clone(&self.marked);
        if !self.wanted.random.is_empty() {
            let mut rendered = Value::clone(&self.wanted.object);
            for field in &self.wanted.random {
                let value = self
                    .memory
                    .random
                    .get(field)
                    .cloned()
                    .or_else(|| fields::place_of(&mut rendered, field).cloned());
                fields::set(&mut whole, field, value.unwrap_or_default());
            }
        }
        whole
    }

    fn keep_random(&mut self, live: &Value) {
        if !self.wanted.random.is_empty() {
            let mut live = live.clone();
            let found = self
                .wanted
                .random
                .iter()
                .filter_map(|field| Some((field.clone(), fields::place_of(&mut live, field)?.take())));
            self.memory.random.extend(found);
        }
    }

    fn has_succeeded(&self, last: &Value) -> bool {
        self.memory.was_applied
            && annotation(last, MARK) == self.memory.mark.0
            && completion(&self.wanted.key, last).is_ok()
    }

    fn fail(&mut self, problem: Problem, pauses: Pauses) -> Outcome {
        self.memory.retry = Some(Retry::after(self.memory.retry.as_ref(), problem.clone(), pauses));
        Outcome::Lacks(problem)
    }
}

fn without_random(mut object: Arc<Value>, random: &[Field]) -> Arc<Value> {
    random.iter().for_each(|field| fields::set(Arc::make_mut(&mut object), field, Value::Null));
    object
}
