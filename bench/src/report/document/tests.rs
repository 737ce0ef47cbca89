use serde_json::json;

use super::*;
use crate::report::plot::{BarSeries, Plot, PlotData, Scale};
use crate::report::{ResultTable, Section};

/// Writes a sample result file, as a measurement would.
fn measured(dir: &Path, name: &'static str) {
    let mut section = Section::new(name, "one of 10 edges");
    section.figure("update alone", 461.0, "B");
    section.rounds("rate", &[1.0, 2.0, 3.0, 4.0, 5.0].into_iter().collect(), "1/s");
    let mut table = ResultTable::new("bytes by d", vec!["1".to_owned(), "100".to_owned()]);
    table.row("ours", vec![Some(300.0), None]);
    section.table(table);
    let series = vec![BarSeries { name: "hub".to_owned(), values: vec![Some(1.0)] }];
    section.plot(Plot {
        name: "bars",
        title: "Some bars".to_owned(),
        x: String::new(),
        y: "B".to_owned(),
        y_scale: Scale::Linear,
        content: PlotData::Bars { groups: vec!["a".to_owned()], series },
    });
    section.write(dir, "driftless-bench wire --edges 10", &Environment::here(dir)).expect("written");
}

fn fill(template: &str) -> anyhow::Result<String> {
    let dir = tempfile::tempdir().expect("a directory");
    measured(dir.path(), "wire");
    filled(template, &read(dir.path()).expect("results"))
}

#[test]
fn text_is_kept_and_figures_are_filled_in() {
    let document =
        fill("An update takes {{value wire: update alone}}.\n\n{{figures wire}}\n").expect("filled");
    assert_eq!(
        document,
        "An update takes 461 B.\n\n| | |\n| --- | --- |\n| Update alone | 461 B |\n| Rate | 3 1/s (1 to 5, 94 %) |\n"
    );
}

#[test]
fn figures_of_several_runs_get_one_column_each() {
    let figure = |what: &str, value: f64| json!({"what": what, "value": value, "unit": "B"});
    let mut all = vec![
        figure("few: sent", 1.0),
        figure("few: lost", 2.0),
        figure("many: late", 3.0),
        figure("many: sent", 4.0),
    ];
    assert_eq!(
        figures(&decode(&json!({"figures": all}))),
        "| | few | many |\n| --- | --- | --- |\n| Sent | 1 B | 4 B |\n| Lost | 2 B | - |\n| Late | - | 3 B |"
    );
    all.push(figure("in all", 5.0));
    assert!(
        figures(&decode(&json!({"figures": all}))).contains("| Many: late | 3 B |"),
        "one that is of no run belongs to none"
    );
}

#[test]
fn tables_have_a_column_for_every_value() {
    let document = fill("{{tables wire}}").expect("filled");
    assert_eq!(document, "Bytes by d:\n\n| | 1 | 100 |\n| --- | ---: | ---: |\n| ours | 300 | - |");
    let cells = fill("{{cell wire: ours / 1}}, {{cell wire: ours / 100}}, {{cell wire: theirs / 1}}");
    assert_eq!(cells.expect("filled"), "300, -, *not measured*");
}

#[test]
fn every_figure_has_its_command_and_its_machine() {
    let document = fill("{{command wire}}. {{environment}}").expect("filled");
    assert!(document.starts_with("`driftless-bench wire --edges 10`, 2"), "{document}");
    assert!(document.contains(" CPUs (") && document.contains("a debug build, so they say"), "{document}");
}

#[test]
fn the_document_names_missing_measurements() {
    assert_eq!(
        fill("{{figures memory}}, {{value wire: no such}}").expect("filled"),
        "*not measured*, *not measured*"
    );
}

#[test]
fn invalid_directive_is_an_error() {
    for template in ["{{figure wire}}", "{{figures}}", "{{figures wire"] {
        assert!(fill(template).is_err(), "{template}");
    }
}

#[test]
fn plots_are_copied_to_where_the_document_shows_them() {
    let results = tempfile::tempdir().expect("a directory");
    let docs = tempfile::tempdir().expect("a directory");
    measured(results.path(), "compare");
    write(results.path(), docs.path()).expect("written");
    assert!(docs.path().join("figures/compare-bars.svg").exists());
    let document = std::fs::read_to_string(docs.path().join("BENCHMARKS.md")).expect("a document");
    assert!(document.contains("](figures/compare-bars.svg)"), "the template shows its plots");
}

#[test]
fn committed_template_has_only_valid_directives() {
    let document = filled(TEMPLATE, &Results::from([("wire".to_owned(), BenchResultFile::default())]))
        .expect("a good template");
    assert!(!document.contains("{{"));
}

#[test]
fn an_empty_directory_makes_no_document() {
    let empty = tempfile::tempdir().expect("a directory");
    assert!(write(empty.path(), empty.path()).is_err());
}
