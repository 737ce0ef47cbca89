//! `apply` creates and changes resources to match manifests, and removes values that the manifests dropped.

use clap::Args;
use driftless_core::json::pointer;
use driftless_core::name::Kind;
use driftless_core::replica::merge_patch;
use serde_json::Value;

use crate::cli::arguments::{Files, Intent, Limit};
use crate::cli::client::context::Session;
use crate::cli::client::query::{Parameter, Query, batch};
use crate::cli::client::resource_names::Resource;
use crate::cli::commands::fleet::rollout::start::{Pace, keep_base};
use crate::cli::commands::history::conflicts::{confirm, lost_paths};
use crate::cli::failure::Failure;
use crate::cli::manifest::live::present;
use crate::cli::manifest::preview::Planned;
use crate::cli::manifest::{Manifest, each, read, three_way};

/// Most manifests for which unchanged resources are listed. Beyond that, the command only counts them.
const TOLD_MAX: usize = 100;
/// Most attempts at a change while others keep changing the resource.
const ATTEMPTS_MAX: usize = 5;

/// Create or change resources to match manifests
///
/// The command creates missing resources. In existing ones it sets each value of the manifest that differs. It
/// removes values that the last apply set and the manifest no longer has. Values that others set stay. The manifest
/// also settles conflicts at the paths that it sets.
///
/// The command reads all manifests before it sends any. It sends none if together they would change the desired
/// configuration of more sites than --max-sites allows. For more than 100 manifests, it counts unchanged resources
/// instead of listing them. `driftless revert --all` takes the whole command back.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless apply -f profile.yaml
  driftless apply -f policies/ -R --reason 'INC-42 second till'
  driftless apply -f profile.yaml --max-sites 100
  driftless apply -f profile.yaml --rollout --waves 10%,100% --soak 1h
  cat site.yaml | driftless apply -f -
  driftless apply -f profile.yaml --dry-run")]
pub struct Apply {
    /// The manifests.
    #[command(flatten)]
    pub files: Files,
    /// The reason and the dry run.
    #[command(flatten)]
    pub intent: Intent,
    /// The limit on affected sites.
    #[command(flatten)]
    pub limit: Limit,
    /// Bring profiles and channels of apps to the sites in waves; other changes take effect at once
    #[arg(long, help_heading = "Rollout")]
    pub rollout: bool,
    /// The waves and budgets of these rollouts.
    #[command(flatten)]
    pub pace: Pace,
}

impl Apply {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        if !self.rollout && self.pace != Pace::default() {
            return Err(Failure::Usage("waves and budgets need --rollout. Nothing was changed.".to_owned()));
        }
        let mut manifests = read(&self.files, &session.namespace)?;
        // Resources that others refer to go first, so that no site hears of a missing one.
        manifests.sort_by_key(|manifest| match manifest.resource.kind {
            "Release" => 0,
            "App" => 1,
            _ => 2,
        });
        let total = manifests.len();
        let mut steps = steps(session, manifests).await?;
        planned(&steps, self.rollout).check(session, self.limit.max_sites()).await?;
        if total > TOLD_MAX {
            steps.retain(|step| !step.is_done || (self.rollout && step.can_move()));
        }
        // `rollout abort` takes a rollout back.
        let batch = batch(steps.iter().filter(|step| !step.is_done && !self.rollout).count())?;
        let how = How {
            batch: batch.as_deref(),
            reason: self.intent.reason.as_deref(),
            dry_run: self.intent.dry_run(),
            max_sites: self.limit.max_sites(),
        };
        let outcome = each(&steps, &self.limit, async |step| {
            if self.rollout && step.can_move() {
                return self.roll_out(session, step, how).await;
            }
            let (outcome, _) =
                make(session, &step.manifest, step.live.clone(), &step.conflicts, how, false).await?;
            Ok(format!("{} {}{}", step.manifest.reported(), outcome.said(), self.intent.suffix()))
        })
        .await;
        if steps.len() < total {
            crate::cli::output::note::note(&format!(
                "{} of {total} unchanged{}",
                total - steps.len(),
                self.intent.suffix()
            ));
        }
        outcome
    }

    /// Applies a manifest so that no site changes, and starts the rollouts that bring it to the sites.
    async fn roll_out(&self, session: &Session, step: &Step, how: How<'_>) -> Result<String, Failure> {
        let Step { manifest, conflicts, .. } = step;
        let mut live = session.find(&manifest.path()).await?;
        let is_new = live.is_none();
        if is_new {
            // A draft applies to no site, so it is the revision from which a new profile moves.
            let mut draft = manifest.clone();
            merge_patch(&mut draft.value, &serde_json::json!({"spec": {"lifecycle": "Draft"}}));
            apply(session, &draft, how).await?;
            live = session.find(&manifest.path()).await?;
        }
        let (outcome, subjects) = match live {
            Some(_) => make(session, manifest, live, conflicts, how, true).await?,
            None => (Applied::Created, vec![Value::Null]),
        };
        let outcome = if is_new { Applied::Created } else { outcome };
        let mut lines = vec![format!("{} {}{}", manifest.reported(), outcome.said(), self.intent.suffix())];
        for subject in subjects {
            lines.push(match how.dry_run {
                Some(_) => "a rollout would start".to_owned(),
                None => self.pace.start(session, &manifest.namespace, subject, &self.intent).await?,
            });
        }
        Ok(lines.join("\n"))
    }
}

