//! Writes the help of each command as a page in the format of man(7).

use std::path::Path;

use clap::{Arg, Command};

use crate::cli::failure::CliError;
use crate::cli::help::{CommandHelp, groups, subcommands};

/// Writes `driftless.1`, `driftless-get.1` and so on into a directory, which it creates.
pub(super) fn write(mut command: Command, dir: &Path) -> Result<(), CliError> {
    std::fs::create_dir_all(dir)
        .map_err(|source| CliError::io("create", dir.display().to_string(), source))?;
    command.build();
    let mut pending = vec![(command.get_name().to_owned(), &command)];
    while let Some((name, command)) = pending.pop() {
        let file = dir.join(format!("{name}.1"));
        std::fs::write(&file, page(&name, command))
            .map_err(|source| CliError::io("write", file.display().to_string(), source))?;
        pending.extend(subcommands(command).map(|inner| (format!("{name}-{}", inner.get_name()), inner)));
    }
    Ok(())
}

fn page(name: &str, command: &Command) -> String {
    let usage = command.clone().render_usage().to_string();
    let usage = usage.trim_start_matches("Usage:").lines().map(|line| escaped(line.trim()) + "\n.br\n");
    let entry = |inner: &Command| {
        let page = escaped(&format!("{name}-{}", inner.get_name()));
        format!(".TP\n.BR {page} (1)\n{}", text(inner.get_about()))
    };
    let group = |(title, commands): (&str, Vec<&Command>)| {
        format!(".SS {title}\n{}", commands.into_iter().map(entry).collect::<String>())
    };
    let commands: String = match name.contains('-') {
        true => subcommands(command).map(entry).collect(),
        false => groups(command).map(group).collect(),
    };
    let help = CommandHelp::of(command);
    let sections = [
        ("NAME", format!("{name} \\- {}", text(command.get_about()))),
        ("SYNOPSIS", usage.collect()),
        ("DESCRIPTION", text(Some(help.description))),
        ("COMMANDS", commands),
        ("OPTIONS", command.get_arguments().filter(|arg| !arg.is_hide_set()).map(option).collect()),
        ("EXAMPLES", text(Some(help.examples))),
        ("SEE ALSO", text(name.contains('-').then_some("driftless(1)"))),
    ];
    let version = env!("CARGO_PKG_VERSION");
    let mut page = format!(".TH {} 1 \"\" \"Driftless {version}\"\n.nh\n.ad l\n", name.to_uppercase());
    for (title, body) in sections.iter().filter(|(_, body)| !body.is_empty()) {
        page.push_str(&format!(".SH {title}\n{body}"));
    }
    page
}

fn option(arg: &Arg) -> String {
    let short = arg.get_long().and(arg.get_short()).map(|short| format!("-{short}, ")).unwrap_or_default();
    let help = text(arg.get_long_help().or(arg.get_help()));
    let mut entry = format!(".TP\n\\fB{}\\fR\n{help}", escaped(&format!("{short}{arg}")));
    let mut add = |title: &str, words: Vec<String>| {
        if !words.is_empty() {
            entry.push_str(&format!(".br\n{title}: {}\n", escaped(&words.join(", "))));
        }
    };
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values().into_iter().filter(|value| !value.is_hide_set());
        add("Values", values.map(|value| value.get_name().to_owned()).collect());
        add("Default", arg.get_default_values().iter().map(|value| value.display().to_string()).collect());
    }
    add("Environment", arg.get_env().iter().map(|name| name.display().to_string()).collect());
    entry
}

/// Formats paragraphs. Indented lines are examples, and keep their shape.
fn text(help: Option<impl ToString>) -> String {
    let line = |line: &str| match line {
        "" => ".sp\n".to_owned(),
        _ if line.starts_with(' ') => format!(".nf\n{}\n.fi\n", escaped(line)),
        _ => escaped(line) + "\n",
    };
    help.map(|help| help.to_string().lines().map(line).collect()).unwrap_or_default()
}

/// Escapes one line, so that a reader can copy its hyphens and quotes into a shell.
fn escaped(line: &str) -> String {
    let each = line.char_indices().map(|(at, c)| match c {
        '.' if at == 0 => "\\&.".to_owned(),
        '\\' => "\\e".to_owned(),
        '-' => "\\-".to_owned(),
        '\'' => "\\(aq".to_owned(),
        '`' => "\\(ga".to_owned(),
        '~' => "\\(ti".to_owned(),
        _ if c.is_ascii() => c.to_string(),
        _ => format!("\\[u{:04X}]", u32::from(c)),
    });
    each.collect()
}
