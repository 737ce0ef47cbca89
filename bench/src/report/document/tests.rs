use super::*;
use crate::report::plot::{BarSeries, Plot, PlotData, Scale};
use crate::report::{ResultTable, Section};

/// Writes a sample result file, as a measurement would.
fn measured(dir: &Path, name: &'static str) {
    let mut section = Section::new(name, "one of 10 edges; 5 rounds");
    section.figure("update alone", 461.0, "B");
    section.rounds("rate", &[1.0, 2.0, 3.0, 4.0, 5.0].into_iter().collect(), "1/s");
    let mut table = ResultTable::new("bytes by d", vec!["1".to_owned(), "100".to_owned()]);
    table.row("ours", vec![Some(30.0), None]);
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
    let page = fill("An update takes {{value wire: update alone}}.\n\n{{about wire}}\n").expect("filled");
    assert_eq!(page, "An update takes 461 B.\n\n- one of 10 edges\n- 5 rounds\n");
}

#[test]
fn cell_comes_from_the_last_row_of_its_name() {
    let cells = fill("{{cell wire: ours / 1}}, {{cell wire: ours / 100}}, {{cell wire: theirs / 1}}");
    assert_eq!(cells.expect("filled"), "300, -, *not measured*");
}

#[test]
fn every_run_has_its_command_build_and_hardware() {
    let command = "[`driftless-bench wire --edges 10`](../figures/wire.json)";
    assert_eq!(fill("{{command wire}}").expect("filled"), command);
    let build = fill("{{build wire}}").expect("filled");
    assert!(build.starts_with(env!("CARGO_PKG_VERSION")), "{build}");
    let runs = fill("{{runs}}").expect("filled");
    assert!([command, &build, " CPUs ("].iter().all(|part| runs.contains(part)), "{runs}");
    assert_eq!(runs.contains("smoke test only"), cfg!(debug_assertions), "{runs}");
}

#[test]
fn measured_program_comes_from_the_command_line() {
    assert_eq!(program("driftless-bench memory --program bin/driftless --edges 5"), "`bin/driftless`");
    assert_eq!(fill("{{program wire}}").expect("filled"), "`driftless` of the same build");
}

#[test]
fn missing_measurements_are_marked() {
    assert_eq!(
        fill("{{command memory}}, {{value wire: no such}}").expect("filled"),
        "*not measured*, *not measured*"
    );
}

#[test]
fn invalid_directive_is_an_error() {
    for template in ["{{figure wire}}", "{{value}}", "{{cell wire: ours}}", "{{command wire"] {
        assert!(fill(template).is_err(), "{template}");
    }
}

#[test]
fn results_and_plots_are_copied_to_where_the_page_links() {
    let results = tempfile::tempdir().expect("a directory");
    let docs = tempfile::tempdir().expect("a directory");
    measured(results.path(), "compare");
    write(results.path(), docs.path()).expect("written");
    assert!(docs.path().join("figures/compare-bars.svg").exists());
    assert!(docs.path().join("figures/compare.json").exists());
    let page = std::fs::read_to_string(docs.path().join(PAGE)).expect("a page");
    assert!(page.contains("](../figures/compare.json)"));
}

#[test]
fn an_empty_directory_makes_no_page() {
    let empty = tempfile::tempdir().expect("a directory");
    assert!(write(empty.path(), empty.path()).is_err());
}

/// With `DRIFTLESS_RECORD` set, the test rewrites the page first.
#[test]
fn reference_page_performance_matches_template_and_results() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");
    let expected =
        filled(TEMPLATE, &read(&docs.join("figures")).expect("results")).expect("a valid template");
    if std::env::var_os("DRIFTLESS_RECORD").is_some() {
        report::write(&docs.join(PAGE), &expected).expect("written");
    }
    let missing: Vec<&str> = expected.lines().filter(|line| line.contains(MISSING)).collect();
    assert!(missing.is_empty(), "the template names figures that docs/figures lacks: {missing:#?}");
    let committed = std::fs::read_to_string(docs.join(PAGE)).expect("a page");
    assert!(committed == expected, "docs/{PAGE} is stale: run this test with DRIFTLESS_RECORD=1");
}
