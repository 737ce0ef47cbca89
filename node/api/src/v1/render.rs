//! `GET /v1/render` returns a site's desired or active configuration as text for other programs.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::{Extension, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use driftless_control::as_of::each_page;
use driftless_control::error::StatusError;
use driftless_control::read_model::resolved_site::active_hash;
use driftless_control::threads::blocking;
use driftless_core::name::{Kind, Scope};
use driftless_core::resolve::{Resolution, resolve as resolution_of};
use driftless_fleet::clock::TOLERANCE_MS;
use driftless_fleet::inputs::SiteFacts;
use driftless_format::config::{ConfigFormat, ConfigOutputOptions, write};
use driftless_format::time::parse_rfc3339;
use driftless_model::v1::render::RenderedConfiguration;
use driftless_model::{decode, encode};
use serde::Deserialize;
use serde_json::Value;

use super::resolve::{SiteResolutionInputs, complete_site_inputs, past_site_inputs};
use crate::http::request;
use crate::{Api, Caller};

/// Maximum number of past states searched for an active configuration. Each costs a scan of the logs.
const STATES_TRIED_MAX: usize = 12;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RenderQuery {
    site: String,
    namespace: Option<String>,
    format: ConfigFormat,
    /// `true` for the active configuration; the default is the desired one.
    active: Option<String>,
    /// Path whose values are rendered.
    path: Option<String>,
    /// Name of the ConfigMap to render. `map_namespace` and `key` give its namespace and data key.
    name: Option<String>,
    map_namespace: Option<String>,
    key: Option<String>,
}

/// Serves the rendered configuration. The ETag is the `configHash` of the whole configuration, and a matching
/// `If-None-Match` gets 304.
pub(crate) async fn render(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    uri: Uri,
) -> Result<Response, StatusError> {
    let query: RenderQuery = request::query(&uri)?;
    let SiteResolutionInputs { desired, site, .. } =
        complete_site_inputs(&api, &caller, &query.site, query.namespace.as_deref()).await?;
    let (resolution, site) = blocking(move || (resolution_of(&desired.inputs(&site)), site)).await?;
    let config = if request::is_true(query.active.as_deref()) {
        active(&api, &site, &resolution).await?
    } else {
        desired_config(&site, &resolution)?
    };
    let shape = ConfigOutputOptions {
        path: query.path,
        name: query.name,
        namespace: query.map_namespace,
        key: query.key,
    };
    let text =
        write(&config, query.format, &shape).map_err(|error| StatusError::bad_request(error.to_string()))?;
    let hash = decode::<RenderedConfiguration>(&config).config_hash;
    let etag = HeaderValue::from_str(&format!("\"{hash}\"")).map_err(StatusError::internal)?;
    if request::matches_if_none_match(&headers, &hash) {
        return Ok((StatusCode::NOT_MODIFIED, [(header::ETAG, etag)]).into_response());
    }
    let media_type = HeaderValue::from_static(media_type(query.format));
    Ok(([(header::CONTENT_TYPE, media_type), (header::ETAG, etag)], text).into_response())
}

/// Returns the desired configuration. Fails if the site does not resolve or has no profile, because consumers would
/// otherwise apply a partial or empty configuration.
fn desired_config(site: &SiteFacts, resolution: &Resolution) -> Result<Value, StatusError> {
    if let Some(failure) = &resolution.failed {
        return Err(StatusError::unprocessable(format!("the site does not resolve: {failure}")));
    }
    let may_be_empty = site.resource.pointer("/spec/allowEmpty") == Some(&Value::Bool(true));
    if resolution.profiles.is_empty() && !may_be_empty {
        return Err(StatusError::unprocessable(
            "no published profile selects the site, so it keeps what it runs; with allowEmpty in its spec, it would run an empty configuration",
        ));
    }
    Ok(encode(&RenderedConfiguration {
        site: site.document.name().to_owned(),
        namespace: site.document.namespace().to_owned(),
        config_hash: resolution.config_hash.clone(),
        values: resolution.values.clone(),
        apps: resolution.apps.clone(),
        ..Default::default()
    }))
}

/// Returns the active configuration. An edge stores that of its own site; other nodes know only its hash, and search
/// their current and past states for a match.
async fn active(api: &Api, site: &SiteFacts, resolution: &Resolution) -> Result<Value, StatusError> {
    let own = (site.document.namespace().to_owned(), site.document.name().to_owned());
    if api.local().site.as_ref() == Some(&own)
        && let Some(active) = api.backend().active()
    {
        let current: Option<Arc<Value>> = active.borrow().clone();
        return current.map(Arc::unwrap_or_clone).ok_or_else(|| {
            StatusError::unavailable("this edge has no active configuration yet; see its site's conditions")
        });
    }
    match active_hash(site) {
        None => Err(StatusError::absent("the site has not reported its configuration")),
        Some(hash) if hash == resolution.config_hash && resolution.failed.is_none() => {
            desired_config(site, resolution)
        }
        Some(hash) => earlier(api, site, hash).await?.ok_or_else(|| {
            StatusError::absent(format!(
                "the site runs the configuration {hash}, and this node does not hold its values; ask an edge of the site"
            ))
        }),
    }
}

/// Searches this node's past states around the time at which the site applied `hash` for a configuration with that
/// hash.
async fn earlier(api: &Api, site: &SiteFacts, hash: &str) -> Result<Option<Value>, StatusError> {
    let applied =
        site.report.as_deref().and_then(|report| report.pointer("/status/active/appliedAt")?.as_str());
    let Some(latest_ms) = applied.and_then(parse_rfc3339).map(|at_ms| at_ms.saturating_add(TOLERANCE_MS))
    else {
        return Ok(None);
    };
    let mut times = BTreeSet::from([latest_ms]);
    for scope in [Scope::profiles(site.document.namespace()), site.document.scope()] {
        each_page(api, &scope, |entries| {
            let headers = entries.iter().map(|entry| entry.event.header());
            let deciding = headers.filter(|header| {
                matches!(header.document.kind(), Kind::Profile | Kind::Override | Kind::Site)
            });
            // The state before each change.
            times.extend(
                deciding.map(|header| header.time_ms.saturating_sub(1)).filter(|at_ms| *at_ms < latest_ms),
            );
            Ok(())
        })
        .await?;
    }
    let applied_ms = latest_ms - TOLERANCE_MS;
    let mut times: Vec<u64> = times.into_iter().chain([applied_ms]).collect();
    times.sort_by_key(|at_ms| at_ms.abs_diff(applied_ms));
    for at_ms in times.into_iter().take(STATES_TRIED_MAX) {
        let SiteResolutionInputs { desired, site, .. } =
            match past_site_inputs(api, site.document.clone(), at_ms).await {
                Err(error) if matches!(error.reason(), "NotFound" | "Expired") => continue,
                about => about?,
            };
        let (resolution, site) = blocking(move || (resolution_of(&desired.inputs(&site)), site)).await?;
        if resolution.config_hash == hash {
            return desired_config(&site, &resolution).map(Some);
        }
    }
    Ok(None)
}

fn media_type(format: ConfigFormat) -> &'static str {
    match format {
        ConfigFormat::Json => "application/json",
        ConfigFormat::Helm | ConfigFormat::ConfigMap | ConfigFormat::Yaml => "application/yaml",
        ConfigFormat::Env => "text/plain; charset=utf-8",
    }
}
