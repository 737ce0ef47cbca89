//! Images and charts from files and from a real registry. The inputs are produced by skopeo and helm.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use super::layout::{Layout, begin_layout, has, pod, skopeo};
use super::*;
use crate::rig::{driftless, without_settings};

/// Login of the user `mia` with the password `secret`, as a bcrypt hash and in base64.
const LOGIN: (&str, &str) =
    ("mia:$2b$04$SavWQInBT.10R6X57Ge8Ne19h02vrskkJ7AdKxQA2ifWdhBOGVJr6", "bWlhOnNlY3JldA==");

#[test]
fn a_signature_in_a_layout_is_linked_to_its_image() {
    let fleet = TestFleet::new();
    let dir = fleet.path("layout");
    let index = || serde_json::from_slice::<Value>(&std::fs::read(dir.join("index.json")).unwrap()).unwrap();
    let image = Layout::write(&dir, "registry.example/shop/till:1", 1);
    let mut both = index();
    Layout::write(&dir, &format!("registry.example/shop/till:sha256-{}.sig", image.index.hex()), 2);
    both["manifests"].as_array_mut().unwrap().push(index()["manifests"][0].clone());
    std::fs::write(dir.join("index.json"), both.to_string()).unwrap();

    run(&fleet, HUB, &format!("catalog push {} --app till --version 1", dir.display())).ok();
    let release = fleet.json(HUB, &["get", "release/till.1"]);
    let artifacts = release["spec"]["artifacts"].as_array().unwrap();
    let subjects: Vec<&Value> = artifacts.iter().map(|artifact| &artifact["subject"]).collect();
    assert_eq!(subjects, [&Value::Null, &json!(image.index)]);
}

#[test]
fn site_fetches_only_its_machines_platforms_and_a_tag_keeps_its_image() {
    let mut fleet = TestFleet::new();
    fleet.edge(HUB, "store-01");
    let name = "shop.example/till:1";
    let image = Layout::write(&fleet.path("first"), name, 1);
    let manifest = fleet.file("till.yaml", &pod(name));
    let push = |sources: &str, version| {
        run(&fleet, HUB, &format!("catalog push {sources} --app till --version {version}"))
    };
    push(&format!("{manifest} {}", image.dir.display()), 1).ok();
    follow_till(&fleet);
    until("the site runs the release", || version_at(&fleet, "store-01") == Some(1));
    let at_site = || image.layers.map(|layer| blob_file(&fleet, "store-01", layer).exists());
    assert_eq!(at_site(), [true, false]);
    let machine = json!({"apiVersion": "driftless.dev/v1", "kind": "Machine",
        "metadata": {"name": "store-01.screen"}, "spec": {"os": "linux", "arch": "riscv64"}});
    fleet.apply("store-01", &machine.to_string()).ok();
    until("the site has the new machine's layer", || at_site() == [true, true]);

    // The hub already has the image, so the command contacts no registry.
    assert!(push(&manifest, 2).ok().stdout.contains("0 B sent"));
    assert_eq!(listed(&fleet, HUB, "till.2", "artifacts")[1]["digest"], json!(image.index));
    let other = Layout::write(&fleet.path("second"), name, 2);
    push(&other.dir.display().to_string(), 3).refused(1, &[name, &image.index.to_string(), "another tag"]);

    let partial = Layout::write(&fleet.path("third"), "shop.example/till:3", 3);
    std::fs::remove_file(partial.dir.join("blobs/sha256").join(partial.layers[0].hex())).unwrap();
    push(&partial.dir.display().to_string(), 3).refused(1, &["--platform"]);
    push(&format!("{} --platform linux/s390x", partial.dir.display()), 3).refused(1, &["only for"]);
    push(&format!("{} --platform linux/riscv64", partial.dir.display()), 3).ok();
    push(&fleet.file("empty.yaml", ""), 4).refused(1, &["it is empty"]);
    push("missing.yaml", 4).refused(1, &["cannot read missing.yaml"]);
}

#[test]
#[ignore = "second tier: needs skopeo"]
fn both_archive_formats_are_imported() {
    if !has(&["skopeo"]) {
        return;
    }
    let fleet = TestFleet::new();
    let image = Layout::write(&fleet.path("layout"), "shop.example/till:1", 1);
    for (version, kind) in ["oci-archive", "docker-archive"].iter().enumerate() {
        let file = fleet.path(&format!("{kind}.tar")).display().to_string();
        let name = format!("shop.example/till:{kind}");
        skopeo(&["copy", &format!("oci:{}", image.dir.display()), &format!("{kind}:{file}:{name}")]);
        CommandResult::of_command(Command::new("gzip").args(["--keep", &file]), "").ok();
        run(&fleet, HUB, &format!("catalog push {file} --app till --version {version}")).ok();
        let again = run(&fleet, HUB, &format!("catalog push {file}.gz --app till --version {version}")).ok();
        assert!(again.stdout.contains("unchanged") && again.stdout.contains("0 B sent"), "{again:?}");

        // skopeo validates what the hub serves.
        let release = fleet.json(HUB, &["catalog", "list", &format!("till.{version}")]);
        assert_eq!(release["artifacts"][0]["url"], name);
        let back = fleet.path(&format!("back-{kind}"));
        begin_layout(&back, &release["artifacts"][0]);
        for digest in blobs_of(&release) {
            let file = back.join("blobs/sha256").join(digest.hex());
            run(&fleet, HUB, &format!("catalog fetch {digest} -o {}", file.display())).ok();
        }
        skopeo(&["copy", &format!("oci:{}", back.display()), &format!("dir:{}.copy", back.display())]);
    }
}

