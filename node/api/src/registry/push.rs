//! OCI registry pushes and deletions on a hub. Each is durable before the client gets its response.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{AppendHeaders, IntoResponse, Response};
use driftless_content::blobs::{BlobError, Upload};
use driftless_content::oci::{MANIFEST_BYTES_MAX, MANIFESTS};
use driftless_content::registry::{
    AnyDigest, RegistryManifest, RepositoryKey, RepositoryLink, RepositoryName,
};
use driftless_content::{BlobId, ContentStore, Digest, on_disk};
use driftless_core::name::is_label;
use futures_util::StreamExt as _;
use hyper::body::Body as _;
use tokio::time::timeout;

use super::error::Error;
use super::pull::{code_of, described, of_releases};
use super::route::{self, CONTENT_DIGEST, RegistryEndpoint, RegistryRoute};
use crate::v1::content::{IDLE_TIMEOUT, planned, pushing};
use crate::{Api, Caller};

/// Number of bytes buffered per disk write.
const WRITE_BYTES: usize = 256 << 10;
/// Maximum number of tags that one manifest push may set.
const TAGS_MAX: usize = 100;

/// Authorised write request to a repository.
struct RegistryPush<'a> {
    api: &'a Api,
    content: &'a ContentStore,
    caller: &'a Caller,
    route: &'a RegistryRoute,
    name: RepositoryName,
}

/// Serves a registry request that writes, or that queries an upload's status.
pub(super) async fn serve(
    api: &Api,
    caller: &Caller,
    route: &RegistryRoute,
    request: Request,
) -> Result<Response, Error> {
    if api.local().site.is_some() {
        let why = "an edge serves only content that releases reference; push to a hub";
        return Err(Error::new(StatusCode::METHOD_NOT_ALLOWED, "UNSUPPORTED", why));
    }
    let Some((namespace, path)) = route.name.split_once('/').filter(|(namespace, _)| is_label(namespace))
    else {
        return Err(Error::invalid(
            "NAME_INVALID",
            "a repository's name begins with its namespace, as in default/till",
        ));
    };
    pushing(api, caller, namespace)?;
    let _running = api.0.registry.uploads.run(namespace)?;
    let name = RepositoryName { namespace: namespace.to_owned(), path: path.to_owned() };
    let push = RegistryPush { api, content: planned(api).await?, caller, route, name };
    let (head, body) = request.into_parts();
    match (head.method, &route.target) {
        (Method::POST, RegistryEndpoint::Uploads) => push.begin(body).await,
        (method, RegistryEndpoint::Upload(id)) => {
            push.continue_upload(id, &method, &head.headers, body).await
        }
        (Method::PUT, RegistryEndpoint::Key(key @ (RepositoryKey::Tag(_) | RepositoryKey::Manifest(_)))) => {
            push.manifest(key, &head.headers, body).await
        }
        (Method::DELETE, RegistryEndpoint::Key(key)) => push.delete(key).await,
        _ => Err(Error::method()),
    }
}

