//! Selection of the kubeconfig files and the context that a command uses.

use std::path::{Path, PathBuf};

use driftless_client::{ConnectionRoute, kubeconfig};
use driftless_identity::{ADMIN_KUBECONFIG, ClientConfig};
use serde_json::Value;

use crate::cli::arguments::Global;
use crate::cli::data_dir::data_dir;
use crate::cli::failure::CliError;

/// Returns the credentials and the route that the options and the environment select.
pub(in crate::cli) fn credentials(global: &Global) -> Result<(ClientConfig, ConnectionRoute), CliError> {
    Ok(kubeconfig::credentials(&in_use(global)?, global.context.as_deref(), global.server.as_deref())?)
}

/// Loads and merges the kubeconfigs that the options and the environment select.
pub(in crate::cli) fn in_use(global: &Global) -> Result<Value, CliError> {
    let own = data_dir(global).join(ADMIN_KUBECONFIG);
    let others = std::env::var_os("KUBECONFIG").unwrap_or_default();
    Ok(kubeconfig::read_all(&chosen(global, own, Path::new(&others))?)?)
}

/// Selects the kubeconfig files: `--kubeconfig`, else the local node's (`own`), else those in `KUBECONFIG` (`others`).
fn chosen(global: &Global, own: PathBuf, others: &Path) -> Result<Vec<PathBuf>, CliError> {
    if let Some(listed) = &global.kubeconfig {
        let files = existing_files(listed);
        // Reading the missing file names it in the error.
        return Ok(if files.is_empty() { vec![listed.clone()] } else { files });
    }
    if own.exists() {
        return Ok(vec![own]);
    }
    let others = if global.data_dir.is_none() { existing_files(others) } else { Vec::new() };
    if others.is_empty() {
        let dir = own.parent().unwrap_or(Path::new("."));
        return Err(CliError::Refused(format!(
            "no node to talk to: {} does not exist. Name a node with --data-dir DIR, --kubeconfig FILE, \
             DRIFTLESS_DATA_DIR, DRIFTLESS_KUBECONFIG or KUBECONFIG. To create a new fleet there, run `driftless hub \
             --data-dir {}`; to recover a lost node, see `driftless snapshot restore --help`",
            own.display(),
            dir.display(),
        )));
    }
    Ok(others)
}

/// Splits a list such as `a:b` and returns the files that exist. A path that exists as given is not split.
fn existing_files(listed: &Path) -> Vec<PathBuf> {
    if listed.exists() {
        return vec![listed.to_owned()];
    }
    std::env::split_paths(listed).filter(|path| path.exists()).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn given_files_precede_those_of_the_local_node_and_of_kubectl() {
        let dir = tempfile::tempdir().unwrap();
        let [a, b, own, absent] = ["a", "b", "own", "absent"].map(|name| dir.path().join(name));
        for file in [&a, &b] {
            std::fs::write(file, "{}").unwrap();
        }
        let both = PathBuf::from(std::env::join_paths([&absent, &a, &b]).unwrap());
        let files = |global: &Global| chosen(global, own.clone(), &both).map_err(|failure| failure.report());
        let none = Global::default();
        let given = Global { kubeconfig: Some(both.clone()), ..Global::default() };
        let missing = Global { kubeconfig: Some(absent.clone()), ..Global::default() };
        let node = Global { data_dir: Some(dir.path().to_owned()), ..Global::default() };
        assert_eq!(files(&none).unwrap(), [a.clone(), b.clone()]);
        assert!(files(&node).unwrap_err().unwrap().contains("no node to talk to"));
        std::fs::write(&own, "{}").unwrap();
        assert_eq!((files(&none).unwrap(), files(&node).unwrap()), (vec![own.clone()], vec![own.clone()]));
        assert_eq!(files(&given).unwrap(), [a, b]);
        assert_eq!(files(&missing).unwrap(), [absent]);
    }
}
