//! Bulk reads: the current state of many resources, and the resources that match a selector.

use driftless_model::request::RequestPath;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::{Value, json};

use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names::CliResourceType;
use crate::cli::failure::CliError;

/// Maximum number of resources in one `POST /v1/resources` request.
const RESOURCES_PER_REQUEST_MAX: usize = 500;
/// Maximum number of concurrent bulk reads.
const CONCURRENT_READS_MAX: usize = 2;

/// Kind, namespace and name of a resource.
pub(in crate::cli) type ResourceKey = (CliResourceType, String, String);

/// Fetches the current resources, without status, in the order of `targets`. A missing resource yields `None`.
pub(in crate::cli) async fn fetch_live(
    session: &CliSession,
    targets: &[ResourceKey],
) -> Result<Vec<Option<Value>>, CliError> {
    let path = RequestPath::new("/v1/resources");
    let responses = stream::iter(targets.chunks(RESOURCES_PER_REQUEST_MAX)).map(async |targets| {
        let name = |(resource, namespace, name): &ResourceKey| {
            json!({"kind": resource.kind, "namespace": namespace, "name": name})
        };
        let request = json!({"resources": targets.iter().map(name).collect::<Vec<_>>()});
        match session.post(&path, &request).await?["resources"].take() {
            Value::Array(found) if found.len() == targets.len() => Ok(found),
            _ => Err(CliError::unexpected_response("a bulk read", "it does not have an entry for every requested resource")),
        }
    });
    let found: Vec<Vec<Value>> = responses.buffered(CONCURRENT_READS_MAX).try_collect().await?;
    Ok(found.into_iter().flatten().map(|found| Some(found).filter(|found| !found.is_null())).collect())
}

/// Lists the resources of a kind in the session's namespace, optionally filtered by a label selector.
pub(in crate::cli) async fn matching(
    session: &CliSession,
    resource: CliResourceType,
    selector: Option<&str>,
) -> Result<Vec<ResourceKey>, CliError> {
    let path = resource.path(Some(&session.namespace), None).with_some("labelSelector", selector);
    let list = session.list(&path, false).await?;
    let names = list["items"].as_array().into_iter().flatten();
    let names = names.filter_map(|item| item["metadata"]["name"].as_str());
    Ok(names.map(|name| (resource, session.namespace.clone(), name.to_owned())).collect())
}
