//! Evaluates whether a live object is ready, following the rules of kstatus, which Flux also uses.
//!
//! The rules are at <https://github.com/fluxcd/cli-utils/tree/main/pkg/kstatus>. Messages contain no counts, because
//! every change to a report becomes a replicated event.

use driftless_core::schema::objects::ObjectKey;
use serde_json::{Value, json};

use crate::fields::{differences, items, text};
use crate::problem::ReconcileProblem;

/// Container waiting reasons that are part of a normal start.
const STARTING: [&str; 2] = ["ContainerCreating", "PodInitializing"];

/// Returns why an object is not ready, or `None` if it is.
pub(crate) fn evaluate(key: &ObjectKey, object: &Value) -> Option<ReconcileProblem> {
    let status = &object["status"];
    if is_terminating(object) {
        return Some(ReconcileProblem::progressing("Terminating", "it is being deleted"));
    }
    let observed =
        status["observedGeneration"].as_i64().or_else(|| text(&status["observedGeneration"]).parse().ok());
    let is_seen =
        object["metadata"]["generation"].as_i64().zip(observed).map(|(own, observed)| own == observed);
    if is_seen == Some(false) || (is_seen.is_none() && key.is("apps", "DaemonSet")) {
        return Some(ReconcileProblem::progressing("NotReady", "its controller has not seen the change"));
    }
    let standard = items(&status["conditions"]).filter(|found| found["status"] == "True");
    if let Some(found) =
        standard.into_iter().find(|found| found["type"] == "Reconciling" || found["type"] == "Stalled")
    {
        return Some(of_condition(found, found["type"] == "Stalled"));
    }
    let is_ready = match (&*key.group, &*key.kind) {
        ("apps", "Deployment") => return deployment(object),
        ("apiextensions.k8s.io", "CustomResourceDefinition") => return definition(object),
        ("batch", "Job") => {
            return completion(key, object)
                .err()
                .filter(|why| why.reason != "Running" || status["startTime"].is_null());
        }
        ("", "Pod") => return pod(object),
        ("apps", "StatefulSet") => stateful_set(object),
        ("apps", "DaemonSet") => {
            let counts =
                ["currentNumberScheduled", "updatedNumberScheduled", "numberAvailable", "numberReady"];
            status["desiredNumberScheduled"].as_u64().is_some_and(|wanted| reach(status, &counts, wanted))
        }
        ("apps", "ReplicaSet") => {
            let counts = ["fullyLabeledReplicas", "availableReplicas", "readyReplicas"];
            condition(object, "ReplicaFailure")["status"] != "True" && has_replicas(object, &counts)
        }
        ("", "PersistentVolumeClaim") => status["phase"] == "Bound",
        ("", "Service") => {
            object["spec"]["type"] != "LoadBalancer" || !text(&object["spec"]["clusterIP"]).is_empty()
        }
        ("", "Secret" | "ConfigMap") | ("batch", "CronJob") | ("policy", "PodDisruptionBudget") => true,
        _ => {
            let ready = condition(object, "Ready");
            return (!ready.is_null() && ready["status"] != "True").then(|| of_condition(ready, false));
        }
    };
    (!is_ready).then(not_ready)
}

/// Returns `Ok` if a hook object has succeeded, or else why not. As in Helm, only Jobs and Pods are waited for.
pub(crate) fn completion(key: &ObjectKey, object: &Value) -> Result<(), ReconcileProblem> {
    let running = ReconcileProblem::progressing("Running", "it has not ended");
    match (&*key.group, &*key.kind) {
        ("batch", "Job") if condition(object, "Complete")["status"] == "True" => Ok(()),
        ("batch", "Job") if condition(object, "Failed")["status"] == "True" => {
            Err(of_condition(condition(object, "Failed"), true))
        }
        ("", "Pod") if object["status"]["phase"] == "Succeeded" => Ok(()),
        ("", "Pod") if object["status"]["phase"] == "Failed" => {
            Err(ReconcileProblem::failed("PodFailed", "it has ended with an error"))
        }
        ("batch", "Job") | ("", "Pod") => Err(running),
        _ => Ok(()),
    }
}

