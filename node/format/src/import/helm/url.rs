//! Resolves the URL of a chart as Helm does (`ResolveReferenceURL` of its package `repo`).
//!
//! That is RFC 3986 with two changes. The repository counts as a directory, and its query replaces the chart's.

use fluent_uri::{Uri, UriRef};

/// Returns the absolute URL of a chart.
pub(super) fn resolve(repository: Option<&str>, url: &str) -> Result<String, String> {
    let wrong = |error: &dyn std::fmt::Display| format!("its address {url:?} is not a URL: {error}");
    let encoded = encoded(url);
    let chart = UriRef::parse(encoded.as_str());
    if url.split_once("://").is_some_and(|(scheme, _)| !scheme.contains(['/', '?'])) {
        return Ok(url.to_owned());
    }
    let repository = repository
        .ok_or_else(|| format!("its address {url:?} is relative; give its base with --repository URL"))?;
    let repository = repository.split('#').next().unwrap_or_default();
    let (directory, query) = repository.split_once('?').unwrap_or((repository, ""));
    let directory = format!("{}/", self::encoded(directory.strip_suffix('/').unwrap_or(directory)));
    let base = Uri::parse(directory.as_str()).ok().filter(Uri::has_authority);
    let base = base
        .ok_or_else(|| format!("--repository {repository:?} is not a URL such as https://charts.example"))?;
    let resolved =
        chart.map_err(|error| wrong(&error))?.resolve_against(&base).map_err(|error| wrong(&error))?;
    let path = resolved.as_str().split(['?', '#']).next().unwrap_or_default();
    Ok(if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") })
}

/// Percent-encodes the bytes that are not allowed in a URL, such as spaces.
fn encoded(url: &str) -> String {
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b"\"<>\\^`{|}".contains(&byte);
    url.bytes()
        .map(|byte| if is_allowed(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") })
        .collect()
}
