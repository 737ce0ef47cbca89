//! The list of a caller's rights in a namespace, for `kubectl auth can-i --list`.

use std::collections::{BTreeMap, BTreeSet};

use driftless_identity::caller::ServingNode;
use driftless_model::kinds::SERVED;
use serde_json::{Value, json};

use super::{CORE, READS, ResourceAttributes, may};
use crate::{Caller, GROUP};

/// Builds the status of a `SelfSubjectRulesReview`. `takes_writes` is false on a node whose key was revoked.
pub(super) fn status(caller: &Caller, local: &ServingNode, namespace: &str, takes_writes: bool) -> Value {
    let core = CORE.iter().map(|plural| ("", *plural, &READS[..]));
    let served = SERVED.iter().map(|served| (GROUP, served.plural, served.verbs()));
    let resource_rules = core.chain(served).filter_map(|(group, plural, verbs)| {
        let allows = |verb: &&&str| {
            let attributes = ResourceAttributes {
                verb: (**verb).to_owned(),
                group: group.to_owned(),
                resource: plural.to_owned(),
                namespace: namespace.to_owned(),
                name: String::new(),
            };
            (takes_writes || READS.contains(*verb)) && may(caller, local, &attributes).is_ok()
        };
        let verbs: Vec<&&str> = verbs.iter().filter(allows).collect();
        let rule = json!({"verbs": verbs, "apiGroups": [group], "resources": [plural]});
        (!verbs.is_empty()).then_some(rule)
    });
    json!({
        "resourceRules": resource_rules.collect::<Vec<Value>>(),
        "nonResourceRules": paths(caller, local),
        "incomplete": false,
    })
}

/// Returns the non-resource URLs that the caller may use. A trailing `*` matches the rest of a path.
fn paths(caller: &Caller, local: &ServingNode) -> Vec<Value> {
    let mut methods: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let own = crate::rules().iter().filter(|rule| !rule.path.starts_with("/api"));
    for rule in own.filter(|rule| rule.allows(caller, local).is_ok()) {
        let path = match rule.path.split_once('{') {
            Some((start, _)) => format!("{start}*"),
            None => rule.path.to_owned(),
        };
        methods.entry(path).or_default().insert(rule.method.as_str().to_lowercase());
    }
    methods.iter().map(|(path, verbs)| json!({"verbs": verbs, "nonResourceURLs": [path]})).collect()
}
