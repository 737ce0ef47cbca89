//! Apps that require signed images, with signatures made by the real cosign.

use std::path::Path;

use super::machine::ClientMachine;
use super::*;

/// cosign options for the tag-based signature format; `BUNDLE` has those for the bundle format. With either, cosign
/// contacts no external service.
const TAG: &str = "--new-bundle-format=false --use-signing-config=false --tlog-upload=false";
const BUNDLE: &str = "--signing-config services.json --trusted-root roots.json";

#[test]
#[ignore = "second tier: needs cosign"]
fn disconnected_site_activates_and_serves_only_images_signed_by_an_app_key() {
    let mut fleet = TestFleet::new();
    let Some(builder) = SigningMachine::of(&fleet) else { return };
    fleet.edge(HUB, SITE);
    let viewer = token(&fleet, "viewer@default");
    let refused = [
        (3, "is unsigned"),
        (4, "has only other signatures"),
        (5, "has only other signatures"),
        (6, "is unsigned"),
        (7, "is unsigned"),
    ];
    let images = [1, 2, 3, 4, 5, 6, 7].map(|version| builder.push(version));
    for (version, key, form) in
        [(1, "ours", TAG), (2, "ours", BUNDLE), (4, "theirs", TAG), (5, "theirs", BUNDLE)]
    {
        builder.sign(version, key, form);
    }
    // The sixth image has a copy of the first one's genuine signature, and the seventh has only an attestation.
    let [genuine, copied] = [0, 5].map(|at| format!("sha256-{}.sig", images[at].index.hex()));
    builder.machine.run("oras", &format!("tag {}:{genuine} {copied}", builder.image)).ok();
    builder
        .machine
        .run(
            "cosign",
            &format!("attest -y --key ours.key {BUNDLE} --predicate roots.json {}:7", builder.image),
        )
        .ok();
    for version in 1..=7 {
        let push = format!("catalog push {}:{version} --app till --version {version}", builder.image);
        let line = format!("--data-dir {} {push}", fleet.path(HUB).display());
        builder.machine.run(&crate::rig::driftless().display().to_string(), &line).ok();
    }
    builder
        .set(&fleet, json!({"signedBy": {"release": builder.read("ours.key")}}))
        .refused(1, &["one public key"]);
    builder.set(&fleet, json!({"signedBy": {"release": builder.read("ours.pub")}})).ok();
    profile(&fleet, json!([{"app": "till", "channel": "stable"}]), &[]).ok();
    let status = |fleet: &TestFleet, version: u64| {
        registry_request(fleet, SITE, &viewer, "GET", &format!("/v2/default/till/manifests/{version}"), "").0
    };
    for version in [1, 2] {
        move_channel(&fleet, version);
        until("the site runs a signed image", || version_at(&fleet, SITE) == Some(version));
        assert_eq!(status(&fleet, version), 200);
    }
    let refuses = |fleet: &TestFleet, node: &str, version: u64, why: &str| {
        let why = format!("till:{version} {why}, and needs a signature by the key \"release\"");
        until(&why, || {
            let site = fleet.json(node, &["get", "site/store-01"]);
            let mut conditions = site["status"]["conditions"].as_array().into_iter().flatten();
            conditions.any(|found| {
                found["reason"] == "InvalidContent" && found["message"].as_str().unwrap().contains(&why)
            })
        });
        assert_eq!((version_at(fleet, SITE), status(fleet, version), status(fleet, 2)), (Some(2), 404, 200));
    };
    for (version, why) in refused.into_iter().chain([refused[1]]) {
        move_channel(&fleet, version);
        refuses(&fleet, HUB, version, why);
    }
    fleet.node(HUB).stop();
    fleet.node(SITE).kill();
    fleet.node(SITE).restart();
    until("the edge has checked again", || listed(&fleet, SITE, "till.4", "state") == "Invalid");
    refuses(&fleet, SITE, 4, "has only other signatures");

    fleet.node(HUB).restart();
    builder.set(&fleet, json!({"signedBy": {"partner": builder.read("theirs.pub")}})).ok();
    until("a further key lets the image in", || version_at(&fleet, SITE) == Some(4));
}

