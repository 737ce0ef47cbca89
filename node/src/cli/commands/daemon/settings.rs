//! Settings of a daemon. Flags come first, then `DRIFTLESS_*` variables, a TOML file, and the defaults.

use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use driftless_content::blobs::Limits;
use driftless_core::schema::names::check_dns_label;
use driftless_core::store::StoreEngine;
use driftless_format::size::parse_size;
use driftless_format::text;
use driftless_format::time::parse_duration;
use driftless_identity::NodeIdentity;
use serde::de::DeserializeOwned;

use crate::cli::failure::Failure;

/// Largest token file, in bytes.
const TOKEN_BYTES_MAX: u64 = 64 * 1_024;

/// Settings that hubs and edges share.
#[derive(Debug, Args)]
pub struct Daemon {
    /// The address to serve the API on; port 0 takes a free one [default: 127.0.0.1:7421]
    #[arg(long, value_name = "ADDR", env = "DRIFTLESS_API", value_parser = address)]
    pub api: Option<SocketAddr>,
    /// Most bytes a second to send to each peer, on average; policy goes first [default: what the link carries]
    #[arg(long, value_name = "BYTES", env = "DRIFTLESS_RATE_LIMIT")]
    pub rate_limit: Option<NonZeroU64>,
    /// Ping a link after this time of silence [default: 5s]
    ///
    /// The pings let sites notice a restarted hub, and let hubs notice a dead site.
    #[arg(long, value_name = "TIME", env = "DRIFTLESS_PING_EVERY")]
    pub ping_every: Option<String>,
    /// Read the whole store back within this time, to find data that the disk lost [default: 24h]
    #[arg(long, value_name = "TIME", env = "DRIFTLESS_SCRUB_WITHIN")]
    pub scrub_within: Option<String>,
    /// Most bytes of charts, manifests and images, as in 20GB [default: half of the disk]
    #[arg(long, value_name = "SIZE", env = "DRIFTLESS_CONTENT_LIMIT")]
    pub content_limit: Option<String>,
    /// The share of the disk that charts, manifests and images leave free [default: 10%]
    #[arg(long, value_name = "PERCENT", env = "DRIFTLESS_CONTENT_KEEP_FREE")]
    pub content_keep_free: Option<String>,
    /// The database for a new store: sled or redb [default: sled]
    ///
    /// An existing store keeps its own database. To change it, see migrate-store.
    #[arg(long, value_name = "ENGINE", env = "DRIFTLESS_STORE")]
    pub store: Option<StoreEngine>,
    /// A TOML file with settings
    #[arg(long, value_name = "FILE", env = "DRIFTLESS_CONFIG")]
    pub config: Option<PathBuf>,
    /// Stop when standard input ends
    #[arg(long, hide = true)]
    pub exit_with_stdin: bool,
}

/// Parses an address to listen on.
pub(in crate::cli::commands) fn address(text: &str) -> Result<SocketAddr, &'static str> {
    text.parse().map_err(|_| "write an IP address and a port, as in 0.0.0.0:7420")
}

/// Reads the settings file, if one is given.
pub(in crate::cli::commands) fn read<T: DeserializeOwned + Default>(
    file: Option<&Path>,
) -> Result<T, Failure> {
    let Some(file) = file else { return Ok(T::default()) };
    let shown = file.display().to_string();
    let text = text::read_file(file).map_err(|source| Failure::io("read", shown.clone(), source))?;
    toml::from_str(&text).map_err(|error| Failure::Usage(format!("{shown}: {error}")))
}

