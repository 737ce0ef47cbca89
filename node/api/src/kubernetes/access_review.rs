//! Kubernetes self-subject reviews, with which a caller queries its own permissions and identity.
//!
//! kubectl sends them for `auth can-i` and `auth whoami`. As for a real request, the result depends on the route's
//! rule, the caller's roles and the kinds that this node may write. The content of resources is not checked.

pub(crate) mod protobuf;
mod rules;

use axum::body::Body;
use axum::extract::{Extension, State};
use axum::http::{HeaderMap, Method, Uri};
use axum::response::Response;
use driftless_control::error::{ResourceName, StatusCause, StatusError};
use driftless_core::name::{Document, Kind};
use driftless_fleet::own_revocation;
use driftless_identity::caller::{Right, ServingNode};
use driftless_model::encode;
use driftless_model::kinds::ServedKind;
use driftless_model::meta::RawResource;
use driftless_model::meta::ResourceField;
use driftless_model::meta::ResourceMut;
use driftless_model::v1::can_i::CanIDecision;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::access::RouteRule;
use crate::http::gate::PresentedCredential;
use crate::http::request;
use crate::v1::bundle::check_keys;
use crate::v1::operations::check_authority;
use crate::{Api, Caller, GROUP};

/// Read-only verbs.
const READS: [&str; 3] = ["get", "list", "watch"];
/// Resources of the core API group. The node derives them, so they are read-only.
const CORE: [&str; 2] = ["events", "namespaces"];
/// Wildcard for any verb or resource.
const ALL: &str = "*";

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct AccessReviewSpec {
    resource_attributes: Option<ResourceAttributes>,
    non_resource_attributes: Option<NonResourceAttributes>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct ResourceAttributes {
    verb: String,
    group: String,
    resource: String,
    namespace: String,
    name: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct NonResourceAttributes {
    verb: String,
    path: String,
}

/// `POST /apis/authorization.k8s.io/v1/selfsubjectaccessreviews`.
pub(crate) async fn access_review(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    Extension(credential): Extension<PresentedCredential>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, StatusError> {
    let mut review = review(&headers, body, protobuf::access_review).await?;
    let spec: Option<AccessReviewSpec> = serde_json::from_value(RawResource::new(&review).spec().clone())
        .map_err(|error| StatusError::bad_request(format!("spec: {error}")))?;
    let spec = spec.unwrap_or_default();
    let decision = match (spec.resource_attributes, spec.non_resource_attributes) {
        (Some(attributes), None) => match may(&caller, api.local(), &attributes) {
            Ok(()) if !READS.contains(&attributes.verb.as_str()) => api
                .read(own_revocation::hub_block_reason)
                .await?
                .map_err(StatusError::internal)?
                .map_or(Ok(()), Err),
            decision => decision,
        },
        (None, Some(attributes)) => may_use_path(&api, &credential, &caller, &attributes),
        _ => {
            let review = "SelfSubjectAccessReview";
            let named = ResourceName { plural: "selfsubjectaccessreviews", kind: review, name: "" };
            let message = "needs one of resourceAttributes and nonResourceAttributes".to_owned();
            return Err(StatusError::invalid(named, vec![StatusCause { field: "spec".to_owned(), message }]));
        }
    };
    let decision = CanIDecision {
        allowed: Some(decision.is_ok()),
        reason: decision.err().unwrap_or_default(),
        ..Default::default()
    };
    ResourceMut::new(&mut review).set(ResourceField::Status, encode(&decision));
    Ok(request::created(review))
}

/// `POST /apis/authorization.k8s.io/v1/selfsubjectrulesreviews`.
pub(crate) async fn rules_review(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, StatusError> {
    let mut review = review(&headers, body, protobuf::rules_review).await?;
    let namespace = review["spec"]["namespace"].as_str().unwrap_or_default().to_owned();
    let refuses = api.read(own_revocation::hub_block_reason).await?.map_err(StatusError::internal)?;
    let status = rules::status(&caller, api.local(), &namespace, refuses.is_none());
    ResourceMut::new(&mut review).set(ResourceField::Status, status);
    Ok(request::created(review))
}

/// Reads a review from JSON or protobuf, since kubectl versions differ in which they send.
async fn review(
    headers: &HeaderMap,
    body: Body,
    decode: fn(&[u8]) -> Option<Value>,
) -> Result<Value, StatusError> {
    let review = match request::media_type(headers) {
        protobuf::MEDIA_TYPE => decode(&request::body(body).await?),
        _ => Some(request::json(headers, body).await?).filter(Value::is_object),
    };
    review.ok_or_else(|| StatusError::bad_request("body is not a review of this kind"))
}

/// `POST /apis/authentication.k8s.io/{v1,v1beta1}/selfsubjectreviews`. The request body is ignored.
pub(crate) async fn subject_review(Extension(caller): Extension<Caller>, uri: Uri) -> Response {
    let version = if uri.path().contains("/v1beta1/") { "v1beta1" } else { "v1" };
    request::created(json!({
        "kind": "SelfSubjectReview",
        "apiVersion": format!("authentication.k8s.io/{version}"),
        "metadata": {"creationTimestamp": Value::Null},
        "status": {"userInfo": {"username": caller.name, "groups": caller.roles}},
    }))
}

/// Checks that a caller may use a non-resource URL for at least one of the objects that it can address.
fn may_use_path(
    api: &Api,
    credential: &PresentedCredential,
    caller: &Caller,
    attributes: &NonResourceAttributes,
) -> Result<(), String> {
    let (path, query) = attributes.path.split_once('?').unwrap_or((&attributes.path, ""));
    let method = Method::from_bytes(attributes.verb.to_ascii_uppercase().as_bytes());
    let Some(rule) = method.ok().and_then(|method| RouteRule::of_path(&method, path)) else {
        return Err(format!("this node has no path {path:?} with the verb {:?}", attributes.verb));
    };
    rule.allows(caller, api.local())?;
    let decision = match rule.path {
        "/v1/revoke" | "/v1/decommission" => check_authority(api, credential, caller),
        "/v1/snapshot" if query.split('&').any(|part| part == "keys=true") => check_keys(api, credential),
        _ => Ok(()),
    };
    decision.map_err(|refusal| refusal.message().to_owned())
}

fn may(caller: &Caller, local: &ServingNode, attributes: &ResourceAttributes) -> Result<(), String> {
    let verb = attributes.verb.as_str();
    let namespace = Some(attributes.namespace.as_str()).filter(|namespace| !namespace.is_empty());
    if attributes.resource == ALL {
        // Only the role matters here, although no role lets users write the kinds that only nodes write.
        return if READS.contains(&verb) {
            caller.may(Right::Read, namespace)
        } else {
            caller.may_at_home(local, Right::Write, namespace)
        };
    }
    let served = ServedKind::by_plural(&attributes.resource)
        .filter(|_| [GROUP, ALL].contains(&attributes.group.as_str()));
    let is_core = attributes.group.is_empty() && CORE.contains(&attributes.resource.as_str());
    let verbs = match served {
        Some(served) => served.verbs(),
        None if is_core => &READS[..],
        None => return Err(format!("this node has no resource type {:?}", attributes.resource)),
    };
    if verb == ALL {
        let each = |verb: &&str| {
            may(caller, local, &ResourceAttributes { verb: (*verb).to_owned(), ..attributes.clone() })
        };
        return verbs.iter().try_for_each(each);
    }
    let Some(served) = served else {
        return may_core(caller, attributes);
    };
    if READS.contains(&verb) {
        let namespace = namespace.filter(|_| served.namespaced());
        if attributes.name.is_empty() {
            return caller.may(Right::Read, namespace);
        }
        let namespace = namespace.unwrap_or(if served.namespaced() { &local.namespace } else { "" });
        let document =
            Document::new(served.kind, namespace, &attributes.name).map_err(|error| error.to_string())?;
        return caller.may_read_document(local, &document);
    }
    served.may_be_written()?;
    if !verbs.contains(&verb) {
        return Err(format!("the verb {verb:?} is not supported here, only {}", verbs.join(", ")));
    }
    let namespace = match (served.namespaced(), attributes.namespace.as_str()) {
        (false, _) => "",
        (true, "") => &local.namespace,
        (true, namespace) => namespace,
    };
    if !attributes.name.is_empty() {
        let document =
            Document::new(served.kind, namespace, &attributes.name).map_err(|error| error.to_string())?;
        return caller.may_write_document(local, &document);
    }
    let mut refusal = None;
    for document in examples(local, served.kind, namespace) {
        match caller.may_write_document(local, &document) {
            Ok(()) => return Ok(()),
            Err(why) => refusal = Some(why),
        }
    }
    Err(refusal.unwrap_or_else(|| format!("this node does not accept writes of {}", served.plural)))
}

/// Checks a verb on a resource of the core group.
fn may_core(caller: &Caller, attributes: &ResourceAttributes) -> Result<(), String> {
    if !READS.contains(&attributes.verb.as_str()) {
        return Err(match attributes.resource.as_str() {
            "namespaces" => "a namespace exists as soon as it holds a resource".to_owned(),
            _ => "events are derived from the replica, and cannot be written".to_owned(),
        });
    }
    // A single namespace is addressed by name; without a name, the review is for listing them.
    let namespace =
        if attributes.resource == "namespaces" { &attributes.name } else { &attributes.namespace };
    caller.may(Right::Read, Some(namespace.as_str()).filter(|namespace| !namespace.is_empty()))
}

/// Returns representative documents of a kind for a review without a name: the local override's name and the plain name
/// of the node's own site, or of a placeholder site on a hub.
fn examples(local: &ServingNode, kind: Kind, namespace: &str) -> impl Iterator<Item = Document> {
    let site = local.site.as_ref().map_or("any", |(_, site)| site.as_str());
    [format!("{site}.local"), site.to_owned()]
        .into_iter()
        .filter_map(move |name| Document::new(kind, namespace, &name).ok())
}
