//! HTTP access to a site's key-value entries, logs and change feed, for programs that do not embed the store.
//!
//! The handlers check roles and translate between HTTP and the public API of `driftless-store`, which decides how
//! values merge. A hub serves every site, and an edge only its own.

pub(crate) mod feeds;
pub mod messages;
pub(crate) mod reads;
pub(crate) mod writes;

use axum::extract::{FromRequestParts, Path};
use axum::http::request::Parts;
use driftless_control::error::{ResourceName, StatusError, named};
use driftless_control::threads::blocking;
use driftless_core::name::{Document, Kind, Scope};
use driftless_core::replica::WriteError;
use driftless_core::store::StoreError;
use driftless_store::{Error, Store, Table};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::http::request;
use crate::{Api, Caller, Right};

/// Number of items in a page, unless the request sets a limit.
const PAGE_ITEMS_DEFAULT: usize = 500;
/// Maximum number of items in a page.
const PAGE_ITEMS_MAX: usize = 1_000;
/// Size of a page's JSON after which no further item is added, in bytes.
const PAGE_BYTES_MAX: usize = 4 << 20;

/// Authorised request for a site's entries: the caller has the right that the HTTP method requires.
pub(crate) struct SiteRequest {
    api: Api,
    caller: String,
    path: SitePath,
    query: SiteQuery,
}

/// Path parameters of all entry routes. Those that a route lacks are empty.
#[derive(Default, Deserialize)]
#[serde(default)]
struct SitePath {
    namespace: String,
    site: String,
    key: String,
    space: String,
    log: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct SiteQuery {
    allow_incomplete: Option<String>,
    limit: Option<usize>,
}

impl FromRequestParts<Api> for SiteRequest {
    type Rejection = StatusError;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Self, StatusError> {
        let path = Path::<SitePath>::from_request_parts(parts, api).await;
        let Path(path) = path.map_err(|error| StatusError::bad_request(error.body_text()))?;
        let site = Document::new(Kind::Site, &path.namespace, &path.site);
        let site = site.map_err(|error| StatusError::bad_request(error.to_string()))?;
        let caller = parts.extensions.get::<Caller>().ok_or_else(StatusError::unauthorized)?;
        let right = if parts.method.is_safe() { Right::Read } else { Right::Write };
        authorize(api, caller, right, &path).map_err(|why| {
            StatusError::forbidden(ResourceName { plural: "entries", kind: "Entry", name: &path.site }, &why)
        })?;
        if api.local().site.is_none() {
            check_exists(api, site, right).await?;
        }
        Ok(Self { api: api.clone(), caller: caller.name.clone(), path, query: request::query(&parts.uri)? })
    }
}

impl SiteRequest {
    /// Returns the site's store, which writes on behalf of the caller.
    async fn store(&self) -> Result<Store, StatusError> {
        let allow_incomplete = request::is_true(self.query.allow_incomplete.as_deref());
        let store = self.api.backend().site_store(&self.path.namespace, &self.path.site, allow_incomplete);
        Ok(store.await?.on_behalf_of(&self.caller))
    }

    /// Runs blocking calls of the site's store.
    async fn with_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, StatusError> {
        let store = self.store().await?;
        blocking(move || work(&store)).await?.map_err(status_of)
    }

    fn page_budget(&self) -> PageBudget {
        let items = self.query.limit.unwrap_or(PAGE_ITEMS_DEFAULT).clamp(1, PAGE_ITEMS_MAX);
        PageBudget { items, bytes: PAGE_BYTES_MAX }
    }
}

/// Remaining capacity of a page, in items and bytes.
#[derive(Clone, Copy)]
struct PageBudget {
    items: usize,
    bytes: usize,
}

impl PageBudget {
    fn is_left(&self) -> bool {
        self.items > 0 && self.bytes > 0
    }

    fn spend<T: Serialize>(&mut self, item: T) -> T {
        self.items = self.items.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(serde_json::to_vec(&item).map_or(0, |json| json.len()));
        item
    }
}

fn authorize(api: &Api, caller: &Caller, right: Right, path: &SitePath) -> Result<(), String> {
    let (local, namespace) = (api.local(), Some(path.namespace.as_str()));
    match right {
        Right::Read => caller.may(right, namespace)?,
        Right::Write | Right::Administer => caller.may_at_home(local, right, namespace)?,
    }
    caller.may_see(local, &Scope::entries(&path.namespace, &path.site))?;
    match &local.site {
        Some((namespace, site)) if (namespace, site) != (&path.namespace, &path.site) => Err(format!(
            "this edge serves only site {site:?} of namespace {namespace:?}; hubs serve all sites"
        )),
        _ => Ok(()),
    }
}

/// Fails with 404 if this hub does not know the site. The entries of a deleted site remain readable.
async fn check_exists(api: &Api, site: Document, right: Right) -> Result<(), StatusError> {
    let absent = StatusError::not_found(named(&site));
    let exists = api.read_briefly(move |held| {
        let has_entries = || held.vector(&Scope::entries(site.namespace(), site.name())).events() > 0;
        held.version(&site).is_some() || (right == Right::Read && has_entries())
    });
    if exists.await? { Ok(()) } else { Err(absent) }
}

/// Splits `SPACE/TABLE/KEY` into the table and the key in it. Returns `None` for a key outside of tables.
fn table_of<'k>(store: &Store, key: &'k str) -> Option<(Table<Value>, &'k str)> {
    let (space, rest) = key.split_once('/')?;
    let (table, key) = rest.split_once('/').filter(|(table, _)| !table.is_empty())?;
    Some((store.space(space).table(table), key))
}

/// Converts an error of the store to an error of the API.
fn status_of(error: Error) -> StatusError {
    let message = error.to_string();
    match error {
        Error::Name(_) | Error::Parse { .. } | Error::Aborted(_) => StatusError::bad_request(message),
        Error::Write(WriteError::Forbidden(_) | WriteError::UnknownAuthor(_)) => {
            StatusError::node_revoked(message)
        }
        Error::NotFound(_) => StatusError::absent(message),
        Error::AlreadyExists(_) => StatusError::conflicting("AlreadyExists", message),
        Error::Contended | Error::Full { .. } => StatusError::conflicting("Conflict", message),
        Error::CursorUnknown(_) | Error::CursorExpired(_) => StatusError::expired(message),
        Error::VersionMismatch(_) => StatusError::precondition_failed(message),
        Error::Group { .. } | Error::Write(WriteError::TooLarge { .. } | WriteError::Flatten(_)) => {
            StatusError::too_large(&message)
        }
        Error::NotYet(_) | Error::OldHub(_) | Error::Unsupported { .. } | Error::Closed => {
            StatusError::unavailable(message)
        }
        Error::Write(WriteError::Forked) => StatusError::unavailable(message),
        Error::Encode { .. } | Error::Decode { .. } | Error::Refused { .. } | Error::Write(_) => {
            StatusError::unprocessable(message)
        }
        Error::Disk(StoreError::NoRoom(_)) => StatusError::insufficient_storage(message),
        _ => StatusError::internal(message),
    }
}
