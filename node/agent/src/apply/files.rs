//! Rendering of the active configuration as files: `config.json`, `config.yaml`, `config.env` and `config.hash`.
//!
//! [`driftless_format::config`] defines their formats.
//!
//! Each file is replaced atomically (write, fsync, rename). `config.hash` is renamed last, once the others are durable.
//!
//! To verify that the files are consistent, a reader compares `config.hash` with the hash inside the file that it read
//! (`configHash`, `DRIFTLESS_CONFIG_HASH`). They differ only during an update or, after a crash in mid-update, until
//! the node restarts.
//!
//! Missing, corrupt or edited files are reported as drift: see `folder`.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use driftless_core::store::atomic_file::remove_if_present;
use driftless_fleet::drift::ConfigDrift;
use driftless_format::config::{plain, read_back, read_env_back, to_env, to_json};
use driftless_format::limit::{self, FILE_BYTES_MAX};
use driftless_format::text;
use driftless_format::yaml::to_yaml;
use driftless_model::decode;
use driftless_model::resources::site_status::ConfigHashView;
use serde_json::Value;

/// Name of the file that is written last.
const HASH_FILE: &str = "config.hash";
/// Names of the rendered configuration files, in the order in which they are replaced.
pub(crate) const FILES: [&str; 4] = ["config.json", "config.yaml", "config.env", HASH_FILE];

/// Failure to write a configuration file or its directory. No file is left partially written.
#[derive(Debug, thiserror::Error)]
#[error("cannot write {}: {source}", path.display())]
pub struct RenderError {
    path: PathBuf,
    source: io::Error,
}

/// Fault-injection hook, called before each externally visible file operation. An error simulates a crash at that
/// point.
pub(crate) type CrashPoint = fn() -> io::Result<()>;

/// Writes a configuration (`{site, namespace, configHash, values, apps}`) to a directory, and creates the
/// directory if needed. The files are durable when this returns.
pub fn render(dir: &Path, config: &Value) -> Result<(), RenderError> {
    replace(dir, &contents(config), || Ok(()))
}

/// Returns the contents of a configuration's files, in the order of [`FILES`].
pub(crate) fn contents(config: &Value) -> [String; FILES.len()] {
    let hash = hash_in(config).unwrap_or_default();
    let shown = plain(config);
    [to_json(&shown), to_yaml(&shown), to_env(&shown), format!("{hash}\n")]
}

/// Writes all files under temporary names, and then renames them.
pub(crate) fn replace(
    dir: &Path,
    contents: &[String; FILES.len()],
    step: CrashPoint,
) -> Result<(), RenderError> {
    fs::create_dir_all(dir).map_err(|source| failed(dir, source))?;
    let mut written = Vec::with_capacity(FILES.len());
    for (name, content) in FILES.iter().zip(contents) {
        let beside = temporary_path(dir, name);
        written
            .push((create(&beside, content.as_bytes()).map_err(|source| failed(&beside, source))?, beside));
    }
    // With all files written first, a journalling file system commits their directory entries together.
    for (file, path) in written {
        file.sync_all().map_err(|source| failed(&path, source))?;
    }
    for name in FILES {
        if name == HASH_FILE {
            sync_directory(dir)?;
        }
        let path = dir.join(name);
        step()
            .and_then(|()| fs::rename(temporary_path(dir, name), &path))
            .map_err(|source| failed(&path, source))?;
    }
    sync_directory(dir)
}

/// Returns the differences between a modified file and `config`, or `None` if the file is missing, empty or belongs to
/// another configuration.
///
/// A file that the `--on-change` command rewrote (`is_as_rendered` is false) may contain secrets, so it is reported as
/// one difference without values.
pub(super) fn differences(
    dir: &Path,
    name: &'static str,
    config: &Value,
    is_as_rendered: bool,
) -> Option<Vec<ConfigDrift>> {
    let bytes = match limit::read_file(dir.join(name), FILE_BYTES_MAX) {
        Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
            return Some(vec![ConfigDrift::whole(name)]);
        }
        read => read.ok().filter(|bytes| !bytes.is_empty())?,
    };
    let read = match name {
        _ if !is_as_rendered => None,
        HASH_FILE => return None,
        "config.env" => str::from_utf8(&bytes).ok().and_then(|lines| read_env_back(&plain(config), lines)),
        _ => read_back(&bytes),
    };
    if read.as_ref().is_some_and(|read| hash_in(read) != hash_in(config)) {
        return None;
    }
    let found = read.map(|read| ConfigDrift::between(name, config, &read)).filter(|found| !found.is_empty());
    Some(found.unwrap_or_else(|| vec![ConfigDrift::whole(name)]))
}

