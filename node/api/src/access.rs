//! Authorisation: the rules that decide which callers may use a route.
//!
//! Every route is registered together with its [`RouteRule`], so none can lack one. [`super::http::gate`] checks the
//! rule before the handler runs. The handler then uses [`Caller`] to authorise the specific documents and namespaces
//! that the query, the body or a referenced event concerns. Both checks use the caller's roles.
//!
//! `auth can-i` ([`review`]) evaluates the same rules, so its result matches that of the real request.
//! `docs/reference/roles.md` shows the table, and a test checks every row against real nodes.

use axum::Router;
use axum::handler::Handler;
use axum::http::Method;
use axum::routing::{MethodFilter, MethodRouter, on};
use driftless_identity::caller::{Right, ServingNode};

use crate::{Api, Caller};

/// Permission that a route requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RoutePermission {
    /// Callers need no credential.
    Nothing,
    /// Callers need any credential of the fleet.
    Credential,
    /// Callers need this right fleet-wide; a role limited to a namespace is not enough.
    Everywhere(Right),
    /// Callers need this right in the request's namespace, or fleet-wide if the request names none.
    There(Right),
    /// Callers need fleet-wide read access, or a credential of any site.
    Glance,
}

/// A route and the permission that it requires.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteRule {
    /// HTTP method. `HEAD` requests use the rule for `GET`.
    pub method: Method,
    /// The path, with parameter names in braces.
    pub path: &'static str,
    /// Permission that the route requires.
    pub needs: RoutePermission,
}

impl RouteRule {
    /// Looks up a rule by method and registered route pattern, ignoring a trailing slash.
    pub(crate) fn of_route(method: &Method, route: &str) -> Option<&'static Self> {
        let route = route.strip_suffix('/').unwrap_or(route);
        let method = if method == Method::HEAD { &Method::GET } else { method };
        crate::rules().iter().find(|rule| rule.path == route && rule.method == *method)
    }

    /// Looks up the rule of the route that matches a concrete request path.
    pub(crate) fn of_path(method: &Method, path: &str) -> Option<&'static Self> {
        let path = path.strip_suffix('/').unwrap_or(path);
        let matches_path = |rule: &&Self| {
            let mut parts = path.split('/');
            let mut wanted = rule.path.split('/');
            let same = wanted.by_ref().all(|want| {
                parts.next().is_some_and(|part| part == want || (want.starts_with('{') && !part.is_empty()))
            });
            same && (parts.next().is_none() || has_wildcard(rule.path))
        };
        let found = crate::rules().iter().filter(|rule| rule.method == *method).filter(matches_path);
        // A literal path takes precedence over one with parameters.
        found.min_by_key(|rule| rule.path.matches('{').count())
    }

    /// Checks that the caller has the route's permission, regardless of the specific documents requested. The error
    /// gives the reason.
    pub(crate) fn allows(&self, caller: &Caller, local: &ServingNode) -> Result<(), String> {
        match self.needs {
            RoutePermission::Nothing | RoutePermission::Credential => Ok(()),
            RoutePermission::Glance if caller.site.is_some() => Ok(()),
            RoutePermission::Glance => caller.may(Right::Read, None),
            RoutePermission::Everywhere(Right::Read) => caller.may(Right::Read, None),
            RoutePermission::Everywhere(right) => caller.may_at_home(local, right, None),
            RoutePermission::There(right) => caller.may_somewhere(local, right),
        }
    }
}

/// Router builder that records an access rule for each route.
#[derive(Default)]
pub(crate) struct Routes {
    pub(crate) router: Router<Api>,
    pub(crate) rules: Vec<RouteRule>,
}

impl Routes {
    pub(crate) fn get<T: 'static>(
        self,
        path: &'static str,
        needs: RoutePermission,
        handler: impl Handler<T, Api>,
    ) -> Self {
        self.add(Method::GET, path, needs, handler)
    }

    pub(crate) fn post<T: 'static>(
        self,
        path: &'static str,
        needs: RoutePermission,
        handler: impl Handler<T, Api>,
    ) -> Self {
        self.add(Method::POST, path, needs, handler)
    }

    /// Registers a route both with and without a trailing slash, because Kubernetes clients use either form.
    pub(crate) fn add<T: 'static>(
        mut self,
        method: Method,
        path: &'static str,
        needs: RoutePermission,
        handler: impl Handler<T, Api>,
    ) -> Self {
        let filter = MethodFilter::try_from(method.clone()).expect("routes use standard HTTP methods");
        if !has_wildcard(path) {
            self.router = self.router.route(&format!("{path}/"), on(filter, handler.clone()));
        }
        self.router = self.router.route(path, on(filter, handler));
        self.rules.push(RouteRule { method, path, needs });
        self
    }

    /// Registers the fallback handler for methods that `path` does not support.
    pub(crate) fn otherwise<T: 'static>(mut self, path: &str, handler: impl Handler<T, Api>) -> Self {
        self.router = self.router.route(path, MethodRouter::new().fallback(handler));
        self
    }
}

/// Returns whether the last parameter of a route takes the rest of the path, slashes included.
fn has_wildcard(path: &str) -> bool {
    path.contains("{*")
}
