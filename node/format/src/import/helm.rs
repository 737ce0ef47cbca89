//! Converts the index of a Helm repository to Apps and Releases.

mod url;
pub(super) mod version;

use std::collections::BTreeMap;

use driftless_core::name::Kind;
use driftless_model::{decode, encode};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::helm::version::{SemanticVersion, release_suffix};
use super::{ImportContext, ImportError, ImportProblem, ScalarText};
use crate::yaml::{self, Dialect, ParsedDocument, Sink, YamlStrictness};

const CHART_MEDIA_TYPE: &str = "application/vnd.cncf.helm.chart.content.v1.tar+gzip";
const HELM_INDEX: &str = "index of a Helm repository";

/// One version of a chart, as a Helm repository index lists it.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct HelmIndexEntry {
    version: ScalarText,
    digest: ScalarText,
    created: ScalarText,
    deprecated: ScalarText,
    description: ScalarText,
    urls: Vec<ScalarText>,
    app_version: ScalarText,
    kube_version: ScalarText,
    /// `application` or `library`.
    r#type: ScalarText,
}

/// The spec of the Release of a chart version.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct ChartReleaseSpec<'a> {
    app: &'a str,
    version: &'a str,
    digest: &'a str,
    /// One artifact for each URL of the chart.
    artifacts: Vec<ChartArtifact<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    app_version: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    kube_version: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    r#type: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    created: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    deprecated: bool,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct ChartArtifact<'a> {
    media_type: &'a str,
    digest: &'a str,
    url: &'a str,
}

/// The spec of the App of a chart.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct ChartAppSpec<'a> {
    /// The version of each channel.
    channels: BTreeMap<&'a str, &'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    description: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    source: Option<ChartAppSource<'a>>,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct ChartAppSource<'a> {
    /// The URL of the Helm repository.
    helm: &'a str,
}

/// A validated chart version from a Helm repository index.
struct ChartVersion {
    version: SemanticVersion,
    text: String,
    /// The chart's digest as `sha256:…`, or empty if the index has none.
    digest: String,
    created: Option<Timestamp>,
    deprecated: bool,
    description: Option<String>,
    urls: Vec<String>,
    app_version: Option<String>,
    kube_version: Option<String>,
    is_library: bool,
}

/// Streaming collector for a Helm index. Each entry is reduced to the needed fields as it is parsed, because most of an
/// index is unused.
struct HelmIndexSink<'i, 'a> {
    import: &'i ImportContext<'a>,
    charts: BTreeMap<String, Vec<Result<ChartVersion, ImportProblem>>>,
    /// Reason why the input is not a Helm index, if any.
    fault: Option<&'static str>,
    is_empty: bool,
}

impl Sink for HelmIndexSink<'_, '_> {
    fn depth(&self) -> usize {
        3
    }

    fn part(&mut self, keys: &[&str], value: Value) -> Option<Value> {
        let ["entries", chart, ""] = keys else { return Some(value) };
        self.charts.entry((*chart).to_owned()).or_default().push(read(self.import, chart, &value));
        None
    }

    fn document(&mut self, document: ParsedDocument) {
        self.is_empty = false;
        let Some(charts) = document.value["entries"].as_object() else {
            return self.fault = Some("it has no mapping named entries");
        };
        for (chart, versions) in charts {
            let entries = self.charts.entry(chart.clone()).or_default();
            match versions {
                Value::Array(versions) => {
                    entries.extend(versions.iter().map(|entry| read(self.import, chart, entry)))
                }
                Value::Null => {}
                _ => entries.push(Err(ImportProblem {
                    at: format!("chart {chart}"),
                    why: "its versions are not a list".to_owned(),
                })),
            }
        }
    }
}

pub(super) fn import(import: &mut ImportContext<'_>, text: String) -> Result<(), ImportError> {
    let mut index = HelmIndexSink { import, charts: BTreeMap::new(), fault: None, is_empty: true };
    yaml::read(import.name, &text, Dialect::Of(YamlStrictness::Lenient), &mut index)?;
    drop(text);
    if let Some(why) = index.fault.or(index.is_empty.then_some("it is empty")) {
        return Err(import.format_mismatch(HELM_INDEX, why));
    }
    for (chart, versions) in index.charts {
        chart_to_app(import, &chart, versions);
    }
    Ok(())
}

fn chart_to_app(
    import: &mut ImportContext<'_>,
    chart: &str,
    versions: Vec<Result<ChartVersion, ImportProblem>>,
) {
    if let Err(why) = import.check_name(Kind::App, chart) {
        let count = versions.len();
        import.refuse(count, format!("chart {chart}"), format!("{why}; {count} versions not imported"));
        return;
    }
    // A `Release` is immutable. If a version was published more than once, the earliest publication wins, regardless of
    // input order.
    let mut releases: BTreeMap<String, ChartVersion> = BTreeMap::new();
    for entry in versions {
        let release = match entry.and_then(|release| with_digest(import, chart, release)) {
            Ok(release) => release,
            Err(ImportProblem { at, why }) => {
                import.refuse(1, at, why);
                continue;
            }
        };
        let Some(other) = releases.remove(&release.text) else {
            releases.insert(release.text.clone(), release);
            continue;
        };
        let (first, again) =
            if published(&release) < published(&other) { (release, other) } else { (other, release) };
        if first.digest == again.digest {
            import.report.repeated += 1;
        } else {
            let why = format!(
                "published again with other content ({}); a release never changes, the first one ({}) is imported",
                again.digest, first.digest
            );
            import.refuse(1, format!("chart {chart} {}", again.text), why);
        }
        releases.insert(first.text.clone(), first);
    }
    // Emit the Releases before the App, whose channels refer to them.
    for release in releases.values() {
        let name = release_name(chart, release);
        import.emit(Kind::Release, &name, Map::new(), vec![("spec", encode(&release_spec(chart, release)))]);
    }
    if !releases.is_empty() {
        emit_app(import, chart, &releases);
    }
}

