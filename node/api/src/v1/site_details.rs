//! `GET /v1/sites/{namespace}/{name}`: a site with its links, overrides, drift and one page of its machines.

use axum::extract::{Path, State};
use axum::http::Uri;
use axum::response::Response;
use axum::{Extension, Json};
use driftless_control::authorization::check_reading_site;
use driftless_control::documents::{document, views};
use driftless_control::error::{StatusError, named};
use driftless_control::read_model::presence::PresenceSnapshot;
use driftless_control::read_model::site_status::status;
use driftless_control::read_model::sites::some_sites;
use driftless_core::name::{Document, Kind};
use driftless_core::replica::View;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::http::request;
use crate::{Api, Caller};

/// Maximum number of machines, and of drift items, per response.
const PAGE: usize = 50;

#[derive(Deserialize)]
struct SiteDetailsQuery {
    #[serde(default)]
    offset: usize,
}

pub(crate) async fn site(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    Path((namespace, name)): Path<(String, String)>,
    uri: Uri,
) -> Result<Response, StatusError> {
    let SiteDetailsQuery { offset } = request::query(&uri)?;
    let document = document(&api, "Site", Some(&namespace), &name)?;
    check_reading_site(&api, &caller, &document)?;
    let found = some_sites(&api, &namespace, views(&api, vec![document.clone()]).await?).await?.pop();
    let site = found.ok_or_else(|| StatusError::not_found(named(&document)))?;
    let own = document.clone();
    let owned = api.read(move |held| {
        [Kind::Machine, Kind::DriftReport]
            .map(|kind| held.names_with_prefix(kind, own.namespace(), &format!("{}.", own.name())))
    });
    let [machines, reports] = owned.await?;
    let reports = api.undamaged_views(reports.into_iter().take(PAGE).collect()).await?;
    let drift: Vec<&Value> = reports
        .iter()
        .filter_map(|report| report.resource["spec"]["items"].as_array())
        .flatten()
        .take(PAGE)
        .collect();
    let overrides =
        site.outcome.overrides.iter().filter_map(|name| Document::new(Kind::Override, &namespace, name).ok());
    let overrides = api.undamaged_views(overrides.collect()).await?;
    let page = api.undamaged_views(machines.iter().skip(offset).take(PAGE).cloned().collect()).await?;
    let links = api.backend().links(document.scope()).await?;
    let details = Json(json!({
        "name": name,
        "labels": site.facts.resource["metadata"]["labels"],
        "spec": site.facts.resource["spec"],
        "status": status(&api, &site, &PresenceSnapshot::now(&api, &document)),
        "links": links,
        "overrides": overrides.iter().map(override_json).collect::<Value>(),
        "drift": drift,
        "machines": page.iter().map(machine).collect::<Value>(),
        "machinesTotal": machines.len(),
    }));
    Ok(api.warn_of_damage(&caller, Some(&namespace), None, details))
}

fn override_json(view: &View) -> Value {
    let spec = &view.resource["spec"];
    json!({"name": view.document.name(), "reason": spec["reason"], "expiresAt": spec["expiresAt"]})
}

fn machine(view: &View) -> Value {
    let spec = &view.resource["spec"];
    let mut conditions = view.resource["status"]["conditions"].as_array().into_iter().flatten();
    json!({
        "name": view.document.name(),
        "ready": conditions.find(|found| found["type"] == "Ready").map(|found| &found["status"]),
        "cpu": spec["capacity"]["cpu"],
        "memory": spec["capacity"]["memory"],
        "os": spec["os"],
    })
}
