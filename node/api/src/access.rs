//! Access control: the rules that decide which callers may use a route.
//!
//! Each route is added together with its [`Rule`], so none lacks one. [`super::http::gate`] checks the rule
//! before a handler runs. The handler then asks [`Caller`] about documents and namespaces in the query or the
//! body, or of a named event. Both checks use the caller's roles.
//!
//! `auth can-i` ([`review`]) uses these rules too, so its answer matches the result of the request.
//! `docs/ACCESS.md` shows the table, and a test checks every row against real nodes.

use axum::Router;
use axum::handler::Handler;
use axum::http::Method;
use axum::routing::{MethodFilter, MethodRouter, on};
use driftless_core::name::Document;
use driftless_identity::caller::{Local, Right};

use super::http::status_error::{Named, StatusError, named};
use super::{Api, Caller};

/// Requirement of a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    /// Callers need no credential.
    Nothing,
    /// Callers need any credential of the fleet.
    Credential,
    /// Callers need a role for the whole fleet, without a namespace.
    Everywhere(Right),
    /// Callers need a role for the request's namespace, or for the fleet if it names none.
    There(Right),
    /// Callers may read in the whole fleet, or belong to one of its sites.
    Glance,
}

/// A route and its requirement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    /// The method; `HEAD` follows `GET`.
    pub method: Method,
    /// The path, with parameter names in braces.
    pub path: &'static str,
    /// Requirement of the route.
    pub needs: Needs,
}

impl Rule {
    /// Returns the rule of a route, by the path with which it was added. A slash may follow the path.
    pub(crate) fn of_route(method: &Method, route: &str) -> Option<&'static Self> {
        let route = route.strip_suffix('/').unwrap_or(route);
        let method = if method == Method::HEAD { &Method::GET } else { method };
        crate::rules().iter().find(|rule| rule.path == route && rule.method == *method)
    }

    /// Returns the rule of the route that serves a path.
    pub(crate) fn of_path(method: &Method, path: &str) -> Option<&'static Self> {
        let path = path.strip_suffix('/').unwrap_or(path);
        let leads = |rule: &&Self| {
            let mut parts = path.split('/');
            let mut wanted = rule.path.split('/');
            let same = wanted.by_ref().all(|want| {
                parts.next().is_some_and(|part| part == want || (want.starts_with('{') && !part.is_empty()))
            });
            same && (parts.next().is_none() || has_wildcard(rule.path))
        };
        let found = crate::rules().iter().filter(|rule| rule.method == *method).filter(leads);
        // A literal path takes precedence over one with parameters.
        found.min_by_key(|rule| rule.path.matches('{').count())
    }

    /// Checks that a caller may use the route at all. The error gives the reason.
    pub(crate) fn allows(&self, caller: &Caller, local: &Local) -> Result<(), String> {
        match self.needs {
            Needs::Nothing | Needs::Credential => Ok(()),
            Needs::Glance if caller.site.is_some() => Ok(()),
            Needs::Glance => caller.may(Right::Read, None),
            Needs::Everywhere(Right::Read) => caller.may(Right::Read, None),
            Needs::Everywhere(right) => caller.may_at_home(local, right, None),
            Needs::There(right) => caller.may_somewhere(local, right),
        }
    }
}

/// Routes, each with its rule.
#[derive(Default)]
pub(crate) struct Routes {
    pub(crate) router: Router<Api>,
    pub(crate) rules: Vec<Rule>,
}

impl Routes {
    pub(crate) fn get<T: 'static>(
        self,
        path: &'static str,
        needs: Needs,
        handler: impl Handler<T, Api>,
    ) -> Self {
        self.add(Method::GET, path, needs, handler)
    }

    pub(crate) fn post<T: 'static>(
        self,
        path: &'static str,
        needs: Needs,
        handler: impl Handler<T, Api>,
    ) -> Self {
        self.add(Method::POST, path, needs, handler)
    }

    /// Adds a route. Clients of Kubernetes write its path with and without a slash at the end.
    pub(crate) fn add<T: 'static>(
        mut self,
        method: Method,
        path: &'static str,
        needs: Needs,
        handler: impl Handler<T, Api>,
    ) -> Self {
        let filter = MethodFilter::try_from(method.clone()).expect("routes have methods of HTTP");
        if !has_wildcard(path) {
            self.router = self.router.route(&format!("{path}/"), on(filter, handler.clone()));
        }
        self.router = self.router.route(path, on(filter, handler));
        self.rules.push(Rule { method, path, needs });
        self
    }

    /// Adds the answer to methods that a path does not support.
    pub(crate) fn otherwise<T: 'static>(mut self, path: &str, handler: impl Handler<T, Api>) -> Self {
        self.router = self.router.route(path, MethodRouter::new().fallback(handler));
        self
    }
}

/// Returns whether the last parameter of a route takes the rest of the path, slashes included.
fn has_wildcard(path: &str) -> bool {
    path.contains("{*")
}

/// Refuses a caller who may not read a document.
pub(crate) fn check_reading(api: &Api, caller: &Caller, document: &Document) -> Result<(), StatusError> {
    caller
        .may_read_document(api.local(), document)
        .map_err(|why| StatusError::forbidden(named(document), &why))
}

/// Refuses a caller who may not read a site's desired configuration.
pub(crate) fn check_reading_site(api: &Api, caller: &Caller, site: &Document) -> Result<(), StatusError> {
    check_reading(api, caller, site)?;
    caller.may_see(api.local(), &site.scope()).map_err(|why| StatusError::forbidden(named(site), &why))
}

/// Refuses a caller who may not read in a namespace, or in all of them for `None`.
pub(crate) fn check_reading_in(caller: &Caller, namespace: Option<&str>) -> Result<(), StatusError> {
    let named = Named { plural: "namespaces", kind: "Namespace", name: namespace.unwrap_or_default() };
    caller.may_list(namespace).map_err(|why| StatusError::forbidden(named, &why))
}
