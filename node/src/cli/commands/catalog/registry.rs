//! A read-only client for one repository of an external registry, following the OCI distribution specification 1.1.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

use driftless_content::Digest;
use driftless_content::oci::{
    DEFAULT_REGISTRY, Descriptor, MANIFEST_BYTES_MAX, MANIFESTS, Reference, is_tag,
};
use driftless_content::registry::tags;
use driftless_fleet::clock::now_ms;
use driftless_format::limit;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use ureq::http::Response;
use ureq::{Agent, Body};

use super::images::{BlobSourceReader, ImageSource};
use super::login::{self, Login};
use crate::cli::client::web;
use crate::cli::failure::CliError;

/// Maximum number of pages in one list of tags or referrers; `LIST_BYTES_MAX` limits its total size.
const PAGES_MAX: usize = 1_000;
const LIST_BYTES_MAX: usize = 16 << 20;
/// Maximum length of a registry's error message that is quoted, in characters.
const MESSAGE_CHARS_MAX: usize = 1_000;
/// Backoff after a 429 response without `Retry-After`.
const DEFAULT_RATE_LIMIT_BACKOFF: Duration = Duration::from_secs(3_600);

/// The fields that the client needs from a registry's JSON responses. Parsing into a `Value` could take 100 times the
/// response's size.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ResponseBody {
    #[serde(rename = "mediaType")]
    media_type: Option<String>,
    token: Option<String>,
    access_token: Option<String>,
    errors: Option<Vec<ResponseError>>,
}

#[derive(Deserialize)]
struct ResponseError {
    message: Option<String>,
}

#[derive(Deserialize)]
struct TagsPage {
    tags: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct ReferrersPage {
    manifests: Option<Vec<Descriptor>>,
}

/// A client for one repository of an external OCI registry.
pub(in crate::cli::commands) struct RemoteRepository {
    agent: Agent,
    reference: Reference,
    /// Scheme and host.
    origin: String,
    /// Credentials file to use instead of the default ones.
    logins: Option<PathBuf>,
    authorization: Mutex<Option<String>>,
    pause: OnceLock<Duration>,
    /// The most recently fetched manifest, cached because registries rate-limit manifest pulls.
    last: Mutex<Option<(Digest, Vec<u8>)>>,
}

impl RemoteRepository {
    /// Makes a client. A registry on this machine may lack TLS, and needs no proxy.
    pub(in crate::cli::commands) fn of(reference: &Reference, is_plain: bool) -> Result<Self, CliError> {
        let host =
            if reference.registry == DEFAULT_REGISTRY { "registry-1.docker.io" } else { &reference.registry };
        let name =
            host.rsplit_once(':').filter(|(_, port)| !port.contains(']')).map_or(host, |(name, _)| name);
        let is_local = web::is_local(name);
        let agent = web::agent(is_local);
        let is_plain = is_plain || (is_local && agent.get(format!("https://{host}/v2/")).call().is_err());
        let origin = format!("{}://{host}", if is_plain { "http" } else { "https" });
        Ok(Self {
            agent,
            reference: reference.clone(),
            origin,
            logins: None,
            authorization: Mutex::default(),
            pause: OnceLock::new(),
            last: Mutex::default(),
        })
    }

    /// Sets the credentials file to use instead of the default ones.
    pub(in crate::cli::commands) fn with_logins(self, logins: Option<PathBuf>) -> Self {
        Self { logins, ..self }
    }

    /// Returns the manifest under a tag or a digest, if there is one.
    pub(in crate::cli::commands) fn find(&self, name: &str) -> Result<Option<Descriptor>, CliError> {
        let Some(response) = self.get(&self.path("manifests", name))? else { return Ok(None) };
        let content_type = response.body().mime_type().unwrap_or_default().to_owned();
        let bytes = self.whole(response)?;
        let digest = Digest::of(&bytes);
        if name.parse().is_ok_and(|wanted: Digest| wanted != digest) {
            return Err(self.refusal(&format!("returned bytes that do not match the digest of {name}")));
        }
        let own =
            serde_json::from_slice::<ResponseBody>(&bytes).unwrap_or_default().media_type.unwrap_or_default();
        let media_type = [own.as_str(), &content_type].into_iter().find(|found| MANIFESTS.contains(found));
        let media_type = media_type.ok_or_else(|| {
            self.refusal(&format!("returned {content_type:?} for {name}, which is not an image"))
        })?;
        let descriptor =
            Descriptor { media_type: media_type.to_owned(), digest, size: Some(bytes.len() as u64) };
        *self.last.lock().unwrap_or_else(PoisonError::into_inner) = Some((digest, bytes));
        Ok(Some(descriptor))
    }