/// Returns the hash of the configuration in a directory; `None` unless all files exist.
pub fn rendered_hash(dir: &Path) -> Option<String> {
    if !FILES.iter().all(|name| dir.join(name).is_file()) {
        return None;
    }
    Some(text::read_file(dir.join(HASH_FILE)).ok()?.trim().to_owned())
}

/// Removes the rendered configuration files, starting with `config.hash`.
pub fn clear(dir: &Path) -> Result<(), RenderError> {
    for name in FILES.iter().rev() {
        let path = dir.join(name);
        remove_if_present(&path).map_err(|source| failed(&path, source))?;
    }
    Ok(())
}

pub(crate) fn temporary_path(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!(".{name}.new"))
}

fn create(path: &Path, content: &[u8]) -> io::Result<File> {
    let mut file = File::create(path)?;
    file.write_all(content)?;
    Ok(file)
}

pub(crate) fn sync_directory(dir: &Path) -> Result<(), RenderError> {
    File::open(dir).and_then(|directory| directory.sync_all()).map_err(|source| failed(dir, source))
}

pub(crate) fn failed(path: &Path, source: io::Error) -> RenderError {
    RenderError { path: path.to_owned(), source }
}

fn hash_in(config: &Value) -> Option<&str> {
    decode::<ConfigHashView<'_>>(config).config_hash
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    fn config(hash: &str, replicas: u32) -> Value {
        json!({
            "site": "store-17", "namespace": "acme", "configHash": hash, "appliedAt": "not shown",
            "values": {"pos": {"replicas": replicas, "answer": "no"}},
            "apps": {"pos": {"version": "2.3.1"}},
        })
    }

    #[test]
    fn render_replaces_all_files_consistently() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("made/on/the/way");
        for (hash, replicas) in [("aa", 2), ("bb", 3)] {
            render(&target, &config(hash, replicas)).unwrap();
            assert_eq!(rendered_hash(&target).unwrap(), hash);
            let read = |name: &str| fs::read_to_string(target.join(name)).unwrap();
            let json: Value = serde_json::from_str(&read("config.json")).unwrap();
            assert_eq!(json["values"]["pos"]["replicas"], replicas);
            assert!(json.get("appliedAt").is_none());
            let yaml = driftless_format::yaml::parse("config.yaml", read("config.yaml").as_bytes()).unwrap();
            assert_eq!(yaml[0].value, json);
            assert!(read("config.env").contains(&format!("CONFIG_POS_REPLICAS={replicas}\n")));
            assert_eq!(read("config.hash"), format!("{hash}\n"));
            let mut left: Vec<_> =
                fs::read_dir(&target).unwrap().map(|entry| entry.unwrap().file_name()).collect();
            left.sort();
            assert_eq!(left, ["config.env", "config.hash", "config.json", "config.yaml"]);
        }
    }

    #[test]
    fn rendered_hash_is_none_if_a_file_is_missing() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(rendered_hash(dir.path()), None);
        render(dir.path(), &config("aa", 2)).unwrap();
        fs::remove_file(dir.path().join("config.yaml")).unwrap();
        assert_eq!(rendered_hash(dir.path()), None);
        clear(dir.path()).unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn write_error_names_the_file_and_keeps_old_files() {
        let dir = tempfile::tempdir().unwrap();
        render(dir.path(), &config("aa", 2)).unwrap();
        // A directory in the place of a file causes an error for every user, even root.
        fs::create_dir(dir.path().join(".config.env.new")).unwrap();
        let error = render(dir.path(), &config("bb", 3)).unwrap_err();
        assert!(error.to_string().contains(".config.env.new"), "{error}");
        assert_eq!(rendered_hash(dir.path()).unwrap(), "aa");
        assert!(fs::read_to_string(dir.path().join("config.json")).unwrap().contains("\"aa\""));
    }
}
