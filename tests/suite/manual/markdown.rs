//! Splits a Markdown page into prose and fenced code blocks.

use std::path::Path;

/// A page of the manual.
pub(super) struct MarkdownPage {
    /// The lines outside code blocks.
    pub(super) prose: Vec<String>,
    pub(super) blocks: Vec<CodeBlock>,
}

/// A fenced code block.
pub(super) struct CodeBlock {
    /// The line number of the opening fence.
    pub(super) line: usize,
    pub(super) language: String,
    /// The text of an HTML comment on the line above the block.
    pub(super) directive: Option<String>,
    pub(super) text: String,
}

impl MarkdownPage {
    pub(super) fn read(path: &Path) -> Self {
        let text =
            std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let mut page = Self { prose: vec![], blocks: vec![] };
        let mut lines = text.lines().zip(1..);
        let mut directive = None;
        while let Some((line, number)) = lines.next() {
            let Some(language) = line.trim_start().strip_prefix("```") else {
                directive = line.strip_prefix("<!-- ").and_then(|rest| rest.strip_suffix(" -->"));
                page.prose.push(line.to_owned());
                continue;
            };
            let body = lines.by_ref().map(|(line, _)| line).take_while(|line| line.trim() != "```");
            page.blocks.push(CodeBlock {
                line: number,
                language: language.to_owned(),
                directive: directive.take().map(str::to_owned),
                text: body.map(|line| format!("{line}\n")).collect(),
            });
        }
        page
    }
}