    /// Returns a tag's digest from a HEAD request, if the registry reports it. Docker Hub does not count this as a
    /// pull.
    pub(in crate::cli::commands) fn digest_of(&self, tag: &str) -> Result<Option<Digest>, CliError> {
        let response = self.request(true, &self.path("manifests", tag), web::REQUEST_TIME_MAX)?;
        Ok(response.and_then(|response| {
            response.headers().get("docker-content-digest")?.to_str().ok()?.parse().ok()
        }))
    }

    /// Returns all tags.
    pub(in crate::cli::commands) fn tags(&self) -> Result<BTreeSet<String>, CliError> {
        let mut tags = BTreeSet::new();
        let take = |page: TagsPage| tags.extend(page.tags.into_iter().flatten().filter(|tag| is_tag(tag)));
        if self.list(self.path("tags", "list"), "tags", take)? { Ok(tags) } else { Err(self.no_access()) }
    }

    /// Returns the manifests that refer to `subject`, or `None` if the registry lacks the referrers API.
    pub(in crate::cli::commands) fn listed_referrers(
        &self,
        subject: Digest,
    ) -> Result<Option<Vec<Descriptor>>, CliError> {
        let mut referrers = vec![];
        let take = |page: ReferrersPage| referrers.extend(page.manifests.into_iter().flatten());
        let exists = self.list(self.path("referrers", &subject.to_string()), "manifests", take)?;
        Ok(exists.then_some(referrers))
    }

    /// Returns the signatures and other artifacts that belong to a manifest, each with its reference.
    pub(in crate::cli::commands) fn referrers(
        &self,
        subject: Digest,
    ) -> Result<Vec<(Descriptor, String)>, CliError> {
        let named = |tag, digest| Reference { tag, digest, ..self.reference.clone() }.to_string();
        let listed = self.listed_referrers(subject)?;
        // Without the referrers API, the list is an index under a fallback tag, the last of these tags.
        let tags = tags::cosign_tags(subject).into_iter().take(2 + usize::from(listed.is_none()));
        let mut found: Vec<_> = listed
            .into_iter()
            .flatten()
            .map(|entry| (entry.clone(), named(None, Some(entry.digest))))
            .collect();
        for tag in tags {
            found.extend(self.find(&tag)?.map(|descriptor| (descriptor, named(Some(tag), None))));
        }
        Ok(found)
    }

    /// Returns the backoff that the registry has requested by rate limiting, if any.
    pub(in crate::cli::commands) fn pause(&self) -> Option<Duration> {
        self.pause.get().copied()
    }

    /// Passes each page of a list to `take`. Returns false if there is no such list.
    fn list<P: DeserializeOwned>(
        &self,
        mut path: String,
        field: &str,
        mut take: impl FnMut(P),
    ) -> Result<bool, CliError> {
        let (began, mut bytes) = (Instant::now(), 0);
        for page in 0..PAGES_MAX {
            let Some(response) = self.get(&path)? else {
                return if page == 0 {
                    Ok(false)
                } else {
                    Err(self.refusal(&format!("lacks a later page of its {field}")))
                };
            };
            let link = response.headers().get("link").and_then(|link| link.to_str().ok());
            let link = link.and_then(|link| Some(link.split_once('<')?.1.split_once('>')?.0));
            let next = link.map(|link| link.strip_prefix(&self.origin).unwrap_or(link).to_owned());
            let listed = self.whole(response)?;
            bytes += listed.len();
            take(self.parse(&listed)?);
            match next.filter(|next| next.starts_with('/')) {
                None => return Ok(true),
                Some(_) if bytes > LIST_BYTES_MAX || began.elapsed() > web::REQUEST_TIME_MAX => break,
                Some(next) => path = next,
            }
        }
        Err(self.refusal(&format!(
            "lists {field} on more than {PAGES_MAX} pages, in more than {LIST_BYTES_MAX} bytes, or for more than {} s", web::REQUEST_TIME_MAX.as_secs()
        )))
    }

    fn get(&self, path: &str) -> Result<Option<Response<Body>>, CliError> {
        self.request(false, path, web::REQUEST_TIME_MAX)
    }

    /// Sends a GET or HEAD request, authenticating after a 401. Returns `None` for a 404.
    fn request(
        &self,
        is_head: bool,
        path: &str,
        timeout: Duration,
    ) -> Result<Option<Response<Body>>, CliError> {
        let mut authorization = self.authorization.lock().unwrap_or_else(PoisonError::into_inner);
        let ask = |authorization: Option<&String>| {
            let url = format!("{}{path}", self.origin);
            let request = if is_head { self.agent.head(url) } else { self.agent.get(url) };
            let request = request.config().timeout_global(Some(timeout)).build();
            let mut request = request.header("accept", MANIFESTS.join(", "));
            if let Some(authorization) = authorization {
                request = request.header("authorization", authorization);
            }
            request.call().map_err(|error| self.refusal(&format!("cannot be read: {error}")))
        };
        let mut response = ask(authorization.as_ref())?;
        if response.status() == 401 {
            let challenge = response.headers().get("www-authenticate").and_then(|value| value.to_str().ok());
            *authorization = self.sign_in(challenge.unwrap_or_default())?;
            response = ask(authorization.as_ref())?;
        }
        match response.status().as_u16() {
            200 => Ok(Some(response)),
            404 => Ok(None),
            401 | 403 => Err(self.no_access()),
            _ => Err(self.error_from_response(response)),
        }
    }

