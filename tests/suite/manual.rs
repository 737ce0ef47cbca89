//! Tests of the manual: its tutorials run as written, and its links lead somewhere.

mod links;
mod markdown;
mod terminal;
mod transcript;
mod tutorials;

use std::path::{Path, PathBuf};

#[test]
fn readme_figures_are_those_of_the_performance_page() {
    let [readme, performance] = ["README.md", "docs/reference/performance.md"]
        .map(|page| std::fs::read_to_string(root().join(page)).unwrap());
    let section = readme.split("\n## ").find(|section| section.starts_with("Performance")).unwrap();
    let cells = section.lines().filter(|line| line.starts_with('|')).flat_map(|row| row.split('|').skip(2));
    let figures: Vec<&str> =
        cells.filter(|cell| cell.trim().starts_with(|c: char| c.is_ascii_digit())).collect();
    assert!(figures.len() >= 10, "{figures:?}");
    for figure in figures {
        assert!(performance.contains(&format!("|{figure}|")), "the performance page has no cell{figure}");
    }
}

/// Returns the root of the repository.
fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// Returns the Markdown files below a directory of the repository, in order.
fn pages_in(directory: &str) -> Vec<PathBuf> {
    let mut pages = vec![];
    crate::tidy::collect(&root().join(directory), "md", &mut pages);
    pages
}
