//! Generates the reference of commands and the tables of settings from the clap definitions.
//!
//! The Markdown depends on neither the environment nor the width of the terminal.

#![allow(clippy::unwrap_used)]

use clap::{Arg, Args as _, Command, CommandFactory as _};
use driftless_core::testing::assert_reference_sections;

use super::args::Cli;
use super::commands::daemon::edge::EdgeSettingsFile;
use super::commands::daemon::hub::HubSettingsFile;
use super::commands::daemon::settings::Daemon;
use super::help::{CommandHelp, groups, subcommands};

/// Maximum width of a line of prose in the manual.
const COLUMNS_MAX: usize = 120;

#[test]
fn reference_page_of_commands_is_current() {
    let root = built();
    let mut text = "## Commands by task\n\n| Task | Commands |\n| --- | --- |\n".to_owned();
    for (title, commands) in groups(&root) {
        let link = |command: &&Command| format!("[`{0}`](#driftless-{0})", command.get_name());
        let links: Vec<String> = commands.iter().map(link).collect();
        text.push_str(&format!("| {title} | {} |\n", links.join(", ")));
    }
    text.push_str(
        "\n## Global options\n\nEvery command accepts these options, before or after its name.\n\n",
    );
    text.push_str(&options_table(root.get_arguments().filter(|arg| arg.is_global_set())));
    for (title, commands) in groups(&root) {
        text.push_str(&format!("## {title}\n\n"));
        text.extend(commands.into_iter().map(|command| section(command, 3)));
    }
    assert_reference_sections("cli.md", &[("commands", text)]);
}

#[test]
fn reference_page_of_settings_is_current() {
    let root = built();
    let shared = Daemon::augment_args(Command::new("shared"));
    let is_shared = |arg: &&Arg| shared.get_arguments().any(|other| other.get_id() == arg.get_id());
    let settings = |name| own_arguments(root.find_subcommand(name).unwrap());
    let own = |name| settings(name).filter(|arg| !is_shared(arg));
    let hub_file = format!("{:?}", HubSettingsFile::default());
    let edge_file = format!("{:?}", EdgeSettingsFile::default());
    let shared_table = |file| settings_table(settings("hub").filter(is_shared), Some(file));
    assert_eq!(shared_table(&hub_file), shared_table(&edge_file));
    let sections = [
        ("shared", shared_table(&hub_file)),
        ("hub", settings_table(own("hub"), Some(&hub_file))),
        ("edge", settings_table(own("edge"), Some(&edge_file))),
        ("cluster", settings_table(settings("cluster").filter(|arg| arg.get_env().is_some()), None)),
    ];
    assert_reference_sections("settings.md", &sections);
}

fn built() -> Command {
    let mut root = Cli::command();
    root.build();
    root
}

fn own_arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|arg| !arg.is_global_set() && !arg.is_hide_set() && arg.get_id() != "help")
}

/// Renders a command and its subcommands, under a heading of the given level.
fn section(command: &Command, level: usize) -> String {
    let help = CommandHelp::of(command);
    let unindented = |text: &str| text.lines().map(|line| format!("{}\n", line.trim())).collect::<String>();
    let mut text = format!("{} {}\n\n", "#".repeat(level), command.get_bin_name().unwrap());
    text.push_str(&paragraph(&format!("{}.", help.purpose)));
    text.push_str(&format!("```sh\n{}\n```\n\n", help.examples.trim_start().replace("\n  ", "\n")));
    text.extend(help.description.split_terminator("\n\n").map(paragraph));
    let usage = command.clone().render_usage().to_string();
    text.push_str(&format!("```text\n{}```\n\n", unindented(usage.trim_start_matches("Usage:"))));
    let (positionals, options): (Vec<_>, Vec<_>) =
        own_arguments(command).partition(|arg| arg.is_positional());
    text.push_str(&options_table(positionals.into_iter().chain(options)));
    text.extend(subcommands(command).map(|inner| section(inner, level + 1)));
    text
}

