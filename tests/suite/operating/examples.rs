//! Applies the examples of `docs/concepts/layering.md` to a hub, unchanged.

use driftless::cli::yaml::{YamlStrictness, each_document};
use serde_json::Value;

use crate::rig::TestFleet;

#[test]
fn documented_layer_examples_give_the_documented_results() {
    let fleet = TestFleet::new();
    let examples = examples();
    assert!(examples.len() >= 7, "{}", examples.len());
    for (number, LayersExample { manifests, outcome }) in examples.into_iter().enumerate() {
        let namespace = format!("example-{number}");
        let site = format!(
            "{{apiVersion: driftless.dev/v1, kind: Site, metadata: {{name: store-17, namespace: {namespace}, \
             labels: {{class: store, country: nl}}}}, spec: {{region: eu}}}}"
        );
        fleet.apply("hub-eu", &site).ok();
        let applied = fleet.cli_with("hub-eu", &["--namespace", &namespace, "apply", "-f", "-"], &manifests);
        match outcome {
            ExampleResult::Refused(why) => drop(applied.refused(1, &[&why])),
            ExampleResult::Runs(values) => {
                applied.ok();
                let found = fleet.json("hub-eu", &["--namespace", &namespace, "resolve", "site/store-17"]);
                assert_eq!(found["values"], values, "{manifests}");
            }
        }
    }
}

struct LayersExample {
    manifests: String,
    outcome: ExampleResult,
}

enum ExampleResult {
    /// The values that the site resolves to.
    Runs(Value),
    /// The error message of `apply`.
    Refused(String),
}

/// Returns the examples in `docs/concepts/layering.md`. Each is a pair of code blocks: manifests and their result.
fn examples() -> Vec<LayersExample> {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/concepts/layering.md"))
        .unwrap();
    let (_, examples) = page.split_once("\n## Maps, scalars and lists").unwrap();
    let fenced = examples.split("```").skip(1).step_by(2);
    let blocks: Vec<(&str, &str)> = fenced.map(|block| block.split_once('\n').unwrap()).collect();
    let example = |pair: &[(&str, &str)]| {
        let [("yaml", manifests), (form, outcome)] = pair else { panic!("{pair:?}") };
        let outcome = match *form {
            "text" => ExampleResult::Refused(outcome.trim().to_owned()),
            _ => ExampleResult::Runs(value(outcome)),
        };
        LayersExample { manifests: (*manifests).to_owned(), outcome }
    };
    blocks.chunks(2).map(example).collect()
}

fn value(yaml: &str) -> Value {
    let mut found = vec![];
    each_document("docs/concepts/layering.md", yaml.as_bytes(), YamlStrictness::Strict, &mut |found_one| {
        found.push(found_one.value)
    })
    .unwrap();
    found.pop().unwrap()
}
