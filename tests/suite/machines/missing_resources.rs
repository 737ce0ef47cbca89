//! Nodes keep running when their machine lacks a resource, or after root has worked on their files.

use std::collections::BTreeMap;
use std::fs::{File, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use driftless_core::testing::skipped;
use tokio::io::AsyncWriteExt as _;
use tokio_rustls::client::TlsStream;

use crate::rig::{
    CommandResult, DEADLINE, PROFILE, TestFleet, TestHost, as_operator, connect, driftless, read_response,
    start_without_waiting, until,
};

/// The hub's open file limit. Clients try to keep `CONNECTIONS` connections open, which exceeds it.
const FILES_MAX: u32 = 256;
const CONNECTIONS: usize = 300;
/// User and group id of the service user, which needs no name.
const SERVICE: u32 = 65_534;

#[test]
fn connections_cannot_exhaust_the_stores_file_descriptors() {
    let fleet = TestFleet::on_hosts(BTreeMap::from([("hub-eu", TestHost::with_files(FILES_MAX))]));
    let api: SocketAddr = fleet.url("hub-eu").trim_start_matches("https://").parse().unwrap();
    let identity = fleet.path("hub-eu/identity");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let held = async {
        let mut served = as_operator(&identity, api).await.unwrap();
        write_site(&mut served, "before").await;
        // The hub closes unauthenticated connections when an operator connects.
        let mut unauthenticated = vec![];
        for host in 1..=CONNECTIONS {
            let from = SocketAddr::from(([127, 0, 1, u8::try_from(host % 100).unwrap()], 0));
            unauthenticated.extend(connect(api, from).await);
        }
        write_site(&mut as_operator(&identity, api).await.unwrap(), "among-strangers").await;
        write_site(&mut served, "still-served").await;

        let mut watches = vec![];
        for _ in 0..CONNECTIONS {
            let Ok(mut watch) = as_operator(&identity, api).await else { break };
            let get = b"GET /apis/driftless.dev/v1/sites?watch=1 HTTP/1.1\r\nHost: hub\r\n\r\n";
            if watch.write_all(get).await.is_ok() {
                watches.push(watch);
            }
        }
        assert!((64..CONNECTIONS).contains(&watches.len()), "{} watches are open", watches.len());
        write_site(&mut served, "among-watches").await;
    };
    runtime
        .block_on(async { tokio::time::timeout(DEADLINE, held).await })
        .expect("the hub goes on answering");
    fleet.apply("hub-eu", PROFILE).ok();
    let sites = fleet.json("hub-eu", &["get", "sites"]);
    assert_eq!(sites["items"].as_array().unwrap().len(), 4);
}

async fn write_site(stream: &mut TlsStream<tokio::net::TcpStream>, name: &str) {
    let site = format!(
        r#"{{"apiVersion":"driftless.dev/v1","kind":"Site","metadata":{{"name":"{name}"}},"spec":{{"region":"eu"}}}}"#
    );
    let post = format!(
        "POST /apis/driftless.dev/v1/namespaces/default/sites HTTP/1.1\r\nHost: hub\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{site}",
        site.len()
    );
    stream.write_all(post.as_bytes()).await.unwrap();
    let answer = read_response(stream).await;
    assert!(answer.starts_with("HTTP/1.1 201"), "{name}: {answer}");
}

#[test]
fn a_node_whose_log_cannot_be_written_serves() {
    let dir = tempfile::tempdir().unwrap();
    for (name, log) in [("full", Stdio::from(File::create("/dev/full").unwrap())), ("unread", Stdio::piped())]
    {
        let data_dir = dir.path().join(name);
        let mut hub = start_without_waiting(&data_dir, &["hub", "--name", name, "--region", "eu"], log);
        // Close the read end of the log pipe.
        drop(hub.stderr.take());
        until("the hub serves, or has ended", || {
            hub.try_wait().unwrap().is_some() || CommandResult::of(&data_dir, &["status"], "").code == 0
        });
        let written = CommandResult::of(&data_dir, &["apply", "-f", "-"], PROFILE);
        let ended = hub.try_wait().unwrap();
        hub.kill().unwrap();
        hub.wait().unwrap();
        assert_eq!(ended, None, "with a log that is {name}");
        written.ok();
    }
}

#[test]
fn maintenance_by_root_preserves_service_user_ownership() {
    let mut fleet = TestFleet::new();
    let data_dir = fleet.path("hub-eu");
    fleet.apply("hub-eu", PROFILE).ok();
    fleet
        .cli("hub-eu", &["snapshot", "save", &fleet.path("snapshot").display().to_string(), "--with-keys"])
        .ok();
    let token = fleet.token(&["--role", "hub", "--region", "eu"]);
    fleet.node("hub-eu").stop();
    // Check the uid: the service user can also chown its own files, so that call does not prove root.
    if data_dir.metadata().unwrap().uid() != 0 {
        return skipped("root", "the test gives files to another user");
    }
    chown_to_service(&data_dir);
    let restored = fleet.path("restored");
    std::fs::create_dir(&restored).unwrap();
    chown_to_service(&restored);
    let snapshot = fleet.path("snapshot").display().to_string();
    let key = fleet.path("key").display().to_string();
    let cases: [(&Path, &[&str]); 9] = [
        (&data_dir, &["fsck"]),
        (&data_dir, &["compact", "--stopped"]),
        (&data_dir, &["migrate-store", "--to", "redb"]),
        (&data_dir, &["migrate-store", "--to", "sled"]),
        (&data_dir, &["rekey"]),
        (&data_dir, &["kubeconfig", "--user", "mia", "--role", "viewer"]),
        (&data_dir, &["authority", "export", &key, "--remove"]),
        (&data_dir, &["authority", "import", &key]),
        (&restored, &["snapshot", "restore", &snapshot]),
    ];
    for (dir, command) in cases {
        CommandResult::of(dir, command, "").ok();
        assert_eq!(not_of_service(dir), Vec::<PathBuf>::new(), "after {command:?}");
    }
    interrupt_rekey(&data_dir, &token);
    assert_eq!(not_of_service(&data_dir), Vec::<PathBuf>::new(), "after an interrupted command");
    serves_as_service(&fleet, &data_dir);
    an_unreadable_identity_is_named(&fleet, &data_dir);
}

/// Interrupts `rekey` while it waits for an unresponsive hub, with a new key already on disk.
fn interrupt_rekey(data_dir: &Path, token: &Path) {
    let mut rekey = Command::new(driftless());
    rekey.arg("rekey").arg("--data-dir").arg(data_dir).arg("--join").arg(format!("@{}", token.display()));
    let mut rekey = rekey.stderr(Stdio::null()).spawn().unwrap();
    until("there is a new key", || data_dir.join("rekey/identity/node.key").exists());
    CommandResult::of_command(Command::new("kill").args(["-INT", &rekey.id().to_string()]), "").ok();
    // Only when run as root does the command handle the signal. A shell reports 130 either way.
    let status = rekey.wait().unwrap();
    assert_eq!(status.code().or(status.signal().map(|signal| 128 + signal)), Some(130));
}

fn serves_as_service(fleet: &TestFleet, data_dir: &Path) {
    let mut hub = as_service(fleet, data_dir).stderr(Stdio::null()).spawn().unwrap();
    until("the hub serves, or has ended", || {
        hub.try_wait().unwrap().is_some() || CommandResult::of(data_dir, &["status"], "").code == 0
    });
    let ended = hub.try_wait().unwrap();
    drop(hub.stdin.take());
    hub.wait().unwrap();
    assert_eq!(ended, None, "the service user's hub does not start");
}

fn an_unreadable_identity_is_named(fleet: &TestFleet, data_dir: &Path) {
    chown(data_dir.join("identity"), Some(0), Some(0)).unwrap();
    let refused = CommandResult::of_command(&mut as_service(fleet, data_dir), "");
    refused.refused(1, &["identity", "Permission denied"]);
}

/// Returns the command that starts the hub as the service user. It uses a copy of the binary that this user may read.
fn as_service(fleet: &TestFleet, data_dir: &Path) -> Command {
    let binary = fleet.path("driftless");
    if !binary.exists() {
        std::fs::copy(driftless(), &binary).unwrap();
        std::fs::set_permissions(binary.parent().unwrap(), Permissions::from_mode(0o755)).unwrap();
    }
    let mut command = Command::new(binary);
    command.args([
        "hub",
        "--exit-with-stdin",
        "--listen",
        "127.0.0.1:0",
        "--api",
        "127.0.0.1:0",
        "--data-dir",
    ]);
    command.arg(data_dir).stdin(Stdio::piped()).uid(SERVICE).gid(SERVICE).current_dir("/");
    command
}

/// Recursively chowns a directory to the service user.
fn chown_to_service(dir: &Path) {
    all(dir).iter().for_each(|path| chown(path, Some(SERVICE), Some(SERVICE)).unwrap());
}

fn not_of_service(dir: &Path) -> Vec<PathBuf> {
    let mut all = all(dir);
    all.retain(|path| path.metadata().unwrap().uid() != SERVICE);
    all
}

/// Returns a directory and everything below it.
fn all(dir: &Path) -> Vec<PathBuf> {
    let mut found = vec![dir.to_owned()];
    for path in std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        found.extend(if path.is_dir() { all(&path) } else { vec![path] });
    }
    found
}
