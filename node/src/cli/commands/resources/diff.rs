//! `diff` shows the changes that `apply` would make.

use clap::Args;
use driftless_core::resolve::moves::{RolloutMoveState, RolloutMoves};
use driftless_fleet::rollout::{as_delivered, strategy};
use driftless_format::yaml::to_yaml;
use driftless_model::encode;
use driftless_model::meta::{MetadataField, MetadataMut, ResourceField, ResourceMut};
use driftless_model::resources::app::{AppResourceSpec, RawAppChannels};
use driftless_model::resources::profile::ProfileSpecView;
use futures_util::{StreamExt as _, stream};
use serde::Serialize;
use serde_json::Value;

use crate::cli::arguments::ManifestFiles;
use crate::cli::client::context::CliSession;
use crate::cli::failure::CliError;
use crate::cli::manifest::live::fetch_live;
use crate::cli::manifest::preview::{PlannedChanges, text};
use crate::cli::manifest::{IN_FLIGHT_MAX, ResourceManifest, read, three_way};
use crate::cli::output::note::note;
use crate::cli::output::text_diff::unified;
use crate::cli::output::{OutputFormat, print, render_objects};

/// Show what apply would change, without changing anything
///
/// After the diff, the command prints its impact: the number of sites whose desired configuration would change, and the
/// changed paths, once rollouts have delivered the change. Content that a pin or a stopped rollout keeps from sites counts
/// as a difference. The node validates the change as a server-side dry run, so you need write permission.
///
/// Exit code 0: no differences; 1: differences found; greater than 1: an error.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless diff -f profile.yaml
  driftless diff -f policies/ -R
  driftless diff -f profile.yaml -o jsonpath='{.impact.changed}'")]
pub struct Diff {
    /// Manifest files to compare.
    #[command(flatten)]
    pub files: ManifestFiles,
    /// Output format: yaml, json or jsonpath=TEMPLATE
    #[arg(long, short, value_name = "FORM")]
    pub output: Option<String>,
}

impl Diff {
    /// Runs the comparison, and returns whether something differs.
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<bool, CliError> {
        let output = OutputFormat::parse(self.output.as_deref().unwrap_or_default())
            .map_err(|error| CliError::Usage(error.to_string()))?;
        if output == OutputFormat::Name {
            return Err(CliError::Usage(
                "diff does not support -o name; use yaml, json or jsonpath".to_owned(),
            ));
        }
        let mut planned = PlannedChanges::default();
        let mut differences = Vec::new();
        let manifests = read(&self.files, &session.namespace)?;
        let targets: Vec<_> = manifests.iter().map(ResourceManifest::target).collect();
        let live = fetch_live(session, &targets).await?;
        let both = stream::iter(manifests.iter().zip(live)).map(async |(manifest, live)| {
            let merged = merged(session, manifest, live.as_ref()).await;
            merged.map(|merged| (manifest, live.unwrap_or_default(), merged))
        });
        let mut both = std::pin::pin!(both.buffered(IN_FLIGHT_MAX));
        while let Some((manifest, live, merged)) = both.next().await.transpose()? {
            // A manifest that pins a revision itself asks sites to stay there.
            let is_pinned = !ProfileSpecView::of(&manifest.value).revision.is_empty();
            let undelivered =
                if merged.is_none() && !is_pinned { manifest.undelivered(&live) } else { vec![] };
            let Some(merged) = merged.or_else(|| (!undelivered.is_empty()).then(|| live.clone())) else {
                continue;
            };
            undelivered.iter().for_each(|why| {
                note(&format!("Warning: {} is stored, but not delivered: {why}", manifest.display_name()))
            });
            let path = format!("{}/{}", manifest.namespace, manifest.display_name());
            let diff = unified(
                &format!("live/{path}"),
                &format!("merged/{path}"),
                &comparable_yaml(&live),
                &comparable_yaml(&merged),
            );
            if output.wants_table() {
                print::out(&diff)?;
            }
            let would_be = match manifest.resource.kind.parse() {
                Ok(kind) if !is_pinned => as_delivered(kind, &live, merged),
                _ => merged,
            };
            if !diff.is_empty() || (!is_pinned && differs_from_sites(manifest, &live)) {
                planned.change(manifest.resource, &live, would_be);
                differences.push(ManifestDifference {
                    kind: manifest.resource.kind,
                    namespace: &manifest.namespace,
                    name: &manifest.name,
                    is_new: live.is_null(),
                    diff,
                });
            }
        }
        let differs = !differences.is_empty();
        if output.wants_table() && !differs {
            return Ok(false);
        }
        let impact = planned.impact(session, None).await?;
        match output {
            OutputFormat::Table | OutputFormat::Wide => print::out(&text(&impact))?,
            output => {
                let answer = encode(&DiffReport { differences, impact: impact.json });
                print::out_as(&output, &render_objects(&[answer], true, &output, false)?)?;
            }
        }
        Ok(differs)
    }
}

