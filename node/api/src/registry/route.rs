//! The paths and parameters of the distribution protocol.

use axum::http::{HeaderName, Uri};
use driftless_content::oci::{is_repository, is_tag};
use driftless_content::registry::{AnyDigest, RepositoryKey};

use super::error::Error;
use crate::http::request::query;

/// The header that names the digest of a manifest or a blob.
pub(super) const CONTENT_DIGEST: HeaderName = HeaderName::from_static("docker-content-digest");

/// Parsed path and query of a registry request.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RegistryRoute {
    /// Repository name as the client gave it.
    pub(super) name: String,
    pub(super) target: RegistryEndpoint,
    parameters: Vec<(String, String)>,
}

/// Endpoint that a registry request addresses within a repository.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RegistryEndpoint {
    /// A tag, a manifest or a blob.
    Key(RepositoryKey),
    Tags,
    Referrers(AnyDigest),
    /// The `blobs/uploads` endpoint, which starts an upload.
    Uploads,
    Upload(String),
}

impl RegistryRoute {
    /// Parses a path below `/v2`. Returns `None` for `/v2/` itself.
    ///
    /// A repository name may contain slashes and segments such as `blobs`, so the path is matched from its end.
    pub(super) fn of(uri: &Uri) -> Result<Option<Self>, Error> {
        let path = uri
            .path()
            .strip_prefix("/v2")
            .unwrap_or_default()
            .trim_matches('/')
            .replace("%3A", ":")
            .replace("%3a", ":");
        let parts: Vec<&str> = path.split('/').collect();
        let (name, target) = match parts[..] {
            [""] => return Ok(None),
            [ref name @ .., "blobs", "uploads"] => (name, RegistryEndpoint::Uploads),
            [ref name @ .., "blobs", "uploads", id] => (name, RegistryEndpoint::Upload(id.to_owned())),
            [ref name @ .., "blobs", text] => {
                (name, RegistryEndpoint::Key(RepositoryKey::Blob(digest(text)?)))
            }
            [ref name @ .., "manifests", text] if text.contains(':') => {
                (name, RegistryEndpoint::Key(RepositoryKey::Manifest(digest(text)?)))
            }
            [ref name @ .., "manifests", text] => {
                (name, RegistryEndpoint::Key(RepositoryKey::Tag(text.to_owned())))
            }
            [ref name @ .., "referrers", text] => (name, RegistryEndpoint::Referrers(digest(text)?)),
            [ref name @ .., "tags", "list"] => (name, RegistryEndpoint::Tags),
            _ => return Err(Error::unknown("UNSUPPORTED", "the distribution protocol has no such path")),
        };
        let name = name.join("/");
        if !is_repository(&name) {
            let rule =
                "a repository has up to 255 lower-case letters and digits, with . _ - or / between them";
            return Err(Error::invalid("NAME_INVALID", rule));
        }
        Ok(Some(Self { name, target, parameters: query(uri)? }))
    }

    /// Returns the first value of a parameter, unless it is empty.
    pub(super) fn parameter(&self, name: &'static str) -> Option<&str> {
        self.all(name).next().filter(|value| !value.is_empty())
    }

    /// Lists the values of a parameter.
    pub(super) fn all(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.parameters.iter().filter(move |(given, _)| given == name).map(|(_, value)| &**value)
    }
}

/// Parses a digest, or fails with `DIGEST_INVALID`.
pub(super) fn digest(text: &str) -> Result<AnyDigest, Error> {
    text.parse().map_err(|why: String| Error::invalid("DIGEST_INVALID", why))
}

/// Validates a tag that a client wants to write.
pub(super) fn tag(text: &str) -> Result<RepositoryKey, Error> {
    let wrong = || Error::invalid("MANIFEST_INVALID", "a tag has up to 128 letters, digits and . _ -");
    is_tag(text).then(|| RepositoryKey::Tag(text.to_owned())).ok_or_else(wrong)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn repository_name_may_contain_protocol_keywords() {
        let read = |path: &str| {
            RegistryRoute::of(&path.parse().unwrap())
                .map(|route| route.map(|route| (route.name, route.target)))
        };
        for (path, name, target) in [
            (
                "/v2/a/blobs/manifests/list",
                "a/blobs",
                RegistryEndpoint::Key(RepositoryKey::Tag("list".into())),
            ),
            ("/v2/a/manifests/tags/list?n=1", "a/manifests", RegistryEndpoint::Tags),
            ("/v2/v2/a/blobs/uploads/", "v2/a", RegistryEndpoint::Uploads),
            ("/v2/a/blobs/uploads/1", "a", RegistryEndpoint::Upload("1".into())),
        ] {
            assert_eq!(read(path).unwrap(), Some((name.to_owned(), target)), "{path}");
        }
        for wrong in [
            "/v2/tags/list",
            "/v2/a/../b/tags/list",
            "/v2/a//b/tags/list",
            "/v2/A/tags/list",
            "/v2/a/blobs/md5:00",
            "/v2/a",
        ] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
