//! `GET /v1/spread` groups the sites of a namespace by their value at a path.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::{Extension, State};
use axum::http::Uri;
use driftless_control::authorization::{check_reading_in, check_reading_site};
use driftless_control::error::StatusError;
use driftless_control::read_model::resolved_site::{ResolvedSite, active_hash};
use driftless_control::read_model::resolved_sites::every_site;
use driftless_control::threads::blocking;
use driftless_core::resolve::path::ValuePath;
use driftless_core::resolve::resolve;
use driftless_model::encode;
use driftless_model::v1::spread::{SitesWithValue, ValueSpread, ValueSpreadRequest};
use serde_json::Value;

use crate::http::request;
use crate::{Api, Caller};

/// Serves a [`ValueSpread`].
///
/// Sites report only the hash of what they run, and this node knows the values only for hashes that are currently
/// desired at some site. Other sites are listed as `unknown`.
pub(crate) async fn values(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    uri: Uri,
) -> Result<Json<Value>, StatusError> {
    let query: ValueSpreadRequest = request::query(&uri)?;
    let namespace = query.namespace.unwrap_or_else(|| api.local().namespace.clone());
    check_reading_in(&caller, Some(&namespace))?;
    let path =
        ValuePath::parse(&query.path).map_err(|error| StatusError::bad_request(format!("path: {error}")))?;
    let (every, inputs) = (every_site(&api, &namespace).await?, api.desired(&namespace).await?);
    let answer = blocking(move || {
        let readable =
            every.values().filter(|site| check_reading_site(&api, &caller, &site.facts.document).is_ok());
        let sites: Vec<&ResolvedSite> = readable.map(|site| &**site).collect();
        let resolving = sites.iter().filter(|site| site.outcome.failed.is_none());
        let samples: BTreeMap<&str, &ResolvedSite> =
            resolving.map(|site| (&*site.outcome.config_hash, *site)).collect();
        let (inputs, pointer) = (inputs.of_many(), path.to_pointer());
        let value_of = |site: &ResolvedSite| {
            // A write may have intervened between the two reads, so use the hash of this resolution.
            let mut resolution = resolve(&inputs.inputs(&site.facts));
            (resolution.config_hash, resolution.values.pointer_mut(&pointer).map(Value::take))
        };
        encode(&grouped(&sites, &samples.into_values().map(value_of).collect()))
    });
    answer.await.map(Json)
}

fn grouped(sites: &[&ResolvedSite], by_hash: &BTreeMap<String, Option<Value>>) -> ValueSpread {
    let mut groups: BTreeMap<Option<String>, SitesWithValue> = BTreeMap::new();
    let mut unknown = vec![];
    for site in sites {
        let name = site.facts.document.name();
        for (hash, is_running) in
            [(Some(&*site.outcome.config_hash), false), (active_hash(&site.facts), true)]
        {
            let Some(value) = hash.and_then(|hash| by_hash.get(hash)) else {
                unknown.extend(is_running.then(|| name.to_owned()));
                continue;
            };
            let group = groups
                .entry(value.as_ref().map(Value::to_string))
                .or_insert_with(|| SitesWithValue { value: value.clone(), ..Default::default() });
            if is_running { &mut group.running } else { &mut group.desired }.push(name.to_owned());
        }
    }
    ValueSpread { values: groups.into_values().collect(), unknown_sites: unknown, ..Default::default() }
}
