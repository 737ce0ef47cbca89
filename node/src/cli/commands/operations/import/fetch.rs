//! Downloads the charts that have no digest in a Helm index, to compute it.

use std::io::Read as _;
use std::sync::{Arc, OnceLock};

use driftless_content::Digest;
use driftless_format::archive::CHART_BYTES_MAX;
use driftless_format::import::FetchChartDigest;
use driftless_model::resources::release::ReleaseIdentityView;
use ureq::Agent;
use ureq::http::Uri;

use super::known::ExistingResources;
use crate::cli::client::web;

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// Returns a callback that finds a chart's digest. Releases are immutable, so it downloads only charts that the catalog
/// lacks.
pub(super) fn digests(releases: Arc<ExistingResources>) -> Arc<FetchChartDigest> {
    let agents = [OnceLock::new(), OnceLock::new()];
    Arc::new(move |release, url| {
        if let Some(digest) = releases
            .get(release)
            .and_then(|live| ReleaseIdentityView::of(&live.resource).digest.map(str::to_owned))
        {
            return Ok(digest);
        }
        let uri = url.parse::<Uri>().ok().filter(|uri| matches!(uri.scheme_str(), Some("http" | "https")));
        let uri =
            uri.ok_or("--fetch reads only http and https; `driftless catalog push` reads registries")?;
        let host = uri.host().unwrap_or_default();
        let is_local = web::is_local(host);
        let agent = agents[usize::from(is_local)].get_or_init(|| web::agent(is_local));
        // Show only host and path, because the rest of a URL may contain a password.
        download(agent, url).map_err(|why| format!("{host}{} {why}", uri.path()))
    })
}

fn download(agent: &Agent, url: &str) -> Result<String, String> {
    let response = agent.get(url).call().map_err(|error| format!("cannot be read: {error}"))?;
    if response.status() != 200 {
        return Err(format!("answers {}", response.status()));
    }
    let mut body = response.into_body().into_reader().take(CHART_BYTES_MAX + 1);
    let mut magic = [0; 2];
    if let Err(error) = body.read_exact(&mut magic)
        && error.kind() != std::io::ErrorKind::UnexpectedEof
    {
        return Err(format!("broke off: {error}"));
    }
    if magic != GZIP_MAGIC {
        return Err("is not a packaged chart; is it a login page?".to_owned());
    }
    match Digest::of_reader(magic.chain(body)).map_err(|error| format!("broke off: {error}"))? {
        (_, size) if size > CHART_BYTES_MAX => Err(format!("has more than {CHART_BYTES_MAX} bytes")),
        (digest, _) => Ok(digest.to_string()),
    }
}