/// Renders a table of arguments, or nothing if there are none.
fn options_table<'a>(arguments: impl Iterator<Item = &'a Arg>) -> String {
    let row = |arg: &Arg| {
        let ArgumentHelp { summary, details, default } = ArgumentHelp::of(arg);
        let values = arg.get_possible_values().into_iter().filter(|value| !value.is_hide_set());
        let values = values.filter(|_| arg.get_action().takes_values()).map(|value| match value.get_help() {
            Some(help) => format!("`{}` ({})", value.get_name(), inline(&help.to_string())),
            None => format!("`{}`", value.get_name()),
        });
        let mut text = [summary, details].join(" ").trim().to_owned();
        for (title, fact) in [
            ("Values", values.collect::<Vec<_>>().join(", ")),
            ("Default", default),
            ("Environment", variable(arg)),
        ] {
            if !fact.is_empty() {
                text.push_str(&format!(" {title}: {fact}."));
            }
        }
        let short = arg.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
        table_row(&[format!("`{short}{arg}`"), text])
    };
    let rows: String = arguments.map(row).collect();
    if rows.is_empty() { rows } else { format!("| Option | Description |\n| --- | --- |\n{rows}\n") }
}

/// Renders a table of settings. `file` is the debug output of the type of their TOML file, which names its fields.
fn settings_table<'a>(settings: impl Iterator<Item = &'a Arg>, file: Option<&String>) -> String {
    let key_title = file.map(|_| "TOML key");
    let titles = ["Flag", "Environment variable"].into_iter().chain(key_title).chain(["Default", "Meaning"]);
    let titles: Vec<String> = titles.map(str::to_owned).collect();
    let mut table = table_row(&titles) + &table_row(&vec!["---".to_owned(); titles.len()]);
    for arg in settings {
        let ArgumentHelp { summary, details, default } = ArgumentHelp::of(arg);
        let key = file.map(|file| {
            let key = arg.get_long().filter(|long| file.contains(&format!(" {}:", long.replace('-', "_"))));
            key.map(|key| format!("`{key}`")).unwrap_or_default()
        });
        let meaning = [summary, details].join(" ").trim().to_owned();
        let cells = [format!("`{arg}`"), variable(arg)].into_iter().chain(key).chain([default, meaning]);
        table.push_str(&table_row(&cells.collect::<Vec<_>>()));
    }
    table
}

/// The help of an argument, as Markdown. Absent parts are empty.
struct ArgumentHelp {
    summary: String,
    details: String,
    default: String,
}

impl ArgumentHelp {
    fn of(arg: &Arg) -> Self {
        let help = arg.get_long_help().or(arg.get_help()).unwrap().to_string();
        let (summary, details) = help.split_once("\n\n").unwrap_or((&help, ""));
        // A default that is applied after parsing is known only from the end of the help's first paragraph.
        let (summary, default) = match (summary.split_once(" [default: "), arg.get_default_values()) {
            (Some((summary, default)), _) => (summary, inline(default.trim_end_matches(']'))),
            (None, [value]) if arg.get_action().takes_values() && !value.is_empty() => {
                (summary, format!("`{}`", value.display()))
            }
            (None, _) => (summary, String::new()),
        };
        let stop = if summary.ends_with(['.', '…']) { "" } else { "." };
        Self { summary: inline(summary) + stop, details: inline(details), default }
    }
}

fn variable(arg: &Arg) -> String {
    arg.get_env().map(|name| format!("`{}`", name.display())).unwrap_or_default()
}

fn table_row(cells: &[String]) -> String {
    let cells: Vec<String> = cells.iter().map(|cell| cell.replace('|', "\\|")).collect();
    format!("| {} |\n", cells.join(" | "))
}

/// Converts help text to a wrapped paragraph of Markdown.
fn paragraph(text: &str) -> String {
    let mut lines: Vec<String> = vec![];
    for word in inline(text).split(' ') {
        match lines.last_mut().filter(|line| line.chars().count() + word.chars().count() < COLUMNS_MAX) {
            Some(line) => line.push_str(&format!(" {word}")),
            None => lines.push(word.to_owned()),
        }
    }
    lines.join("\n") + "\n\n"
}

/// Converts help text to one line of Markdown. Outside backticks, flags become code and markup is escaped.
fn inline(text: &str) -> String {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let word = |word: &str| {
        let flag = word.trim_end_matches(|c: char| c.is_ascii_punctuation());
        match flag.starts_with("--") {
            true => format!("`{flag}`{}", &word[flag.len()..]),
            false => word.replace('*', "\\*").replace('<', "\\<"),
        }
    };
    let parts = text.split('`').enumerate().map(|(at, part)| match at % 2 {
        0 => part.split(' ').map(word).collect::<Vec<_>>().join(" "),
        _ => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join("`")
}
