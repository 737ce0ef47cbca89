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

use super::ClusterReconciler;
use crate::apply_set::{ADOPTED, APP, KEY, MARK, NAME, PART_OF, is_ours};
use crate::fields::{self, AppliedHashes, ObjectFieldPath, annotation};
use crate::kubernetes::discovery::KubeApiResource;
use crate::kubernetes::views::{KubeManagedFields, KubeMetadata, KubeObjectHeader};
use crate::kubernetes::{ClusterUnavailable, KubeRejection, Verb};
use crate::live::WatchTarget;
use crate::plan::{DesiredObject, is_container};
use crate::problem::{BackoffRange, ReconcileProblem, Retry};
use crate::readiness::{completion, is_terminating};

/// Backoff after a failed attempt that involves a write.
const WRITE_BACKOFF: BackoffRange = (Duration::from_millis(250), Duration::from_secs(60));
/// Backoff after a failed attempt that only reads.
const READ_BACKOFF: BackoffRange = (Duration::from_millis(250), Duration::from_secs(10));

/// Which changes to an app's objects are currently allowed. Restoring previously applied state is always allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ApplyGate {
    Open,
    /// The objects come from the previous release: missing ones are created, but none is updated.
    OnlyMissing,
    Closed,
}

/// Result of reconciling one object.
pub(super) enum ObjectOutcome {
    /// The object is applied, and this is its live state.
    Applied(Arc<Value>),
    /// Nothing needs to be applied: a Job has completed and been removed, or the namespace belongs to someone else.
    NotNeeded,
    /// A change is pending, but not allowed yet.
    Blocked,
    NotApplied(ReconcileProblem),
}

/// In-memory state of the reconciler for one object. Losing it only costs extra API requests.
#[derive(Default)]
pub(super) struct ObjectState {
    /// Hashes of the desired object, and the object from which they were computed.
    mark: AppliedHashes,
    marked: Weak<Value>,
    /// Whether the object has been applied with the current hashes.
    was_applied: bool,
    has_finished: bool,
    /// The last live state known to have no drift, which need not be compared again.
    last_in_sync: Weak<Value>,
    /// Live values of the fields that the chart generates randomly, which are preserved across applies.
    random: BTreeMap<ObjectFieldPath, Value>,
    retry: Option<Retry>,
    drift: drift::DriftState,
}

/// Context of one attempt to reconcile an object.
struct ApplyAttempt<'a> {
    wanted: &'a DesiredObject,
    resource: KubeApiResource,
    /// The desired object as it is hashed: with Secret values filled in, and randomly generated fields set to null.
    marked: Arc<Value>,
    salt: String,
    memory: &'a mut ObjectState,
    is_adopted: bool,
}

impl ObjectState {
    /// Resets the backoff and the limit on drift restorations, when the desired cluster state changes.
    pub(super) fn try_again(&mut self) {
        self.retry = None;
        self.drift.try_again();
    }

    pub(super) fn mark_deleted(&mut self) {
        (self.was_applied, self.has_finished) = (false, false);
    }

    /// Resets this state after the cluster has lost its data, keeping only randomly generated values.
    pub(super) fn start_over(&mut self) {
        *self = Self { random: std::mem::take(&mut self.random), ..Self::default() };
    }
}

