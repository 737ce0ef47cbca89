//! Tolerant CSV reader for hand-edited files and spreadsheet exports, used for sites, machines and Hiera nodes.
//!
//! The header is the first row that has the caller's expected columns, under any supported separator. Cells follow
//! RFC 4180. Unlike most CSV readers, this one rejects a row with an unclosed quote, which would otherwise swallow the
//! following rows.

use std::borrow::Cow;
use std::collections::BTreeMap;

use unicode_normalization::UnicodeNormalization as _;

use super::{ImportContext, ImportError, join_truncated};

const SEPARATORS: [char; 4] = [',', ';', '\t', '|'];
/// Number of leading lines searched for the header, and of rows sampled for the typical row width.
const HEAD_LINES: usize = 100;
/// Maximum number of cells per row, the same as in a spreadsheet.
const COLUMNS_MAX: usize = 16_384;
/// Maximum number of lines, twice the rows of a spreadsheet.
const LINES_MAX: usize = 1 << 21;
/// Maximum size of a cell, in bytes. A spreadsheet allows 32,767 characters.
const CELL_BYTES_MAX: usize = 1 << 20;
/// Placeholders for a missing value, compared case-insensitively. `NA` is excluded because it is a region and a country
/// code.
const EMPTY: [&str; 11] =
    ["null", "(null)", "\\n", "n/a", "n.a.", "#n/a", "#nv", "#ref!", "#value!", "#name?", "#div/0!"];
/// Words in the first cell that mark a row of totals.
const TOTALS: [&str; 7] = ["total", "totals", "subtotal", "grandtotal", "sum", "summe", "gesamt"];

/// A CSV table whose header and separator have been identified.
pub(super) struct CsvTable<'t> {
    /// Column names as written in the header. A name may be empty.
    pub(super) columns: Vec<String>,
    /// The lines above the header.
    above: &'t str,
    /// Record reader, positioned at the first row after the header.
    body: Records<'t>,
}

/// A row with one cell for each column. A cell without a value is empty.
pub(super) struct CsvRow {
    pub(super) line: usize,
    pub(super) cells: Vec<String>,
}

/// Reason why a CSV line yields no row.
enum SkippedLine {
    Total,
    Damaged(String),
}

impl<'t> CsvTable<'t> {
    /// Finds the table by a header that `is_header` accepts. A comment line is used only if no other line qualifies.
    pub(super) fn find(text: &'t str, is_header: impl Fn(&[String]) -> bool) -> Option<Self> {
        let found = Self::candidates(text).filter(|(_, table)| is_header(&table.columns));
        found
            .min_by_key(|(is_comment, table)| (*is_comment, std::cmp::Reverse(table.named())))
            .map(|(_, table)| table)
    }

    /// Guesses the header: the first line with more than two thirds as many named columns as the widest one.
    pub(super) fn guess(text: &'t str) -> Option<Self> {
        let mut all: Vec<Self> =
            Self::candidates(text).filter(|(is_comment, _)| !is_comment).map(|(_, table)| table).collect();
        let widest = all.iter().map(Self::named).max().filter(|widest| *widest > 0)?;
        let at = all.iter().position(|table| table.named() * 3 > widest * 2)?;
        Some(all.swap_remove(at))
    }

    /// Returns a candidate table for each leading line and separator, with whether that line is a comment.
    fn candidates(text: &'t str) -> impl Iterator<Item = (bool, Self)> {
        let declared = text.lines().next().and_then(declared_separator);
        let starts = std::iter::once(0).chain(text.match_indices('\n').map(|(at, _)| at + 1));
        starts.take(HEAD_LINES).enumerate().skip(usize::from(declared.is_some())).flat_map(
            move |(index, start)| {
                declared.map_or(SEPARATORS.to_vec(), |separator| vec![separator]).into_iter().filter_map(
                    move |separator| {
                        let mut body = Records { rest: &text[start..], line: index + 1, separator };
                        let columns = body.next()?.1.ok()?;
                        Some((text[start..].starts_with('#'), Self { columns, above: &text[..start], body }))
                    },
                )
            },
        )
    }

