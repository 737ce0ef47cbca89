//! `kubeconfig` prints or writes the file with which kubectl reaches a node.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use clap::Args;
use driftless_api::Right;
use driftless_client::kubeconfig::read_yaml;
use driftless_core::store::atomic_file;
use driftless_fleet::clock::now_ms;
use driftless_format::yaml::to_yaml;
use driftless_identity::{
    AccessToken, KubeconfigDocument, NodeIdentity, admin_context, kubeconfig, spool_issued_record,
};
use serde_json::{Value, json};

use super::token::from_file;
use crate::cli::arguments::Global;
use crate::cli::client::NodeClient;
use crate::cli::client::kubeconfig::in_use;
use crate::cli::failure::CliError;
use crate::cli::output::print;

/// Print a kubeconfig for the node, a user or a service account
///
/// A kubeconfig contains a key that grants all permissions of its owner. The node's own kubeconfig is an
/// administrator's.
///
/// With --user, the command issues a key and certificate from a hub's data directory; the hub need not be running, and
/// keeps no copy of the key. The history records this user as the author of changes.
///
/// A viewer can read. An operator can also write resources. An admin can also create tokens, cut links and revoke keys.
/// A role such as operator@acme applies only in the namespace acme.
///
/// With --token, the kubeconfig contains an access token instead of a certificate, and points to the same node as the
/// current kubeconfig.
///
/// By default the address works only on the node's own machine. For other machines, pass --server with a host from the
/// hub's --advertise and the port of its --api. The API must listen on that address.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless kubeconfig --data-dir hub > hub.kubeconfig
  driftless kubeconfig --data-dir hub -o ~/.kube/config
  driftless kubeconfig --data-dir hub --user mia --role operator@acme > mia.kubeconfig
  driftless kubeconfig --data-dir hub --user mia --role viewer --server https://hub-eu:7421
  driftless token create --user ci --role viewer > ci.token
  driftless kubeconfig --token @ci.token > ci.kubeconfig")]
pub struct Kubeconfig {
    /// Merge into this file: replace entries with equal names, and keep everything else
    #[arg(long, short, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// Create a kubeconfig for this user or service account; needs a hub's data directory
    #[arg(long, value_name = "NAME", requires = "roles")]
    pub user: Option<String>,
    /// A role of the user: viewer, operator or admin, or ROLE@NAMESPACE; may be repeated
    #[arg(long = "role", value_name = "ROLE", requires = "user")]
    pub roles: Vec<String>,
    /// Make a kubeconfig with this access token
    #[arg(long, value_name = "@FILE", conflicts_with = "user")]
    pub token: Option<String>,
}

impl Kubeconfig {
    pub(in crate::cli) fn run(self, global: &Global) -> Result<(), CliError> {
        let mut own = in_use(global)?;
        if let Some(server) = &global.server {
            name_server(&mut own, global.context.as_deref(), &NodeClient::address(server)?);
        }
        let document = KubeconfigDocument::of(&own);
        let config = match (&self.user, &self.token) {
            (Some(user), _) => of_user(global, user, &self.roles, &document)?,
            (None, Some(token)) => of_token(global, &from_file(token)?, &document)?,
            (None, None) => own,
        };
        let created = KubeconfigDocument::of(&config);
        let server = server_of(&created, None).unwrap_or_default();
        let is_for_others = self.user.is_some() || self.token.is_some();
        if is_for_others && global.server.is_none() && NodeClient::is_local(server) {
            crate::cli::output::note::note(&format!(
                "It names {server}, which only this machine reaches; --server https://HOST:PORT names another address."
            ));
        }
        let Some(target) = self.output else {
            return print::out(&to_yaml(&config));
        };
        let existing = if target.exists() { read_yaml(&target)? } else { json!({}) };
        let merged = merge(existing, &config).map_err(|why| {
            CliError::Refused(format!("{} is not a kubeconfig: {why}. It was not changed.", target.display()))
        })?;
        replace(&target, &to_yaml(&merged))?;
        let context = created.current_context;
        crate::cli::output::note::note(&format!("context {context} is in {}", target.display()));
        Ok(())
    }
}

/// Sets the server address of a context's cluster. The current context is the default.
fn name_server(config: &mut Value, context: Option<&str>, server: &str) {
    let document = KubeconfigDocument::of(config);
    let Ok(cluster) = document.cluster_of(context) else { return };
    // The file is edited as JSON, so that it keeps the fields of other tools.
    if let Some(index) = document.clusters.iter().position(|entry| entry.name == cluster.name) {
        config["clusters"][index]["cluster"]["server"] = json!(server);
    }
}