    /// Converts an error response to a failure, and records any backoff that it requests.
    fn error_from_response(&self, response: Response<Body>) -> CliError {
        let status = response.status();
        let asked = response.headers().get("retry-after").and_then(|value| value.to_str().ok());
        let asked = asked.and_then(|text| match httpdate::parse_http_date(text) {
            Ok(time) => {
                Some(time.duration_since(UNIX_EPOCH + Duration::from_millis(now_ms())).unwrap_or_default())
            }
            Err(_) => text.parse().ok().map(Duration::from_secs),
        });
        if let Some(pause) = asked.or((status == 429).then_some(DEFAULT_RATE_LIMIT_BACKOFF)) {
            self.pause.get_or_init(|| pause);
        }
        let errors = self.json(response).unwrap_or_default().errors.unwrap_or_default();
        let message = errors.first().and_then(|error| error.message.as_deref()).unwrap_or_default();
        let message: String = message.escape_debug().take(MESSAGE_CHARS_MAX).collect();
        self.refusal(format!("answers {status} {message}").trim_end())
    }

    /// Handles a `WWW-Authenticate` challenge, and returns the `Authorization` header for further requests.
    fn sign_in(&self, challenge: &str) -> Result<Option<String>, CliError> {
        let login = login::of(&self.reference, self.logins.as_deref())?;
        let (scheme, parameters) = challenge.split_once(' ').unwrap_or((challenge, ""));
        if !scheme.eq_ignore_ascii_case("bearer") {
            return Ok(login.and_then(|login| login.basic()));
        }
        let parameters = parameters_of(parameters);
        let realm = parameters.get("realm").ok_or_else(|| self.refusal("names no authentication realm"))?;
        if self.origin.starts_with("https:") && !realm.starts_with("https://") {
            return Err(self.refusal(&format!("requests authentication without TLS at {realm}")));
        }
        let scope = format!("repository:{}:pull", self.reference.repository);
        let asked = [("service", parameters.get("service").map_or("", String::as_str)), ("scope", &scope)];
        let answer = match &login {
            Some(Login::Token(token)) => {
                let grant =
                    [("grant_type", "refresh_token"), ("client_id", "driftless"), ("refresh_token", token)];
                self.agent.post(realm).send_form(asked.into_iter().chain(grant))
            }
            login => {
                let request = self.agent.get(realm).query_pairs(asked);
                match login.as_ref().and_then(Login::basic) {
                    Some(basic) => request.header("authorization", basic).call(),
                    None => request.call(),
                }
            }
        };
        let answer = answer.map_err(|error| self.refusal(&format!("refused the authentication: {error}")))?;
        match answer.status().as_u16() {
            200..300 => {}
            429 | 500.. => return Err(self.error_from_response(answer)),
            _ => return Err(self.no_access()),
        }
        let answer = self.json(answer)?;
        Ok(answer.token.or(answer.access_token).map(|token| format!("Bearer {token}")))
    }

    fn path(&self, what: &str, name: &str) -> String {
        format!("/v2/{}/{what}/{name}", self.reference.repository)
    }

    fn json(&self, response: Response<Body>) -> Result<ResponseBody, CliError> {
        self.parse(&self.whole(response)?)
    }

    fn parse<T: DeserializeOwned>(&self, bytes: &[u8]) -> Result<T, CliError> {
        serde_json::from_slice(bytes)
            .map_err(|error| self.refusal(&format!("returned invalid JSON: {error}")))
    }

    fn whole(&self, response: Response<Body>) -> Result<Vec<u8>, CliError> {
        limit::read(response.into_body().into_reader(), MANIFEST_BYTES_MAX)
            .map_err(|error| self.refusal(&format!("returned a response that cannot be read: {error}")))
    }

    fn no_access(&self) -> CliError {
        let Reference { registry, repository, .. } = &self.reference;
        self.refusal(&format!("has no {repository}, or wants a login: try `docker login {registry}`"))
    }