    fn named(&self) -> usize {
        self.columns.iter().filter(|column| !column.is_empty()).count()
    }

    /// Returns the index of the first column called `name`, ignoring case and punctuation.
    pub(super) fn column(&self, name: &str) -> Option<usize> {
        let name = normalise_name(name);
        self.columns.iter().position(|column| !name.is_empty() && normalise_name(column) == name)
    }

    /// Returns the names of the columns for a message.
    pub(super) fn listed(&self) -> String {
        join_truncated(self.columns.iter().filter(|column| !column.is_empty()), 40)
    }

    /// Iterates over the valid rows, silently skipping the others.
    pub(super) fn rows(&self) -> impl Iterator<Item = CsvRow> {
        self.lines().filter_map(|(line, cells)| Some(CsvRow { line, cells: cells.ok()? }))
    }

    /// Reports the lines that [`CsvTable::rows`] skips, and how each column is used. An empty entry of `uses` means
    /// that the column is ignored.
    pub(super) fn report(&self, import: &mut ImportContext<'_>, file: &str, uses: &[Vec<String>]) {
        let about = if file == import.name { String::new() } else { format!("{file}: ") };
        let is_title = |line: &&str| {
            line.contains(char::is_alphanumeric)
                && !line.starts_with('#')
                && declared_separator(line).is_none()
        };
        if let Some(title) = self.above.lines().find(is_title) {
            let title: String = title.trim().chars().take(60).collect();
            import.note(format!("{about}the lines above the header are left out, from {title:?} on"));
        }
        let mut is_filled = vec![false; self.columns.len()];
        for (line, cells) in self.lines() {
            match cells {
                Ok(cells) => is_filled
                    .iter_mut()
                    .zip(cells)
                    .for_each(|(is_filled, cell)| *is_filled |= !cell.is_empty()),
                Err(SkippedLine::Total) => {
                    import.note(format!("{about}line {line} is a row of sums, and is left out"))
                }
                Err(SkippedLine::Damaged(why)) => import.refuse(1, format!("{file}:{line}"), why),
            }
        }
        if !is_filled.contains(&true) {
            import.note(format!("{about}the table has no rows"));
        }
        let mut left_out = vec![];
        for (at, (name, uses)) in self
            .columns
            .iter()
            .zip(uses)
            .enumerate()
            .filter(|(at, (name, _))| is_filled[*at] || !name.is_empty())
        {
            let name = if name.is_empty() { format!("(column {})", at + 1) } else { name.clone() };
            left_out.extend(uses.is_empty().then(|| name.clone()));
            import
                .columns
                .push((name, if uses.is_empty() { "left out".to_owned() } else { uses.join(", ") }));
        }
        if !left_out.is_empty() {
            import.note(format!("{about}these columns are left out: {}", left_out.join(", ")));
        }
    }

    /// Iterates over the lines after the header, skipping blank lines, comments and repeated headers.
    fn lines(&self) -> impl Iterator<Item = (usize, Result<Vec<String>, SkippedLine>)> {
        let width = self.columns.len();
        let needed = self.columns.iter().rposition(|column| !column.is_empty()).map_or(0, |last| last + 1);
        // Some programs add a trailing separator to every row but the header. Accept an extra cell only if that width
        // is typical.
        let mut widths: BTreeMap<usize, usize> = BTreeMap::new();
        for cells in self
            .body
            .clone()
            .take(HEAD_LINES)
            .filter_map(|(_, cells)| cells.ok())
            .filter(|cells| cells.len() > 1)
        {
            *widths.entry(cells.len()).or_default() += 1;
        }
        let usual = widths.into_iter().rev().max_by_key(|(_, rows)| *rows).map_or(width, |(width, _)| width);
        let separator = self.body.separator;
        self.body.clone().filter_map(move |(line, cells)| {
            let mut cells = match cells {
                Ok(cells) if cells == self.columns => return None,
                Ok(cells) => cells,
                Err(why) => return Some((line, Err(SkippedLine::Damaged(why.to_owned())))),
            };
            cells.iter_mut().filter(|cell| is_empty(cell)).for_each(String::clear);
            let first = cells.iter().find(|cell| !cell.is_empty())?;
            let is_spare = cells.len() == usual && cells.iter().skip(width).all(String::is_empty);
            let fits = cells.len() >= needed && (cells.len() <= width || is_spare);
            if first.starts_with("# ") || (first.starts_with('#') && (!fits || width == 1)) {
                return None;
            }
            if TOTALS.contains(&normalise_name(first).as_str()) {
                return Some((line, Err(SkippedLine::Total)));
            }
            if !fits {
                let advice = if cells.len() > width {
                    format!("; a cell with {separator:?} needs quotes")
                } else {
                    String::new()
                };
                let why = format!(
                    "the row has {} cells between {separator:?}, and the header has {needed}{advice}",
                    cells.len()
                );
                return Some((line, Err(SkippedLine::Damaged(why))));
            }
            cells.resize(width, String::new());
            Some((line, Ok(cells)))
        })
    }
}