/// Returns the server address of a context's cluster. The current context is the default.
fn server_of<'a>(config: &'a KubeconfigDocument, context: Option<&str>) -> Result<&'a str, CliError> {
    let cluster = config.cluster_of(context)?;
    Ok(cluster.value.server.non_empty().ok_or_else(|| cluster.error("server", "is missing"))?)
}

/// Issues a user certificate from a hub's data directory, and returns a kubeconfig with the address of the context in
/// use.
fn of_user(
    global: &Global,
    user: &str,
    roles: &[String],
    own: &KubeconfigDocument,
) -> Result<Value, CliError> {
    let known =
        |role: &&String| Right::of_role(role.split_once('@').map_or(role, |(name, _)| name)).is_none();
    if let Some(unknown) = roles.iter().find(known) {
        return Err(CliError::Usage(format!("--role: {unknown:?} is not one of viewer, operator and admin")));
    }
    let dir = global.data_dir.as_deref().ok_or_else(|| {
        CliError::Usage("--user needs the data directory of a hub: --data-dir DIR".to_owned())
    })?;
    let node = NodeIdentity::load(dir).map_err(|error| CliError::Refused(error.to_string()))?;
    let server = server_of(own, global.context.as_deref())?;
    let credential = node.issue_operator(user, roles, now_ms() / 1_000);
    let credential = credential.map_err(|error| CliError::Refused(error.to_string()))?;
    spool_issued_record(dir, &node.fleet, &credential).map_err(|source| {
        CliError::io("tell the hub of the certificate in", dir.display().to_string(), source)
    })?;
    let mut config = kubeconfig(&format!("{}-{user}", admin_context(&node)), &node, &credential, server);
    if let Some(namespace) = namespace_for(global, roles) {
        config["contexts"][0]["context"]["namespace"] = json!(namespace);
    }
    Ok(config)
}

/// Returns the namespace for the new context: the requested one, or the only one that all roles name.
fn namespace_for(global: &Global, roles: &[String]) -> Option<String> {
    let of_role = |role: &String| role.split_once('@').map(|(_, namespace)| namespace.to_owned());
    let first = roles.first().and_then(of_role);
    let only = first.filter(|first| roles.iter().all(|role| of_role(role).as_ref() == Some(first)));
    global.namespace.clone().or(only)
}

/// Makes a kubeconfig with an access token for the node of the kubeconfig in use.
fn of_token(global: &Global, token: &str, own: &KubeconfigDocument) -> Result<Value, CliError> {
    let AccessToken { name: user, roles, .. } =
        AccessToken::parse(token).map_err(|error| CliError::Refused(error.to_string()))?;
    let current = global.context.as_deref().unwrap_or(&own.current_context);
    let (Ok(context), Ok(cluster)) = (own.context(Some(current)), own.cluster_of(Some(current))) else {
        return Err(CliError::Refused(format!("the kubeconfig in use has no context {current:?} of a node")));
    };
    let name = format!("{current}-{user}");
    let namespace = namespace_for(global, &roles);
    let namespace = namespace.as_deref().map_or_else(|| context.value.namespace.clone(), Into::into);
    let context = json!({"cluster": cluster.name, "user": name, "namespace": namespace});
    Ok(json!({
        "apiVersion": "v1", "kind": "Config", "preferences": {},
        "clusters": [{"name": cluster.name, "cluster": cluster.value}],
        "users": [{"name": name, "user": {"token": token}}],
        "contexts": [{"name": name, "context": context}],
        "current-context": name,
    }))
}

/// Merges the entries of one kubeconfig into another.
fn merge(mut into: Value, from: &Value) -> Result<Value, &'static str> {
    // kubectl reads files without these fields, too.
    for (key, value) in [("apiVersion", "v1"), ("kind", "Config")] {
        if into[key].is_null() {
            into[key] = json!(value);
        }
        if into[key] != value {
            return Err("its kind is not Config of v1");
        }
    }
    for list in ["clusters", "users", "contexts"] {
        if into[list].is_null() {
            into[list] = json!([]);
        }
        let entries = into[list].as_array_mut().ok_or("clusters, users and contexts are lists")?;
        for entry in from[list].as_array().into_iter().flatten() {
            entries.retain(|existing| existing["name"] != entry["name"]);
            entries.push(entry.clone());
        }
    }
    if into["current-context"].as_str().is_none_or(str::is_empty) {
        into["current-context"] = from["current-context"].clone();
    }
    Ok(into)
}

/// Replaces a file atomically, following symbolic links. Only its owner can read the new file.
fn replace(target: &Path, text: &str) -> Result<(), CliError> {
    let target = &resolve_symlinks(target);
    let directory = target.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let failed = |source| CliError::io("write", target.display().to_string(), source);
    std::fs::create_dir_all(directory).map_err(failed)?;
    let name = target.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    let beside = directory.join(format!(".{name}.driftless"));
    atomic_file::replace_through(target, &beside, atomic_file::PRIVATE, |file| {
        file.write_all(text.as_bytes())
    })
    .map_err(failed)
}

