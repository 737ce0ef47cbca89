//! Bulk reads: the current state of many resources, and the resources that match a selector.

use driftless_core::name::Kind;
use driftless_model::decode;
use driftless_model::meta::{RawMetadata, ResourceList};
use driftless_model::resources::internal_profile::is_internal_profile;
use driftless_model::v1::batch_get::{BatchGetItem, BatchGetRequest};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::Value;

use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names::CliResourceType;
use crate::cli::failure::CliError;

/// Maximum number of resources in one `POST /v1/resources` request.
const RESOURCES_PER_REQUEST_MAX: usize = 500;
/// Maximum number of concurrent bulk reads.
const CONCURRENT_READS_MAX: usize = 2;

/// Kind, namespace and name of a resource.
pub(in crate::cli) type ResourceKey = (CliResourceType, String, String);

/// Fetches the current resources, without computed statuses, in the order of `targets`. A missing resource yields `None`.
pub(in crate::cli) async fn fetch_live(
    session: &CliSession,
    targets: &[ResourceKey],
) -> Result<Vec<Option<Value>>, CliError> {
    let responses = stream::iter(targets.chunks(RESOURCES_PER_REQUEST_MAX)).map(async |targets| {
        let item = |(resource, namespace, name): &ResourceKey| BatchGetItem {
            kind: resource.kind.to_owned(),
            namespace: namespace.clone(),
            name: name.clone(),
        };
        let request = BatchGetRequest { resources: targets.iter().map(item).collect() };
        let found = session.call(&request).await?.body.resources;
        if found.len() != targets.len() {
            let why = "it does not have an entry for every requested resource";
            return Err(CliError::unexpected_response("a bulk read", why));
        }
        Ok(found)
    });
    let found: Vec<Vec<Option<Value>>> = responses.buffered(CONCURRENT_READS_MAX).try_collect().await?;
    Ok(found.into_iter().flatten().collect())
}

/// Lists the resources of a kind in the session's namespace, optionally filtered by a label selector.
///
/// It omits the profiles that tables omit, so that `--all` means what `get` shows and leaves the site limit in place.
pub(in crate::cli) async fn matching(
    session: &CliSession,
    resource: CliResourceType,
    selector: Option<&str>,
) -> Result<Vec<ResourceKey>, CliError> {
    let path = resource.path(Some(&session.namespace), None).with_some("labelSelector", selector);
    let list: ResourceList<Value> = decode(&session.list(&path, false).await?);
    let is_profile = resource == CliResourceType::of_kind(Kind::Profile);
    let key = |item: &Value| {
        let name = RawMetadata::of(item).name().filter(|name| !name.is_empty())?;
        let is_internal = is_profile && is_internal_profile(name, || Some(item));
        (!is_internal).then(|| (resource, session.namespace.clone(), name.to_owned()))
    };
    Ok(list.items.iter().filter_map(key).collect())
}