/// A manifest with the existing resource.
struct Step {
    manifest: Manifest,
    live: Option<Value>,
    /// Pointers to the paths that the manifest sets and that have a conflict.
    conflicts: Vec<String>,
    /// Whether the resource already matches the manifest.
    is_done: bool,
}

impl Step {
    /// Returns whether a rollout can bring the manifest to the sites. No site runs a new app yet.
    fn can_move(&self) -> bool {
        match self.manifest.resource.kind {
            "Profile" => {
                self.live.is_some()
                    || self.manifest.value["spec"].get("lifecycle").is_none_or(|is| is == "Published")
            }
            kind => kind == "App" && self.live.is_some(),
        }
    }
}

impl AsRef<Manifest> for Step {
    fn as_ref(&self) -> &Manifest {
        &self.manifest
    }
}

async fn steps(session: &Session, manifests: Vec<Manifest>) -> Result<Vec<Step>, Failure> {
    let targets: Vec<_> = manifests.iter().map(Manifest::target).collect();
    let live = present(session, &targets).await?;
    let mut lost = lost_paths(session, &targets).await?;
    let step = |(manifest, live): (Manifest, Option<Value>)| {
        let wanted = three_way::with_last_applied(&manifest.value);
        let mut conflicts = lost.remove(&manifest.target()).unwrap_or_default();
        conflicts.retain(|path| live.is_some() && wanted.pointer(path).is_some());
        let is_same = live.as_ref().is_some_and(|live| three_way::patch(live, &wanted).is_none());
        Step { is_done: is_same && conflicts.is_empty(), manifest, live, conflicts }
    };
    Ok(manifests.into_iter().zip(live).map(step).collect())
}

/// The result for one manifest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::cli) enum Applied {
    Created,
    Configured,
    Unchanged,
}

impl Applied {
    pub(in crate::cli) fn said(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Configured => "configured",
            Self::Unchanged => "unchanged",
        }
    }
}

/// The parameters of a write.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::cli) struct How<'a> {
    pub(in crate::cli) reason: Option<&'a str>,
    pub(in crate::cli) dry_run: Option<&'a str>,
    pub(in crate::cli) max_sites: Option<Parameter<'a>>,
    pub(in crate::cli) batch: Option<&'a str>,
}

