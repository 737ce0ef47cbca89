//! Evaluates whether a live object is ready, following the rules of kstatus, which Flux also uses.
//!
//! The rules are at <https://github.com/fluxcd/cli-utils/tree/main/pkg/kstatus>. Messages contain no counts, because
//! every change to a report becomes a replicated event.

mod template;
mod views;

use driftless_core::schema::objects::ObjectKey;
use driftless_model::decode;
use driftless_model::meta::ConditionStatus;
use serde_json::Value;

use crate::kubernetes::views::KubeMetadata;
use crate::problem::ReconcileProblem;
use views::{KubeCondition, ObservedObject};

pub(crate) use template::PodPattern;

/// Container waiting reasons that are part of a normal start.
const STARTING: [&str; 2] = ["ContainerCreating", "PodInitializing"];

/// Returns why an object is not ready, or `None` if it is.
pub(crate) fn evaluate(key: &ObjectKey, live: &Value) -> Option<ReconcileProblem> {
    let object: ObservedObject<'_> = decode(live);
    let ObservedObject { metadata, spec, status } = &object;
    if metadata.deletion_timestamp.is_some() {
        return Some(ReconcileProblem::progressing("Terminating", "it is being deleted"));
    }
    if !object.is_generation_observed().unwrap_or(!key.is("apps", "DaemonSet")) {
        return Some(ReconcileProblem::progressing(
            "NotReady",
            "its controller has not observed the latest generation",
        ));
    }
    let mut met = status.conditions.iter().filter(|condition| condition.is_true());
    if let Some(standard) = met.find(|condition| matches!(condition.r#type, "Reconciling" | "Stalled")) {
        return Some(of_condition(standard, standard.r#type == "Stalled"));
    }
    let is_ready = match (&*key.group, &*key.kind) {
        ("apps", "Deployment") => return deployment(&object),
        ("apiextensions.k8s.io", "CustomResourceDefinition") => return definition(&object),
        ("batch", "Job") => {
            return completion(key, live)
                .err()
                .filter(|why| why.reason != "Running" || status.start_time.is_none());
        }
        ("", "Pod") => match status.phase {
            "Succeeded" | "Failed" => true,
            phase => phase == "Running" && object.true_condition("Ready").is_some(),
        },
        ("apps", "StatefulSet") => stateful_set(&object),
        ("apps", "DaemonSet") => {
            let counts = [
                status.current_number_scheduled,
                status.updated_number_scheduled,
                status.number_available,
                status.number_ready,
            ];
            status
                .desired_number_scheduled
                .is_some_and(|desired| counts.iter().all(|count| *count >= desired))
        }
        ("apps", "ReplicaSet") => {
            let counts = [status.fully_labeled_replicas, status.available_replicas, status.ready_replicas];
            object.true_condition("ReplicaFailure").is_none() && has_replicas(&object, &counts)
        }
        ("", "PersistentVolumeClaim") => status.phase == "Bound",
        ("", "Service") => spec.r#type != "LoadBalancer" || !spec.cluster_ip.is_empty(),
        ("", "Secret" | "ConfigMap") | ("batch", "CronJob") | ("policy", "PodDisruptionBudget") => true,
        _ => {
            return object
                .condition("Ready")
                .filter(|ready| !ready.is_true())
                .map(|ready| of_condition(ready, false));
        }
    };
    (!is_ready).then(not_ready)
}

/// Returns `Ok` if a hook object has succeeded, or else why not. As in Helm, only Jobs and Pods are waited for.
pub(crate) fn completion(key: &ObjectKey, live: &Value) -> Result<(), ReconcileProblem> {
    let object: ObservedObject<'_> = decode(live);
    let running = ReconcileProblem::progressing("Running", "it has not completed");
    match (&*key.group, &*key.kind) {
        ("batch", "Job") if object.true_condition("Complete").is_some() => Ok(()),
        ("batch", "Job") => {
            Err(object.true_condition("Failed").map_or(running, |failed| of_condition(failed, true)))
        }
        ("", "Pod") => match object.status.phase {
            "Succeeded" => Ok(()),
            "Failed" => Err(ReconcileProblem::failed("PodFailed", "it has failed")),
            _ => Err(running),
        },
        _ => Ok(()),
    }
}

/// Returns why a pod is failing or unschedulable, or `None` if it is healthy or starting normally.
pub(crate) fn pod_failure(pod: &Value) -> Option<ReconcileProblem> {
    let pod: ObservedObject<'_> = decode(pod);
    let mut containers = pod.status.init_container_statuses.iter().chain(&pod.status.container_statuses);
    let of_container = containers.find_map(|container| {
        let (waiting, terminated) = (&container.state.waiting, &container.state.terminated);
        let reason = match (waiting.reason, terminated.exit_code) {
            (Some(reason), _) if !STARTING.contains(&reason) => reason,
            (None, 1..) => terminated.reason.unwrap_or("Error"),
            _ => return None,
        };
        let cause = match reason {
            "CrashLoopBackOff" => container.last_state.terminated.reason,
            "ErrImagePull" | "ImagePullBackOff" => container.image,
            _ => waiting.message,
        };
        let cause = cause.map(|cause| format!(" ({cause})")).unwrap_or_default();
        Some(ReconcileProblem::failed(reason, format!("container {}{cause}", container.name)))
    });
    let unschedulable =
        pod.condition("PodScheduled").filter(|scheduled| scheduled.reason == Some("Unschedulable"));
    of_container.or_else(|| unschedulable.map(|condition| of_condition(condition, true)))
}

pub(crate) fn is_terminating(object: &Value) -> bool {
    KubeMetadata::of(object).deletion_timestamp.is_some()
}

fn deployment(object: &ObservedObject<'_>) -> Option<ReconcileProblem> {
    let progress = object.condition("Progressing");
    if let Some(exceeded) = progress.filter(|progress| progress.reason == Some("ProgressDeadlineExceeded")) {
        return Some(of_condition(exceeded, true));
    }
    let has_deadline =
        object.spec.progress_deadline_seconds.is_some_and(|limit| limit != i64::from(i32::MAX));
    let has_progressed = !has_deadline
        || progress
            .is_some_and(|progress| progress.is_true() && progress.reason == Some("NewReplicaSetAvailable"));
    let status = &object.status;
    let has_pods = has_replicas(object, &[status.replicas, status.updated_replicas, status.ready_replicas])
        && status.available_replicas >= status.updated_replicas;
    (!(has_pods && has_progressed && object.true_condition("Available").is_some())).then(not_ready)
}

fn stateful_set(object: &ObservedObject<'_>) -> bool {
    let (strategy, status, desired) =
        (&object.spec.update_strategy, &object.status, object.desired_replicas());
    let is_updated = match strategy.rolling_update.partition {
        Some(partition) => status.updated_replicas >= desired.saturating_sub(partition),
        None => status.current_replicas >= desired && status.current_revision == status.update_revision,
    };
    strategy.r#type == "OnDelete"
        || (has_replicas(object, &[status.replicas, status.ready_replicas]) && is_updated)
}

fn definition(object: &ObservedObject<'_>) -> Option<ReconcileProblem> {
    let is_false = |condition: &&KubeCondition<'_>| condition.status == ConditionStatus::False;
    if let Some(rejected) = object.condition("NamesAccepted").filter(is_false) {
        return Some(of_condition(rejected, true));
    }
    match object.condition("Established") {
        Some(established) if established.is_true() => None,
        Some(established) if is_false(&established) && established.reason != Some("Installing") => {
            Some(of_condition(established, true))
        }
        _ => Some(not_ready()),
    }
}

/// Returns whether each of `counts` has reached the desired replicas, and no surplus pods remain.
fn has_replicas(object: &ObservedObject<'_>, counts: &[u64]) -> bool {
    let desired = object.desired_replicas();
    counts.iter().all(|count| *count >= desired) && object.status.replicas <= desired
}

fn of_condition(condition: &KubeCondition<'_>, is_final: bool) -> ReconcileProblem {
    let make = if is_final { ReconcileProblem::failed } else { ReconcileProblem::progressing };
    make(condition.reason.unwrap_or("NotReady"), condition.message)
}

fn not_ready() -> ReconcileProblem {
    ReconcileProblem::progressing("NotReady", "it is not ready yet")
}