/// Returns why a pod is failing or unschedulable, or `None` if it is healthy or starting normally.
pub(crate) fn pod_failure(pod: &Value) -> Option<ReconcileProblem> {
    let status = &pod["status"];
    let containers = items(&status["initContainerStatuses"]).chain(items(&status["containerStatuses"]));
    let of_container = containers.into_iter().find_map(|container| {
        let (waiting, ended) = (&container["state"]["waiting"], &container["state"]["terminated"]);
        let reason = match (waiting["reason"].as_str(), ended["exitCode"].as_i64()) {
            (Some(reason), _) if !STARTING.contains(&reason) => reason,
            (None, Some(1..)) => ended["reason"].as_str().unwrap_or("Error"),
            _ => return None,
        };
        let cause = match reason {
            "CrashLoopBackOff" => container["lastState"]["terminated"]["reason"].as_str(),
            "ErrImagePull" | "ImagePullBackOff" => container["image"].as_str(),
            _ => waiting["message"].as_str(),
        };
        let cause = cause.map(|cause| format!(" ({cause})")).unwrap_or_default();
        Some(ReconcileProblem::failed(reason, format!("container {}{cause}", text(&container["name"]))))
    });
    let scheduled = condition(pod, "PodScheduled");
    of_container.or_else(|| (scheduled["reason"] == "Unschedulable").then(|| of_condition(scheduled, true)))
}

/// Returns whether a pod matches a workload's current template, which excludes pods of the previous release.
pub(crate) fn is_made_from(pod: &Value, workload: &Value) -> bool {
    let template = &workload["spec"]["template"];
    let containers = items(&template["spec"]["containers"]).map(|container| {
        json!({"name": container["name"], "image": container["image"], "command": container["command"],
            "args": container["args"], "env": container["env"]})
    });
    let essence = json!({
        "metadata": {"labels": template["metadata"]["labels"], "annotations": template["metadata"]["annotations"]},
        "spec": {"containers": containers.collect::<Vec<_>>()},
    });
    template.is_object() && !is_terminating(pod) && differences(&essence, pod).is_empty()
}

pub(crate) fn is_terminating(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_string()
}

fn deployment(object: &Value) -> Option<ReconcileProblem> {
    let progress = condition(object, "Progressing");
    if progress["reason"] == "ProgressDeadlineExceeded" {
        return Some(of_condition(progress, true));
    }
    let has_deadline =
        object["spec"]["progressDeadlineSeconds"].as_i64().is_some_and(|limit| limit != i64::from(i32::MAX));
    let has_progressed =
        !has_deadline || (progress["status"] == "True" && progress["reason"] == "NewReplicaSetAvailable");
    let status = &object["status"];
    let has_pods = has_replicas(object, &["replicas", "updatedReplicas", "readyReplicas"])
        && reach(status, &["availableReplicas"], status["updatedReplicas"].as_u64().unwrap_or(0));
    (!(has_pods && has_progressed && condition(object, "Available")["status"] == "True")).then(not_ready)
}

fn stateful_set(object: &Value) -> bool {
    let (strategy, status) = (&object["spec"]["updateStrategy"], &object["status"]);
    let is_updated = match strategy["rollingUpdate"]["partition"].as_u64() {
        Some(partition) => reach(status, &["updatedReplicas"], replicas(object).saturating_sub(partition)),
        None => {
            reach(status, &["currentReplicas"], replicas(object))
                && status["currentRevision"] == status["updateRevision"]
        }
    };
    strategy["type"] == "OnDelete" || (has_replicas(object, &["replicas", "readyReplicas"]) && is_updated)
}

fn pod(object: &Value) -> Option<ReconcileProblem> {
    match text(&object["status"]["phase"]) {
        "Succeeded" | "Failed" => None,
        "Running" if condition(object, "Ready")["status"] == "True" => None,
        _ => Some(not_ready()),
    }
}

fn definition(object: &Value) -> Option<ReconcileProblem> {
    let (names, established) = (condition(object, "NamesAccepted"), condition(object, "Established"));
    match text(&established["status"]) {
        _ if names["status"] == "False" => Some(of_condition(names, true)),
        "True" => None,
        "False" if established["reason"] != "Installing" => Some(of_condition(established, true)),
        _ => Some(not_ready()),
    }
}

/// Returns whether each of the status `counts` has reached the desired replicas, and no surplus pods remain.
fn has_replicas(object: &Value, counts: &[&str]) -> bool {
    let status = &object["status"];
    reach(status, counts, replicas(object)) && status["replicas"].as_u64().unwrap_or(0) <= replicas(object)
}

fn replicas(object: &Value) -> u64 {
    object["spec"]["replicas"].as_u64().unwrap_or(1)
}

fn reach(status: &Value, counts: &[&str], wanted: u64) -> bool {
    counts.iter().all(|count| status[count].as_u64().unwrap_or(0) >= wanted)
}

fn condition<'v>(object: &'v Value, kind: &str) -> &'v Value {
    items(&object["status"]["conditions"]).find(|found| found["type"] == kind).unwrap_or(&Value::Null)
}

fn of_condition(condition: &Value, is_final: bool) -> ReconcileProblem {
    let make = if is_final { ReconcileProblem::failed } else { ReconcileProblem::progressing };
    make(condition["reason"].as_str().unwrap_or("NotReady"), text(&condition["message"]))
}

fn not_ready() -> ReconcileProblem {
    ReconcileProblem::progressing("NotReady", "it is not ready yet")
}
