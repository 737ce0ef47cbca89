//! `label` and `annotate` set and remove labels and annotations.

use clap::Args;
use driftless_core::replica::merge_patch;
use driftless_model::meta::{MetadataField, MetadataMut, RawMetadata};
use serde_json::{Map, Value, json};

use crate::cli::arguments::{Intent, Limit};
use crate::cli::client::context::CliSession;
use crate::cli::client::query::batch;
use crate::cli::client::resource_names::{ResourceArgument, parse_named};
use crate::cli::failure::CliError;
use crate::cli::manifest::arguments::parse_label_change;
use crate::cli::manifest::live::{ResourceKey, fetch_live, matching};
use crate::cli::manifest::preview::PlannedChanges;
use crate::cli::manifest::send_all;
use crate::cli::output::print;

/// Set or remove labels
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless label site/store-17 canary=true
  driftless label sites store-17 store-18 class=store --overwrite
  driftless label sites -l country=nl wave=first
  driftless label site/store-17 canary-")]
pub struct Label {
    /// Resources to change and the labels to set or remove.
    #[command(flatten)]
    pub change: MetadataChangeArgs,
}

/// Set or remove annotations
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless annotate profile/store-base owner='team retail'
  driftless annotate profile/store-base owner-")]
pub struct Annotate {
    /// Resources to change and the annotations to set or remove.
    #[command(flatten)]
    pub change: MetadataChangeArgs,
}

/// Arguments of `label` and `annotate`.
#[derive(Debug, Args)]
pub struct MetadataChangeArgs {
    /// KIND/NAME…, KIND NAME…, or KIND with --all or -l; then KEY=VALUE to set and KEY- to remove
    #[arg(required = true)]
    pub words: Vec<String>,
    /// Change every resource of the kind
    #[arg(long, conflicts_with = "selector")]
    pub all: bool,
    /// Change all resources that match this label selector
    #[arg(long, short = 'l', value_name = "LABELS")]
    pub selector: Option<String>,
    /// Overwrite keys that already have a different value
    #[arg(long)]
    pub overwrite: bool,
    /// The `--reason` and `--dry-run` options.
    #[command(flatten)]
    pub intent: Intent,
    /// Limit on the number of affected sites.
    #[command(flatten)]
    pub limit: Limit,
}

impl Label {
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        self.change.run(session, MetadataField::Labels, "labeled").await
    }
}

impl Annotate {
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        self.change.run(session, MetadataField::Annotations, "annotated").await
    }
}

type KeyChanges = Vec<(String, Option<String>)>;

impl MetadataChangeArgs {
    async fn run(self, session: &CliSession, field: MetadataField, done: &str) -> Result<(), CliError> {
        let (named, changes) = self.split()?;
        let targets = self.targets(session, named).await?;
        let mut steps = Vec::with_capacity(targets.len());
        let mut planned = PlannedChanges::default();
        for (target, live) in targets.iter().cloned().zip(fetch_live(session, &targets).await?) {
            let (resource, namespace, name) = &target;
            let live = match live {
                Some(live) => live,
                // Request the missing resource to get the node's own NotFound error.
                None => session.get(&resource.path(Some(namespace), Some(name))).await?,
            };
            let fields = patch(RawMetadata::of(&live).value(field), &changes, self.overwrite)
                .map_err(|why| CliError::Refused(format!("{} {why}", resource.reported(name))))?;
            let change = fields.map(|fields| {
                let mut change = Value::Null;
                MetadataMut::of(&mut change).set(field, fields);
                change
            });
            if let Some(change) = &change {
                let mut would_be = live.clone();
                merge_patch(&mut would_be, change);
                planned.change(*resource, &live, would_be);
            }
            steps.push((target, change));
        }
        planned.check(session, self.limit.max_sites()).await?;
        let batch = batch(steps.iter().filter(|(_, change)| change.is_some()).count())?;
        let send = async |((resource, namespace, name), change): &(ResourceKey, Option<Value>)| {
            let Some(change) = change else { return Ok(format!("not {done}")) };
            let path = self.limit.on(self.intent.on(resource.path(Some(namespace), Some(name))));
            session
                .merge_patch(&path.with_some("batch", batch.as_deref()), change)
                .await
                .map(|_| done.to_owned())
        };
        let mut all_succeeded = true;
        let report = |((resource, _, name), _): &(ResourceKey, Option<Value>), outcome| match outcome {
            Ok(verb) => print::out(&format!("{} {verb}{}\n", resource.reported(name), self.intent.suffix())),
            Err(failure @ CliError::BrokenPipe) => Err(failure),
            Err(failure) => {
                all_succeeded = false;
                crate::cli::output::note::note(&failure.report().unwrap_or_default());
                Ok(())
            }
        };
        send_all(&steps, |(target, _)| target.clone(), &self.limit, send, report).await?;
        if all_succeeded { Ok(()) } else { Err(CliError::AlreadyReported(1)) }
    }

