//! Loads a demo's data: the built-in samples, or a directory of files.
//!
//! Operator-written resources go to the first hub. Resources that a site writes itself, such as its machines, go to
//! that site's edge.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use driftless_core::name::{Document, Kind};
use driftless_format::import::{HEAD_BYTES, ImportFormat, ImportOptions, detect, open};
use driftless_format::yaml;

use super::fleet::DemoFleet;
use crate::cli::client::context::CliSession;
use crate::cli::commands::operations::import::{ImportJob, import_file};
use crate::cli::commands::resources::apply::{ManifestOutcome, WriteParameters, apply};
use crate::cli::failure::CliError;
use crate::cli::manifest::{ResourceManifest, from_documents};

const SAMPLES: [(&str, &str); 4] = [
    ("samples/10-catalog.yaml", include_str!("../../../samples/10-catalog.yaml")),
    ("samples/20-profiles.yaml", include_str!("../../../samples/20-profiles.yaml")),
    ("samples/30-overrides.yaml", include_str!("../../../samples/30-overrides.yaml")),
    ("samples/40-machines.yaml", include_str!("../../../samples/40-machines.yaml")),
];
/// Change reason recorded in the history of loaded resources.
const REASON: &str = "loaded by the demo";

/// Applies the built-in sample manifests.
pub(super) async fn samples(fleet: &DemoFleet) -> Result<(), CliError> {
    let mut sessions = LoadSessions::new(fleet)?;
    for (name, text) in SAMPLES {
        let documents = yaml::parse(name, text.as_bytes())?;
        let summary = sessions.apply(from_documents(documents, sessions.namespace())?).await?;
        crate::cli::output::note::note(&format!("{name}: {summary}"));
    }
    Ok(())
}

/// Loads every file under `dir`, applying manifests and importing other formats, as detected from the content.
pub(super) async fn directory(fleet: &DemoFleet, dir: &Path) -> Result<(), CliError> {
    let mut sessions = LoadSessions::new(fleet)?;
    for path in files(dir)? {
        let name = path.display().to_string();
        if is_manifest(&name)? {
            let documents = yaml::read_inputs(&name, false)?;
            let summary = sessions.apply(from_documents(documents, sessions.namespace())?).await?;
            crate::cli::output::note::note(&format!("{name}: {summary}"));
            continue;
        }
        let mut head = Vec::new();
        let reader = open(&name)?;
        std::io::Read::read_to_end(&mut std::io::Read::take(reader, HEAD_BYTES as u64), &mut head)
            .map_err(|source| CliError::io("read", name.clone(), source))?;
        match detect(&name, &head) {
            Ok(format) => sessions.import(&name, format).await?,
            Err(error) => crate::cli::output::note::note(&format!("{name}: not loaded: {error}")),
        }
    }
    Ok(())
}

/// API sessions for loading data: one with the first hub, and one per edge, opened on demand.
struct LoadSessions<'a> {
    fleet: &'a DemoFleet,
    hub: CliSession,
    edges: BTreeMap<String, CliSession>,
}

impl<'a> LoadSessions<'a> {
    fn new(fleet: &'a DemoFleet) -> Result<Self, CliError> {
        Ok(Self { fleet, hub: fleet.first_hub()?.session()?, edges: BTreeMap::new() })
    }

    fn namespace(&self) -> &str {
        &self.hub.namespace
    }

    /// Returns the session with a site's edge; `None` if the demo has no such site.
    fn edge(&mut self, site: &str) -> Result<Option<&CliSession>, CliError> {
        if !self.edges.contains_key(site) {
            let Some(node) = self.fleet.edge_of(site) else { return Ok(None) };
            self.edges.insert(site.to_owned(), node.session()?);
        }
        Ok(self.edges.get(site))
    }

