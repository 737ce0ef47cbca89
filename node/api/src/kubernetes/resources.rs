//! Kubernetes-style get, list and watch of resources.

use axum::Json;
use axum::extract::{Extension, Path, State};
use axum::http::{HeaderMap, Uri};
use axum::response::{IntoResponse, Response};
use driftless_control::as_of;
use driftless_control::authorization::check_reading;
use driftless_control::error::StatusError;
use driftless_control::feed::ResourceType;
use driftless_control::feed::object::render_stored;
use driftless_core::name::Kind;
use serde_json::{Value, json};

use super::filter::ListFilter;
use super::table::table;
use super::{lists, watch};
use crate::http::request::{self, ListQuery, ResourcePath, ResourceTarget, is_true};
use crate::http::server::RequestStop;
use crate::{Api, Caller, GROUP_VERSION};

mod body;
mod options;
pub(crate) mod writes;

type ReadResponse = Result<Response, StatusError>;

/// `GET` on a collection: a list, or a watch.
pub(crate) async fn list(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    Path(path): Path<ResourcePath>,
    stop: Option<Extension<RequestStop>>,
    headers: HeaderMap,
    uri: Uri,
) -> ReadResponse {
    let query: ListQuery = request::query(&uri)?;
    lists::check_options(&query)?;
    let target = path.target()?;
    let wants_table = request::wants_table(&headers);
    let filter = ListFilter::new(&api, caller.clone(), &target, &query)?.for_table(wants_table);
    if let Some(at_ms) = as_of::moment_of(&api, query.at.as_deref()).await? {
        return list_past(&api, &target, &filter, &query, at_ms, wants_table).await;
    }
    let feed = api.feed(ResourceType::Documents(target.served.kind));
    let answer = if is_true(query.watch.as_deref()) {
        watch::watch(api.clone(), feed, filter, &query, wants_table, stop.map(|Extension(stop)| stop)).await?
    } else {
        lists::list(&api, feed, &filter, &query, &headers).await?
    };
    Ok(api.warn_of_damage(&caller, target.namespace.as_deref(), Some(target.served.kind), answer))
}

fn list_json(kind: Kind, metadata: Value, items: Vec<Value>) -> Value {
    json!({
        "kind": format!("{kind}List"),
        "apiVersion": GROUP_VERSION,
        "metadata": metadata,
        "items": items,
    })
}

/// `GET` on a resource.
pub(crate) async fn read(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    Path(path): Path<ResourcePath>,
    headers: HeaderMap,
    uri: Uri,
) -> ReadResponse {
    let query: ListQuery = request::query(&uri)?;
    let (target, document) = path.document(&api)?;
    check_reading(&api, &caller, &document)?;
    let name = document.name().to_owned();
    if let Some(at_ms) = as_of::moment_of(&api, query.at.as_deref()).await? {
        let past = as_of::documents(&api, [document.clone()].into(), at_ms).await?;
        let view = past.view(&document).map_err(|forgotten| as_of::gone(&forgotten))?;
        let view = view.ok_or_else(|| StatusError::not_found(target.named(&name)))?;
        let mut shown = render_stored(&api, &view);
        if request::wants_table(&headers) {
            shown =
                table(ResourceType::Documents(target.served.kind), &[shown], json!({}), query.rows(), at_ms);
        }
        return Ok(Json(shown).into_response());
    }
    // The current state satisfies any version, even one from another node.
    match api.feeds().versions().parse(&query.resource_version) {
        Err(error) if error.reason() == "BadRequest" => return Err(error),
        _ => {}
    }
    let feed = api.feed(ResourceType::Documents(target.served.kind));
    let Some(object) = lists::current(&api, &feed, &document).await? else {
        // A damaged document is also missing from the feed, but must not be reported as deleted.
        api.fail_if_damaged(vec![document]).await?;
        return Err(StatusError::not_found(target.named(&name)));
    };
    let answer = lists::one(&api, &feed, &object, &query, request::wants_table(&headers));
    Ok(api.warn_of_damage(&caller, target.namespace.as_deref(), Some(document.kind()), answer))
}

/// Lists resources as of a past time.
async fn list_past(
    api: &Api,
    target: &ResourceTarget,
    filter: &ListFilter,
    query: &ListQuery,
    at_ms: u64,
    wants_table: bool,
) -> ReadResponse {
    if is_true(query.watch.as_deref()) {
        return Err(StatusError::bad_request("at: a past state cannot be watched; remove watch"));
    }
    let served = target.served;
    let namespace = target.namespace.clone();
    let names = api.read(move |held| held.names_ever(served.kind, namespace.as_deref())).await?;
    let wanted = names.into_iter().filter(|document| filter.is_about(document)).collect();
    let past = as_of::documents(api, wanted, at_ms).await?;
    let mut views = past.views(served.kind).map_err(|forgotten| as_of::gone(&forgotten))?;
    views.retain(|view| filter.lists_view(view));
    let resources: Vec<Value> = views.iter().map(|view| render_stored(api, view)).collect();
    let answer = if wants_table {
        table(ResourceType::Documents(served.kind), &resources, json!({}), query.rows(), at_ms)
    } else {
        list_json(served.kind, json!({}), resources)
    };
    Ok(Json(answer).into_response())
}
