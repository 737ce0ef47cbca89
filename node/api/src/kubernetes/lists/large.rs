//! Pages of a kind with very many documents, read from the replica and kept nowhere.
//!
//! A feed holds every object of its kind with its status, which takes a gigabyte for 100,000 sites. A list alone is not
//! worth that. Its pages have versions of the log, and a watch from there is told to list again. From that watch on,
//! lists of the kind come from its feed.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use axum::Json;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use driftless_core::name::Kind;
use driftless_core::replica::View;
use serde_json::json;

use super::{Continued, shown_as_table};
use crate::Api;
use crate::documents::views;
use crate::fleet::site_status::statuses_once;
use crate::http::status_error::StatusError;
use crate::kubernetes::feed::Feed;
use crate::kubernetes::feed::object::{Name, State, Written};
use crate::kubernetes::filter::Filter;
use crate::kubernetes::kinds::Subject;
use crate::kubernetes::table::RowObject;
use crate::threads::blocking;

/// Most documents of a kind that a list takes into a feed. A hub is designed for 10,000 sites.
const FED_MAX: usize = 20_000;
/// Most objects of a page. Kubernetes allows fewer than the client's limit.
const PAGE_MAX: usize = 500;

/// Returns whether a page comes from the replica. The status of a profile needs all sites, so it never does.
pub(super) async fn is_due(api: &Api, feed: &Feed, from: Option<&Continued>) -> Result<bool, StatusError> {
    let kind = match feed.subject() {
        Subject::Documents(Kind::Profile) | Subject::Namespaces => return Ok(false),
        Subject::Documents(kind) => kind,
    };
    if from.is_some_and(|from| api.versions().parse(&from.version).is_ok_and(|position| position.is_some())) {
        return Ok(true);
    }
    Ok(!feed.is_watched.load(Ordering::Relaxed)
        && api.read_briefly(move |held| held.count(kind)).await? > FED_MAX)
}

/// Answers with one page, as a table if `rows` says what these carry.
pub(super) async fn page(
    api: &Api,
    feed: Arc<Feed>,
    filter: &Filter,
    from: Option<Continued>,
    limit: usize,
    rows: Option<RowObject>,
) -> Result<Response, StatusError> {
    let version = api.versions().format(*api.backend().positions().borrow());
    let mut from = from.unwrap_or(Continued { version, after: Name::new("", "") });
    let mut metadata = json!({"resourceVersion": from.version});
    let mut found: Vec<View> = vec![];
    loop {
        let (own, after, wanted) = (filter.clone(), from.after.clone(), limit.min(PAGE_MAX));
        let mut names =
            api.read(move |held| own.names_after(held, (&after.namespace, &after.name), PAGE_MAX)).await?;
        let Some(last) = names.last() else { break };
        from.after = Name::of(last);
        names.retain(|document| filter.is_about(document));
        found.extend(views(api, names).await?.into_iter().filter(|view| filter.selects(&view.resource)));
        if found.len() >= wanted {
            found.truncate(wanted);
            from.after = Name::of(&found[wanted - 1].document);
            metadata["continue"] = json!(from.to_text());
            break;
        }
    }
    let statuses = statuses_once(api, &found).await?;
    let api = api.clone();
    blocking(move || {
        let opening = feed.opening();
        let objects = found.into_iter().zip(statuses).map(|(view, status)| {
            let written = Arc::new(Written::of(&view, status.is_some()));
            let mut text = String::new();
            State { position: view.version, written, status }.write_to(
                &mut text,
                &opening,
                &api.versions().format(view.version),
            );
            text
        });
        let Some(rows) = rows else {
            let items = objects.collect::<Vec<_>>().join(",");
            let text = format!("{}{items}]}}", super::list_opening(&feed, &metadata));
            return ([(header::CONTENT_TYPE, "application/json")], text).into_response();
        };
        let resources = objects.map(|text| serde_json::from_str(&text).expect("an object is JSON")).collect();
        Json(shown_as_table(&api, feed.subject(), resources, metadata, rows)).into_response()
    })
    .await
}
