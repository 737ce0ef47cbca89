//! Tests of the help of all commands.

#![allow(clippy::unwrap_used)]

use clap::{Command, CommandFactory as _};

use super::args::Cli;
use super::command;
use super::help::{CommandHelp, GROUPS, subcommands};

#[test]
fn help_lists_every_command_in_exactly_one_group() {
    let root = Cli::command();
    let mut defined: Vec<&str> = subcommands(&root).map(Command::get_name).collect();
    let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
    defined.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(grouped, defined, "help::GROUPS must name each command once");
}

#[test]
fn help_of_every_command_has_an_example_of_that_command() {
    for (path, command) in all_commands() {
        let help = CommandHelp::of(&command);
        let invoked: Vec<Vec<String>> =
            help.examples.replace("\\\n", "").lines().map(invoked_command).collect();
        assert!(invoked.iter().any(|invoked| invoked.starts_with(&path)), "{path:?} has no example");
    }
}

/// clap wraps longer lines, which would break an example that users copy, or a row of the list of commands.
#[test]
fn help_has_purposes_and_examples_that_fit_on_one_line() {
    for (path, command) in all_commands() {
        let help = CommandHelp::of(&command);
        for line in help.examples.lines().chain([help.purpose.as_str()]) {
            assert!(line.chars().count() <= 100, "{path:?}: {line}");
        }
    }
    let overview = help_text(&[], "-h");
    let rows = overview.lines().take_while(|line| !line.starts_with("Usage:")).skip(1);
    rows.for_each(|row| assert!(row.chars().count() <= 80, "{row}"));
}

#[test]
fn help_starts_with_purpose_and_examples_and_only_names_the_global_options() {
    let flowed = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    for (path, command) in all_commands().into_iter().skip(1) {
        let CommandHelp { purpose, examples, description } = CommandHelp::of(&command);
        for flag in ["-h", "--help"] {
            let text = flowed(&help_text(&path, flag));
            let start = flowed(&format!("{purpose} Examples: {examples} {description} Usage: driftless"));
            assert!(text.starts_with(&start), "{path:?} {flag}: {text}");
            assert!(text.contains("Global options: --data-dir, "), "{path:?} {flag}: {text}");
            assert!(!text.contains("DRIFTLESS_KUBECONFIG"), "{path:?} {flag}: {text}");
        }
    }
    assert!(help_text(&[], "--help").contains("DRIFTLESS_KUBECONFIG"));
}

#[test]
fn help_layout_keeps_global_options_working_at_every_level() {
    command().debug_assert();
    for line in [
        "-n acme token list",
        "token -n acme list",
        "token list -n acme",
        "-n acme peers",
        "peers heal -nacme",
    ] {
        let matches = command().try_get_matches_from(words(&format!("driftless {line}"))).unwrap();
        assert_eq!(matches.get_one::<String>("namespace").unwrap(), "acme", "{line}");
    }
}

/// Returns the root and all commands below it, each with the words that lead to it.
fn all_commands() -> Vec<(Vec<String>, Command)> {
    let mut found = vec![];
    let mut pending = vec![(vec![], Cli::command())];
    while let Some((path, command)) = pending.pop() {
        for inner in subcommands(&command) {
            pending.push(([path.clone(), vec![inner.get_name().to_owned()]].concat(), inner.clone()));
        }
        found.push((path, command));
    }
    found
}

/// Returns the help of a command, wrapped at 100 columns whatever the terminal.
fn help_text(path: &[String], flag: &str) -> String {
    let line = format!("driftless {} {flag}", path.join(" "));
    command().term_width(100).try_get_matches_from(words(&line)).unwrap_err().to_string()
}

/// Parses the `driftless` stage of an example's pipeline, and returns the names of its command and subcommand.
fn invoked_command(example: &str) -> Vec<String> {
    let words = words(example);
    let start = words.iter().position(|word| word == "driftless").unwrap_or_else(|| panic!("{example}"));
    let words = words[start..].iter().take_while(|word| !["|", ">", "#"].contains(&word.as_str()));
    let all = command().try_get_matches_from(words).unwrap_or_else(|error| panic!("{example}: {error}"));
    let levels = std::iter::successors(all.subcommand(), |(_, inner)| inner.subcommand());
    levels.map(|(name, _)| name.to_owned()).collect()
}

/// Splits a line into words as a shell does, as far as the examples need it.
fn words(line: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut quote = None;
    for c in line.chars() {
        match (quote, c) {
            (None, '\'' | '"') => quote = Some(c),
            (Some(open), c) if c == open => quote = None,
            (None, ' ') => words.push(String::new()),
            (_, c) => words.last_mut().unwrap().push(c),
        }
    }
    words.retain(|word| !word.is_empty());
    words
}
