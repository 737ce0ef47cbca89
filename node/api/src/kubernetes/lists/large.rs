//! Uncached list pages, read directly from the replica, for kinds with very many documents.
//!
//! A feed keeps every object of its kind with its status, which takes some 250 MB for 100,000 sites, too much to spend
//! on a list alone. These pages carry log versions, from which a watch can resume. Once a kind has been watched, its
//! lists come from its feed.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use axum::body::Bytes;
use axum::response::Response;
use driftless_control::error::StatusError;
use driftless_control::feed::Feed;
use driftless_control::feed::ResourceType;
use driftless_control::feed::object::render_stored;
use driftless_control::feed::object::{EncodedResource, FeedKey};
use driftless_control::read_model::statuses::{ComputedStatus, StatusEffort};
use driftless_control::threads::blocking;
use driftless_core::name::Kind;
use driftless_core::replica::View;
use driftless_model::meta::ListMeta;
use driftless_model::meta::MetadataField;
use driftless_model::meta::MetadataMut;
use futures_util::{StreamExt as _, stream};

use super::ContinueToken;
use super::body::{ListBody, streamed};
use crate::Api;
use crate::kubernetes::filter::ListFilter;
use crate::kubernetes::table::{RowObject, RowSource};

/// Maximum number of documents of a kind for which a list populates a feed. A hub is designed for 10,000 sites.
const FEED_DOCUMENTS_MAX: usize = 20_000;
/// Maximum number of objects per page. Kubernetes allows a server to return fewer than the client's limit.
const PAGE_MAX: usize = 500;

/// Returns whether a page should be read from the replica instead of the feed. A list that started on the replica
/// continues there.
pub(super) async fn should_bypass_feed(
    api: &Api,
    feed: &Feed,
    from: Option<&ContinueToken>,
) -> Result<bool, StatusError> {
    let is_continuation = from.is_some_and(|from| matches!(api.versions().parse(&from.version), Ok(Some(_))));
    Ok((is_continuation || !feed.is_watched.load(Ordering::Relaxed)) && is_large(api, feed).await?)
}

/// Returns whether a kind has too many documents for a feed. Profiles always use a feed, because their status requires
/// one.
pub(in crate::kubernetes) async fn is_large(api: &Api, feed: &Feed) -> Result<bool, StatusError> {
    match feed.subject() {
        ResourceType::Documents(Kind::Profile) | ResourceType::Namespaces => Ok(false),
        ResourceType::Documents(kind) => {
            Ok(api.read_briefly(move |held| held.count(kind)).await? > FEED_DOCUMENTS_MAX)
        }
    }
}

/// Serves one page from the replica or, without a limit, streams all pages as one response.
pub(super) async fn list(
    body: ListBody,
    filter: ListFilter,
    from: Option<ContinueToken>,
    limit: Option<usize>,
) -> Result<Response, StatusError> {
    let version = body.api.versions().format(*body.api.backend().positions().borrow());
    let from = from.unwrap_or(ContinueToken { version, after: FeedKey::new("", "") });
    // The first page decides the status code and the warnings.
    let (first, rest) = StoredList { body, filter, from, limit, damaged: None }.next_chunk().await?;
    let rest = stream::try_unfold(rest, |list| async move {
        let Some(list) = list else { return Ok(None) };
        list.next_chunk().await.map(Some)
    });
    Ok(streamed(stream::iter([Ok(first)]).chain(rest)))
}

/// A list that is being read from the replica.
struct StoredList {
    body: ListBody,
    filter: ListFilter,
    from: ContinueToken,
    limit: Option<usize>,
    /// Number of damaged documents when the headers were sent.
    damaged: Option<usize>,
}

impl StoredList {
    /// Renders the next page, and returns the list if the response continues.
    async fn next_chunk(mut self) -> Result<(Bytes, Option<Self>), StatusError> {
        let api = self.body.api.clone();
        let (views, has_more) = self.next_views().await?;
        let durable = *api.backend().positions().borrow();
        let statuses = ComputedStatus::of_each(&api, &views, durable, StatusEffort::Bounded).await?;
        // Only another response can warn of a damaged document that this one has skipped.
        let damaged = api.damaged().all().len();
        let needs_warning = damaged > *self.damaged.get_or_insert(damaged);
        blocking(move || {
            render(&mut self.body, views.into_iter().zip(statuses));
            if has_more && self.limit.is_none() && !needs_warning {
                return (self.body.take_chunk(), Some(self));
            }
            let mut metadata = ListMeta::at_version(self.from.version.clone());
            if has_more || needs_warning {
                metadata.continue_token = self.from.to_text();
            }
            (self.body.finish(&metadata), None)
        })
        .await
    }

    /// Reads the documents of the next page, and returns whether more may follow.
    async fn next_views(&mut self) -> Result<(Vec<View>, bool), StatusError> {
        let Self { body: ListBody { api, .. }, filter, from, limit, .. } = self;
        let wanted = limit.map_or(PAGE_MAX, |limit| limit.min(PAGE_MAX));
        let mut found: Vec<View> = vec![];
        let mut is_sparse = false;
        while found.len() < wanted {
            let (own, after) = (filter.clone(), from.after.clone());
            let read = api.read(move |held| {
                own.names_after(held, (&after.namespace, &after.name), PAGE_MAX, is_sparse)
            });
            let mut names = read.await?;
            let Some(last) = names.last() else { return Ok((found, false)) };
            from.after = FeedKey::of(last);
            names.retain(|document| filter.is_about(document));
            found.extend(
                api.undamaged_views(names).await?.into_iter().filter(|view| filter.selects(&view.resource)),
            );
            is_sparse |= found.len() * 2 < PAGE_MAX;
        }
        found.truncate(wanted);
        from.after = FeedKey::of(&found[wanted - 1].document);
        Ok((found, true))
    }
}

fn render(body: &mut ListBody, objects: impl Iterator<Item = (View, Option<ComputedStatus>)>) {
    let (api, feed) = (body.api.clone(), Arc::clone(&body.feed));
    let Some(rows) = body.rows else {
        for (view, status) in objects {
            let (version, status) =
                (api.versions().format(view.version), status.as_ref().map(ComputedStatus::text));
            EncodedResource::of(&view).write_to(body.item(), feed.opening(), &version, status.as_deref());
        }
        return;
    };
    let sources = objects.map(|(view, status)| {
        let resource = match rows {
            // Table cells use none of the metadata that differs between the stored and the served form.
            RowObject::None => Arc::unwrap_or_clone(view.resource),
            RowObject::Metadata => {
                let mut resource =
                    driftless_control::metadata::into_served_unmanaged(Arc::unwrap_or_clone(view.resource));
                MetadataMut::of(&mut resource)
                    .set(MetadataField::ResourceVersion, api.versions().format(view.version));
                resource
            }
            RowObject::Whole => render_stored(&api, &view),
        };
        RowSource::new(&api, resource, status.as_ref(), rows)
    });
    body.push_rows(sources.collect(), rows);
}