/// The result of the command, as `-o json` prints it.
#[derive(Serialize)]
struct DiffReport<'a> {
    differences: Vec<ManifestDifference<'a>>,
    /// The node's impact response, as it was received.
    impact: Value,
}

/// The difference between a manifest and its live resource, as `-o json` prints it.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ManifestDifference<'a> {
    kind: &'a str,
    namespace: &'a str,
    name: &'a str,
    is_new: bool,
    /// The change as a unified diff of YAML.
    diff: String,
}

/// Returns the resource as the node would store it (by a dry run), or `None` if it already matches the manifest.
async fn merged(
    session: &CliSession,
    manifest: &ResourceManifest,
    live: Option<&Value>,
) -> Result<Option<Value>, CliError> {
    let wanted = three_way::with_last_applied(&manifest.value);
    let Some(live) = live else {
        return session.post(&manifest.collection().with("dryRun", "All"), &wanted).await.map(Some);
    };
    let Some(mut patch) = three_way::patch(live, &wanted) else { return Ok(None) };
    // A node refuses to move a channel at once while a rollout moves it, but `apply --rollout` replaces that rollout.
    let moves = RolloutMoves::of(live);
    let channels = AppResourceSpec::of(&patch).channels;
    let is_moving = |channel: &str| strategy(live).is_none() && moves.under_way(channel).next().is_some();
    let moving: Vec<_> = channels.iter().filter(|(channel, _)| is_moving(channel)).collect();
    moving.iter().for_each(|(channel, _)| RawAppChannels::set(&mut patch, channel, moves.written(channel)));
    let mut merged = session.merge_patch(&manifest.path().with("dryRun", "All"), &patch).await?;
    moving.iter().for_each(|(channel, version)| RawAppChannels::set(&mut merged, channel, version));
    Ok(Some(merged))
}

/// Returns whether sites would change although the spec stays the same: a pin or a stopped rollout holds it back, or the
/// manifest of an app goes back to the base while sites run the target of a rollout.
fn differs_from_sites(manifest: &ResourceManifest, live: &Value) -> bool {
    let moves = RolloutMoves::of(live);
    let is_left = |(channel, version): (&str, &str)| {
        let mut delivered = moves.counting().filter(|moved| moved.state != RolloutMoveState::Undo);
        moves.base(channel) == version && delivered.any(|moved| moved.slot == channel && moved.to != version)
    };
    !manifest.undelivered(live).is_empty() || RawAppChannels::of(&manifest.value).versions().any(is_left)
}

/// Formats a resource as YAML for diffing, without server-set fields and the last-applied annotation.
pub(in crate::cli::commands) fn comparable_yaml(resource: &Value) -> String {
    let mut resource = resource.clone();
    if resource.is_null() {
        return String::new();
    }
    ResourceMut::new(&mut resource).remove(ResourceField::Status);
    if let Some(mut metadata) = MetadataMut::existing(&mut resource) {
        metadata.remove_all(&[
            MetadataField::ManagedFields,
            MetadataField::ResourceVersion,
            MetadataField::SelfLink,
            MetadataField::Generation,
            MetadataField::Uid,
            MetadataField::CreationTimestamp,
        ]);
        metadata.remove_annotation(three_way::LAST_APPLIED);
        metadata.remove_if_empty(MetadataField::Annotations);
    }
    to_yaml(&resource)
}
