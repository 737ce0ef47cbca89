//! Keeps the generated pages in `docs/reference` equal to what the code produces.
//!
//! The name of each test that generates a page begins with `reference_page`, so that one command rewrites them all.
//! A page belongs to one test, because tests run concurrently.

use std::path::{Path, PathBuf};

/// Returns the committed text of a page in `docs/reference`.
pub fn reference_page(file: &str) -> String {
    std::fs::read_to_string(path(file)).unwrap_or_else(|error| panic!("docs/reference/{file}: {error}"))
}

/// Asserts that a page equals `generated`. With `DRIFTLESS_RECORD` set, writes the page instead.
#[track_caller]
pub fn assert_reference_page(file: &str, generated: &str) {
    if std::env::var_os("DRIFTLESS_RECORD").is_some() {
        return std::fs::write(path(file), generated).expect("the page is written");
    }
    let committed = reference_page(file);
    let equal = committed.lines().zip(generated.lines()).take_while(|(old, new)| old == new).count();
    let [old, new] = [committed.as_str(), generated].map(|text| text.lines().nth(equal).unwrap_or_default());
    assert!(
        committed == generated,
        "docs/reference/{file} is stale from line {}:\n- {old}\n+ {new}\n\
         To regenerate it, run: DRIFTLESS_RECORD=1 cargo test --workspace reference_page",
        equal + 1
    );
}

/// Asserts, as [`assert_reference_page`] does, that a partly handwritten page has the given `(name, text)` sections.
///
/// A section consists of the lines between `<!-- generated: NAME -->` and the next `<!-- end generated -->`.
#[track_caller]
pub fn assert_reference_sections(file: &str, sections: &[(&str, String)]) {
    let mut page = reference_page(file);
    for (name, text) in sections {
        let opening = format!("<!-- generated: {name} -->\n");
        let start = page.find(&opening).map(|at| at + opening.len());
        let range =
            start.and_then(|start| Some(start..start + page[start..].find("<!-- end generated -->")?));
        let Some(range) = range else { panic!("docs/reference/{file} has no generated section {name:?}") };
        // The blank lines keep the comments out of an adjacent table.
        page.replace_range(range, &format!("\n{}\n\n", text.trim()));
    }
    assert_reference_page(file, &page);
}

fn path(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference").join(file)
}
