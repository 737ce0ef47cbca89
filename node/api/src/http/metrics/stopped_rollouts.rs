//! Metrics about the rollouts that have stopped by themselves and need an operator.

use driftless_control::error::StatusError;
use driftless_control::stopped_rollouts::{RolloutStop, STOPPED_PHASES, unresolved};
use driftless_model::resources::rollout::RolloutStatusPhase;

use crate::Api;
use crate::http::metric::{Metric, MetricKind};

/// Maximum number of rollouts that get a series of their own. The newest are kept.
const NAMED_MAX: usize = 64;

/// Returns the number of stopped rollouts by phase, and an info series for each.
pub(super) async fn metrics(api: &Api) -> Result<Vec<Metric>, StatusError> {
    let stops = unresolved(api, None).await?;
    let counts = STOPPED_PHASES.map(|phase| {
        let count = stops.iter().filter(|stop| stop.phase == phase).count();
        (vec![("phase", RolloutStatusPhase::from(phase).to_string())], count as f64)
    });
    let named = stops.iter().take(NAMED_MAX).map(RolloutStop::summary).map(|stop| {
        let labels = vec![
            ("namespace", stop.namespace),
            ("rollout", stop.name),
            ("subject", stop.subject),
            ("phase", stop.phase.to_string()),
            ("cause", stop.message.replace(char::is_control, " ")),
        ];
        (labels, 1.0)
    });
    Ok(vec![
        Metric {
            name: "driftless_rollouts_stopped",
            help: "Rollouts that paused on a failure, are blocked or undid themselves, and still need an operator.",
            kind: MetricKind::Gauge,
            samples: counts.into(),
        },
        Metric {
            name: "driftless_rollout_stopped_info",
            help: "1 for each stopped rollout, up to the newest 64.",
            kind: MetricKind::Gauge,
            samples: named.collect(),
        },
    ])
}