/// Blob uploads.
impl RegistryPush<'_> {
    /// Mounts a blob from another repository, accepts a monolithic upload, or starts a chunked one.
    async fn begin(&self, body: Body) -> Result<Response, Error> {
        if let Some(link) = self.mountable().await? {
            return self.link_blob(link).await;
        }
        let whole = self.route.parameter("digest").map(route::digest).transpose()?;
        let id = self.api.0.registry.uploads.admit(&self.name.namespace, self.api.now_ms())?;
        let upload = self.new_upload().await?;
        match whole {
            Some(digest) => self.finish(self.receive(upload, body, u64::MAX).await?, digest).await,
            None => Ok(self.park(&id, upload, StatusCode::ACCEPTED)),
        }
    }

    /// Returns the link of the blob to mount, if another repository of the namespace has it.
    async fn mountable(&self) -> Result<Option<RepositoryLink>, Error> {
        let Some(digest) = self.route.parameter("mount").and_then(|text| text.parse().ok()) else {
            return Ok(None);
        };
        let Some(link) =
            self.content.repositories.link_in(&self.name.namespace, &RepositoryKey::Blob(digest))
        else {
            return Ok(None);
        };
        Ok(self.renew(vec![link.stored]).await?.is_none().then_some(link))
    }

    async fn continue_upload(
        &self,
        id: &str,
        method: &Method,
        headers: &HeaderMap,
        body: Body,
    ) -> Result<Response, Error> {
        let digest = match *method {
            Method::PUT => Some(route::digest(self.route.parameter("digest").unwrap_or_default())?),
            Method::GET | Method::HEAD | Method::PATCH | Method::DELETE => None,
            _ => return Err(Error::method()),
        };
        let upload = self.api.0.registry.uploads.take(&self.name, id)?;
        match *method {
            Method::GET | Method::HEAD => return Ok(self.park(id, upload, StatusCode::NO_CONTENT)),
            Method::DELETE => return Ok(StatusCode::NO_CONTENT.into_response()),
            _ => {}
        }
        if let Some(range) = headers.get(header::CONTENT_RANGE) {
            let first = range
                .to_str()
                .ok()
                .and_then(|range| range.trim_start_matches("bytes ").split_once('-')?.0.parse().ok());
            if first != Some(upload.written()) {
                return Ok(self.park(id, upload, StatusCode::RANGE_NOT_SATISFIABLE));
            }
        }
        let upload = self.receive(upload, body, u64::MAX).await?;
        match digest {
            Some(digest) => self.finish(upload, digest).await,
            None => Ok(self.park(id, upload, StatusCode::ACCEPTED)),
        }
    }

    async fn new_upload(&self) -> Result<Upload, Error> {
        let (blobs, namespace) = (Arc::clone(&self.content.blobs), self.name.namespace.clone());
        Ok(on_disk(move || blobs.upload(&namespace)).await?)
    }

    /// Appends a request body to an upload of at most `bytes_max` bytes. An interrupted or oversized body aborts the
    /// upload.
    async fn receive(&self, mut upload: Upload, body: Body, bytes_max: u64) -> Result<Upload, Error> {
        let broken = |why: String| Error::invalid("BLOB_UPLOAD_INVALID", why);
        let check_size = |upload: &Upload, more: u64| {
            let why = || format!("it has more than {bytes_max} bytes");
            let fits = upload.written().saturating_add(more) <= bytes_max;
            if fits { Ok(()) } else { Err(Error::new(StatusCode::PAYLOAD_TOO_LARGE, "SIZE_INVALID", why())) }
        };
        if let Some(length) = body.size_hint().exact().filter(|length| *length > 0) {
            check_size(&upload, length)?;
            let now_ms = self.api.now_ms();
            upload = on_disk(move || upload.check_room(length, now_ms).map(|()| upload)).await?;
        }
        let mut parts = body.into_data_stream();
        let mut bytes = vec![];
        loop {
            let part = timeout(IDLE_TIMEOUT, parts.next()).await;
            let part =
                part.map_err(|_| broken(format!("no data received for {} s", IDLE_TIMEOUT.as_secs())))?;
            let part =
                part.transpose().map_err(|error| broken(format!("the push was interrupted: {error}")))?;
            bytes.extend_from_slice(part.as_deref().unwrap_or_default());
            check_size(&upload, bytes.len() as u64)?;
            if bytes.len() >= WRITE_BYTES || (part.is_none() && !bytes.is_empty()) {
                let now_ms = self.api.now_ms();
                (upload, bytes) =
                    on_disk(move || upload.write(&bytes, now_ms).map(|()| (upload, bytes))).await?;
                bytes.clear();
            }
            if part.is_none() {
                return Ok(upload);
            }
        }
    }

    /// Parks an upload until its next request, and responds with its location and progress.
    fn park(&self, id: &str, upload: Upload, status: StatusCode) -> Response {
        let headers = [
            (header::LOCATION, format!("/v2/{}/blobs/uploads/{id}", self.route.name)),
            (header::RANGE, format!("0-{}", upload.written().saturating_sub(1))),
        ];
        self.api.0.registry.uploads.put(&self.name, id, upload, self.api.now_ms());
        (status, headers).into_response()
    }

    async fn finish(&self, upload: Upload, digest: AnyDigest) -> Result<Response, Error> {
        self.link_blob(self.store(upload, digest).await?).await
    }

    async fn store(&self, upload: Upload, digest: AnyDigest) -> Result<RepositoryLink, Error> {
        let now_ms = self.api.now_ms();
        Ok(on_disk(move || {
            upload.finish(&digest, now_ms).map(|stored| RepositoryLink::to_blob(digest, stored))
        })
        .await?)
    }

    async fn link_blob(&self, link: RepositoryLink) -> Result<Response, Error> {
        let digest = link.digest.clone();
        self.write(vec![(RepositoryKey::Blob(digest.clone()), Some(link))]).await?;
        Ok(self.created("blobs", digest).into_response())
    }
}

