//! Differential test on random Hiera trees: each key either resolves as in Puppet or is reported by the import.

use driftless_core::testing::random::{Random, seeds};
use serde_json::{Value, json};

use super::{differences, import, puppet, puppet_query, written};

const KEYS: [&str; 6] = ["a", "b", "team::x::users", "team::y::users", "team::y::hosts", "z"];
const FILES: [&str; 16] = [
    "node/n1.example",
    "node/n2.example",
    "north-shop",
    "north-",
    "south-depot",
    "north",
    "south",
    "common",
    "os/Debian",
    "os/RedHat-9",
    "os/RedHat",
    "role/shop/RedHat",
    "conf.d/1",
    "conf.d/1/x",
    "conf.d/2",
    "conf.d/.hidden",
];
const NODES: &str = "fqdn,site,role\nn1.example,north,shop\nn2.example,south,depot\nn3.example,north,\nn4.example,north,shop\n";
const SYSTEMS: [(&str, &str); 4] = [("RedHat", "9"), ("RedHat", "8"), ("Debian", "12"), ("Suse", "9")];

#[test]
fn random_tree_keys_resolve_as_in_puppet_or_are_reported() {
    let trees: Vec<_> = seeds(60).map(|seed| (seed, tree(&mut Random::new(seed)))).collect();
    let nodes: Vec<Value> =
        NODES.lines().skip(1).flat_map(|row| SYSTEMS.map(|system| node(row, system))).collect();
    let Some(answers) = puppet(&trees.iter().map(|(_, tree)| puppet_query(tree.path(), &nodes)).collect())
    else {
        return;
    };
    let (mut keys, mut named) = (0, 0);
    for ((seed, tree), answers) in trees.iter().zip(answers) {
        let (imported, report) =
            import(&tree.path().join("hiera.yaml"), &tree.path().join("nodes.csv"), "data");
        let is_named = |key: &str, words: &str| {
            report.problems.iter().any(|problem| {
                problem.at.starts_with(&format!("key {key} at")) && problem.why.contains(words)
            })
        };
        for (node, answer) in nodes.iter().zip(answers) {
            let system = &node["facts"]["os"];
            let facts = [("os.family", &system["family"]), ("os.release.major", &system["release"]["major"])];
            let site = node["name"].as_str().unwrap().replace('.', "-");
            let resolved =
                imported.resolve(&site, &facts.map(|(name, value)| (name, value.as_str().unwrap())));
            for (key, why) in answer["refused"].as_object().unwrap() {
                assert!(
                    is_named(key, "") && !resolved.contains_key(key),
                    "seed {seed}, {node}: Puppet refuses {key}: {why}"
                );
            }
            for difference in differences(&resolved, &answer) {
                let key = difference.split(' ').next().unwrap();
                assert!(
                    is_named(key, "left out") && !resolved.contains_key(key),
                    "seed {seed}, {node}: {difference}"
                );
                named += 1;
            }
            keys += resolved.len();
        }
    }
    assert!(keys > trees.len() * 40 && named * 8 < keys, "{keys} keys, and {named} that Puppet alone gives");
}

fn node(row: &str, (family, major): (&str, &str)) -> Value {
    let cells: Vec<&str> = row.split(',').collect();
    let system = json!({"family": family, "release": {"major": major}});
    json!({"name": cells[0], "facts": {"site": cells[1], "role": cells[2], "os": system}})
}

fn tree(random: &mut Random) -> tempfile::TempDir {
    let mut levels = vec![
        json!({"path": "node/%{trusted.certname}.yaml"}),
        json!({"paths": ["%{site}-%{::role}.yaml", "%{facts.site}.yaml"]}),
        json!({"path": "role/%{role}/%{facts.os.family}.yaml"}),
        json!({"paths": ["os/%{facts.os.family}-%{facts.os.release.major}.yaml", "os/%{os.family}.yaml"]}),
        json!({"glob": one(random, &["conf.d/**/*.yaml", "conf.d/{2,1}.yaml", "conf.d/[1-2].yam?"])}),
        json!({"path": "common.yaml"}),
    ];
    levels.swap(random.below(6) as usize, random.below(6) as usize);
    levels.retain(|level| level["path"] == "common.yaml" || random.chance(850));
    levels.iter_mut().enumerate().for_each(|(at, level)| level["name"] = json!(format!("level {at}")));
    // Most keys keep their type from file to file, as real ones do.
    let kinds = KEYS.map(|_| random.below(3));
    let hierarchy = json!({"version": 5, "defaults": {"data_hash": "yaml_data"}, "hierarchy": levels});
    let mut files =
        vec![("hiera.yaml".to_owned(), hierarchy.to_string()), ("nodes.csv".to_owned(), NODES.to_owned())];
    for name in FILES {
        let mut text = String::new();
        for (at, key) in KEYS.iter().enumerate() {
            let kind = if random.chance(50) { random.below(3) } else { kinds[at] };
            if random.chance(400) {
                text += &format!("{key}: {}\n", value(random, kind, 2, &KEYS[at + 1..]));
            }
        }
        if name == "common" || random.chance(100) {
            text += "lookup_options:\n";
            for _ in 0..random.within(1..8) {
                let key = one(
                    random,
                    &["a", "b", "z", "team::y::users", "'^team::.*::users$'", "'^team::y'", "'^.'"],
                );
                text += &format!("  {key}: {{merge: {}}}\n", strategy(random));
            }
        }
        files.push((format!("data/{name}.yaml"), text));
    }
    written(files.iter().map(|(name, text)| (name.as_str(), text.as_str())))
}

fn strategy(random: &mut Random) -> Value {
    if random.chance(400) {
        return json!(one(random, &["first", "unique", "hash", "deep"]));
    }
    let mut deep = json!({"strategy": "deep", "sort_merged_arrays": random.chance(250), "merge_hash_arrays": random.chance(400)});
    if random.chance(600) {
        deep["knockout_prefix"] = json!("--");
    }
    deep
}

/// Returns a random scalar for `kind` 0, list for 1, or map for 2. It interpolates only `later` keys, to avoid cycles.
fn value(random: &mut Random, kind: u64, depth: u64, later: &[&str]) -> Value {
    let inner = |random: &mut Random, kind: u64| {
        value(random, if depth == 0 { 0 } else { kind }, depth.saturating_sub(1), later)
    };
    match (kind, random.below(20), later) {
        (_, 0, [_, ..]) => json!(format!("%{{alias('{}')}}", one(random, later))),
        (0, 1, [_, ..]) => json!(format!("<%{{lookup('{}')}}>", one(random, later))),
        (0, 2..5, _) => one(random, &[json!(null), json!(false), json!(true), json!(1), json!(2.5)]),
        (0, ..) => json!(one(
            random,
            &["p", "q", "r", "s", "p", "--p", "--q", "--", "%{site}.%{role}", "%{trusted.certname}"]
        )),
        (1, chance, _) => {
            (0..random.below(4)).map(|_| inner(random, if chance > 15 { 2 } else { 0 })).collect()
        }
        _ => {
            let entry = |_| {
                let at = random.below(3);
                let kind = if random.chance(100) { random.below(3) } else { at };
                (["k", "l", "m"][at as usize], inner(random, kind))
            };
            (0..3).map(entry).collect()
        }
    }
}

fn one<T: Clone>(random: &mut Random, choices: &[T]) -> T {
    random.pick(choices).unwrap().clone()
}
