#![allow(clippy::unwrap_used)]

use super::*;

/// Writes a kubeconfig with one context. Its names and its server are `name`.
fn write(file: &Path, name: &str, cluster: &Value, user: &Value) {
    let mut cluster = cluster.clone();
    cluster["server"] = json!(format!("https://{name}"));
    let config = json!({
        "current-context": name,
        "clusters": [{"name": name, "cluster": cluster}],
        "users": [{"name": name, "user": user}, {"name": "shared", "user": {"token": name}}],
        "contexts": [{"name": name, "context": {"cluster": name, "user": name}}],
    });
    std::fs::write(file, config.to_string()).unwrap();
}

/// Returns the credentials and route of a kubeconfig with this cluster and user.
fn access(cluster: &Value, user: &Value) -> Result<(ClientConfig, ConnectionRoute), String> {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("certs")).unwrap();
    std::fs::write(dir.path().join("certs/ca.pem"), "the root").unwrap();
    std::fs::write(dir.path().join("token"), "from-file\n").unwrap();
    let file = dir.path().join("config");
    let mut cluster = cluster.clone();
    cluster["certificate-authority"] = json!("certs/ca.pem");
    write(&file, "hub", &cluster, user);
    let config = read_all(&[file]).unwrap();
    credentials(&config, None, None).map_err(|error| match std::error::Error::source(&error) {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    })
}

#[test]
fn files_are_merged_and_the_first_wins() {
    let dir = tempfile::tempdir().unwrap();
    let files = ["a", "b"].map(|name| {
        std::fs::create_dir(dir.path().join(name)).unwrap();
        std::fs::write(dir.path().join(name).join("ca.pem"), format!("root of {name}")).unwrap();
        let file = dir.path().join(name).join("config");
        write(&file, name, &json!({"certificate-authority": "ca.pem"}), &json!({"token": "t"}));
        file
    });
    let config = read_all(&files).unwrap();
    assert_eq!(config["current-context"], "a");
    let users = KubeconfigDocument::of(&config).users;
    let shared: Vec<_> = users.iter().filter(|user| user.name == "shared").collect();
    assert_eq!((shared.len(), shared[0].value.token.as_str()), (1, Some("a")));
    for name in ["a", "b"] {
        let (access, _) = credentials(&config, Some(name), None).unwrap();
        assert_eq!(access.server, format!("https://{name}"));
        assert_eq!(access.ca_pem, format!("root of {name}"), "a path is relative to its own file");
    }
}

#[test]
fn every_credential_source_is_supported() {
    let (access_by_file, _) = access(&json!({}), &json!({"tokenFile": "token", "token": "old"})).unwrap();
    assert_eq!(access_by_file.token.as_deref(), Some("from-file"));
    assert_eq!(access_by_file.ca_pem, "the root");
    let answer = json!({"apiVersion": "client.authentication.k8s.io/v1", "kind": "ExecCredential",
        "status": {"token": "issued", "clientCertificateData": "cert", "clientKeyData": "key"}});
    let exec = json!({"apiVersion": "client.authentication.k8s.io/v1", "command": "echo", "args": [answer.to_string()]});
    let (issued, _) = access(&json!({}), &json!({"exec": exec})).unwrap();
    assert_eq!(issued.token.as_deref(), Some("issued"));
    assert_eq!(
        (issued.client_cert_pem.as_deref(), issued.client_key_pem.as_deref()),
        (Some("cert"), Some("key"))
    );
}

#[test]
fn route_comes_from_the_kubeconfig() {
    let cluster = json!({"proxy-url": "http://proxy:3128", "tls-server-name": "hub-eu"});
    let (_, route) = access(&cluster, &json!({"token": "t"})).unwrap();
    assert_eq!(route.server_name.as_deref(), Some("hub-eu"));
    assert_eq!(route.proxy, Some(Proxy::parse("http://proxy:3128").unwrap()));
}

#[test]
fn unsupported_fields_are_rejected_by_name() {
    let nothing = json!({});
    for (cluster, user, words) in [
        (
            json!({"insecure-skip-tls-verify": true}),
            &nothing,
            ["cluster \"hub\": insecure-skip-tls-verify", "verified"],
        ),
        (json!({"proxy-url": "ftp://a"}), &nothing, ["cluster \"hub\": proxy-url", "neither http://"]),
        (nothing.clone(), &json!({"as": "ada"}), ["user \"hub\": as", "impersonation"]),
        (nothing.clone(), &json!({"as-groups": ["a"]}), ["user \"hub\": as-groups", "impersonation"]),
        (nothing.clone(), &json!({"username": "ada"}), ["user \"hub\": username", "not passwords"]),
        (nothing.clone(), &json!({"auth-provider": {"name": "oidc"}}), ["auth-provider", "use exec"]),
        (nothing.clone(), &json!({"tokenFile": "absent"}), ["absent", "No such file"]),
    ] {
        let refused = access(&cluster, user).unwrap_err();
        assert!(words.iter().all(|word| refused.contains(word)), "{refused}");
    }
    let harmless = json!({"insecure-skip-tls-verify": false, "proxy-url": "", "disable-compression": true});
    access(&harmless, &json!({"as": "", "token": "t"})).unwrap();
}