/// Returns the path that symbolic links lead to. It need not exist.
fn resolve_symlinks(path: &Path) -> PathBuf {
    let mut path = path.to_owned();
    // Linux also follows at most 40 links. With a longer chain, the write replaces a link.
    for _ in 0..40 {
        let Ok(next) = std::fs::read_link(&path) else { break };
        path = path.parent().unwrap_or(Path::new("")).join(next);
    }
    path
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn config(name: &str, server: &str) -> Value {
        json!({"kind": "Config", "current-context": name,
            "clusters": [{"name": name, "cluster": {"server": server}}],
            "users": [{"name": name, "user": {}}], "contexts": [{"name": name, "context": {"cluster": name}}]})
    }

    #[test]
    fn single_namespace_role_sets_the_default_namespace() {
        let roles = |roles: &[&str]| roles.iter().map(|role| (*role).to_owned()).collect::<Vec<_>>();
        let anywhere = Global::default();
        assert_eq!(namespace_for(&anywhere, &roles(&["viewer@acme", "operator@acme"])).unwrap(), "acme");
        for several in [&["viewer", "operator@acme"][..], &["viewer@acme", "viewer@other"], &[]] {
            assert_eq!(namespace_for(&anywhere, &roles(several)), None);
        }
        let asked = Global { namespace: Some("other".to_owned()), ..anywhere };
        assert_eq!(namespace_for(&asked, &roles(&["viewer"])).unwrap(), "other");
    }

    #[test]
    fn server_flag_replaces_the_address_of_the_current_context() {
        let mut own = merge(config("eu", "https://127.0.0.1:7421"), &config("us", "https://us")).unwrap();
        name_server(&mut own, None, "https://hub-eu:7421");
        assert_eq!(own["clusters"][0]["cluster"]["server"], "https://hub-eu:7421");
        assert_eq!(own["clusters"][1]["cluster"]["server"], "https://us");
        name_server(&mut own, Some("us"), "https://hub-us:7421");
        assert_eq!(own["clusters"][1]["cluster"]["server"], "https://hub-us:7421");
    }

    #[test]
    fn user_kubeconfig_names_the_cluster_of_the_context_in_use() {
        let dir = tempfile::tempdir().unwrap();
        NodeIdentity::create_fleet(dir.path(), "us", "us", &[], now_ms() / 1_000).unwrap();
        let mut own = merge(config("eu", "https://eu"), &config("us", "https://us")).unwrap();
        own["current-context"] = json!("us");
        let server = |context: Option<&str>| {
            let context = context.map(str::to_owned);
            let global = Global { data_dir: Some(dir.path().to_owned()), context, ..Global::default() };
            let created = of_user(&global, "mia", &["viewer".to_owned()], &KubeconfigDocument::of(&own));
            created.ok().map(|created| created["clusters"][0]["cluster"]["server"].clone())
        };
        assert_eq!(server(None), Some(json!("https://us")));
        assert_eq!(server(Some("eu")), Some(json!("https://eu")));
        assert_eq!(server(Some("absent")), None);
    }

    #[test]
    fn entries_of_the_same_name_are_replaced_and_others_stay() {
        let mine = config("prod", "https://prod");
        let once = merge(mine, &config("driftless-eu", "https://a")).unwrap();
        let twice = merge(once, &config("driftless-eu", "https://b")).unwrap();
        assert_eq!(twice["clusters"].as_array().unwrap().len(), 2);
        assert_eq!(twice["clusters"][1]["cluster"]["server"], "https://b");
        assert_eq!(twice["current-context"], "prod");
        let fresh = merge(json!({}), &config("a", "b")).unwrap();
        assert_eq!((&fresh["kind"], &fresh["apiVersion"]), (&json!("Config"), &json!("v1")));
        assert_eq!(fresh["current-context"], "a");
        assert!(merge(json!({"kind": "Pod"}), &fresh).is_err());
        assert!(merge(json!({"kind": "Config", "users": 3}), &fresh).is_err());
    }

    #[cfg(unix)]
    #[test]
    fn write_follows_symlinks() {
        use std::os::unix::fs::symlink;
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("dotfiles")).unwrap();
        symlink("dotfiles/second", dir.path().join("config")).unwrap();
        symlink("real", dir.path().join("dotfiles/second")).unwrap();
        for text in ["new", "replaced"] {
            replace(&dir.path().join("config"), text).unwrap();
            assert_eq!(std::fs::read_to_string(dir.path().join("dotfiles/real")).unwrap(), text);
            assert!(dir.path().join("config").is_symlink());
        }
    }
}
