//! Serialises a list or a `Table` in batches, so that a long one is never in memory as a whole.
//!
//! The list's metadata and the table's columns come last, because they can depend on all items.

use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use driftless_control::error::StatusError;
use driftless_control::feed::Feed;
use driftless_control::feed::changes::FeedObject;
use driftless_control::threads::blocking;
use driftless_model::meta::ListMeta;
use driftless_model::resources::table::ResourceTable;
use futures_util::{Stream, TryStreamExt as _};
use serde::Serialize;

use crate::Api;
use crate::kubernetes::table::{RowObject, RowSource, table_of_rows};

/// Maximum number of objects that are rendered inline, and in one chunk of a response.
const BATCH_OBJECTS: usize = 64;

/// The state of a response that is being written.
pub(super) struct ListBody {
    pub(super) api: Api,
    pub(super) feed: Arc<Feed>,
    /// `None` for a JSON list.
    pub(super) rows: Option<RowObject>,
    /// The table without its rows.
    frame: ResourceTable<()>,
    text: String,
    has_items: bool,
}

impl ListBody {
    pub(super) fn new(api: &Api, feed: Arc<Feed>, rows: Option<RowObject>) -> Self {
        let subject = feed.subject();
        let frame = table_of_rows(subject, vec![], (), RowObject::None, 0);
        let text = match rows {
            Some(_) => format!(r#"{{"kind":"{}","apiVersion":"{}","rows":["#, frame.kind, frame.api_version),
            None => format!(
                r#"{{"kind":"{}List","apiVersion":"{}","items":["#,
                subject.name(),
                subject.api_version()
            ),
        };
        Self { api: api.clone(), feed, rows, frame, text, has_items: false }
    }

    /// Responds with objects of the feed.
    pub(super) fn respond(self, objects: Vec<Arc<FeedObject>>, metadata: ListMeta) -> Response {
        let start = Some((self, objects.into_iter(), metadata));
        streamed(futures_util::stream::try_unfold(start, |state| async move {
            let Some((mut body, mut objects, metadata)) = state else { return Ok(None) };
            let batch: Vec<_> = objects.by_ref().take(BATCH_OBJECTS).collect();
            if objects.len() == 0 {
                body.push_objects(&batch);
                return Ok(Some((body.finish(&metadata), None)));
            }
            blocking(move || {
                body.push_objects(&batch);
                Some((body.take_chunk(), Some((body, objects, metadata))))
            })
            .await
        }))
    }

    /// Begins an item, and returns the text to which the caller must append it.
    pub(super) fn item(&mut self) -> &mut String {
        if std::mem::replace(&mut self.has_items, true) {
            self.text.push(',');
        }
        &mut self.text
    }

    pub(super) fn push_rows(&mut self, sources: Vec<RowSource>, rows: RowObject) {
        let table = table_of_rows(self.feed.subject(), sources, (), rows, self.api.now_ms());
        // A column is shown if any batch shows it.
        for (column, in_batch) in self.frame.column_definitions.iter_mut().zip(table.column_definitions) {
            column.priority = column.priority.min(in_batch.priority);
        }
        table.rows.iter().for_each(|row| self.item().push_str(&json_text(row)));
    }

    /// Returns what has been written since the last call.
    pub(super) fn take_chunk(&mut self) -> Bytes {
        std::mem::take(&mut self.text).into()
    }

    /// Returns the last chunk.
    pub(super) fn finish(mut self, metadata: &ListMeta) -> Bytes {
        self.text.extend([r#"],"metadata":"#, &json_text(metadata)]);
        if self.rows.is_some() {
            self.text.extend([r#","columnDefinitions":"#, &json_text(&self.frame.column_definitions)]);
        }
        self.text.push('}');
        self.take_chunk()
    }

    fn push_objects(&mut self, objects: &[Arc<FeedObject>]) {
        let (feed, versions) = (Arc::clone(&self.feed), self.api.feeds().versions());
        let Some(rows) = self.rows else {
            return objects.iter().for_each(|object| object.write_to(self.item(), feed.opening(), versions));
        };
        let sources = objects
            .iter()
            .map(|object| RowSource::of(&self.api, &feed, object, &versions.format(object.number), rows));
        self.push_rows(sources.collect(), rows);
    }
}

/// Sends chunks of JSON. An error aborts the response, so that no client takes a part for the whole.
pub(super) fn streamed(chunks: impl Stream<Item = Result<Bytes, StatusError>> + Send + 'static) -> Response {
    let chunks = chunks.map_err(|error| {
        let status = error.to_json().to_string();
        tracing::warn!(%status, "a list failed after its response had begun");
        std::io::Error::other(status)
    });
    ([(header::CONTENT_TYPE, "application/json")], Body::from_stream(chunks)).into_response()
}

fn json_text(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("the model's maps have string keys")
}