/// Refuses a table with more than [`LINES_MAX`] lines, because each row costs memory however short it is.
pub(super) fn check_length(path: &str, text: &str) -> Result<(), ImportError> {
    if text.matches('\n').nth(LINES_MAX).is_some() {
        let why = format!("it exceeds the limit of {LINES_MAX} lines; split it");
        return Err(ImportError::NotThat { path: path.to_owned(), what: "table that can be imported", why });
    }
    Ok(())
}

/// Returns whether a header has a column called `name`, ignoring case and punctuation.
pub(super) fn has_column(columns: &[String], name: &str) -> bool {
    let name = normalise_name(name);
    columns.iter().any(|column| normalise_name(column) == name)
}

/// Normalises a name to its lower-case letters and digits, so that `Store No.` matches `store_no`.
pub(super) fn normalise_name(name: &str) -> String {
    name.nfkc().flat_map(char::to_lowercase).filter(|c| c.is_alphanumeric()).collect()
}

/// Undoes spreadsheet formatting of integers: `12.0`, `12,00` and `1.2E+01` become `12`.
///
/// Other input is unchanged, including `12.000`, which may have a thousands separator, and `1.2E+05`, which may have
/// lost digits.
pub(super) fn whole_number(text: &str) -> Cow<'_, str> {
    let read = || {
        let (number, places) = text
            .split_once("E+")
            .map_or(Some((text, 0)), |(number, places)| Some((number, places.parse().ok()?)))?;
        let (whole, fraction) = number.split_once(['.', ','])?;
        let (moved, rest) = fraction.split_at_checked(places)?;
        let digits = format!("{whole}{moved}");
        let is_certain = rest.bytes().all(|byte| byte == b'0') && (places > 0 || matches!(rest.len(), 1 | 2));
        (is_certain && !whole.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit()))
            .then_some(digits)
    };
    read().map_or(text.into(), Cow::Owned)
}

fn is_empty(cell: &str) -> bool {
    cell == "NaN"
        || cell.chars().all(|c| matches!(c, '-' | '–' | '—'))
        || EMPTY.iter().any(|word| cell.eq_ignore_ascii_case(word))
}

/// Parses Excel's separator declaration, a line such as `sep=;`.
fn declared_separator(line: &str) -> Option<char> {
    let (word, rest) = line.trim_start_matches('"').split_at_checked("sep=".len())?;
    rest.chars().next().filter(|separator| word.eq_ignore_ascii_case("sep=") && *separator != '"')
}

/// Iterator over CSV records, each with the number of the line on which it starts.
#[derive(Clone)]
struct Records<'t> {
    rest: &'t str,
    line: usize,
    separator: char,
}

impl Iterator for Records<'_> {
    type Item = (usize, Result<Vec<String>, &'static str>);

    fn next(&mut self) -> Option<Self::Item> {
        let (start, line) = (Some(self.rest).filter(|rest| !rest.is_empty())?, self.line);
        let cells = self.record();
        if cells.is_err() {
            self.rest = start.split_once('\n').map_or("", |(_, rest)| rest);
        }
        self.line += start[..start.len() - self.rest.len()].matches('\n').count();
        Some((line, cells))
    }
}