    async fn apply(&mut self, manifests: Vec<ResourceManifest>) -> Result<String, CliError> {
        let how = WriteParameters { reason: Some(REASON), ..WriteParameters::default() };
        let mut counts: BTreeMap<&'static str, u64> = BTreeMap::new();
        let mut skipped = 0u64;
        for manifest in &manifests {
            let applied = match owner(manifest) {
                None => Some(apply(&self.hub, manifest, how).await?),
                Some(site) => match self.edge(&site)? {
                    Some(session) => Some(apply(session, manifest, how).await?),
                    None => None,
                },
            };
            match applied {
                Some(applied) => *counts.entry(ManifestOutcome::as_str(applied)).or_default() += 1,
                None => skipped += 1,
            }
        }
        if skipped > 0 {
            counts.insert("of sites that this demo does not have", skipped);
        }
        Ok(counts.iter().map(|(summary, count)| format!("{count} {summary}")).collect::<Vec<_>>().join(", "))
    }

    async fn import(&mut self, name: &str, format: ImportFormat) -> Result<(), CliError> {
        let mut options =
            ImportOptions { namespace: self.namespace().to_owned(), ..ImportOptions::default() };
        let session = match format {
            ImportFormat::HelmIndex | ImportFormat::SiteCsv | ImportFormat::Hiera => &self.hub,
            // Machines belong to a site: use the one that appears in the file name, otherwise the first.
            ImportFormat::KubernetesNodes | ImportFormat::MachineCsv => {
                let mut sites = self.fleet.nodes().iter().filter_map(|node| node.planned.site.as_deref());
                let named = sites.clone().find(|site| name.contains(site)).or_else(|| sites.next());
                let Some(site) = named.map(str::to_owned) else {
                    crate::cli::output::note::note(&format!(
                        "{name}: not loaded: this demo has no site for its machines"
                    ));
                    return Ok(());
                };
                options.site = Some(site.clone());
                match self.edge(&site)? {
                    Some(session) => session,
                    None => return Ok(()),
                }
            }
        };
        let done = import_file(&ImportJob::new(session, options, Some(REASON)), name, Some(format)).await?;
        crate::cli::output::note::note(&done.summary(name));
        Ok(())
    }
}

/// Returns the site that owns a site-written resource, or `None` for an operator-written one.
fn owner(manifest: &ResourceManifest) -> Option<String> {
    let kind: Kind = manifest.resource.kind.parse().ok()?;
    let namespace = if manifest.resource.namespaced { manifest.namespace.as_str() } else { "" };
    let document = Document::new(kind, namespace, &manifest.name).ok()?;
    document.is_site_written().then(|| document.owner().map(str::to_owned))?
}

/// Returns whether a file contains Driftless manifests.
fn is_manifest(name: &str) -> Result<bool, CliError> {
    if ![".yaml", ".yml", ".json"].iter().any(|end| name.ends_with(end)) {
        return Ok(false);
    }
    let text = std::fs::read(name).map_err(|source| CliError::io("read", name, source))?;
    let head = String::from_utf8_lossy(&text[..text.len().min(HEAD_BYTES)]).into_owned();
    Ok(head.contains(driftless_api::GROUP_VERSION))
}

fn files(dir: &Path) -> Result<Vec<PathBuf>, CliError> {
    let failed = |path: &Path, source| CliError::io("read", path.display().to_string(), source);
    let mut found = Vec::new();
    let mut pending = vec![dir.to_owned()];
    while let Some(dir) = pending.pop() {
        for entry in std::fs::read_dir(&dir).map_err(|source| failed(&dir, source))? {
            let entry = entry.map_err(|source| failed(&dir, source))?;
            let kind = entry.file_type().map_err(|source| failed(&entry.path(), source))?;
            if kind.is_dir() {
                pending.push(entry.path())
            } else {
                found.push(entry.path())
            }
            if found.len() + pending.len() > yaml::INPUT_FILES_MAX {
                return Err(CliError::Refused(format!(
                    "{} has more than {} files",
                    dir.display(),
                    yaml::INPUT_FILES_MAX
                )));
            }
        }
    }
    found.sort();
    Ok(found)
}