#[test]
#[ignore = "second tier: needs docker-registry"]
fn images_signatures_and_charts_are_fetched_from_an_authenticated_registry() {
    if !has(&["docker-registry", "skopeo", "helm"]) {
        return;
    }
    let fleet = TestFleet::new();
    let registry = ReferenceRegistry::start(&fleet);
    let name = format!("{}/shop/till:1", registry.address);
    let logins = json!({"auths": {&registry.address: {"auth": LOGIN.1}}});
    let logins = fleet.file("config.json", &logins.to_string());
    let publish = |image: &Layout, name: &str| {
        let [from, to] = [format!("oci:{}", image.dir.display()), format!("docker://{name}")];
        skopeo(&[
            "copy",
            "--all",
            "--preserve-digests",
            "--dest-tls-verify=false",
            "--authfile",
            &logins,
            &from,
            &to,
        ]);
    };
    let [image, signature, moved] =
        [1, 2, 3].map(|seed| Layout::write(&fleet.path(&format!("image-{seed}")), "any:1", seed));
    publish(&image, &name);
    publish(&signature, &format!("{}/shop/till:sha256-{}.sig", registry.address, image.index.hex()));
    let push = |logins: &Path, line: &str| {
        let mut command = Command::new(driftless());
        without_settings(&mut command);
        command.env("DOCKER_CONFIG", logins).arg("--data-dir").arg(fleet.path(HUB));
        CommandResult::of_command(
            command.args(["catalog", "push", "--app", "till"]).args(line.split(' ')),
            "",
        )
    };
    let with_login = |line: &str| push(&fleet.path(""), line);
    push(&fleet.path("none"), &format!("{name} --version 1")).refused(1, &["docker login"]);
    with_login(&format!("{name}0 --version 1")).refused(1, &["has no"]);
    with_login(&format!("{name} --version 1")).ok();
    let covers = |version: u64| {
        let blobs = blobs_of(&fleet.json(HUB, &["catalog", "list", &format!("till.{version}")]));
        [&image, &signature, &moved].map(|image| image.layers.iter().all(|layer| blobs.contains(layer)))
    };
    assert_eq!(covers(1), [true, true, false]);

    // The hub already has all blobs from the release. The mirror stores them under the upstream's name.
    let mirror = |logins: &str| {
        run(
            &fleet,
            HUB,
            &format!("registry mirror {}/shop/till --tags * --credentials {logins}", registry.address),
        )
    };
    mirror(&fleet.file("no-logins.json", "{}")).refused(1, &["wants a login"]);
    assert!(mirror(&logins).ok().stdout.contains("till:1 copied: 0 B"));
    let tags = format!("/v2/default/shop/till/tags/list?ns={}&pushed=true", registry.address);
    let tags = fleet.curl(HUB, "GET", &tags, "").expect("these tests need curl").1;
    assert!(tags.contains(&format!(r#"["1","sha256-{}.sig"]"#, image.index.hex())), "{tags}");

    publish(&moved, &name);
    let chart = fleet.path("chart");
    std::fs::create_dir_all(chart.join("templates")).unwrap();
    std::fs::write(chart.join("Chart.yaml"), "apiVersion: v2\nname: chart\nversion: 1.0.0\n").unwrap();
    std::fs::write(chart.join("templates/pod.yaml"), pod("{{ required \"name an image\" .Values.image }}"))
        .unwrap();
    let values = fleet.file("values.yaml", &format!("image: {name}\n"));
    let helm = |arguments: &[&str]| {
        CommandResult::of_command(Command::new("helm").args(arguments).current_dir(fleet.path("")), "").ok()
    };
    helm(&["package", "chart"]);
    helm(&[
        "push",
        "chart-1.0.0.tgz",
        &format!("oci://{}/charts", registry.address),
        "--plain-http",
        "--registry-config",
        &logins,
    ]);
    with_login(&format!("{} --version 2", chart.display())).refused(1, &["name an image", "--no-images"]);
    let [folder, packed] = [chart, fleet.path("chart-1.0.0.tgz")].map(|path| path.display().to_string());
    for (version, source) in
        (2..).zip([folder, packed, format!("oci://{}/charts/chart:1.0.0", registry.address), name])
    {
        with_login(&format!("{source} --values {values} --version {version}")).ok();
        assert_eq!(covers(version), [true, true, false], "{source}");
    }
}

/// A `docker-registry` process on a free port, with one user.
struct ReferenceRegistry {
    child: Child,
    address: String,
}

impl ReferenceRegistry {
    fn start(fleet: &TestFleet) -> Self {
        let config = json!({
            "version": "0.1", "log": {"level": "info"}, "http": {"addr": "127.0.0.1:0"},
            "storage": {"filesystem": {"rootdirectory": fleet.path("registry")}},
            "auth": {"htpasswd": {"realm": "test", "path": fleet.file("users", LOGIN.0)}},
        });
        let mut command = Command::new("docker-registry");
        command.args(["serve", &fleet.file("registry.yaml", &config.to_string())]);
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let mut log = BufReader::new(child.stderr.take().unwrap()).lines().map_while(Result::ok);
        let address =
            log.find_map(|line| Some(line.split_once("listening on ")?.1.split('"').next()?.to_owned()));
        std::thread::spawn(move || log.for_each(drop));
        Self { child, address: address.expect("the registry starts") }
    }
}

impl Drop for ReferenceRegistry {
    fn drop(&mut self) {
        self.child.kill().and_then(|()| self.child.wait()).unwrap();
    }
}

fn blobs_of(release: &Value) -> BTreeSet<Digest> {
    release["blobs"]
        .as_array()
        .unwrap()
        .iter()
        .map(|blob| blob["digest"].as_str().unwrap().parse().unwrap())
        .collect()
}