impl Records<'_> {
    fn record(&mut self) -> Result<Vec<String>, &'static str> {
        let mut cells = vec![];
        while cells.len() < COLUMNS_MAX {
            cells.push(self.cell()?);
            let mut rest = self.rest.chars();
            let is_last = rest.next() != Some(self.separator);
            self.rest = rest.as_str();
            if is_last {
                return Ok(cells);
            }
        }
        Err("the row has more than 16,384 cells")
    }

    /// Reads up to the next separator or line end.
    fn cell(&mut self) -> Result<String, &'static str> {
        const OPEN: &str = "a quote opens a cell and does not close it; write a quote within a cell as \"\"";
        let separator = self.separator;
        let start = self.rest.trim_start_matches(|c| c != separator && matches!(c, ' ' | '\t'));
        // Excel keeps leading zeros of `="007"`.
        let (quoted, rest) = match start.strip_prefix('"').or_else(|| start.strip_prefix("=\"")) {
            Some(inner) => split_at_closing_quote(inner).ok_or(OPEN)?,
            None => ("", start),
        };
        let (bare, rest) = rest.split_at(rest.find([separator, '\n']).unwrap_or(rest.len()));
        if quoted.contains('\n') && !bare.trim().is_empty() {
            return Err(OPEN);
        }
        if quoted.len() + bare.len() > CELL_BYTES_MAX {
            return Err("a cell exceeds the limit of 1 MiB");
        }
        self.rest = rest;
        Ok(match quoted {
            "" => clean(bare),
            quoted => clean(&(quoted.replace("\"\"", "\"").replace("\r\n", "\n") + bare)),
        })
    }
}

fn split_at_closing_quote(text: &str) -> Option<(&str, &str)> {
    let mut at = 0;
    loop {
        at += text[at..].find('"')?;
        match text[at + 1..].starts_with('"') {
            true => at += 2,
            false => return Some((&text[..at], &text[at + 1..])),
        }
    }
}

/// Normalises invisible differences: surrounding whitespace, no-break spaces and Unicode composition.
fn clean(cell: &str) -> String {
    let cell = cell.trim_matches(|c: char| c.is_whitespace() || matches!(c, '\0' | '\u{200b}' | '\u{feff}'));
    if cell.is_ascii() {
        cell.to_owned()
    } else {
        cell.nfc().map(|c| if c == '\u{a0}' { ' ' } else { c }).collect()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn whole_number_is_recovered_only_without_precision_loss() {
        for (text, read) in [("12.0", "12"), ("12,00", "12"), ("6.4000E+04", "64000"), ("1,20E+01", "12")] {
            assert_eq!(whole_number(text), read);
        }
        for text in ["12.000", "1,200", "12.5", "1.2E+05", "1.25E+01", "a.0", ".0", "12."] {
            assert_eq!(whole_number(text), text);
        }
    }

    proptest! {
        #[test]
        fn records_from_another_csv_writer_round_trip(
            rows in prop::collection::vec(prop::collection::vec("(a[a,;|\t\n\"ö= ]{0,6}b)?", 3), 1..6),
            separator in prop::sample::select(&SEPARATORS[..]),
            is_windows: bool,
            quotes_all: bool,
        ) {
            let mut writer = csv::WriterBuilder::new()
                .delimiter(separator as u8)
                .terminator(if is_windows { csv::Terminator::CRLF } else { csv::Terminator::Any(b'\n') })
                .quote_style(if quotes_all { csv::QuoteStyle::Always } else { csv::QuoteStyle::Necessary })
                .from_writer(vec![]);
            rows.iter().for_each(|row| writer.write_record(row).unwrap());
            let text = String::from_utf8(writer.into_inner().unwrap()).unwrap();
            let read: Vec<_> = Records { rest: &text, line: 1, separator }.map(|(_, cells)| cells.unwrap()).collect();
            prop_assert_eq!(read, rows);
        }

        #[test]
        fn every_row_has_the_header_width(text in "(sep=.)?[a,;\t\n\r\"#=ö -]{0,60}") {
            if let Some(table) = CsvTable::guess(&text) {
                prop_assert!(table.rows().all(|row| row.cells.len() == table.columns.len()));
            }
        }
    }
}
