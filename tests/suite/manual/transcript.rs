//! Parses a `console` block into commands, and compares their output with what the block shows.

use std::sync::LazyLock;

use regex::Regex;

/// What differs between runs: timestamps, loopback ports, ids and hashes, and durations.
static UNSTABLE: LazyLock<Regex> = LazyLock::new(|| {
    let patterns = [
        r"\d{4}-\d\d-\d\dT[\d:.]+Z",
        r"127\.0\.0\.1:\d+",
        r"\b[0-9a-f]{12,}\b",
        r"\b(\d+(\.\d+)?(ms|s|m|h))+\b",
    ];
    Regex::new(&patterns.join("|")).unwrap()
});

/// A command of a `console` block, with the output that follows it.
pub(super) struct ShownCommand {
    pub(super) command: String,
    pub(super) output: String,
}

impl ShownCommand {
    /// Splits a block at its `$ ` prompts. A trailing backslash continues a command.
    pub(super) fn parse(block: &str) -> Vec<Self> {
        let mut commands: Vec<Self> = vec![];
        for line in block.lines() {
            match (line.strip_prefix("$ "), commands.last_mut()) {
                (Some(command), _) => {
                    commands.push(Self { command: command.to_owned(), output: String::new() })
                }
                (None, Some(last)) if last.command.ends_with('\\') => last.command += &format!("\n{line}"),
                (None, Some(last)) => last.output += &format!("{line}\n"),
                (None, None) => panic!("output before the first prompt: {line}"),
            }
        }
        commands
    }

    /// Returns the expected exit code: 0, unless the command ends with a comment such as `# exits with 1`.
    pub(super) fn exit_code(&self) -> i32 {
        self.command.rsplit_once("# exits with ").map_or(0, |(_, code)| code.parse().unwrap())
    }

    /// Returns whether `actual` is the shown output, apart from spacing and [`UNSTABLE`] values.
    ///
    /// In the shown output, `…` stands for any text within a line, and on a line of its own for any number of lines.
    pub(super) fn matches(&self, actual: &str) -> bool {
        let line = |line: &str| match line {
            "…" => r"(?:.*\n)*".to_owned(),
            _ => line.split('…').map(regex::escape).collect::<Vec<_>>().join(".*") + r"\n",
        };
        let pattern: String = normalise(&self.output).lines().map(line).collect();
        Regex::new(&format!("^{pattern}$")).unwrap().is_match(&normalise(actual))
    }
}

fn normalise(output: &str) -> String {
    let masked = UNSTABLE.replace_all(output, "*");
    let lines = masked.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
    lines.filter(|line| !line.is_empty()).map(|line| line + "\n").collect()
}

#[test]
fn only_unstable_values_and_ellipses_may_differ() {
    let shown = &ShownCommand::parse("$ x\n…\nprofile/a 9054f3cb99a5: 6 of 6 sites, 3s ago by …\n")[0];
    assert!(shown.matches("first\nsecond\nprofile/a  0123456789ab: 6 of 6 sites, 1m2s ago by mia"));
    assert!(!shown.matches("profile/a 0123456789ab: 5 of 6 sites, 3s ago by mia"));
    assert!(!shown.matches("profile/a 0123456789ab: 6 of 6 sites, 3s ago by mia\nWarning: more"));
    assert!(!ShownCommand::parse("$ x\n")[0].matches("unexpected"));
}
