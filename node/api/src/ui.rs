//! Static files of the web UI, embedded from `node/api/page`. They contain no fleet data, so they require no
//! credential.

pub(crate) mod session;

use axum::extract::Path;
use axum::http::{Uri, header};
use axum::response::{IntoResponse, Redirect, Response};
use driftless_control::error::StatusError;

/// Content Security Policy of the web UI: no cross-origin resources, no framing, and Trusted Types against markup
/// injection.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

macro_rules! files {
    ($($name:literal),*) => { &[$(($name, include_str!(concat!("../page/", $name)))),*] };
}

const FILES: &[(&str, &str)] = files![
    "index.html",
    "style.css",
    "api.js",
    "changes.js",
    "dialogs.js",
    "dom.js",
    "main.js",
    "profiles.js",
    "site.js",
    "sites.js",
    "start.js"
];

/// `GET /ui`. All URLs in the web UI are relative, so that it also works behind a proxy's path prefix.
pub(super) async fn index(uri: Uri) -> Result<Response, StatusError> {
    if !uri.path().ends_with('/') {
        return Ok(Redirect::temporary("ui/").into_response());
    }
    file(Path("index.html".to_owned())).await
}

/// `GET /ui/{file}`.
pub(super) async fn file(Path(name): Path<String>) -> Result<Response, StatusError> {
    let found = FILES.iter().find(|(known, _)| *known == name);
    let (_, text) = found.ok_or_else(|| StatusError::absent("the web UI has no such file".to_owned()))?;
    let media_type = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        _ => "text/javascript; charset=utf-8",
    };
    let headers = [
        (header::CONTENT_TYPE, media_type),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
    ];
    Ok((headers, *text).into_response())
}
