//! Human-readable formatting of the responses of `why` and `why-not`.

use driftless_model::v1::provenance::AttributedWrite;
use driftless_model::v1::why::{
    ContributionLayer, OutdatedProfileRevision, ValueContribution, WhyNotReason, WhyNotResponse, WhyResponse,
};

use crate::cli::commands::history::conflicts::lost;
use crate::cli::output::short::{dotted, short};

/// Maximum number of leaf paths listed for a map.
const LEAVES_MAX: usize = 20;

/// Explains the origin of a value.
pub(super) fn why(response: &WhyResponse) -> String {
    let WhyResponse { site, explanation, .. } = response;
    let path = &explanation.path;
    let mut out = if explanation.is_set {
        format!("{path} of site/{site} is {}\n", explanation.value)
    } else {
        format!("{path} of site/{site} is removed\n")
    };
    out.push_str(&format!("  by       {}\n", contribution(&explanation.source)));
    push_provenance(&mut out, &explanation.source);
    for (word, others) in [("beats", &explanation.shadowed), ("denied", &explanation.denied)] {
        for other in others {
            out.push_str(&format!("  {word:<8} {} by {}\n", other.value, contribution(other)));
            push_provenance(&mut out, other);
        }
    }
    if explanation.ambiguous {
        out.push_str(
            "  Ambiguous: profiles of the same priority write different values here; the later name won\n",
        );
    }
    for (name, variable) in &explanation.variables {
        match variable {
            None => out.push_str(&format!("  ${{{name}}} has no value\n")),
            Some(variable) => {
                out.push_str(&format!("  ${{{name}}} is {}, from {}\n", variable.value, variable.source));
                push_writer(&mut out, variable.writer.as_ref());
            }
        }
    }
    for OutdatedProfileRevision { name, revision, newest, .. } in &response.pinned {
        out.push_str(&format!(
            "  The site gets profile/{name} at revision {revision}, not the newest, {newest}: a pin or a rollout holds it there\n"
        ));
    }
    let leaves = &explanation.leaves;
    if !leaves.is_empty() {
        let shown = leaves[..leaves.len().min(LEAVES_MAX)].join(", ");
        let more = leaves.len().saturating_sub(LEAVES_MAX);
        let more = if more > 0 { format!(" and {more} more") } else { String::new() };
        out.push_str(&format!("  Below it: {shown}{more}; ask for each\n"));
    }
    let as_of = response.as_of.as_deref().unwrap_or("an unknown time");
    out.push_str(&format!("As {} knows it, as of {as_of}\n", response.node));
    out
}

/// Explains why a profile does not apply.
pub(super) fn why_not(response: &WhyNotResponse) -> String {
    let WhyNotResponse { profile, site, message, .. } = response;
    let verb = if response.matches { "applies" } else { "does not apply" };
    let why = match response.reason {
        WhyNotReason::Matches => return format!("profile/{profile} applies to site/{site}\n"),
        WhyNotReason::Selector => format!("its selector wants {message}"),
        _ => message.clone(),
    };
    format!("profile/{profile} {verb} to site/{site}: {why}\n")
}

fn contribution(contribution: &ValueContribution) -> String {
    let ValueContribution { kind, name, priority, revision, .. } = contribution;
    let layer = match contribution.layer {
        ContributionLayer::SelectorOverride => ", an override with a selector",
        ContributionLayer::SiteOverride => ", an override of the site",
        ContributionLayer::LocalOverride => ", written at the site",
        ContributionLayer::Enforced => ", which enforces it",
        _ => "",
    };
    format!("{}/{name}{layer} (priority {priority}, revision {revision})", kind.to_lowercase())
}

/// Adds the author of a value, and the concurrent values that no operator has acknowledged.
fn push_provenance(out: &mut String, contribution: &ValueContribution) {
    push_writer(out, contribution.writer.as_ref());
    for conflict in contribution.conflicts.iter().flatten() {
        for loser in &conflict.losers {
            let at = dotted(&conflict.path);
            out.push_str(&format!(
                "           concurrent, not acknowledged: {at} {} by {}\n",
                lost(loser),
                attribution(loser)
            ));
        }
    }
}

fn push_writer(out: &mut String, writer: Option<&AttributedWrite>) {
    if let Some(writer) = writer {
        out.push_str(&format!("           written by {}\n", attribution(writer)));
    }
}

fn attribution(write: &AttributedWrite) -> String {
    let [by, time] = [&write.by, &write.time].map(|text| text.as_deref().unwrap_or("unknown"));
    let reason = match write.reason.as_deref() {
        None | Some("") => String::new(),
        Some(reason) => format!(": {reason}"),
    };
    format!("{by} at {time}, event {}{reason}", short(&write.event))
}

#[cfg(test)]
mod tests {
    use driftless_model::decode;
    use serde_json::json;

    use super::*;

    #[test]
    fn explanation_names_layer_writer_and_shadowed_values() {
        let writer = |by: &str, value: i64| json!({"by": by, "time": "T", "event": "0123456789abcdef", "reason": "INC-42", "value": value});
        let response = json!({
            "path": "pos.replicas", "site": "store-17", "value": 4, "isSet": true, "node": "hub-eu-1", "asOf": "T",
            "source": {"layer": "SiteOverride", "kind": "Override", "name": "store-17.replicas", "priority": 100,
                       "revision": "abc", "value": 4, "writer": writer("user/mia", 4),
                       "conflicts": [{"path": "/spec/values/pos/replicas", "losers": [writer("user/ada", 5)]}]},
            "shadowed": [{"layer": "Profile", "kind": "Profile", "name": "store-base", "priority": 200, "revision": "def", "value": 2}],
            "variables": {"till_count": {"value": 2, "source": "default"}},
        });
        assert_eq!(
            why(&decode(&response)),
            "pos.replicas of site/store-17 is 4\n  \
               by       override/store-17.replicas, an override of the site (priority 100, revision abc)\n           \
                        written by user/mia at T, event 0123456789ab: INC-42\n           \
                        concurrent, not acknowledged: spec.values.pos.replicas 5 by user/ada at T, event 0123456789ab: INC-42\n  \
               beats    2 by profile/store-base (priority 200, revision def)\n  \
               ${till_count} is 2, from default\n\
             As hub-eu-1 knows it, as of T\n"
        );
    }

    #[test]
    fn a_profile_says_which_term_failed() {
        let response = json!({"profile": "a", "site": "b", "matches": false, "reason": "Selector", "message": "label x=1, found \"2\""});
        assert_eq!(
            why_not(&decode(&response)),
            "profile/a does not apply to site/b: its selector wants label x=1, found \"2\"\n"
        );
    }
}
