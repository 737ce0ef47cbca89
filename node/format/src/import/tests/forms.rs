//! Tests that a sample of each format imports identically in every encoding, line ending and layout.

use driftless_core::testing::random::{Random, seeds};

use super::*;

const STORES: [[&str; 4]; 4] = [
    ["store_id", "name", "city", "country"],
    ["1", "Markt, \"Süd\"; Nord", "Köln", "DE"],
    ["2", "Depot", "Besançon", "FR"],
    ["3", "", "Ulm", "DE"],
];
const MACHINES: [[&str; 4]; 3] =
    [["sn", "cpu_milli", "memory_mib", "model"], ["n-1", "1500", "1024", "Größe 2"], ["n-2", "4000", "", ""]];
const NODES: [[&str; 4]; 3] =
    [["fqdn", "role", "site", "rack"], ["a.example", "shop", "Köln", "r1"], ["b.example", "depot", "", "r2"]];
const HIERARCHY: &str = "version: 5\nhierarchy:\n- name: Größen\n  paths: ['%{role}.yaml', '%{site}/%{rack}.yaml', common.yaml]\n";
const COMMON: &str = "city: Köln\nnote: |\n  one\n  two\nown: '%{role} in %{site}'\n";
const KUBERNETES: &str = "kind: Node\nmetadata:\n  name: n1\nstatus:\n  nodeInfo: {kernelVersion: Größe}\n";

type SampleRows = Vec<Vec<String>>;

#[test]
fn each_form_of_a_table_gives_the_same_resources() {
    for (table, file) in [(&STORES[..], "input"), (&MACHINES, "input"), (&NODES, "nodes.csv")] {
        let rows: SampleRows = table.iter().map(|row| row.map(str::to_owned).to_vec()).collect();
        let mut forms = vec![];
        for separator in [',', ';', '\t', '|'] {
            let plain = joined(&rows, separator);
            forms.extend(
                around(&plain, separator)
                    .into_iter()
                    .chain(layouts(&rows).iter().map(|rows| joined(rows, separator))),
            );
        }
        let forms = forms.into_iter().map(String::into_bytes).chain(saved_as(&joined(&rows, ';')));
        assert!(all_give_one_result(file, forms) > 80);
    }
}

#[test]
fn each_form_of_a_document_gives_the_same_resources() {
    let index = index(&[("1.10", "2026-01-01 09:00:00+00:00", DIGEST)]) + "    description: Größe\n";
    for (text, file) in [
        (index.as_str(), "input"),
        (KUBERNETES, "input"),
        (HIERARCHY, "hiera.yaml"),
        (COMMON, "data/common.yaml"),
    ] {
        let value = crate::yaml::parse_as(
            file,
            text.as_bytes(),
            crate::yaml::Dialect::Of(crate::yaml::YamlStrictness::Lenient),
        )
        .unwrap()
        .remove(0)
        .value;
        let forms = [
            text.to_owned(),
            format!("# id, city, country\n\n# kind: Node\n{text}"),
            format!("%YAML 1.1\n---\n{text}...\n"),
            format!("\n\n{text}\n\n"),
            format!("```yaml\n{text}```\n"),
            format!("{value}"),
            format!("# Of the north, and the south\n{value}"),
            format!("{value:#}\n"),
        ];
        assert!(all_give_one_result(file, forms.iter().flat_map(|text| saved_as(text))) > 80);
    }
}

#[test]
fn a_damaged_file_gives_valid_resources_or_a_message() {
    const PIECES: [&str; 24] = [
        "\"",
        "'",
        "\n",
        ",",
        ";",
        ": ",
        "- ",
        "%{",
        "}",
        "{",
        "[",
        "]",
        "*",
        "**/",
        "&a ",
        "*a",
        "ö",
        "/",
        ".",
        "<<: ",
        "",
        "%{alias('own')}",
        "#",
        "\t",
    ];
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("data")).unwrap();
    let table =
        |rows: &[[&str; 4]]| joined(&rows.iter().map(|row| row.map(str::to_owned).to_vec()).collect(), ',');
    let (globs, index) =
        (HIERARCHY.replace("paths", "globs"), index(&[("1.10", "2026-01-01T00:00:00Z", DIGEST)]));
    let options = "lookup_options: {'^o': {merge: {strategy: deep, knockout_prefix: '-'}}}\nown: [a, -b]\n";
    let samples = [
        ("hiera.yaml", globs.as_str()),
        ("nodes.csv", &table(&NODES)),
        ("data/common.yaml", COMMON),
        ("data/shop.yaml", options),
        ("input", &table(&STORES)),
        ("input", &table(&MACHINES)),
        ("input", &index),
        ("input", KUBERNETES),
    ];
    let hiera = HieraOptions {
        nodes: Some(dir.path().join("nodes.csv").display().to_string()),
        ..HieraOptions::default()
    };
    let options =
        ImportOptions { hiera, repository: Some("https://charts.example".to_owned()), ..at_site("lab") };
    samples.iter().for_each(|(file, text)| std::fs::write(dir.path().join(file), text).unwrap());
    for seed in seeds(2_000) {
        let mut random = Random::new(seed);
        let (file, sample) = random.pick(&samples).unwrap();
        let mut bytes = sample.as_bytes().to_vec();
        for _ in 0..random.within(1..4) {
            let at = random.below(bytes.len() as u64) as usize;
            bytes.splice(
                at..bytes.len().min(at + random.below(3) as usize),
                random.pick(&PIECES).unwrap().bytes(),
            );
        }
        std::fs::write(dir.path().join(file), &bytes).unwrap();
        let input = dir.path().join(if *file == "input" { file } else { "hiera.yaml" });
        for resource in
            saved(&input, &options, Mapping::default()).into_iter().flat_map(|(_, resources)| resources)
        {
            let checked = driftless_core::schema::validate(resource["kind"].as_str().unwrap(), &resource);
            assert_eq!(checked, Ok(()), "seed {seed}: {}", String::from_utf8_lossy(&bytes));
        }
        std::fs::write(dir.path().join(file), sample).unwrap();
    }
}