/// Collects the changes that the manifests would make together. New sites are left out, because they run nothing yet.
fn planned(steps: &[Step], in_waves: bool) -> Planned {
    let mut planned = Planned::default();
    for Step { manifest, live, .. } in
        steps.iter().filter(|step| !(step.is_done || in_waves && step.can_move()))
    {
        let wanted = three_way::with_last_applied(&manifest.value);
        match live {
            None if manifest.resource == Resource::of_kind(Kind::Site) => {}
            None => planned.change(manifest.resource, &Value::Null, wanted),
            Some(live) => {
                let mut would_be = live.clone();
                merge_patch(&mut would_be, &three_way::patch(live, &wanted).unwrap_or_default());
                planned.change(manifest.resource, live, would_be);
            }
        }
    }
    planned
}

/// Applies one manifest.
pub(in crate::cli) async fn apply(
    session: &Session,
    manifest: &Manifest,
    how: How<'_>,
) -> Result<Applied, Failure> {
    Ok(make(session, manifest, session.find(&manifest.path()).await?, &[], how, false).await?.0)
}

/// Applies a manifest to a known state of the resource. `conflicts` names the conflicts that the manifest decides.
///
/// With `in_waves`, sites keep what they run, and the result has the subjects for rollouts.
async fn make(
    session: &Session,
    manifest: &Manifest,
    live: Option<Value>,
    conflicts: &[String],
    how: How<'_>,
    in_waves: bool,
) -> Result<(Applied, Vec<Value>), Failure> {
    let wanted = three_way::with_last_applied(&manifest.value);
    let parameters = |query: Query| {
        let query = query.with_some("reason", how.reason).with_some("dryRun", how.dry_run);
        query.with_parameter(how.max_sites).with_some("batch", how.batch)
    };
    let mut live = match live {
        Some(live) => live,
        None => match session.post(&parameters(manifest.collection()), &wanted).await {
            Ok(_) => return Ok((Applied::Created, vec![])),
            // Another client has just created the resource, so the manifest becomes a change to it.
            Err(failure) if failure.is_already_there() => session.get(&manifest.path()).await?,
            Err(failure) => return Err(failure),
        },
    };
    // A patch can settle a conflict with a value, but not with a map that has entries.
    let is_map =
        |path: &&String| wanted.pointer(path).and_then(Value::as_object).is_some_and(|map| !map.is_empty());
    let (maps, values): (Vec<&String>, Vec<&String>) = conflicts.iter().partition(is_map);
    let mut outcome = Applied::Unchanged;
    let mut subjects = vec![];
    for attempt in 1.. {
        let mut patch = three_way::patch(&live, &wanted).unwrap_or_default();
        for path in &values {
            name(&mut patch, path, &wanted);
        }
        if in_waves {
            subjects = keep_base(&live, &mut patch);
        }
        if patch.is_null() {
            break;
        }
        let is_outdated = three_way::is_outdated(&manifest.value, &live);
        // The version makes the node refuse if another change came in between, because the patch may then differ.
        let read_at = if is_outdated { &manifest.value } else { &live };
        patch["metadata"]["resourceVersion"] = read_at["metadata"]["resourceVersion"].clone();
        match session.merge_patch(&parameters(manifest.path()), &patch).await {
            Ok(_) => {
                outcome = Applied::Configured;
                break;
            }
            Err(failure) if failure.is_conflict() && !is_outdated && attempt < ATTEMPTS_MAX => {
                live = session.get(&manifest.path()).await?;
            }
            Err(failure) => return Err(failure),
        }
    }
    if !maps.is_empty() && how.dry_run.is_none() {
        confirm(session, &manifest.target(), &maps, how.reason).await?;
        outcome = Applied::Configured;
    }
    Ok((outcome, subjects))
}

/// Adds the manifest's value at a path to the patch, even if the resource already shows that value.
fn name(patch: &mut Value, path: &str, wanted: &Value) {
    let Some(value) = wanted.pointer(path) else { return };
    let mut at = patch;
    for key in pointer::keys(path) {
        if !at.is_object() && !at.is_null() {
            return;
        }
        at = &mut at[&*key];
    }
    *at = value.clone();
}
