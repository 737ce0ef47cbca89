//! Imports hand-written files into a real hub, and imports them again after changing them.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::process::Command;

use driftless::content::Digest;
use driftless_core::testing::skipped;
use serde_json::{Value, json};

use crate::rig::{CommandResult, TestFleet};

const HUB: &str = "hub-eu";

#[test]
fn import_extends_the_catalog_and_only_explicit_choices_change_sites() {
    let fleet = TestFleet::new();
    let import = |versions: &[&str], more: &[&str]| {
        let entry = |version| json!({"version": version, "digest": "a".repeat(64), "urls": ["https://charts.example/till.tgz"]});
        let index = json!({"entries": {"till": versions.iter().map(entry).collect::<Vec<_>>()}});
        fleet.cli(HUB, &[&["import", &fleet.file("index.yaml", &index.to_string())], more].concat())
    };
    let stable = || fleet.json(HUB, &["get", "app/till"])["spec"]["channels"]["stable"].take();
    import(&["2.0.0"], &[]).ok();
    let stores: String = (0..12).map(|number| format!("{number},eu\n")).collect();
    fleet.cli(HUB, &["import", &fleet.file("stores.csv", &format!("id,region\n{stores}"))]).ok();
    let profile = "apiVersion: driftless.dev/v1\nkind: Profile\nmetadata: {name: base}\n\
                   spec: {priority: 1, selector: {matchAll: true}, apps: [{app: till, channel: stable}]}\n";
    fleet.cli_with(HUB, &["apply", "-f", "-", "--yes"], profile).ok();
    let all = ["2.0.0", "2.1.0", "3.0.0", "2.2.0"];
    assert!(import(&all[..3], &[]).ok().stderr.contains("till stable 2.0.0 (3.0.0)"));
    assert_eq!(stable(), "2.0.0");
    fleet.cli(HUB, &["patch", "app/till", "-p", "{spec: {follow: {stable: '^2'}}}"]).refused(1, &["2.x"]);
    fleet.cli(HUB, &["patch", "app/till", "-p", "{spec: {follow: {stable: 2.x}}}"]).ok();
    import(&all[..3], &[]).refused(1, &["12 of 12 sites", "--yes"]);
    assert!(import(&all[..3], &["--yes", "--dry-run"]).ok().stdout.contains("stable 2.0.0 -> 2.1.0"));
    assert_eq!(stable(), "2.0.0");
    import(&all[..3], &["--max-sites", "12"]).ok();
    assert_eq!(stable(), "2.1.0");
    // A rollback stays in effect until a newer version appears. A yanked version does not count.
    fleet.cli(HUB, &["patch", "app/till", "-p", "{spec: {channels: {stable: 2.0.0}}}", "--yes"]).ok();
    import(&all[..3], &["--yes"]).ok();
    assert_eq!(stable(), "2.0.0");
    import(&all, &[]).refused(1, &["does not move"]);
    fleet.cli(HUB, &["patch", "release/till.2.2.0", "-p", "{spec: {yanked: true}}"]).ok();
    import(&all, &["--yes"]).ok();
    assert_eq!(stable(), "2.0.0");
    import(&all, &["--yes", "--move-channels"]).ok();
    assert_eq!(stable(), "2.1.0");
}

