//! Finds profiles and overrides that an earlier Hiera import created and the current import no longer produces.
//!
//! Overrides of a site that is missing from the node table are not outdated, because another table may list that site.

use std::collections::BTreeSet;

use driftless_core::name::Kind;
use driftless_format::import::LIKE_LABEL;

use super::send::{Outcome, Sender, Sent};
use crate::cli::client::resource_names::Resource;
use crate::cli::failure::Failure;
use crate::cli::manifest::preview::Planned;

/// Reports outdated profiles and overrides, or deletes them with `--prune`. `imported` holds the kind and name of each
/// resource in the current import.
pub(super) async fn prune(
    sender: &Sender<'_>,
    given: &BTreeSet<(String, String)>,
) -> Result<Vec<Sent>, Failure> {
    let job = sender.job;
    let has = |kind: &str, name: &str| given.contains(&(kind.to_owned(), name.to_owned()));
    let (mut outdated, mut planned) = (vec![], Planned::default());
    for resource in [Kind::Profile, Kind::Override].map(Resource::of_kind) {
        let known = sender.known(resource).await?;
        for (name, live) in known
            .names()
            .filter(|name| !has(resource.kind, name))
            .filter_map(|name| Some((name, known.get(name)?)))
        {
            let spec = &live.resource["spec"];
            let like = spec["selector"]["matchLabels"][LIKE_LABEL].as_str();
            let site = name.split_once('.').map(|(site, _)| site).or(like);
            // The first release set no field manager, so its imports are recognised by name and reason.
            let is_older = name.contains("hiera")
                && spec["reason"].as_str().is_some_and(|reason| reason.starts_with("imported: "));
            if (is_older || !live.of_hiera.is_null()) && site.is_none_or(|site| has("Site", site)) {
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
            job.session.delete(&path).await.map(|_| Outcome::Deleted)
        } else {
            Ok(Outcome::Outdated)
        };
        let mut sent = Sent::of(resource, &name, outcome)?;
        if !job.prunes {
            sent.complaint = Some(format!(
                "{} still applies, and Hiera no longer gives it; --prune deletes it",
                resource.reported(&name)
            ));
        }
        all.push(sent);
    }
    Ok(all)
}
