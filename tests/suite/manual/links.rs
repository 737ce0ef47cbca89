//! Checks links and anchors, the table of contents, and the pages that source files name.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use regex::Regex;

use super::markdown::MarkdownPage;
use super::{pages_in, root};

#[test]
fn links_lead_to_existing_files_and_headings() {
    let mut pages = pages_in("docs");
    pages.extend(
        ["README.md", "CONTRIBUTING.md", "CHANGELOG.md", "bench/README.md"].map(|name| root().join(name)),
    );
    let mut broken = vec![];
    let mut checked = 0;
    for page in &pages {
        for link in links(page) {
            checked += 1;
            let (path, anchor) = link.split_once('#').unwrap_or((&link, ""));
            let target = if path.is_empty() { page.clone() } else { page.with_file_name(path) };
            if !exists(&target, anchor) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(checked > 300, "only {checked} links were found");
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn table_of_contents_lists_every_page() {
    let summary = root().join("docs/SUMMARY.md");
    let listed: BTreeSet<PathBuf> = links(&summary).iter().map(|link| summary.with_file_name(link)).collect();
    let mut unlisted = pages_in("docs");
    unlisted.retain(|page| *page != summary && !listed.contains(page));
    assert!(unlisted.is_empty(), "docs/SUMMARY.md lacks {unlisted:#?}");
}

#[test]
fn pages_named_in_source_files_exist() {
    let mention = Regex::new(r"\b(docs/[\w/-]+\.md)(?:#([\w-]+))?").unwrap();
    let mut broken = vec![];
    for file in crate::tidy::sources() {
        for found in mention.captures_iter(&std::fs::read_to_string(&file).unwrap()) {
            if !exists(&root().join(&found[1]), found.get(2).map_or("", |anchor| anchor.as_str())) {
                broken.push(format!("{}: {}", file.display(), &found[0]));
            }
        }
    }
    assert!(broken.is_empty(), "no such page or heading:\n{}", broken.join("\n"));
}

fn exists(target: &Path, anchor: &str) -> bool {
    target.exists() && (anchor.is_empty() || anchors(target).contains(anchor))
}

/// Returns the targets of a page's inline links, other than URLs.
fn links(page: &Path) -> Vec<String> {
    let prose = MarkdownPage::read(page).prose.join("\n");
    let targets = prose.split("](").skip(1).filter_map(|rest| rest.split_once(')'));
    targets.map(|(target, _)| target.to_owned()).filter(|target| !target.contains("://")).collect()
}

/// Returns the anchors of a page's headings, as GitHub and mdBook derive them.
fn anchors(page: &Path) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for line in MarkdownPage::read(page).prose.iter().filter(|line| line.starts_with('#')) {
        let title = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        let slug: String = title.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect();
        let mut candidates =
            std::iter::once(slug.clone()).chain((1..).map(|count| format!("{slug}-{count}")));
        anchors.insert(candidates.find(|candidate| !anchors.contains(candidate)).unwrap());
    }
    anchors
}
