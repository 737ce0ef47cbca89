//! Finds profiles and overrides that an earlier Hiera import created and the current import no longer produces.
//!
//! Overrides of a site that is missing from the node table are not outdated, because another table may list that site.

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::name::Kind;
use driftless_format::import::LIKE_LABEL;
use driftless_model::decode;
use driftless_model::meta::RawResource;
use serde::Deserialize;

use super::send::{ImportOutcome, ImportResult, ImportSender};
use crate::cli::client::resource_names::CliResourceType;
use crate::cli::failure::CliError;
use crate::cli::manifest::preview::PlannedChanges;

/// Reports outdated profiles and overrides, or deletes them with `--prune`. `imported` holds the kind and name of each
/// resource in the current import.
pub(super) async fn prune(
    sender: &ImportSender<'_>,
    imported: &BTreeSet<(String, String)>,
) -> Result<Vec<ImportResult>, CliError> {
    let job = sender.job;
    let has = |kind: &str, name: &str| imported.contains(&(kind.to_owned(), name.to_owned()));
    let (mut outdated, mut planned) = (vec![], PlannedChanges::default());
    for resource in [Kind::Profile, Kind::Override].map(CliResourceType::of_kind) {
        let known = sender.existing(resource).await?;
        for (name, live) in known
            .names()
            .filter(|name| !has(resource.kind, name))
            .filter_map(|name| Some((name, known.get(name)?)))
        {
            let spec: ImportedLayerSpec = decode(RawResource::new(&live.resource).spec());
            let like = spec.selector.match_labels.get(LIKE_LABEL).map(String::as_str);
            let site = name.split_once('.').map(|(site, _)| site).or(like);
            // The first release set no field manager, so its imports are recognised by name and reason.
            let is_older = name.contains("hiera") && spec.reason.starts_with("imported: ");
            if (is_older || !live.hiera_fields.is_null()) && site.is_none_or(|site| has("Site", site)) {
                planned.delete(resource, &job.session.namespace, name);
                outdated.push((resource, name.to_owned()));
            }
        }
    }
    if job.prunes {
        planned.check(job.session, job.max_sites).await?;
    }
    let mut all = vec![];
    for (resource, name) in outdated {
        let path = job.path(resource, Some(&name)).with_parameter(job.max_sites);
        let outcome = if job.prunes {
            job.session.delete(&path).await.map(|_| ImportOutcome::Deleted)
        } else {
            Ok(ImportOutcome::Outdated)
        };
        let mut sent = ImportResult::of(resource, &name, outcome)?;
        if !job.prunes {
            sent.warning = Some(format!(
                "{} still applies, and Hiera no longer gives it; --prune deletes it",
                resource.reported(&name)
            ));
        }
        all.push(sent);
    }
    Ok(all)
}

/// The fields of a profile's or an override's spec that tie it to an import and to a site.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ImportedLayerSpec {
    reason: String,
    selector: ImportedLayerSelector,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ImportedLayerSelector {
    match_labels: BTreeMap<String, String>,
}