impl ClusterReconciler {
    pub(super) async fn converge(
        &mut self,
        wanted: &DesiredObject,
        gate: ApplyGate,
    ) -> Result<ObjectOutcome, ClusterUnavailable> {
        let mut memory = self.objects.remove(&wanted.key).unwrap_or_default();
        let outcome = self.attempt(wanted, gate, &mut memory).await;
        let outcome = outcome.map(|outcome| match (outcome, memory.retry.take()) {
            (ObjectOutcome::NotApplied(_), Some(retry)) => {
                self.requeue_at(retry.retry_at);
                let is_definite = retry.problem.state == Readiness::Failed;
                let problem = if is_definite {
                    retry.problem.clone()
                } else {
                    self.with_grace_period(&retry.problem, retry.since)
                };
                memory.retry = Some(retry);
                ObjectOutcome::NotApplied(problem.at(&wanted.key))
            }
            (ObjectOutcome::NotApplied(problem), None) => ObjectOutcome::NotApplied(problem.at(&wanted.key)),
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

    async fn attempt(
        &mut self,
        wanted: &DesiredObject,
        gate: ApplyGate,
        memory: &mut ObjectState,
    ) -> Result<ObjectOutcome, ClusterUnavailable> {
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
                return Ok(ObjectOutcome::NotApplied(problem));
            }
        };
        let salt = if key.is("", "Secret") {
            KubeMetadata::of(&self.parent).uid.unwrap_or_default().to_owned()
        } else {
            String::new()
        };
        if !std::ptr::eq(memory.marked.as_ptr(), Arc::as_ptr(&marked)) {
            let mark = AppliedHashes::of(&marked, &wanted.app, &salt);
            if mark != memory.mark {
                (memory.mark, memory.retry, memory.last_in_sync) = (mark, None, Weak::new());
                memory.mark_deleted();
            }
            memory.marked = Arc::downgrade(&marked);
        }
        let member = self.live.get(&self.members(&resource), key).await?;
        if let Some(retry) =
            memory.retry.as_ref().filter(|retry| !retry.is_due() && retry.problem.reason != "UnknownKind")
        {
            return Ok(ObjectOutcome::NotApplied(retry.problem.clone()));
        }
        let mut attempt = ApplyAttempt { wanted, resource, marked, salt, memory, is_adopted: false };
        match member {
            Err(refusal) => Ok(self.refused(&mut attempt, &refusal)),
            Ok(Some(live)) if std::ptr::eq(attempt.memory.last_in_sync.as_ptr(), Arc::as_ptr(&live)) => {
                Ok(ObjectOutcome::Applied(live))
            }
            Ok(Some(live)) if is_ours(key, &live) => self.update(&mut attempt, live, gate).await,
            Ok(_) => self.create_or_adopt(&mut attempt, gate).await,
        }
    }

    /// Reconciles an object that is not in the ApplySet: it is missing, belongs to someone else, or has lost its label.
    async fn create_or_adopt(
        &mut self,
        attempt: &mut ApplyAttempt<'_>,
        gate: ApplyGate,
    ) -> Result<ObjectOutcome, ClusterUnavailable> {
        let DesiredObject { key, app, is_optional, .. } = attempt.wanted;
        if *is_optional
            && let Ok(Some(found)) =
                self.live.get(&WatchTarget::one(attempt.resource.clone(), key), key).await?
            && !is_ours(key, &found)
        {
            return Ok(ObjectOutcome::NotNeeded);
        }
        if attempt.memory.has_finished
            || self.live.gone.get(key).is_some_and(|last| attempt.has_succeeded(last))
        {
            return Ok(ObjectOutcome::NotNeeded);
        }
        if gate == ApplyGate::Closed && !attempt.memory.was_applied {
            return Ok(ObjectOutcome::Blocked);
        }
        let live = match self.read(&attempt.resource.path(key)).await? {
            Ok(live) => live,
            Err(KubeRejection { code: 404, .. }) => return self.create(attempt).await,
            Err(refusal) => return Ok(self.refused(attempt, &refusal)),
        };
        if is_ours(key, &live) {
            return self.update(attempt, Arc::new(live), gate).await;
        }
        let is_managed = KubeManagedFields::all_of(&live)
            .iter()
            .any(|entry| entry.manager == NAME && entry.operation == "Apply");
        let is_offered = annotation(&live, ADOPT) == "true" || self.goal.permits(ADOPT, app, key);
        if *is_optional {
            return Ok(ObjectOutcome::NotNeeded);
        } else if !is_offered && !is_managed {
            let way = format!(
                "it exists already; to take it over, annotate it with {ADOPT}=true, or a profile with {ADOPT}"
            );
            return Ok(attempt.fail(ReconcileProblem::failed("NotAdopted", way), READ_BACKOFF));
        }
        attempt.is_adopted = true;
        self.update(attempt, Arc::new(live), gate).await
    }

    async fn create(&mut self, attempt: &mut ApplyAttempt<'_>) -> Result<ObjectOutcome, ClusterUnavailable> {
        if attempt.memory.was_applied && !self.should_restore_object(attempt) {
            return Ok(ObjectOutcome::NotApplied(ReconcileProblem::failed(
                "Fighting",
                "something keeps deleting it",
            )));
        }
        let mut body = self.body(attempt);
        // No object has this resource version, so the server rejects the apply if someone else has just created one of
        // this name.
        body["metadata"]["resourceVersion"] = json!("1");
        Ok(self.send(attempt, &body, &[]).await?.unwrap_or_else(|refusal| self.refused(attempt, &refusal)))
    }

    async fn update(
        &mut self,
        attempt: &mut ApplyAttempt<'_>,
        live: Arc<Value>,
        gate: ApplyGate,
    ) -> Result<ObjectOutcome, ClusterUnavailable> {
        let key = &attempt.wanted.key;
        if is_terminating(&live) {
            attempt.memory.retry = None;
            return Ok(ObjectOutcome::NotApplied(ReconcileProblem::progressing(
                "Terminating",
                "it is being deleted, and will then be recreated",
            )));
        }
        attempt.keep_random(&live);
        attempt.is_adopted |= annotation(&live, ADOPTED) == "true";
        let is_marked = annotation(&live, MARK) == attempt.memory.mark.0
            && live["metadata"]["labels"][PART_OF] == *self.id;
        let is_new = !is_marked && !attempt.memory.was_applied;
        attempt.memory.was_applied |= is_marked;
        if is_new && (gate != ApplyGate::Open || self.belongs_to_unknown(&live, attempt.wanted)) {
            return Ok(if attempt.wanted.is_optional {
                ObjectOutcome::NotNeeded
            } else {
                ObjectOutcome::Blocked
            });
        }
        if !is_marked && !is_new && !self.should_restore_object(attempt) {
            return Ok(ObjectOutcome::NotApplied(ReconcileProblem::failed(
                "Fighting",
                "something keeps removing our label or annotations",
            )));
        }
        let verdict = self.drift(attempt, live).await?;
        if is_marked && verdict.restored.is_empty() {
            if verdict.tolerated.is_empty() {
                attempt.memory.last_in_sync = Arc::downgrade(&verdict.live);
            }
            return Ok(ObjectOutcome::Applied(verdict.live));
        }
        let mut body = self.body(attempt);
        body["metadata"]["uid"] = json!(KubeMetadata::of(&verdict.live).uid);
        verdict.preserve_tolerated(&mut body);
        match self.send(attempt, &body, &verdict.tolerated_fields()).await? {
            Ok(applied) => {
                self.report.restored.extend(verdict.restored);
                Ok(applied)
            }
            Err(refusal) if refusal.is_immutable() && self.may_recreate(attempt, &verdict.live) => {
                attempt.memory.mark_deleted();
                let refused = self.delete(&attempt.resource, key, &verdict.live).await?;
                let again = ReconcileProblem::progressing(
                    "Terminating",
                    "it is recreated, because an immutable field changed",
                );
                Ok(attempt.fail(refused.unwrap_or(again), WRITE_BACKOFF))
            }
            Err(refusal) => Ok(self.refused(attempt, &refusal)),
        }
    }

    /// Sends a server-side apply. `drifted` lists the fields that are deliberately left different from the desired
    /// object.
    async fn send(
        &mut self,
        attempt: &mut ApplyAttempt<'_>,
        body: &Value,
        drifted: &[&ObjectFieldPath],
    ) -> Result<Result<ObjectOutcome, KubeRejection>, ClusterUnavailable> {
        let response = self.write(Verb::Apply, &attempt.path(), body).await?;
        Ok(response.map(|response| {
            tracing::info!(object = %attempt.wanted.key, app = attempt.wanted.app, "applied");
            let live = self.live.insert_written(&self.members(&attempt.resource), response);
            attempt.memory.was_applied = true;
            attempt.memory.drift.record_response(body, &live, drifted);
            ObjectOutcome::Applied(live)
        }))
    }

    /// Returns the body to apply: the desired object with the ApplySet label and Driftless's annotations.
    fn body(&self, attempt: &ApplyAttempt<'_>) -> Value {
        let mut body = attempt.desired_object();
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

    fn refused(&mut self, attempt: &mut ApplyAttempt<'_>, refusal: &KubeRejection) -> ObjectOutcome {
        if refusal.code == 404 && refusal.message.contains("could not find the requested resource") {
            self.miss_kind();
        }
        let problem = match refusal.code {
            _ if refusal.is_immutable() => {
                let way = format!("a profile with {RECREATE} lets Driftless recreate it");
                // The server's cause quotes the whole value, and names the rule last.
                let causes: Vec<&str> =
                    refusal.causes.iter().filter_map(|cause| cause.rsplit(": ").next()).collect();
                ReconcileProblem::failed(
                    "Immutable",
                    format!("{}; {way}: {}", causes.join(", "), refusal.message),
                )
            }
            400 | 422 => ReconcileProblem::failed("Refused", &refusal.message),
            _ => ReconcileProblem::progressing("Refused", &refusal.message),
        };
        attempt.fail(problem, WRITE_BACKOFF)
    }

    fn unknown_kind(
        &mut self,
        wanted: &DesiredObject,
        gate: ApplyGate,
        memory: &mut ObjectState,
    ) -> ObjectOutcome {
        let problem = match self.resource_of(wanted) {
            Some(found) if found.is_namespaced => {
                ReconcileProblem::failed("InvalidObject", "its key needs a namespace")
            }
            Some(_) => ReconcileProblem::failed("InvalidObject", "its kind has no namespaces"),
            None if gate == ApplyGate::Closed => return ObjectOutcome::Blocked,
            None => {
                self.miss_kind();
                ReconcileProblem::progressing(
                    "UnknownKind",
                    format!(
                        "the cluster serves no such kind in {}",
                        KubeObjectHeader::of(&wanted.object).api_version
                    ),
                )
            }
        };
        memory.retry = Some(Retry::after(memory.retry.as_ref(), problem.clone(), READ_BACKOFF));
        ObjectOutcome::NotApplied(problem)
    }

    fn may_recreate(&self, attempt: &ApplyAttempt<'_>, live: &Value) -> bool {
        let DesiredObject { key, app, .. } = attempt.wanted;
        self.goal.permits(RECREATE, app, key) && !attempt.is_adopted && self.may_replace(key, live)
    }

    /// Returns whether an object can be deleted and recreated without losing data.
    pub(super) fn may_replace(&self, key: &ObjectKey, live: &Value) -> bool {
        !is_container(key) && self.why_kept(key, live).is_none()
    }

    /// Returns whether an object belongs to another app that this node currently cannot render.
    fn belongs_to_unknown(&self, live: &Value, wanted: &DesiredObject) -> bool {
        let owner = annotation(live, APP);
        owner != wanted.app && self.planning.is_unknown(owner)
    }
}

impl ApplyAttempt<'_> {
    fn path(&self) -> String {
        format!("{}?fieldManager={NAME}&force=true", self.resource.path(&self.wanted.key))
    }

    /// Returns the complete desired object, with randomly generated fields set to their existing live values.
    fn desired_object(&self) -> Value {
        let mut whole = Value::clone(&self.marked);
        if !self.wanted.random.is_empty() {
            let mut rendered = Value::clone(&self.wanted.object);
            for field in &self.wanted.random {
                let value = self
                    .memory
                    .random
                    .get(field)
                    .cloned()
                    .or_else(|| fields::field_mut(&mut rendered, field).cloned());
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
                .filter_map(|field| Some((field.clone(), fields::field_mut(&mut live, field)?.take())));
            self.memory.random.extend(found);
        }
    }

    fn has_succeeded(&self, last: &Value) -> bool {
        self.memory.was_applied
            && annotation(last, MARK) == self.memory.mark.0
            && completion(&self.wanted.key, last).is_ok()
    }

    fn fail(&mut self, problem: ReconcileProblem, pauses: BackoffRange) -> ObjectOutcome {
        self.memory.retry = Some(Retry::after(self.memory.retry.as_ref(), problem.clone(), pauses));
        ObjectOutcome::NotApplied(problem)
    }
}

fn without_random(mut object: Arc<Value>, random: &[ObjectFieldPath]) -> Arc<Value> {
    random.iter().for_each(|field| fields::set(Arc::make_mut(&mut object), field, Value::Null));
    object
}
