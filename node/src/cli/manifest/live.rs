//! Bulk reads: the current state of many resources, and the resources that match a selector.

use driftless_model::request::RequestPath;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::{Value, json};

use crate::cli::client::context::Session;
use crate::cli::client::resource_names::Resource;
use crate::cli::failure::Failure;

/// Maximum number of resources in one `POST /v1/resources` request.
const TOGETHER_MAX: usize = 500;
/// Maximum number of concurrent bulk reads.
const QUESTIONS_MAX: usize = 2;

/// Kind, namespace and name of a resource.
pub(in crate::cli) type Target = (Resource, String, String);

/// Fetches the current resources, without status, in the order of `targets`. A missing resource yields `None`.
pub(in crate::cli) async fn present(
    session: &Session,
    targets: &[Target],
) -> Result<Vec<Option<Value>>, Failure> {
    let path = RequestPath::new("/v1/resources");
    let answers = stream::iter(targets.chunks(TOGETHER_MAX)).map(async |targets| {
        let name = |(resource, namespace, name): &Target| {
            json!({"kind": resource.kind, "namespace": namespace, "name": name})
        };
        let question = json!({"resources": targets.iter().map(name).collect::<Vec<_>>()});
        match session.post(&path, &question).await?["resources"].take() {
            Value::Array(found) if found.len() == targets.len() => Ok(found),
            _ => Err(Failure::answer("a bulk read", "it does not have an entry for every requested resource")),
        }
    });
    let found: Vec<Vec<Value>> = answers.buffered(QUESTIONS_MAX).try_collect().await?;
    Ok(found.into_iter().flatten().map(|found| Some(found).filter(|found| !found.is_null())).collect())
}

/// Lists the resources of a kind in the session's namespace, optionally filtered by a label selector.
pub(in crate::cli) async fn matching(
    session: &Session,
    resource: Resource,
    selector: Option<&str>,
) -> Result<Vec<Target>, Failure> {
    let path = resource.path(Some(&session.namespace), None).with_some("labelSelector", selector);
    let list = session.list(&path, false).await?;
    let names = list["items"].as_array().into_iter().flatten();
    let names = names.filter_map(|item| item["metadata"]["name"].as_str());
    Ok(names.map(|name| (resource, session.namespace.clone(), name.to_owned())).collect())
}