/// Manifest pushes and deletions.
impl RegistryPush<'_> {
    async fn manifest(
        &self,
        key: &RepositoryKey,
        headers: &HeaderMap,
        body: Body,
    ) -> Result<Response, Error> {
        let invalid = |why: String| Error::invalid("MANIFEST_INVALID", why);
        let own_tag = if let RepositoryKey::Tag(tag) = key { Some(&**tag) } else { None };
        let names: Vec<&str> = own_tag.into_iter().chain(self.route.all("tag")).collect();
        if names.len() > TAGS_MAX {
            return Err(Error::new(
                StatusCode::URI_TOO_LONG,
                "UNSUPPORTED",
                format!("one push can set at most {TAGS_MAX} tags"),
            ));
        }
        let tags = names.iter().map(|tag| route::tag(tag)).collect::<Result<Vec<RepositoryKey>, _>>()?;
        // Write the manifest to disk first, so that slow clients do not pin memory.
        let upload = self.receive(self.new_upload().await?, body, MANIFEST_BYTES_MAX).await?;
        let _permit = self.api.0.registry.uploads.parse().await;
        let read = on_disk(move || upload.read().map(|bytes| (upload, bytes)));
        let (upload, bytes) = read.await.map_err(BlobError::from)?;
        let outline = RegistryManifest::parse(&bytes).map_err(invalid)?;
        let given =
            headers.get(header::CONTENT_TYPE).and_then(|given| given.to_str().ok()?.split(';').next());
        let media_type =
            outline.media_type.as_deref().or(given).map(str::trim).filter(|given| MANIFESTS.contains(given));
        let media_type = media_type
            .ok_or_else(|| invalid(format!("its media type is not one of {}", MANIFESTS.join(", "))))?;
        self.adopt(&outline).await?;
        let children = self.children(&outline).await?;
        let digest = if let RepositoryKey::Manifest(digest) = key {
            digest.clone()
        } else {
            Digest::of(&bytes).into()
        };
        let subject = outline.subject.as_ref().map(|subject| subject.digest.clone());
        let media_type = Some(media_type.to_owned());
        let link = RepositoryLink {
            media_type,
            subject: subject.clone(),
            children,
            ..self.store(upload, digest.clone()).await?
        };
        let tags = tags.into_iter().map(|tag| (tag, Some(link.of_tag())));
        self.write(
            [(RepositoryKey::Manifest(digest.clone()), Some(link.clone()))].into_iter().chain(tags).collect(),
        )
        .await?;
        tracing::info!(by = self.caller.name, repository = self.route.name, %digest, tags = ?names, "a manifest was pushed");
        let subject = subject.map(|subject| ("oci-subject", subject.to_string()));
        let tags = self.route.all("tag").map(|tag| ("oci-tag", tag.to_owned()));
        Ok((
            AppendHeaders(subject.into_iter().chain(tags).collect::<Vec<_>>()),
            self.created("manifests", digest),
        )
            .into_response())
    }

    /// Links into the repository those of a manifest's children that only a release provides under this name. Clients
    /// see them as present, and so do not push them.
    async fn adopt(&self, outline: &RegistryManifest) -> Result<(), Error> {
        let Some(released) = of_releases(self.api, self.content, self.name.clone()).await? else {
            return Ok(());
        };
        let mut open: Vec<RepositoryKey> = outline.children().map(|(key, _)| key).collect();
        let mut adopted = BTreeMap::new();
        while let Some(key) = open.pop() {
            let is_new =
                !adopted.contains_key(&key) && self.content.repositories.link(&self.name, &key).is_none();
            let Some(link) = released.link(&key).filter(|_| is_new) else { continue };
            open.extend(link.children.iter().flat_map(|&child| {
                [RepositoryKey::Manifest(child.into()), RepositoryKey::Blob(child.into())]
            }));
            adopted.insert(key, link);
        }
        if adopted.is_empty()
            || self.renew(adopted.values().map(|link| link.stored).collect()).await?.is_some()
        {
            return Ok(());
        }
        self.write(adopted.into_iter().map(|(key, link)| (key, Some(link))).collect()).await
    }

    /// Returns the stored digests of a manifest's children, and fails if the repository lacks any.
    async fn children(&self, outline: &RegistryManifest) -> Result<Vec<Digest>, Error> {
        let lacks = |digest: String| {
            Error::invalid("MANIFEST_BLOB_UNKNOWN", format!("{} lacks {digest}", self.route.name))
        };
        let stored = outline.children().map(|(key, child)| {
            let link = self.content.repositories.link(&self.name, &key);
            link.map(|link| link.stored).ok_or_else(|| lacks(child.digest.to_string()))
        });
        let mut stored = stored.collect::<Result<Vec<Digest>, _>>()?;
        stored.sort_unstable();
        stored.dedup();
        match self.renew(stored.clone()).await? {
            None => Ok(stored),
            Some(digest) => Err(lacks(digest.to_string())),
        }
    }

    /// Retains blobs for another day, so that none is evicted before a manifest references it. Returns the digest of
    /// the first missing one, if any.
    async fn renew(&self, digests: Vec<Digest>) -> Result<Option<Digest>, Error> {
        let (blobs, namespace, now_ms) =
            (Arc::clone(&self.content.blobs), self.name.namespace.clone(), self.api.now_ms());
        on_disk(move || {
            for id in digests.into_iter().filter_map(|digest| BlobId::new(&namespace, digest)) {
                if !blobs.renew(&id, now_ms)? {
                    return Ok(Some(id.digest));
                }
            }
            Ok(None)
        })
        .await
    }

    /// Deletes a tag, manifest or blob link from the repository. Content that a release references remains available
    /// under the release's names.
    async fn delete(&self, key: &RepositoryKey) -> Result<Response, Error> {
        let what = described(self.route, key);
        if self.content.repositories.link(&self.name, key).is_none() {
            return Err(Error::unknown(code_of(key), format!("no client has pushed {what}")));
        }
        self.write(vec![(key.clone(), None)]).await?;
        tracing::info!(by = self.caller.name, what, "a client deleted from a repository");
        Ok(StatusCode::ACCEPTED.into_response())
    }

    async fn write(&self, links: Vec<(RepositoryKey, Option<RepositoryLink>)>) -> Result<(), Error> {
        let (repositories, name) = (Arc::clone(&self.content.repositories), self.name.clone());
        let (hub, now_ms) = (self.api.local().node.clone(), self.api.now_ms());
        Ok(on_disk(move || repositories.write(&name, links, (&hub, now_ms))).await?)
    }

    fn created(&self, what: &str, digest: AnyDigest) -> impl IntoResponse + use<> {
        let location = format!("/v2/{}/{what}/{digest}", self.route.name);
        (StatusCode::CREATED, [(header::LOCATION, location), (CONTENT_DIGEST, digest.into())])
    }
}