    fn refusal(&self, what: &str) -> CliError {
        CliError::Refused(format!("registry {} {what}", self.reference.registry))
    }
}

impl ImageSource for RemoteRepository {
    fn open(&self, blob: &Descriptor) -> Result<BlobSourceReader, CliError> {
        let last = self
            .last
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take_if(|(digest, _)| *digest == blob.digest);
        if let Some((_, bytes)) = last {
            return Ok(Box::new(std::io::Cursor::new(bytes)));
        }
        let path =
            self.path(if blob.is_manifest() { "manifests" } else { "blobs" }, &blob.digest.to_string());
        let size = blob.size.filter(|_| !blob.is_manifest()).unwrap_or_default();
        let response = self.request(false, &path, web::download_time_max(size))?;
        let response = response.ok_or_else(|| self.refusal(&format!("lacks {}", blob.digest)))?;
        Ok(Box::new(response.into_body().into_reader()))
    }
}

/// Reads the parameters of a challenge: RFC 9110, section 11.2. A quoted value may have commas.
fn parameters_of(mut text: &str) -> BTreeMap<String, String> {
    let mut parameters = BTreeMap::new();
    while let Some((name, rest)) = text.split_once('=') {
        let rest = rest.trim_start();
        let (value, rest) = match rest.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"').unwrap_or((quoted, "")),
            None => rest.split_once(',').unwrap_or((rest, "")),
        };
        parameters.insert(name.trim_matches([',', ' ']).to_lowercase(), value.trim().to_owned());
        text = rest;
    }
    parameters
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;

    use driftless_content::oci::MANIFEST;
    use serde_json::json;

    use super::*;

    #[test]
    fn token_is_not_forwarded_on_blob_redirects() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let host = listener.local_addr().unwrap().to_string();
        let registry = RemoteRepository::of(&format!("{host}/shop/till:1").parse().unwrap(), true).unwrap();
        std::thread::spawn(move || {
            for mut client in listener.incoming().map(Result::unwrap) {
                let lines = BufReader::new(&client).lines().map(Result::unwrap);
                let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
                let (status, body) = answer(&host, &head);
                write!(client, "HTTP/1.1 {status}\r\nconnection: close\r\n\r\n{body}").unwrap();
            }
        });
        let image = registry.find("1").unwrap().unwrap();
        let found = registry.referrers(image.digest).unwrap();
        assert_eq!(
            found.iter().map(|(found, _)| found.digest).collect::<Vec<_>>(),
            [b"1", b"2"].map(|page| Digest::of(page))
        );
        let layer = Descriptor { media_type: String::new(), digest: Digest::of(b"layer"), size: None };
        assert_eq!(Digest::of_reader(registry.open(&layer).unwrap()).unwrap().0, layer.digest);
        assert!(registry.find("busy").unwrap_err().to_string().contains("429 Too Many Requests pull limit"));
    }

    /// Responds as a mock registry with a token service, a two-page referrers list, and redirects for blobs.
    fn answer(host: &str, head: &[String]) -> (String, String) {
        let path = head[0].split(' ').nth(1).unwrap();
        let has_token = head.iter().any(|line| line == "authorization: Bearer t");
        let page = |name: &[u8]| {
            json!({"manifests": [{"mediaType": MANIFEST, "digest": Digest::of(name)}]}).to_string()
        };
        let (status, body) = match path.strip_prefix("/v2/shop/till/").unwrap_or(path) {
            "/token?service=s&scope=repository%3Ashop%2Ftill%3Apull" => {
                ("200 OK", r#"{"token": "t"}"#.to_owned())
            }
            "/elsewhere" if !has_token => ("200 OK", "layer".to_owned()),
            _ if !has_token => (
                &*format!("401 No\r\nwww-authenticate: Bearer realm=\"http://{host}/token\",service=\"s\""),
                String::new(),
            ),
            "manifests/1" => ("200 OK", json!({"mediaType": MANIFEST}).to_string()),
            "manifests/busy" => ("429 No", json!({"errors": [{"message": "pull limit"}]}).to_string()),
            "referrers/more" => ("200 OK", page(b"2")),
            path if path.starts_with("referrers/") => {
                ("200 OK\r\nlink: </v2/shop/till/referrers/more>; rel=\"next\"", page(b"1"))
            }
            path if path.starts_with("blobs/") => ("307 Moved\r\nlocation: /elsewhere", String::new()),
            _ => ("404 No", String::new()),
        };
        (status.to_owned(), body)
    }

    #[test]
    fn a_challenge_may_have_commas_in_its_values() {
        let found = parameters_of(r#"Realm="https://a/token?x=1", scope="repository:a:pull,push",service=b"#);
        let values: Vec<&str> = ["realm", "scope", "service"].iter().map(|name| &*found[*name]).collect();
        assert_eq!(values, ["https://a/token?x=1", "repository:a:pull,push", "b"]);
    }
}
