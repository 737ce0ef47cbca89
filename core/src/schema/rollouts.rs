//! The schema of a `Rollout`, and of the strategy in `spec.rollout` of a profile or an app, which shares its fields.

use super::names::{check_dns_label, check_label_key, check_name};
use super::shape::FieldShape::{self, *};
use super::shape::{Field, field, required};
use super::specs::{check_duration, check_not_blank, check_portion};

pub(super) const ROLLOUT: &[Field] = &[
    required("subject", Fields(SUBJECT), "The app or profile to roll out."),
    required("coordinator", Checked(check_name), "The hub that coordinates the rollout."),
    field(
        "selector",
        Selector,
        "The sites that the rollout may change. If it excludes some, the rollout finishes only with promoted: All.",
    ),
    field(
        "waves",
        List(&Fields(&wave(required("name", Checked(check_dns_label), "The name of the wave.")))),
        "The waves, in order. An implicit last wave covers the remaining sites.",
    ),
    BUDGET,
    DISRUPTION_BUDGETS,
    PROGRESS_DEADLINE,
    CONFIRM_WITHIN,
    OFFLINE_POLICY,
    ON_FAILURE,
    field("state", Word(&["Run", "Pause", "Abort", "Undo"]), "The requested state; Run by default."),
    field("promoted", Text, "The last wave that needs no more soak time or approval. All finishes at once."),
    ALLOW_UNDER_REPLICATED,
    TAKEOVER_AFTER,
    field(
        "previousCoordinator",
        Checked(check_name),
        "The hub that coordinated the rollout before a hand-over.",
    ),
];

pub(super) const STRATEGY: &[Field] = &[
    field(
        "waves",
        List(&Fields(&wave(field(
            "name",
            Checked(check_dns_label),
            "The name of the wave; wave-N by default.",
        )))),
        "The waves, in order; 10% and 50% by default. An implicit last wave covers the remaining sites.",
    ),
    BUDGET,
    DISRUPTION_BUDGETS,
    PROGRESS_DEADLINE,
    CONFIRM_WITHIN,
    OFFLINE_POLICY,
    ON_FAILURE,
    ALLOW_UNDER_REPLICATED,
    TAKEOVER_AFTER,
];

const BUDGET: Field =
    field("budget", Map(&Portion), "maxFailed: how many of the admitted sites may fail; 0 by default.");
const DISRUPTION_BUDGETS: Field = field(
    "disruptionBudgets",
    List(&Fields(DISRUPTION)),
    "The number of sites in each group that must stay available.",
);
const PROGRESS_DEADLINE: Field = field(
    "progressDeadline",
    Checked(check_duration),
    "The time after which an admitted site without a result counts as failed; 10m by default.",
);
const CONFIRM_WITHIN: Field = field(
    "confirmWithin",
    Checked(check_duration),
    "The time within which an edge must reach a hub and pass its check after the change, or else revert it; off by default.",
);
const OFFLINE_POLICY: Field = field(
    "offlinePolicy",
    Word(&["SkipAndCatchUp", "Wait"]),
    "Whether a wave waits for sites that were offline when it admitted them; by default it does not.",
);
const ON_FAILURE: Field = field(
    "onFailure",
    Word(&["Pause", "Rollback"]),
    "The action when the failure budget is exceeded; Pause by default.",
);
const ALLOW_UNDER_REPLICATED: Field = field(
    "allowUnderReplicated",
    Checked(check_not_blank),
    "The reason to start although fewer than two hubs store the content of a release.",
);
const TAKEOVER_AFTER: Field = field(
    "takeoverAfter",
    Checked(check_duration),
    "The time without contact to the coordinator after which another hub takes over; never by default.",
);

/// A count, or a percentage as a string.
#[expect(non_upper_case_globals, reason = "reads as the other shapes in the tables")]
const Portion: FieldShape = Value(check_portion);

const SUBJECT: &[Field] = &[
    required("kind", Word(&["App", "Profile"]), "App or Profile."),
    required("name", Checked(check_name), "Its name."),
    field("channel", Text, "The channel that moves, for an App."),
    field("to", Text, "The version to move to, for an App."),
    field("toRevision", Text, "The revision to move to, for a Profile; its newest by default."),
];

/// Returns the fields of a wave, given the one for its name.
const fn wave(name: Field) -> [Field; 7] {
    [
        name,
        field("selector", Selector, "The sites of the wave."),
        field(
            "matchRest",
            Boolean,
            "Whether the wave covers all remaining sites, as it does without a selector.",
        ),
        field(
            "upTo",
            Portion,
            "The number or percentage of its sites that run the target when the wave ends; all by default.",
        ),
        field("maxConcurrent", Portion, "The maximum number of sites that change at a time."),
        field("soak", Checked(check_duration), "How long the sites must stay healthy before the next wave."),
        field("approval", Word(&["Manual", "Automatic"]), "Whether the next wave needs manual approval."),
    ]
}

const DISRUPTION: &[Field] = &[
    required(
        "groupBy",
        List(&Checked(check_label_key)),
        "Sites with equal values of these labels are a group.",
    ),
    field("minAvailable", Portion, "The number of sites in each group that must stay available."),
    field("maxUnavailable", Portion, "The number of sites in each group that may be unavailable."),
];
