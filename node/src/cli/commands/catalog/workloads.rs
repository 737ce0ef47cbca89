//! Extraction of the image references in Kubernetes manifests and Helm charts.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use driftless_cluster::helm::{self, HelmError};
use driftless_content::oci::Reference;
use driftless_format::limit;
use driftless_format::yaml::{INPUT_BYTES_MAX, YamlStrictness, each_document};
use serde_json::Value;

use crate::cli::failure::CliError;

/// Lists of a pod whose elements have an `image`.
const CONTAINERS: [&str; 3] = ["containers", "initContainers", "ephemeralContainers"];
const NO_IMAGES_HINT: &str = "--no-images pushes it without its images";

/// Reads a file of manifests, up to the size that a site applies.
pub(super) fn read_manifests(path: &Path) -> Result<Vec<u8>, CliError> {
    limit::read_file(path, INPUT_BYTES_MAX as u64).map_err(|error| {
        CliError::Refused(format!("cannot read {}: {error}; {NO_IMAGES_HINT}", path.display()))
    })
}

/// Returns the images of all pods and their templates, at any depth and in any kind.
pub(super) fn images(source: &str, manifests: &[u8]) -> Result<BTreeSet<Reference>, CliError> {
    let mut names = BTreeSet::new();
    each_document(source, manifests, YamlStrictness::Lenient, &mut |document| {
        collect(&document.value, &mut names)
    })
    .map_err(|error| CliError::Refused(format!("{error}; {NO_IMAGES_HINT}")))?;
    let parsed = names.iter().map(|name| name.trim().parse());
    parsed
        .collect::<Result<_, _>>()
        .map_err(|error| CliError::Refused(format!("{source}: {error}; {NO_IMAGES_HINT}")))
}

/// Returns the manifests of a chart, with its hooks and without its tests.
pub(super) fn render_chart(chart: &Path, app: &str, values: &[PathBuf]) -> Result<Vec<u8>, CliError> {
    let mut command = Command::new("helm");
    command.args(["template", "--skip-tests"]);
    for file in values {
        command.arg("--values").arg(file);
    }
    // Helm takes a relative path with a slash for a chart of a repository if the file is missing.
    command.arg("--").arg(app).arg(std::path::absolute(chart).unwrap_or(chart.to_owned()));
    run_helm(command).map_err(|why| {
        CliError::Refused(format!("the images of the chart are unknown: {why}; {NO_IMAGES_HINT}"))
    })
}

/// Packs the folder of a chart into an empty directory, and returns the file.
pub(super) fn pack_chart(folder: &Path, into: &Path) -> Result<PathBuf, CliError> {
    let refused = |why: String| CliError::Refused(format!("{} cannot be packed: {why}", folder.display()));
    let mut command = Command::new("helm");
    command.args(["package", "--destination"]).arg(into).arg("--").arg(folder);
    run_helm(command).map_err(refused)?;
    let made = into.read_dir().and_then(|mut files| files.next().transpose());
    let made = made.map_err(|error| refused(error.to_string()))?;
    made.map(|file| file.path()).ok_or_else(|| refused("helm wrote no file".to_owned()))
}

/// Runs helm from a blocking thread of the runtime.
fn run_helm(command: Command) -> Result<Vec<u8>, String> {
    tokio::runtime::Handle::current().block_on(helm::run(command)).map_err(|error| match error {
        HelmError::Failed(message) => format!("helm says: {message}"),
        error => error.to_string(),
    })
}

/// Recursively collects the image references in `value`. The parser's depth limit bounds the recursion.
fn collect(value: &Value, names: &mut BTreeSet<String>) {
    let containers =
        CONTAINERS.iter().flat_map(|list| items(&value[list])).map(|container| &container["image"]);
    let volumes = items(&value["volumes"]).map(|volume| &volume["image"]["reference"]);
    names.extend(containers.chain(volumes).filter_map(Value::as_str).map(str::to_owned));
    let below = value.as_object().into_iter().flat_map(|map| map.values()).chain(items(value));
    below.for_each(|value| collect(value, names));
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn images_are_found_in_pods_at_any_depth() {
        let manifests = "\u{feff}kind: CronJob\r
spec: {jobTemplate: {spec: {template: {spec: {initContainers: [{image: a}], containers: [{image: 'b:1'}]}}}}}\r
---\r
---\r
kind: List\r
items:\r
- spec: {volumes: [{image: {reference: r.example/c}}, {name: empty}], containers: [{image: docker.io/a}]}\r
- {kind: ConfigMap, data: {image: logo.png, containers: none}}\r
";
        let found = images("m.yaml", manifests.as_bytes()).unwrap();
        let found: Vec<String> = found.iter().map(ToString::to_string).collect();
        assert_eq!(found, ["docker.io/library/a:latest", "docker.io/library/b:1", "r.example/c:latest"]);
        let failure = images("m.yaml", b"containers: [{image: '${IMAGE}'}]").unwrap_err().to_string();
        assert!(failure.contains("m.yaml") && failure.contains("${IMAGE}"), "{failure}");
    }
}
