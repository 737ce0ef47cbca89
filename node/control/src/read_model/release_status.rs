//! Computes the condition `Replicated` of releases.
//!
//! The condition is not stored, because it also depends on which hubs the fleet has, and because hubs that wrote it
//! concurrently would conflict.

use std::collections::BTreeSet;
use std::sync::Arc;

use driftless_fleet::hubs::content::{self, REPLICATED};
use driftless_model::encode;
use driftless_model::meta::{Condition, ConditionStatus};
use driftless_model::resources::release::ReleaseResourceStatus;

use crate::Control;
use crate::error::StatusError;

/// Returns the names of the hubs that can hold content.
pub(crate) async fn hubs(control: &Control) -> Result<BTreeSet<String>, StatusError> {
    control.read_briefly(|held| content::names(held)).await?.map_err(StatusError::internal)
}

/// Returns the served status of a release as JSON.
pub(crate) fn served(stored: &ReleaseResourceStatus, hubs: &BTreeSet<String>) -> Arc<str> {
    if stored.held_by.is_empty() {
        return encode(stored).to_string().into();
    }
    let holders = stored.held_by.iter().filter(|(hub, holds)| **holds && hubs.contains(*hub));
    let holders: Vec<&str> = holders.map(|(hub, _)| hub.as_str()).collect();
    let reason = content::replication_state(holders.len(), hubs.len());
    let replicated = Condition {
        r#type: "Replicated".to_owned(),
        status: if reason == REPLICATED { ConditionStatus::True } else { ConditionStatus::False },
        reason: reason.to_owned(),
        message: match holders[..] {
            [] => "no hub holds the content; push it again".to_owned(),
            _ => format!("the content is stored at {}", holders.join(", ")),
        },
        ..Default::default()
    };
    encode(&ReleaseResourceStatus { conditions: vec![replicated], ..stored.clone() }).to_string().into()
}
