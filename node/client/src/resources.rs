//! Reading resources by the Kubernetes API conventions: get, paginated list, and watch.

use driftless_model::meta::ResourceList;
use driftless_model::request::{Decoded, RequestPath};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::{ClientError, ClientRequest, JsonLineStream, NodeClient};

/// The page size of lists, in resources.
const PAGE: &str = "1000";

/// Maximum number of pages of one list. A hub is designed for 150,000 documents, and a page has at least 500.
const PAGES_MAX: usize = 2_000;

/// The reason why a collection could not be listed. No part of it is returned.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ListResourcesError {
    /// The request for one of the pages failed.
    #[error(transparent)]
    Request(#[from] ClientError),
    /// A page lacks the array with this name, `items` or `rows`.
    #[error("a page of it has no {0}")]
    MalformedPage(&'static str),
    /// The node kept announcing further pages.
    #[error("it exceeds the limit of {PAGES_MAX} pages")]
    TooManyPages,
}

/// Returns the path of a resource of the group `driftless.dev`, or without `name` that of its collection.
///
/// `plural` names the kind, as in `sites`. The namespace is `None` for a fleet-wide kind, and for a collection across
/// all namespaces.
pub fn resource_path(plural: &str, namespace: Option<&str>, name: Option<&str>) -> RequestPath {
    let namespace = namespace.into_iter().flat_map(|namespace| ["namespaces", namespace]);
    namespace
        .chain([plural])
        .chain(name)
        .fold(RequestPath::new("/apis/driftless.dev/v1"), RequestPath::segment)
}

impl NodeClient {
    /// Reads one resource. A missing resource is [`ClientError::Refused`] with the code 404.
    pub async fn get<T: DeserializeOwned + Default>(
        &self,
        path: &RequestPath,
    ) -> Result<Decoded<T>, ClientError> {
        self.json(ClientRequest::get(path.as_str())).await.map(Decoded::from)
    }

    /// Reads a whole collection.
    ///
    /// The request is paginated, so the node never buffers the response for a whole fleet. The result has the first
    /// page's resource version, and a watch from that version reports every later change.
    pub async fn list<T: DeserializeOwned>(
        &self,
        path: &RequestPath,
    ) -> Result<Decoded<ResourceList<T>>, ListResourcesError> {
        self.list_with(path, false, Some).await.map(Decoded::from)
    }

    /// Reads a collection as [`Self::list`] does, as a list or a Kubernetes Table, and keeps of each item or row only
    /// what `keep` returns.
    pub async fn list_with(
        &self,
        path: &RequestPath,
        as_table: bool,
        mut keep: impl FnMut(Value) -> Option<Value>,
    ) -> Result<Value, ListResourcesError> {
        let parts = if as_table { "rows" } else { "items" };
        let (mut first, mut kept, mut from) = (None, vec![], None);
        for _ in 0..PAGES_MAX {
            let path = path.clone().with("limit", PAGE).with_some("continue", from.as_deref());
            let mut page = self.json(ClientRequest::get(path.as_str()).as_table(as_table)).await?;
            from = next_page(&mut page);
            let Some(Value::Array(more)) = page.get_mut(parts).map(Value::take) else {
                return Err(ListResourcesError::MalformedPage(parts));
            };
            kept.extend(more.into_iter().filter_map(&mut keep));
            let whole = first.get_or_insert(page);
            if from.is_none() {
                whole[parts] = Value::Array(kept);
                return Ok(whole.take());
            }
        }
        Err(ListResourcesError::TooManyPages)
    }

    /// Streams the Kubernetes watch events of a collection that follow `resource_version`.
    ///
    /// A version is valid only at the node that returned it. With an empty one, the stream begins with an `ADDED` event
    /// for each existing resource.
    pub async fn watch(
        &self,
        path: &RequestPath,
        resource_version: &str,
    ) -> Result<JsonLineStream, ClientError> {
        let path = path.clone().with("watch", "true").with_some("resourceVersion", Some(resource_version));
        self.lines(ClientRequest::get(path.as_str())).await
    }
}

/// Removes and returns a page's `continue` token, and also removes its `remainingItemCount`.
fn next_page(page: &mut Value) -> Option<String> {
    let metadata = page.get_mut("metadata")?.as_object_mut()?;
    metadata.remove("remainingItemCount");
    let token = metadata.remove("continue")?.as_str().map(str::to_owned)?;
    Some(token).filter(|token| !token.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resource_paths_omit_a_missing_namespace_or_name() {
        let site = resource_path("sites", Some("acme"), Some("store-17"));
        assert_eq!(site.as_str(), "/apis/driftless.dev/v1/namespaces/acme/sites/store-17");
        assert_eq!(resource_path("hubs", None, None).as_str(), "/apis/driftless.dev/v1/hubs");
    }
}
