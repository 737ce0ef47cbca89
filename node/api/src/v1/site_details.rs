//! `GET /v1/sites/{namespace}/{name}`: a site with its links, overrides, drift and one page of its machines.

use axum::extract::{Path, State};
use axum::http::Uri;
use axum::response::Response;
use axum::{Extension, Json};
use driftless_control::authorization::check_reading_site;
use driftless_control::documents::{document, views};
use driftless_control::error::{StatusError, named};
use driftless_control::read_model::site_status::SiteStatusSource;
use driftless_control::read_model::sites::some_sites;
use driftless_core::name::{Document, Kind};
use driftless_core::replica::View;
use driftless_model::resources::drift_report::DriftReportSpec;
use driftless_model::resources::machine::{MachineSpec, MachineStatus};
use driftless_model::resources::view::ResourceView;
use driftless_model::v1::sites::{SiteDetails, SiteDetailsQuery, SiteMachineSummary, SiteOverrideSummary};
use driftless_model::{decode, encode};
use serde_json::Value;

use crate::http::request;
use crate::{Api, Caller};

/// Maximum number of machines, and of drift items, per response.
const PAGE: usize = 50;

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
    let drift: Vec<Value> = reports
        .iter()
        .filter_map(|report| decode::<ResourceView<DriftReportSpec>>(&report.resource).spec.items)
        .flatten()
        .take(PAGE)
        .collect();
    let overrides =
        site.outcome.overrides.iter().filter_map(|name| Document::new(Kind::Override, &namespace, name).ok());
    let overrides = api.undamaged_views(overrides.collect()).await?;
    let page = api.undamaged_views(machines.iter().skip(offset).take(PAGE).cloned().collect()).await?;
    let links = api.backend().links(document.scope()).await?;
    let resource: ResourceView<Value> = decode(&site.facts.resource);
    let details = SiteDetails {
        name,
        labels: Some(site.facts.labels().clone()).filter(|labels| !labels.is_empty()),
        spec: resource.spec,
        status: SiteStatusSource::now(&api, &site).to_json(),
        links,
        overrides: overrides.iter().map(override_summary).collect(),
        drift,
        machines: page.iter().map(machine_summary).collect(),
        machines_total: machines.len(),
        ..Default::default()
    };
    Ok(api.warn_of_damage(&caller, Some(&namespace), None, Json(encode(&details))))
}

fn override_summary(view: &View) -> SiteOverrideSummary {
    // The summary's fields are named as in the override's spec.
    let SiteOverrideSummary { reason, expires_at, .. } =
        decode::<ResourceView<SiteOverrideSummary>>(&view.resource).spec;
    SiteOverrideSummary { name: view.document.name().to_owned(), reason, expires_at, ..Default::default() }
}

fn machine_summary(view: &View) -> SiteMachineSummary {
    let ResourceView::<MachineSpec, MachineStatus> { spec, status, .. } = decode(&view.resource);
    SiteMachineSummary {
        name: view.document.name().to_owned(),
        ready: status.ready().cloned(),
        cpu: spec.capacity.cpu,
        memory: spec.capacity.memory,
        os: spec.os,
        ..Default::default()
    }
}
