//! Tests of the column mapping of site CSV imports.

use super::*;

fn stores(
    text: &str,
    options: &ImportOptions,
    mapping: &str,
) -> Result<(ImportSummary, Vec<Value>), ImportError> {
    let dir = tempfile::tempdir().unwrap();
    let [table, own] = [("stores.csv", text), ("mapping.yaml", mapping)].map(|(name, text)| {
        std::fs::write(dir.path().join(name), text).unwrap();
        dir.path().join(name)
    });
    saved(&table, options, Mapping::read(own.to_str().unwrap())?)
}

fn in_region(region: &str) -> ImportOptions {
    ImportOptions { region: Some(region.to_owned()), ..ImportOptions::default() }
}

#[test]
fn region_comes_from_column_or_unambiguous_address() {
    for (table, regions) in [
        ("id,state,region\n1,TX,North West\n2,TX,NA\n3,TX,n/a\n", "north-west na us-south"),
        (
            "id,state,country\n1,IL,United States of America\n2,Texas,u.s.a.\n3,US-NY,US\n4,NE,CH\n",
            "us-midwest us-south us-northeast ch",
        ),
        ("id,state,country\n1,TX,NULL\n2,WA,N/A\n3,CA,-\n", "us-south us-west us-west"),
        ("id,state,Country Code\n1,WA,AU\n2,MI,IT\n3,WA,US\n", "given given us-west"),
        ("id,city,state\n1,Perth,WA\n2,Milano,MI\n", "given given"),
        ("id,city,state\n1,Como,CO\n2,Roma,RM\n3,Napoli,NA\n", "given given given"),
        ("id,state,zip\n1,WA,98101-1234\n2,ON,N9C 3Z3\n3,,98101-1234\n", "us-west ca given"),
        ("id,state\n1,Washington\n", "us-west"),
        ("id,country\n1,Österreich\n2,日本\n", "osterreich given"),
    ] {
        let (summary, sites) = stores(table, &in_region("given"), "").unwrap();
        let found: Vec<&str> = sites.iter().map(|site| site["spec"]["region"].as_str().unwrap()).collect();
        assert_eq!((found.join(" ").as_str(), summary.report.refused), (regions, 0), "{table}");
    }
    let (summary, _) = stores("id,city,state\n1,Perth,WA\n", &ImportOptions::default(), "").unwrap();
    assert!(summary.report.problems[0].why.contains("--label country="));
    let labels = BTreeMap::from([("country".to_owned(), "us".to_owned())]);
    let (_, sites) =
        stores("id,city,state\n1,Seattle,WA\n", &ImportOptions { labels, ..ImportOptions::default() }, "")
            .unwrap();
    assert_eq!(sites[0]["spec"]["region"], "us-west");
}

#[test]
fn each_column_is_used_or_reported() {
    let table =
        "id,store_name,town,country,lat,manager,manager,,updated\n1,Markt,Ulm,DE,\"48,4\",Ada,Bob,x,today\n";
    let mapping = "annotations: {acme.com/boss: manager}\nignore: [updated, town]\nlabels: {country: null}\n";
    let (summary, sites) = stores(table, &in_region("eu"), &format!("{mapping}name: id\n")).unwrap();
    let kept = json!({"acme.com/boss": "Ada", "import.driftless.dev/name": "Markt", "import.driftless.dev/latitude": "48.4", "import.driftless.dev/country": "DE"});
    assert_eq!(
        (&sites[0]["metadata"]["annotations"], &sites[0]["metadata"]["labels"]),
        (&kept, &json!({"region": "eu"}))
    );
    assert_eq!(summary.notes, ["these columns are left out: manager, (column 8)"]);
    assert_eq!(summary.columns.len(), 9);
    for (mapping, says) in [
        ("labels: {size: area}", "names \"area\""),
        ("lables: {}", "unknown field `lables`"),
        ("labels: {a b: id}", "label key"),
    ] {
        let error = stores(table, &in_region("eu"), mapping).unwrap_err().to_string();
        assert!(error.contains(says), "{error}");
    }
}

#[test]
fn a_mapping_gives_spellings_and_the_regions_of_any_country() {
    let mapping = "values: {country: {de: [Germany, Deutschland]}, city: {cologne: [Köln]}}\n\
                   countries: {de: {region: eu, states: {eu-north: {hh: Hamburg}}}}\n";
    let (_, sites) = stores(
        "id,city,state,country\n1,KÖLN,NW,Germany\n2,Hamburg,Hamburg,deutschland\n",
        &ImportOptions::default(),
        mapping,
    )
    .unwrap();
    assert_eq!(
        sites[0]["metadata"]["labels"],
        json!({"city": "cologne", "country": "de", "region": "eu", "state": "nw"})
    );
    assert_eq!(
        sites[1]["metadata"]["labels"],
        json!({"city": "hamburg", "country": "de", "region": "eu-north", "state": "hh"})
    );
}

#[test]
fn names_and_labels_that_collide_are_reported_and_never_merged() {
    let table = "id,city\nA 1,Ulm\na-1,Münster\nKöln_2,Munster\n3.0,東京\n3,Ulm\n\"4,000\",Ulm\n5,\"Ulm\n6,Ulm,Süd\n7,Ulm\n";
    let (summary, sites) = stores(table, &in_region("eu"), "").unwrap();
    assert_eq!(
        sites.iter().map(name).collect::<Vec<_>>(),
        ["store-a-1", "store-koln-2", "store-3", "store-7"]
    );
    let cities: Vec<&str> =
        sites.iter().map(|site| site["metadata"]["labels"]["city"].as_str().unwrap()).collect();
    assert!(
        cities[0].starts_with("munster-") && cities[1] == "munster" && summary.notes[0].contains(cities[0]),
        "{summary:?}"
    );
    let problems: Vec<String> = summary.report.problems.iter().map(ToString::to_string).collect();
    let expected = [
        ":8: a quote opens",
        ":9: the row has 3 cells",
        ":2: the store \"A 1\" would get the name store-a-1",
        "would get the name store-3",
        ":7: the number",
    ];
    assert!(
        problems.len() == 5 && problems.iter().zip(expected).all(|(problem, words)| problem.contains(words)),
        "{problems:#?}"
    );
}