#[test]
fn chart_urls_resolve_as_in_helm_and_may_change() {
    let urls = ["a.tgz", "/charts/b.tgz", "../c.tgz", "./sub/d e.tgz", "//HOST/f.tgz", "g.tgz?own=1"];
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let host = listener.local_addr().unwrap().to_string();
    let entry = |(at, url): (usize, &&str)| json!({"apiVersion": "v2", "name": "till", "version": format!("1.0.{at}"), "urls": [url.replace("HOST", &host)]});
    let mut index = json!({"apiVersion": "v1", "entries": {"till": urls.iter().enumerate().map(entry).collect::<Vec<_>>()}});
    let served = index.to_string();
    // Each chart's content is the gzip magic number followed by the requested path.
    std::thread::spawn(move || {
        for mut client in listener.incoming().map(Result::unwrap) {
            let head: Vec<String> = BufReader::new(&client)
                .lines()
                .map(Result::unwrap)
                .take_while(|line| !line.is_empty())
                .collect();
            let path = head[0].split(' ').nth(1).unwrap();
            let body = if path.contains("index.yaml") || path.contains("login") {
                served.as_bytes().to_vec()
            } else {
                [b"\x1f\x8b", path.as_bytes()].concat()
            };
            write!(client, "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n", body.len())
                .unwrap();
            client.write_all(&body).unwrap();
        }
    });
    let fleet = TestFleet::new();
    let repository = format!("http://{host}/stable/edge?token=t");
    let import = |index: &Value, repository: &str, more: &[&str]| {
        let file = fleet.file("index.json", &index.to_string());
        fleet.cli(HUB, &[&["import", &file, "--repository", repository], more].concat())
    };
    import(&index, &repository, &[]).refused(1, &["till 1.0.0: it has no digest", "till 1.0.5", "--fetch"]);
    import(&index, &format!("{repository}login"), &["--fetch"]).refused(1, &["is not a packaged chart"]);
    import(&index, &repository, &["--fetch"]).ok();
    let release = |at: usize| fleet.json(HUB, &["get", &format!("release/till.1.0.{at}")])["spec"].take();
    assert_eq!(release(1)["digest"], Digest::of(b"\x1f\x8b/charts/b.tgz?token=t").to_string());
    // A later index may correct the URL and add fields, but cannot change the content.
    let first = &mut index["entries"]["till"][0];
    (first["appVersion"], first["kubeVersion"], first["type"]) =
        (json!("7.10"), json!(">=1.28"), json!("library"));
    import(&index, "https://moved.example/charts", &["--fetch"]).ok();
    let moved = release(0);
    let kept = [&moved["artifacts"][0]["url"], &moved["appVersion"], &moved["kubeVersion"], &moved["type"]];
    assert_eq!(kept, ["https://moved.example/charts/a.tgz", "7.10", ">=1.28", "library"]);
    index["entries"]["till"][0]["digest"] = json!("b".repeat(64));
    import(&index, &repository, &["--fetch"]).refused(1, &["a release is immutable"]);
    if Command::new("helm").arg("version").output().is_err() {
        return skipped("helm", "it is the judge of URLs");
    }
    let home = fleet.path("helm");
    let helm = |arguments: &[&str]| {
        let places = ["HELM_CACHE_HOME", "HELM_CONFIG_HOME", "HELM_DATA_HOME"].map(|name| (name, &home));
        CommandResult::of_command(Command::new("helm").envs(places).args(arguments), "").ok()
    };
    helm(&["repo", "add", "own", &repository]);
    for (at, url) in urls.iter().enumerate() {
        let to = tempfile::tempdir().unwrap();
        helm(&[
            "pull",
            "own/till",
            "--version",
            &format!("1.0.{at}"),
            "--destination",
            to.path().to_str().unwrap(),
        ]);
        let pulled =
            std::fs::read(std::fs::read_dir(to.path()).unwrap().next().unwrap().unwrap().path()).unwrap();
        assert_eq!(
            release(at)["digest"],
            Digest::of(&pulled).to_string(),
            "{url}: {}",
            String::from_utf8_lossy(&pulled)
        );
    }
}

