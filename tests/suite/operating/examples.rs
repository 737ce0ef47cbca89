//! Applies the examples of `docs/LAYERS.md` to a hub, unchanged.

use driftless::cli::yaml::{Mode, each_document};
use serde_json::Value;

use crate::rig::Fleet;

#[test]
fn the_examples_of_how_layers_merge_come_to_what_the_page_says() {
    let fleet = Fleet::new();
    let examples = examples();
    assert!(examples.len() >= 7, "{}", examples.len());
    for (number, Example { manifests, outcome }) in examples.into_iter().enumerate() {
        let namespace = format!("example-{number}");
        let site = format!(
            "{{apiVersion: driftless.dev/v1, kind: Site, metadata: {{name: store-17, namespace: {namespace}, \
             labels: {{class: store, country: nl}}}}, spec: {{region: eu}}}}"
        );
        fleet.apply("hub-eu", &site).ok();
        let applied = fleet.cli_with("hub-eu", &["--namespace", &namespace, "apply", "-f", "-"], &manifests);
        match outcome {
            Outcome::Refused(why) => drop(applied.refused(1, &[&why])),
            Outcome::Runs(values) => {
                applied.ok();
                let found = fleet.json("hub-eu", &["--namespace", &namespace, "resolve", "site/store-17"]);
                assert_eq!(found["values"], values, "{manifests}");
            }
        }
    }
}

struct Example {
    manifests: String,
    outcome: Outcome,
}

enum Outcome {
    /// The values that the site resolves to.
    Runs(Value),
    /// The error message of `apply`.
    Refused(String),
}

/// Returns the examples in `docs/LAYERS.md`. Each is a pair of code blocks: manifests and their result.
fn examples() -> Vec<Example> {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/LAYERS.md")).unwrap();
    let fenced = page.split("```").skip(1).step_by(2);
    let blocks: Vec<(&str, &str)> = fenced.map(|block| block.split_once('\n').unwrap()).collect();
    let example = |pair: &[(&str, &str)]| {
        let [("yaml", manifests), (form, outcome)] = pair else { panic!("{pair:?}") };
        let outcome = match *form {
            "text" => Outcome::Refused(outcome.trim().to_owned()),
            _ => Outcome::Runs(value(outcome)),
        };
        Example { manifests: (*manifests).to_owned(), outcome }
    };
    blocks.chunks(2).map(example).collect()
}

fn value(yaml: &str) -> Value {
    let mut found = vec![];
    each_document("docs/LAYERS.md", yaml.as_bytes(), Mode::Strict, &mut |found_one| {
        found.push(found_one.value)
    })
    .unwrap();
    found.pop().unwrap()
}
