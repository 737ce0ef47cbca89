//! Decides which channels an import of a Helm index advances.
//!
//! A new app gets its channels from the index. Those of an existing app advance only on request, or within the series
//! in its `spec.follow`. An annotation records the newest version that each channel has reached, so a channel that
//! users rolled back stays there until a newer version appears.

use std::collections::BTreeMap;

use driftless_core::name::Kind;
use driftless_core::schema::series::VersionSeries;
use driftless_format::import::SemanticVersion;
use driftless_model::decode;
use driftless_model::meta::MetadataMut;
use driftless_model::resources::app::{AppResource, AppResourceSpec};
use serde_json::{Value, json};

use super::send::{ImportOutcome, ImportResult, ImportSender, identity, plan_patch, refusal};
use crate::cli::client::resource_names::CliResourceType;
use crate::cli::failure::CliError;
use crate::cli::manifest::preview::PlannedChanges;
use crate::cli::output::note::note;
use crate::cli::output::print;

/// Prefix of the annotation that records the newest version that a channel has reached.
const REACHED: &str = "import.driftless.dev/reached.";
/// Maximum number of channels listed in the note about newer versions.
const LISTED_MAX: usize = 5;

/// What an import does with one channel.
#[derive(Debug, PartialEq, Eq)]
enum ChannelAction<'v> {
    /// The channel is already at or beyond this newest version.
    Reached(&'v str),
    Move(&'v str),
    /// The channel is not advanced, although this newer version exists.
    Stay(&'v str),
}

/// Writes the apps of an index, and then advances their channels. `versions` lists the usable releases of each app.
pub(super) async fn send(
    sender: &ImportSender<'_>,
    apps: Vec<Value>,
    versions: &BTreeMap<String, Vec<String>>,
) -> Result<Vec<ImportResult>, CliError> {
    let resource = CliResourceType::of_kind(Kind::App);
    let (mut sent, mut moves, mut staying, mut planned) = (vec![], vec![], vec![], PlannedChanges::default());
    for mut app in apps {
        let (_, name) = identity(&app)?;
        let live = sender.existing(resource).await?.get(&name);
        let before: AppResource = decode(live.as_ref().map_or(&app, |live| &live.resource));
        let (mut annotations, mut spec, mut changes) = (BTreeMap::new(), AppResourceSpec::default(), vec![]);
        for (channel, step) in
            steps(&before, versions.get(&name).map_or(&[], Vec::as_slice), sender.job.moves_channels)
        {
            let reached = format!("{REACHED}{channel}");
            let now = before.spec.channels.get(channel).map_or("none", String::as_str);
            match step {
                ChannelAction::Reached(version) => {
                    MetadataMut::of(&mut app).annotations().insert(reached, json!(version));
                }
                ChannelAction::Stay(version) => staying.push(format!("{name} {channel} {now} ({version})")),
                ChannelAction::Move(version) => {
                    annotations.insert(reached, version);
                    spec.channels.insert(channel.to_owned(), version.to_owned());
                    changes.push(format!("{channel} {now} -> {version}"));
                }
            }
        }
        sent.push(sender.send(&app).await?);
        if let Some(live) = live.filter(|_| !changes.is_empty()) {
            let patch = json!({"metadata": {"annotations": annotations}, "spec": spec});
            plan_patch(&mut planned, resource, &live, &patch);
            moves.push((name, patch, changes));
        }
    }
    if !staying.is_empty() {
        let more = if staying.len() > LISTED_MAX {
            format!(" and {} more", staying.len() - LISTED_MAX)
        } else {
            String::new()
        };
        staying.truncate(LISTED_MAX);
        let way = "--move-channels, a rollout or the app's spec.follow moves them";
        note(&format!("channels stay behind newer versions: {}{more}; {way}", staying.join(", ")));
    }
    sent.extend(move_all(sender, &planned, moves).await?);
    Ok(sent)
}

/// Moves channels, unless together they change too many sites.
async fn move_all(
    sender: &ImportSender<'_>,
    planned: &PlannedChanges,
    moves: Vec<(String, Value, Vec<String>)>,
) -> Result<Vec<ImportResult>, CliError> {
    let (job, resource) = (sender.job, CliResourceType::of_kind(Kind::App));
    if let Err(failure) = planned.check(job.session, job.max_sites_of_channels).await {
        let Some(why) = refusal(&failure) else { return Err(failure) };
        note(&format!("no channel moves: {why}"));
        let refused = ImportResult { plural: "channels", outcome: ImportOutcome::Refused, warning: None };
        return Ok(vec![refused; moves.iter().map(|(.., changes)| changes.len()).sum()]);
    }
    let mut sent = vec![];
    for (name, patch, changes) in moves {
        let path = job.path(resource, Some(&name)).with_parameter(job.max_sites_of_channels);
        let moved = job.session.merge_patch(&path, &patch).await.map(|_| ImportOutcome::Moved);
        let ImportResult { outcome, warning: complaint, .. } = ImportResult::of(resource, &name, moved)?;
        match complaint {
            Some(why) => note(&format!("{} does not move: {why}", changes.join(", "))),
            None => print::out(&format!("{}: {}\n", resource.reported(&name), changes.join(", ")))?,
        }
        sent.extend(changes.iter().map(|_| ImportResult { plural: "channels", outcome, warning: None }));
    }
    Ok(sent)
}

/// Returns the action for each channel that has a candidate version. `is_requested` is `--move-channels`.
fn steps<'a, 'v>(
    app: &'a AppResource,
    versions: &'v [String],
    is_requested: bool,
) -> Vec<(&'a str, ChannelAction<'v>)> {
    let parsed = |text: Option<&String>| SemanticVersion::parse(text?).ok();
    let mut series = BTreeMap::from([
        ("stable", (VersionSeries::all(false), false)),
        ("beta", (VersionSeries::all(true), false)),
    ]);
    for (channel, text) in &app.spec.follow {
        // A newer release may support other series syntax; leave such a channel unchanged.
        match text.parse().ok() {
            Some(own) => series.insert(channel, (own, true)),
            None => series.remove(channel.as_str()),
        };
    }
    let versions: Vec<(SemanticVersion, &str)> = versions
        .iter()
        .filter_map(|text| Some((SemanticVersion::parse(text).ok()?, text.as_str())))
        .collect();
    let step = |(channel, (series, follows)): (&'a str, (VersionSeries, bool))| {
        let (newest, text) = versions.iter().filter(|(version, _)| version.is_in(&series)).max()?;
        let now = app.spec.channels.get(channel);
        let reached = parsed(app.metadata.annotations.get(&format!("{REACHED}{channel}")));
        let was_there = reached.is_some_and(|reached| reached.is_in(&series) && reached >= *newest);
        let step = match parsed(now) {
            Some(now) if now >= *newest && was_there => return None,
            Some(now) if now >= *newest => ChannelAction::Reached(text),
            _ if is_requested => ChannelAction::Move(text),
            version if follows && !was_there && (version.is_some() || now.is_none()) => {
                ChannelAction::Move(text)
            }
            _ if now.is_none() => return None,
            _ => ChannelAction::Stay(text),
        };
        Some((channel, step))
    };
    series.into_iter().filter_map(step).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_channel_moves_forward_on_request_or_within_its_series_and_never_undoes_a_rollback() {
        let versions = ["1.9.0", "2.4.0", "2.5.0", "2.6.0-rc.1", "3.0.0"].map(str::to_owned);
        for (now, follow, reached, is_requested, expected) in [
            ("2.4.0", "", "2.4.0", false, Some(ChannelAction::Stay("3.0.0"))),
            ("2.4.0", "", "3.0.0", true, Some(ChannelAction::Move("3.0.0"))),
            ("2.4.0", "2.x", "2.4.0", false, Some(ChannelAction::Move("2.5.0"))),
            ("2.4.0", "2.x", "3.0.0", false, Some(ChannelAction::Move("2.5.0"))),
            ("2.4.0", "2.x-0", "", false, Some(ChannelAction::Move("2.6.0-rc.1"))),
            ("2.4.0", "2.x", "2.5.0", false, Some(ChannelAction::Stay("2.5.0"))),
            ("1.9.0", "2.x", "2.5.1", false, Some(ChannelAction::Stay("2.5.0"))),
            ("2.4.0", "2.x", "2.5.0", true, Some(ChannelAction::Move("2.5.0"))),
            ("3.0.0", "2.x", "", true, Some(ChannelAction::Reached("2.5.0"))),
            ("latest", "2.x", "", false, Some(ChannelAction::Stay("2.5.0"))),
            ("2.4.0", "4.x", "", true, None),
        ] {
            let mut app = json!({"metadata": {"annotations": {format!("{REACHED}stable"): reached}}, "spec": {"channels": {"stable": now}}});
            if !follow.is_empty() {
                app["spec"]["follow"] = json!({"stable": follow});
            }
            let decoded = decode(&app);
            let step = steps(&decoded, &versions, is_requested)
                .into_iter()
                .find(|(channel, _)| *channel == "stable");
            assert_eq!(step.map(|(_, step)| step), expected, "{app} {is_requested}");
        }
    }
}
