//! Computes the condition `Replicated` of releases.
//!
//! The condition is not stored, because it also depends on which hubs the fleet has, and because hubs that wrote it
//! concurrently would conflict.

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::name::Document;
use driftless_core::replica::View;
use driftless_fleet::hubs::content::{self, REPLICATED};
use driftless_model::encode;
use driftless_model::meta::{Condition, ConditionStatus};
use driftless_model::resources::release::ReleaseResourceStatus;
use serde_json::Value;

use crate::Control;
use crate::error::StatusError;

/// The stored statuses of the releases that have content, and the hubs for which their conditions were computed.
#[derive(Default)]
pub(super) struct ReleaseStatuses {
    stored: BTreeMap<Document, ReleaseResourceStatus>,
    hubs: BTreeSet<String>,
}

impl ReleaseStatuses {
    /// Computes and starts tracking the statuses of new or changed releases. One without content has no status.
    pub(super) async fn of(
        &mut self,
        control: &Control,
        views: &[View],
    ) -> Result<Vec<(Document, Value)>, StatusError> {
        for view in views {
            if view.status().is_object() {
                self.stored.insert(view.document.clone(), ReleaseResourceStatus::of(&view.resource));
            } else {
                self.forget(&view.document);
            }
        }
        // The caller publishes only these releases, so the others keep waiting for `changed`.
        let hubs = hubs(control).await?;
        let stored = views.iter().filter_map(|view| self.stored.get_key_value(&view.document));
        let found = stored.map(|(document, stored)| (document.clone(), served(stored, &hubs))).collect();
        if hubs != self.hubs {
            self.hubs.clear();
        }
        Ok(found)
    }

    /// Returns the statuses of all tracked releases if a hub has joined or left the fleet, and otherwise none.
    pub(super) async fn changed(&mut self, control: &Control) -> Result<Vec<(Document, Value)>, StatusError> {
        if self.stored.is_empty() {
            return Ok(vec![]);
        }
        let hubs = hubs(control).await?;
        if hubs == self.hubs {
            return Ok(vec![]);
        }
        self.hubs = hubs;
        Ok(self
            .stored
            .iter()
            .map(|(document, stored)| (document.clone(), served(stored, &self.hubs)))
            .collect())
    }

    pub(super) fn forget(&mut self, document: &Document) {
        self.stored.remove(document);
    }
}

async fn hubs(control: &Control) -> Result<BTreeSet<String>, StatusError> {
    control.read_briefly(|held| content::names(held)).await?.map_err(StatusError::internal)
}

fn served(stored: &ReleaseResourceStatus, hubs: &BTreeSet<String>) -> Value {
    if stored.held_by.is_empty() {
        return encode(stored);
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
    encode(&ReleaseResourceStatus { conditions: vec![replicated], ..stored.clone() })
}
