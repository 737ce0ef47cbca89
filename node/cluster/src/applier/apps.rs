//! Applies a plan: first all Namespaces and CRDs, then each app once its dependencies are ready.

use std::collections::BTreeMap;

use driftless_fleet::site_reports::cluster::{AppStatus, Readiness};

use super::Applier;
use super::object::{Gate, Outcome};
use crate::fields::text;
use crate::kubernetes::Lost;
use crate::plan::{DEFINITION, Part, Plan, Wanted, is_container};
use crate::problem::Problem;

/// Outcome of one reconciliation pass for one app.
#[derive(Debug, Default)]
pub(super) struct Found {
    /// Why the app is not fully applied.
    lack: Option<Problem>,
    /// Why the app's objects are not ready.
    unready: Option<Problem>,
    /// Whether a change to the app is blocked, for example by a dependency or hook.
    waits: bool,
}

impl Applier {
    pub(super) async fn apply(&mut self, plan: &Plan) -> Result<(), Lost> {
        self.note_finished();
        let mut begun = vec![];
        for part in &plan.apps {
            let containers = part.objects.iter().filter(|wanted| is_container(&wanted.key));
            let gate = if part.problem.is_some() { Gate::OnlyMissing } else { Gate::Open };
            let mut found = Found::default();
            self.apply_each(containers, gate, &mut found).await?;
            begun.push(found);
        }
        let mut is_ready = BTreeMap::new();
        for (part, found) in plan.apps.iter().zip(begun) {
            let found = self.apply_app(plan, part, &is_ready, found).await?;
            let status = found.status(&part.version);
            is_ready.insert(&*part.name, status.state == Readiness::Ready);
            if part.is_for_clusters {
                self.report.status.apps.insert(part.name.clone(), status);
            }
        }
        self.report.status.warnings.extend(plan.warnings.iter().cloned());
        Ok(())
    }

    async fn apply_app(
        &mut self,
        plan: &Plan,
        part: &Part,
        is_ready: &BTreeMap<&str, bool>,
        mut found: Found,
    ) -> Result<Found, Lost> {
        let unmet = part.needs.iter().find_map(|need| match (is_ready.get(&**need), plan.part(need)) {
            (Some(true), _) => None,
            (Some(false), _) => {
                Some(Problem::progressing("Waiting", format!("it needs {need}, which is not ready")))
            }
            (None, Some(_)) => Some(Problem::failed(
                "NeedsEachOther",
                format!("it needs {need}, and the needs form a circle"),
            )),
            (None, None) => Some(Problem::failed(
                "NeedsMissingApp",
                format!("it needs {need}, which the site does not run"),
            )),
        });
        let mut obstacle = found.lack.clone().or(unmet);
        if obstacle.is_none() && part.problem.is_none() {
            obstacle = self.run_hooks(&part.name, &part.hooks, "pre-").await?;
        }
        let gate = match (&obstacle, &part.problem) {
            (Some(_), _) => Gate::Closed,
            (None, Some(_)) => Gate::OnlyMissing,
            (None, None) => Gate::Open,
        };
        self.apply_each(part.objects.iter().filter(|wanted| !is_container(&wanted.key)), gate, &mut found)
            .await?;
        if gate == Gate::Open && found.lack.is_none() {
            found.lack = self.run_hooks(&part.name, &part.hooks, "post-").await?;
        }
        if part.problem.is_none() {
            let left = self.clear_hooks(&part.name, &part.hooks).await?;
            Problem::keep_worst(&mut found.lack, left);
        }
        // An app that is already fully applied does not wait for its dependencies.
        let has_hooks_left = self.set.record.apps.get(&part.name).is_some_and(|app| !app.pending.is_empty());
        let obstacle = obstacle.filter(|why| found.waits || has_hooks_left || why.reason != "Waiting");
        let mut lack = part.problem.clone();
        [obstacle, found.lack.take()].into_iter().for_each(|other| Problem::keep_worst(&mut lack, other));
        let missing = self.missing_secrets(plan, part).await?;
        if let Some((secret, unready)) = missing.zip(found.unready.as_mut()) {
            unready.message = format!("{}; Secret {secret} is missing", unready.message);
        }
        Ok(Found { lack, ..found })
    }

    async fn apply_each(
        &mut self,
        objects: impl Iterator<Item = &Wanted>,
        gate: Gate,
        found: &mut Found,
    ) -> Result<(), Lost> {
        for wanted in objects {
            match self.converge(wanted, gate).await? {
                Outcome::Applied(live) => {
                    let unready = self.judge(&wanted.key, &live).await?;
                    let spec = &live["spec"];
                    if wanted.key.is(DEFINITION.0, DEFINITION.1)
                        && unready.is_none()
                        && self
                            .planning
                            .discovery
                            .find(text(&spec["group"]), text(&spec["names"]["kind"]), None)
                            .is_none()
                    {
                        self.miss_kind();
                    }
                    Problem::keep_worst(&mut found.unready, unready);
                }
                Outcome::Needless => {}
                Outcome::Waits => found.waits = true,
                Outcome::Lacks(problem) => Problem::keep_worst(&mut found.lack, Some(problem)),
            }
        }
        Ok(())
    }
}

impl Found {
    pub(super) fn lacking(lack: Problem) -> Self {
        Self { lack: Some(lack), ..Self::default() }
    }

    pub(super) fn status(self, version: &str) -> AppStatus {
        let is_applied = self.lack.is_none();
        let mut worst = self.lack;
        Problem::keep_worst(&mut worst, self.unready);
        let mut status = AppStatus { version: version.to_owned(), is_applied, ..AppStatus::default() };
        if let Some(Problem { state, reason, message }) = worst {
            (status.state, status.reason, status.message) = (state, reason, message);
        }
        status
    }
}