#[test]
#[ignore = "second tier: needs cosign"]
fn a_version_that_is_pushed_again_needs_signatures_again() {
    let mut fleet = TestFleet::new();
    let Some(builder) = SigningMachine::of(&fleet) else { return };
    fleet.edge(HUB, SITE);
    let viewer = token(&fleet, "viewer@default");
    let [signed, unsigned] = [1, 2].map(|version| builder.push(version));
    builder.sign(1, "ours", TAG);
    let notes = fleet.file("notes.txt", "the first artifact, which gives the release its spec.digest");
    let push = |fleet: &TestFleet, sources: &str| {
        let line =
            format!("--data-dir {} catalog push {sources} --app till --version 1", fleet.path(HUB).display());
        builder.machine.run(&crate::rig::driftless().display().to_string(), &line).ok();
    };
    let image = |version: u64| format!("{}:{version}", builder.image);
    push(&fleet, &format!("{notes} {}", image(1)));
    builder.set(&fleet, json!({"signedBy": {"release": builder.read("ours.pub")}})).ok();
    profile(&fleet, json!([{"app": "till", "channel": "stable"}]), &[]).ok();
    until("the site runs the release", || listed(&fleet, SITE, "till.1", "need") == "Runs");
    let config =
        |fleet: &TestFleet| std::fs::read_to_string(fleet.rendered(SITE).join("config.json")).unwrap();
    let first = config(&fleet);
    let serves = |fleet: &TestFleet, layout: &Layout| {
        let path = format!("/v2/default/till/blobs/{}", layout.layers[0]);
        registry_request(fleet, SITE, &viewer, "GET", &path, "").0 == 200
    };

    // The first replacement has the same spec.digest, and the second a different one.
    for sources in [format!("{notes} {}", image(2)), image(2)] {
        run(&fleet, HUB, "delete release/till.1").ok();
        until("the site has dropped the release", || run(&fleet, SITE, "get release/till.1").code == 1);
        push(&fleet, &sources);
        for is_restarted in [false, true] {
            if is_restarted {
                fleet.node(SITE).kill();
                fleet.node(SITE).restart();
            }
            until("the site refuses the replacement", || {
                run(&fleet, SITE, "catalog list").stdout.contains("till:2 is unsigned")
            });
            assert!(config(&fleet) == first && serves(&fleet, &signed) && !serves(&fleet, &unsigned));
        }
    }
    builder.sign(2, "ours", TAG);
    run(&fleet, HUB, "delete release/till.1").ok();
    push(&fleet, &image(2));
    until("the site runs the signed replacement", || config(&fleet) != first && serves(&fleet, &unsigned));
}

#[test]
#[ignore = "second tier: needs cosign"]
fn hub_creates_a_release_for_each_selected_tag_once_it_is_signed() {
    let mut fleet = TestFleet::new();
    let Some(builder) = SigningMachine::of(&fleet) else { return };
    fleet.edge(HUB, SITE);
    let app = json!({"apiVersion": "driftless.dev/v1", "kind": "App", "metadata": {"name": "till"},
        "spec": {"releaseFrom": {"image": builder.image, "tags": "1*"}}});
    builder.push(10);
    fleet.apply(HUB, &app.to_string()).ok();
    wait_for_content(&fleet, HUB, "till.10");
    builder.set(&fleet, json!({"releaseFrom": {"image": "till:1"}})).refused(1, &["without a tag"]);
    builder.set(&fleet, json!({"signedBy": {"release": builder.read("ours.pub")}})).ok();
    for version in [11, 20, 12, 13] {
        builder.push(version);
    }
    for (version, form) in [(20, TAG), (12, TAG), (13, BUNDLE)] {
        builder.sign(version, "ours", form);
    }
    wait_for_content(&fleet, HUB, "till.13");
    let names = run(&fleet, HUB, "get releases -o jsonpath={.items[*].spec.version}").ok().stdout;
    assert_eq!(names.trim(), "10 12 13");
    until("the hub says why a tag has no release", || fleet.node(HUB).log().contains("till:11 is unsigned"));
    for version in [12, 13] {
        profile(&fleet, json!([{"app": "till", "version": version.to_string()}]), &[]).ok();
        until("the site runs the release", || version_at(&fleet, SITE) == Some(version));
    }
}

/// A build machine that pushes to the hub and has two cosign keys.
struct SigningMachine {
    machine: ClientMachine,
    image: String,
}

impl SigningMachine {
    fn of(fleet: &TestFleet) -> Option<Self> {
        has(&["cosign", "skopeo", "oras"]).then_some(())?;
        let machine = ClientMachine::of(fleet, HUB, &token(fleet, "operator@default"));
        machine.set_up(fleet, "docker");
        for (file, kind) in
            [("services.json", "signingconfig.v0.2+json"), ("roots.json", "trustedroot+json;version=0.1")]
        {
            let empty = json!({"mediaType": format!("application/vnd.dev.sigstore.{kind}")});
            std::fs::write(machine.file(file), empty.to_string()).unwrap();
        }
        for key in ["ours", "theirs"] {
            machine.run("cosign", &format!("generate-key-pair --output-key-prefix {key}")).ok();
        }
        Some(Self { image: format!("{}/default/till", machine.address), machine })
    }

    fn push(&self, version: u64) -> Layout {
        let layout =
            Layout::write(Path::new(&self.machine.file(&format!("image-{version}"))), "any:1", version);
        let places = format!("oci:image-{version} docker://{}:{version}", self.image);
        self.machine.run("skopeo", &format!("--insecure-policy copy --all --preserve-digests {places}")).ok();
        layout
    }

    fn sign(&self, version: u64, key: &str, form: &str) {
        self.machine.run("cosign", &format!("sign -y --key {key}.key {form} {}:{version}", self.image)).ok();
    }

    fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.machine.file(file)).unwrap()
    }

    fn set(&self, fleet: &TestFleet, spec: Value) -> CommandResult {
        fleet.cli(HUB, &["patch", "app/till", "-p", &json!({"spec": spec}).to_string()])
    }
}