fn release_spec<'a>(chart: &'a str, release: &'a ChartVersion) -> ChartReleaseSpec<'a> {
    let digest = &release.digest;
    ChartReleaseSpec {
        app: chart,
        version: &release.text,
        digest,
        artifacts: release
            .urls
            .iter()
            .map(|url| ChartArtifact { media_type: CHART_MEDIA_TYPE, digest, url })
            .collect(),
        app_version: release.app_version.as_deref(),
        kube_version: release.kube_version.as_deref(),
        r#type: release.is_library.then_some("library"),
        created: release.created.map(|created| created.to_string()),
        deprecated: release.deprecated,
    }
}

/// Emits the chart's `App` with its initial channels: `stable` is the newest version that is not a prerelease, and
/// `beta` the newest overall.
fn emit_app(import: &mut ImportContext<'_>, chart: &str, releases: &BTreeMap<String, ChartVersion>) {
    // Versions that differ only in build metadata are ordered by their text.
    let newest = |of: &dyn Fn(&ChartVersion) -> bool| {
        releases
            .values()
            .filter(|release| of(release))
            .max_by_key(|release| (&release.version, &release.text))
    };
    let (stable, beta) = (newest(&|release| !release.version.is_prerelease()), newest(&|_| true));
    let channels = [("stable", stable), ("beta", beta)].into_iter();
    let spec = encode(&ChartAppSpec {
        channels: channels.filter_map(|(channel, release)| Some((channel, release?.text.as_str()))).collect(),
        description: beta.and_then(|beta| beta.description.as_deref()),
        source: import.options.repository.as_deref().map(|helm| ChartAppSource { helm }),
    });
    import.emit(Kind::App, chart, Map::new(), vec![("spec", spec)]);
}

fn read(import: &ImportContext<'_>, chart: &str, entry: &Value) -> Result<ChartVersion, ImportProblem> {
    let entry: HelmIndexEntry = decode(entry);
    let version = entry.version.non_empty().unwrap_or_default();
    let fail = |why: String| ImportProblem { at: format!("chart {chart} {version}"), why };
    let parsed = SemanticVersion::parse(&version).map_err(|error| fail(error.to_string()))?;
    let digest = entry.digest.non_empty().map(|digest| {
        let lower = digest.to_ascii_lowercase();
        let hex = lower.strip_prefix("sha256:").unwrap_or(&lower);
        let is_digest = hex.len() == 64 && hex.bytes().all(|byte| byte.is_ascii_hexdigit());
        let wrong = || fail(format!("the digest {digest:?} is not 64 hexadecimal digits of SHA-256"));
        is_digest.then(|| format!("sha256:{hex}")).ok_or_else(wrong)
    });
    let digest = digest.transpose()?.unwrap_or_default();
    let created = entry.created.non_empty().map(|created| {
        let why = format!("created is {created:?}, not a time of RFC 3339 such as 2026-01-31T10:00:00Z");
        created.parse().map_err(|_| fail(why))
    });
    let created = created.transpose()?;
    let urls = entry.urls.iter().map(|url| {
        let url = url.non_empty().ok_or("one of its urls is not a string")?;
        url::resolve(import.options.repository.as_deref(), &url)
    });
    let urls: Vec<String> = urls.collect::<Result<_, _>>().map_err(fail)?;
    if urls.is_empty() {
        return Err(fail("it has no urls".to_owned()));
    }
    let deprecated = match entry.deprecated.non_empty().map(|word| word.to_ascii_lowercase()).as_deref() {
        None | Some("false" | "no" | "off") => false,
        Some("true" | "yes" | "on") => true,
        Some(other) => return Err(fail(format!("deprecated is {other:?}, neither true nor false"))),
    };
    let is_library = entry.r#type.non_empty().is_some_and(|word| word.eq_ignore_ascii_case("library"));
    let release = ChartVersion {
        version: parsed,
        text: version.clone(),
        digest,
        created,
        deprecated,
        description: entry.description.0,
        urls,
        app_version: entry.app_version.non_empty(),
        kube_version: entry.kube_version.non_empty(),
        is_library,
    };
    import.check_name(Kind::Release, &release_name(chart, &release)).map_err(fail)?;
    Ok(release)
}

/// Fills in a digest that the index lacks, by downloading the chart from the first URL that works.
fn with_digest(
    import: &ImportContext<'_>,
    chart: &str,
    release: ChartVersion,
) -> Result<ChartVersion, ImportProblem> {
    if !release.digest.is_empty() {
        return Ok(release);
    }
    let mut why =
        "it has no digest, so it is left out; --fetch downloads the chart and computes one".to_owned();
    for (fetch, url) in
        import.extras.fetch.iter().flat_map(|fetch| release.urls.iter().map(move |url| (fetch, url)))
    {
        match fetch(&release_name(chart, &release), url) {
            Ok(digest) => return Ok(ChartVersion { digest, ..release }),
            Err(failure) => why = format!("it has no digest, and {failure}"),
        }
    }
    Err(ImportProblem { at: format!("chart {chart} {}", release.text), why })
}

fn release_name(chart: &str, release: &ChartVersion) -> String {
    format!("{chart}.{}", release_suffix(&release.version, &release.text))
}

/// Returns the key that orders publications of one version: by creation time, missing times last, then by digest.
fn published(release: &ChartVersion) -> (bool, Option<Timestamp>, &str) {
    (release.created.is_none(), release.created, &release.digest)
}