#[test]
fn hiera_reimport_removes_deleted_keys_and_keeps_user_additions() {
    let fleet = TestFleet::new();
    std::fs::create_dir(fleet.path("data")).unwrap();
    let hierarchy = fleet.file(
        "hiera.yaml",
        "version: 5\nhierarchy: [{name: all, paths: ['%{fqdn}.yaml', '%{role}.yaml', common.yaml]}]\n",
    );
    let nodes = fleet.file("nodes.csv", "name,role\nweb-1,shop\n");
    let import = |more: &[&str]| fleet.cli(HUB, &[&["import", &hierarchy, "--nodes", &nodes], more].concat());
    let values = || fleet.json(HUB, &["resolve", "site/web-1"])["values"].take();
    let large: String =
        (0..5_000).map(|at| format!("team::service_{at}::address: s{at}.example.org\n")).collect();
    fleet.file("data/common.yaml", "gone: 1\nrate: 1.0\nusers: {ann: 1, bob: 1}\n");
    fleet.file("data/shop.yaml", &large);
    fleet.file("data/web-1.yaml", "own: 1\n");
    import(&[]).ok();
    assert_eq!(values().as_object().unwrap().len(), 5_004);
    assert!(!import(&[]).ok().stdout.contains("configured"));
    fleet.cli(HUB, &["patch", "profile/hiera-common", "-p", "{spec: {values: {added: 1}}}"]).ok();
    // A malformed file leaves its node unchanged.
    fleet.file("data/web-1.yaml", "own: [\n");
    import(&["--prune"]).refused(1, &["web-1.yaml", "left as they are"]);
    assert_eq!(values()["own"], 1);
    fleet.file("data/common.yaml", "users: {ann: 1}\nsecret: ENC[PKCS7,abc]\n");
    fleet.file("data/web-1.yaml", "");
    std::fs::remove_file(fleet.path("data/shop.yaml")).unwrap();
    fleet.file("nodes.csv", "name,role\nweb-1,\n");
    import(&[]).refused(
        1,
        &["key secret at web-1", "encrypted", "web-1.hiera still applies", "hiera-shop", "--prune"],
    );
    fleet.file("data/common.yaml", "users: {ann: 1}\n");
    import(&["--prune"]).ok();
    assert_eq!(values(), json!({"added": 1, "users": {"ann": 1}}));
    assert_eq!(fleet.json(HUB, &["get", "site/web-1"])["metadata"]["labels"]["role"], Value::Null);
}

#[test]
fn a_refused_file_does_not_stop_the_next_and_a_dry_run_shows_the_columns() {
    let fleet = TestFleet::new();
    let workbook = fleet.file("book.csv", "PK\u{3}\u{4}");
    let stores = fleet.file("stores.csv", "Filialen 2026\n\nFiliale;Ort;Größe;Stand\n7;Köln;XL;heute\n");
    let mapping = fleet.file("mapping.yaml", "name: Filiale\nlabels: {city: Ort}\n");
    let line = [
        "import",
        &workbook,
        &stores,
        "--mapping",
        &mapping,
        "--label-column",
        "size=Größe",
        "--region",
        "eu",
    ];
    let dry = fleet
        .cli(HUB, &[&line[..], &["--dry-run"]].concat())
        .refused(1, &["book.csv", "workbook", "left out: Stand"]);
    let shown = dry.stdout.split_whitespace().collect::<Vec<_>>().join(" ");
    for words in ["Filiale name", "Größe label size", "Stand left out", "city: koln", "name: store-7"] {
        assert!(shown.contains(words), "{words}: {shown}");
    }
    assert_eq!(fleet.json(HUB, &["get", "sites"])["items"], json!([]));
    fleet.cli(HUB, &line).refused(1, &["workbook"]);
    assert_eq!(
        fleet.json(HUB, &["get", "site/store-7"])["metadata"]["labels"],
        json!({"city": "koln", "region": "eu", "size": "xl"})
    );
    let defaults = fleet.file("defaults.yaml", &fleet.cli(HUB, &["import", "--show-mapping"]).ok().stdout);
    fleet.cli(HUB, &["import", &fleet.file("us.csv", "id,state\n1,TX\n"), "--mapping", &defaults]).ok();
    fleet.wait_for_field(HUB, "site/store-1", ".spec.region", "us-south");
}

#[test]
fn a_value_may_begin_with_a_dash_unless_it_is_an_option() {
    let fleet = TestFleet::new();
    fleet
        .cli(
            HUB,
            &[
                "import",
                &fleet.file("stores.csv", "id,region\n1,eu\n"),
                "--reason",
                "- red \u{1b}[31m\nsecond line",
            ],
        )
        .ok();
    let patch =
        ["patch", "site/store-1", "--type", "json", "-p", "- {op: replace, path: /spec/region, value: us}"];
    fleet
        .cli(HUB, &[&patch[..], &["--reason", "--dry-run"]].concat())
        .refused(1, &["a value is required for '--reason'"]);
    fleet.wait_for_field(HUB, "site/store-1", ".spec.region", "eu");
    fleet.cli(HUB, &[&patch[..], &["--reason", "--- moved"]].concat()).ok();
    let history = fleet.cli(HUB, &["history", "site/store-1"]).ok().stdout;
    assert!(
        history.lines().count() == 3 && history.contains("--- moved") && !history.contains('\u{1b}'),
        "{history}"
    );
}