    async fn targets(
        &self,
        session: &CliSession,
        named: Vec<ResourceArgument>,
    ) -> Result<Vec<ResourceKey>, CliError> {
        let mut targets = Vec::new();
        for named in named {
            match named {
                ResourceArgument::One(resource, name) => {
                    targets.push((resource, session.namespace.clone(), name))
                }
                ResourceArgument::All(resource) => {
                    targets.extend(matching(session, resource, self.selector.as_deref()).await?);
                }
            }
        }
        if targets.is_empty() {
            Err(CliError::Refused("no matching resources found".to_owned()))
        } else {
            Ok(targets)
        }
    }

    /// Splits the arguments into resource names and key changes. The changes begin at the first argument that contains
    /// `=` or ends in `-`.
    fn split(&self) -> Result<(Vec<ResourceArgument>, KeyChanges), CliError> {
        let is_change = |word: &String| word.contains('=') || word.ends_with('-');
        let at = self.words.iter().position(is_change).ok_or_else(|| {
            CliError::Usage("name a key to change: KEY=VALUE sets, KEY- removes".to_owned())
        })?;
        let named = parse_named(&self.words[..at])?;
        let is_bulk = self.all || self.selector.is_some();
        for named in &named {
            match named {
                ResourceArgument::One(..) if is_bulk => {
                    let why = "a name cannot be combined with --all or -l";
                    return Err(CliError::Usage(why.to_owned()));
                }
                ResourceArgument::All(resource) if !is_bulk => {
                    let kinds = resource.plural;
                    let why = format!("which {kinds}? Name them, or pass --all or -l LABELS");
                    return Err(CliError::Usage(why));
                }
                ResourceArgument::One(..) | ResourceArgument::All(_) => {}
            }
        }
        let changes = self.words[at..].iter().map(|word| parse_label_change(word)).collect::<Result<_, _>>();
        Ok((named, changes.map_err(|error| CliError::Usage(error.to_string()))?))
    }
}

/// Returns the merge patch for a label or annotation map, or `None` if nothing changes.
fn patch(live: &Value, changes: &KeyChanges, overwrite: bool) -> Result<Option<Map<String, Value>>, String> {
    let mut fields = Map::new();
    for (key, value) in changes {
        match (live[key].as_str(), value) {
            (Some(old), Some(new)) if old == new => {}
            (Some(old), Some(_)) if !overwrite => {
                return Err(format!(
                    "has another value of {key:?} already ({old}), and --overwrite is not given. Nothing was changed."
                ));
            }
            (None, None) => {}
            (_, value) => {
                fields.insert(key.clone(), json!(value));
            }
        }
    }
    Ok((!fields.is_empty()).then_some(fields))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn change(text: &str) -> MetadataChangeArgs {
        let words = text.split(' ').map(str::to_owned).collect();
        let intent = Intent { reason: None, dry_run: "none".into() };
        MetadataChangeArgs {
            words,
            all: false,
            selector: None,
            overwrite: false,
            intent,
            limit: Limit::default(),
        }
    }

    #[test]
    fn names_come_before_changes() {
        let (targets, changes) = change("site/a profile/b x=1 y-").split().unwrap();
        assert_eq!(targets.len(), 2);
        assert_eq!(changes, [("x".into(), Some("1".into())), ("y".into(), None)]);
        for wrong in ["site/a", "site/a b", "x=1 y=2", "sites x=1", "site/a x=1 y"] {
            assert!(change(wrong).split().is_err(), "{wrong}");
        }
        let wide = |words| MetadataChangeArgs { all: true, ..change(words) };
        assert_eq!(wide("sites x=1").split().unwrap().0.len(), 1);
        assert!(wide("site/a x=1").split().is_err(), "one, or all?");
    }

    #[test]
    fn existing_value_needs_overwrite_flag() {
        let live = json!({"class": "store"});
        let set = |value: &str| vec![("class".to_owned(), Some(value.to_owned()))];
        assert!(patch(&live, &set("store"), false).unwrap().is_none());
        assert!(patch(&live, &set("depot"), false).is_err());
        assert_eq!(patch(&live, &set("depot"), true).unwrap().unwrap()["class"], "depot");
        let remove = vec![("class".to_owned(), None)];
        assert_eq!(patch(&live, &remove, false).unwrap().unwrap()["class"], Value::Null);
        assert!(patch(&Value::Null, &remove, false).unwrap().is_none());
    }
}