/// Imports each variant of a file, asserts that all give the same result, and returns their number.
fn all_give_one_result(file: &str, forms: impl Iterator<Item = Vec<u8>>) -> usize {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("data")).unwrap();
    let nodes = "name,role,site,rack\na,shop,north,r1\n";
    for (name, text) in [
        ("hiera.yaml", HIERARCHY),
        ("nodes.csv", nodes),
        ("data/common.yaml", COMMON),
        ("data/shop.yaml", "a: 1"),
    ] {
        std::fs::write(dir.path().join(name), text).unwrap();
    }
    let hiera = HieraOptions {
        nodes: Some(dir.path().join("nodes.csv").display().to_string()),
        ..HieraOptions::default()
    };
    let options =
        ImportOptions { hiera, repository: Some("https://charts.example".to_owned()), ..at_site("lab") };
    let (mut first, mut count) = (None, 0);
    for bytes in forms {
        std::fs::write(dir.path().join(file), &bytes).unwrap();
        let shown = String::from_utf8_lossy(&bytes);
        let input = dir.path().join(if file == "input" { file } else { "hiera.yaml" });
        let (summary, resources) =
            saved(&input, &options, Mapping::default()).unwrap_or_else(|error| panic!("{shown}: {error}"));
        assert!(summary.report.refused == 0 && !resources.is_empty(), "{shown}: {summary:?}");
        assert_eq!(&resources, first.get_or_insert_with(|| resources.clone()), "{shown}");
        count += 1;
    }
    count
}

/// Returns `text` in every combination of encoding and line ending.
fn saved_as(text: &str) -> Vec<Vec<u8>> {
    let encoded = |text: String| {
        let marked = format!("\u{feff}{text}");
        [
            text.clone().into_bytes(),
            marked.clone().into_bytes(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            encoding_rs::WINDOWS_1252.encode(&text).0.into_owned(),
        ]
    };
    ["\n", "\r\n", "\r"].into_iter().flat_map(|end| encoded(text.replace('\n', end))).collect()
}

fn joined(rows: &SampleRows, separator: char) -> String {
    let cell = |cell: &String| {
        if cell.contains([separator, '"']) {
            format!("\"{}\"", cell.replace('"', "\"\""))
        } else {
            cell.clone()
        }
    };
    rows.iter()
        .map(|row| row.iter().map(cell).collect::<Vec<_>>().join(&separator.to_string()) + "\n")
        .collect()
}

/// Returns variants of a table with extra lines, such as titles and comments.
fn around(plain: &str, s: char) -> Vec<String> {
    let (header, body) = plain.split_once('\n').unwrap();
    vec![
        plain.to_owned(),
        plain.trim_end_matches('\n').to_owned(),
        format!("sep={s}\n{plain}"),
        format!("All \"stores{s}{s}{s}\n\nSite{s}2026-01-31\n{plain}"),
        format!("# id, city, site, sn, and more\n{plain}# end\n"),
        format!("{header}\n\n{s}{s}{s}\n{body}{s}{s}{s}\n\n\u{1a}"),
        format!("{plain}Total{s}{s}3{s}\n"),
        format!("{plain}{header}\n"),
        format!("{header}\n{}", body.replace('\n', &format!("{s}\n"))),
        format!("#{plain}"),
        format!("```csv\n{plain}```\n"),
    ]
}

/// Returns variants of a table with the same data in different spellings and positions.
fn layouts(rows: &SampleRows) -> Vec<SampleRows> {
    let cells = |change: &dyn Fn(usize, &str) -> String| -> SampleRows {
        rows.iter().enumerate().map(|(at, row)| row.iter().map(|cell| change(at, cell)).collect()).collect()
    };
    let empty = |word: &str| cells(&|_, cell| if cell.is_empty() { word } else { cell }.to_owned());
    vec![
        cells(&|at, cell| if at == 0 { cell.to_uppercase().replace('_', " ") } else { cell.to_owned() }),
        cells(&|_, cell| format!(" {cell}\u{a0}")),
        cells(&|_, cell| unicode_normalization::UnicodeNormalization::nfd(cell).collect()),
        cells(&|_, cell| if cell.parse::<u32>().is_ok() { format!("{cell},0") } else { cell.to_owned() }),
        empty("NULL"),
        empty("n/a"),
        empty("#N/A"),
        rows.iter().map(|row| row.iter().rev().cloned().collect()).collect(),
        rows.iter().map(|row| [&[String::new()], &row[..], &[String::new()]].concat()).collect(),
    ]
}