/// Returns the join token: the content of `@FILE`, or the argument itself. The node needs it only at its first start,
/// so later starts do not read the file.
pub(in crate::cli::commands) fn join_token(
    given: Option<String>,
    data_dir: &Path,
) -> Result<Option<String>, Failure> {
    let Some(given) = given else { return Ok(None) };
    if NodeIdentity::exists(data_dir) {
        return Ok(None);
    }
    let Some(file) = given.strip_prefix('@') else { return Ok(Some(given)) };
    let failed = |source| Failure::io("read the token in", file, source);
    let size = std::fs::metadata(file).map_err(failed)?.len();
    if size > TOKEN_BYTES_MAX {
        return Err(Failure::Usage(format!("{file} has {size} bytes and is no token")));
    }
    let text = text::read_file(file).map_err(failed)?;
    Ok(Some(text.trim().to_owned()))
}

/// Parses the limits of content from flags or a settings file.
pub(in crate::cli::commands) fn content(
    limit: Option<String>,
    keep_free: Option<String>,
) -> Result<Limits, Failure> {
    let mut limits = Limits::default();
    if let Some(text) = limit {
        let wrong = || Failure::Usage(format!("content-limit: {text:?} is no size such as 20GB or 500MiB"));
        limits.bytes_max = Some(parse_size(&text).ok_or_else(wrong)?);
    }
    if let Some(text) = keep_free {
        let wrong = || Failure::Usage(format!("content-keep-free: {text:?} is no share from 0% to 100%"));
        let percent = text.trim().strip_suffix('%').and_then(|number| number.trim().parse().ok());
        limits.free_percent = percent.filter(|percent| *percent <= 100).ok_or_else(wrong)?;
    }
    Ok(limits)
}

/// Parses a duration from a flag or a settings file.
pub(in crate::cli::commands) fn duration(
    name: &str,
    text: Option<String>,
    usual: Duration,
) -> Result<Duration, Failure> {
    let Some(text) = text else { return Ok(usual) };
    match parse_duration(&text) {
        Some(ms) if ms > 0 => Ok(Duration::from_millis(ms)),
        _ => Err(Failure::Usage(format!("--{name}: {text:?} is no duration such as 60s"))),
    }
}

/// Refuses a name that the first start would keep for good. Later starts do not read it.
pub(in crate::cli::commands) fn first_name(
    setting: &str,
    name: Option<&str>,
    data_dir: &Path,
) -> Result<(), Failure> {
    let checked = name.filter(|_| !NodeIdentity::exists(data_dir)).map_or(Ok(()), check_dns_label);
    checked.map_err(|why| Failure::Usage(format!("{setting}: {why}")))
}

/// Returns the given list, or the settings file's if the given one is empty. Commas divide entries, as in a flag.
pub(in crate::cli::commands) fn list(given: Vec<String>, file: Option<Vec<String>>) -> Vec<String> {
    if given.is_empty() {
        file.iter().flatten().flat_map(|entry| entry.split(',')).map(str::to_owned).collect()
    } else {
        given
    }
}

/// Makes a path absolute, so that it does not depend on the working directory of the daemon's commands.
pub(in crate::cli::commands) fn absolute(path: PathBuf) -> PathBuf {
    std::path::absolute(&path).unwrap_or(path)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_token_is_read_from_its_file_at_the_first_start_alone() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("token");
        std::fs::write(&file, "dft1.abc\n").unwrap();
        let given = Some(format!("@{}", file.display()));
        assert_eq!(join_token(given.clone(), dir.path()).unwrap().as_deref(), Some("dft1.abc"));
        std::fs::remove_file(&file).unwrap();
        assert!(join_token(given.clone(), dir.path()).is_err());
        NodeIdentity::create_fleet(dir.path(), "eu-1", "eu", &[], 1_790_000_000).unwrap();
        assert_eq!(join_token(given, dir.path()).unwrap(), None);
    }

    #[test]
    fn durations_are_positive() {
        let usual = Duration::from_secs(60);
        assert_eq!(duration("x", None, usual).unwrap(), usual);
        assert_eq!(duration("x", Some("5s".into()), usual).unwrap(), Duration::from_secs(5));
        assert!(duration("x", Some("0s".into()), usual).is_err());
    }
}
