//! Tests of what a Hiera import cannot convert, and how it reports that. `tests/suite/imported` compares the rest with
//! Puppet.

use super::*;

fn tree(files: &[(&str, &str)]) -> Result<(ImportSummary, Vec<Value>), ImportError> {
    let dir = tempfile::tempdir().unwrap();
    let usual = [
        ("hiera.yaml", "version: 5\nhierarchy: [{name: all, paths: ['%{role}.yaml', common.yaml]}]\n"),
        ("nodes.csv", "name,role\nweb-1,shop\n"),
    ];
    for (name, text) in usual.iter().chain(files) {
        std::fs::create_dir_all(dir.path().join(name).parent().unwrap()).unwrap();
        std::fs::write(dir.path().join(name), text).unwrap();
    }
    let hiera = HieraOptions {
        nodes: Some(dir.path().join("nodes.csv").display().to_string()),
        ..HieraOptions::default()
    };
    saved(
        &dir.path().join("hiera.yaml"),
        &ImportOptions { hiera, ..ImportOptions::default() },
        Mapping::default(),
    )
}

#[test]
fn secrets_and_invalid_values_are_reported_and_omitted() {
    let laughs: String = (0..9)
        .map(|at| format!("l{at}: \"{}\"\n", format!("%{{lookup('l{}')}}", at + 1).repeat(9)))
        .collect();
    let nested = |inner: &str| format!("{}{inner}{}", "{a: ".repeat(62), "}".repeat(62));
    for (common, says) in [
        ("k: ENC[PKCS7,SECRET]", "encrypted"),
        ("k: {user: ann, password: 'ENC[GPG,SECRET]'}", "encrypted"),
        ("k: \"a:%{lookup('other')}\"\nother: ENC[PKCS7,SECRET]", "encrypted"),
        ("k: SECRET\nlookup_options: {'^k': {convert_to: Sensitive}}", "Sensitive"),
        ("k: \"%{alias('p')}\"\np: SECRET\nlookup_options: {p: {convert_to: Sensitive}}", "Sensitive"),
        ("k: [\"-----BEGIN PRIVATE KEY-----\\nSECRET\"]", "private key"),
        ("k: {$delete: SECRET}", "marker"),
        ("k: 2026-01-31", "date"),
        ("k: {on: SECRET}", "unquoted key on"),
        (&format!("k: {}\nb: {}", nested("\"%{alias('b')}\""), nested("1")), "96 deep"),
        ("k: .inf", "JSON"),
        ("k: 9007199254740993", "2^53"),
        ("k: \"%{lookup('k')}\"", "cycle"),
        (&format!("k: \"%{{lookup('l0')}}\"\n{laughs}l9: {}", "x".repeat(2_000)), "8 MiB"),
        ("k: \"%{facts.networking.ip}\"", "%{networking.ip} as empty"),
        ("k: \"%{lookup('ntp::servers')}\"", "a module may"),
        ("k: 1\nlookup_options: {k: {merge: newest}}", "Puppet refuses"),
    ] {
        let (summary, resources) = tree(&[("data/common.yaml", common)]).unwrap();
        let problems = summary.report.problems;
        assert!(
            problems.iter().any(|problem| problem.at == "key k at web-1" && problem.why.contains(says)),
            "{common}: {problems:?}"
        );
        let all = json!(resources).to_string();
        assert!(!all.contains("SECRET") && !all.contains("%{") && !all.contains("unkept"), "{common}: {all}");
    }
}

#[test]
fn unsupported_levels_are_reported() {
    let hierarchy = "version: 5\nhierarchy:\n- {name: vault, lookup_key: hiera_vault}\n- {name: private, datadir: /etc/private, path: a.yaml}\n\
                     - {name: typo, Path: a.yaml}\n- {name: lists, mapped_paths: [groups, g, 'g/%{g}.yaml']}\n\
                     - {name: own, datadir: ./more, mapped_paths: [role, r, '%{r}.yaml']}\n\
                     - {name: eyaml, lookup_key: eyaml_lookup_key, path: common.yaml}\n";
    let files = [
        ("hiera.yaml", hierarchy),
        ("data/common.yaml", "a: 1"),
        ("data/README.md", ""),
        ("more/shop.yaml", "b: 1"),
    ];
    let (summary, resources) = tree(&files).unwrap();
    let places: Vec<&str> = summary.report.problems.iter().map(|problem| problem.at.as_str()).collect();
    assert_eq!(places, ["level \"vault\"", "level \"private\"", "level \"typo\"", "variable groups"]);
    assert_eq!(resources.iter().map(name).collect::<Vec<_>>(), ["hiera-shop", "hiera-common", "web-1"]);
    assert_eq!(summary.notes, ["no level of the hierarchy reads these files: README.md"]);
    let error = tree(&[("hiera.yaml", ":backends: [yaml]\n:hierarchy:\n  - common\n")]).unwrap_err();
    assert!(error.to_string().contains("version 5"), "{error}");
}

#[test]
fn colliding_node_and_file_names_stay_distinct() {
    let nodes = "name,role\nweb.1,a_b\nweb-1,a-b\nweb-2,a-b\nweb-3,Käse\n";
    let files = [
        ("nodes.csv", nodes),
        ("data/a_b.yaml", "k: 1"),
        ("data/a-b.yaml", "k: 2"),
        ("data/Käse.yaml", "k: 3"),
    ];
    let (summary, resources) = tree(&files).unwrap();
    assert!(
        summary.report.refused == 1 && summary.report.problems[0].why.contains("would get the name web-1"),
        "{summary:?}"
    );
    let role = |site: &str| {
        &resources.iter().find(|resource| name(resource) == site).unwrap()["metadata"]["labels"]["role"]
    };
    for (site, value) in [("web-1", 1), ("web-2", 2), ("web-3", 3)] {
        let mut selecting = resources
            .iter()
            .filter(|profile| profile["spec"]["selector"]["matchLabels"]["role"] == *role(site));
        assert_eq!(
            (&selecting.next().unwrap()["spec"]["values"]["k"], selecting.next()),
            (&json!(value), None)
        );
    }
    assert_eq!(resources.iter().map(name).collect::<std::collections::BTreeSet<_>>().len(), 6);
    let (summary, _) =
        tree(&[("nodes.csv", "name,role\na,SHOP\nb,x y\n"), ("data/shop.yaml", "k: 1")]).unwrap();
    assert!(
        summary.notes[0].contains("\"x y\", which becomes x-y-")
            && summary.notes[1].contains("\"SHOP\" do not read"),
        "{summary:?}"
    );
    let error = tree(&[("nodes.csv", "web-1.example,shop\n"), ("data/common.yaml", "")]).unwrap_err();
    assert!(error.to_string().contains("write a header"), "{error}");
}
