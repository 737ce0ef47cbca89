//! Overview that a running demo prints: its nodes, and commands to try.

use std::path::Path;

use super::fleet::DemoFleet;
use super::plan::{DemoPlan, DemoRole};
use crate::cli::failure::CliError;
use crate::cli::output::print;
use crate::cli::output::table::align;

/// Prints the table of nodes and ten commands to try.
pub(super) fn show(fleet: &DemoFleet, plan: &DemoPlan, dir: &Path, is_kept: bool) -> Result<(), CliError> {
    let header = ["NODE", "ROLE", "REGION", "API", "QUIC", "DATA"].map(str::to_owned).to_vec();
    let rows = fleet.nodes().iter().map(|node| {
        let role = match node.planned.role {
            DemoRole::Hub => "hub",
            DemoRole::Edge => "edge",
        };
        vec![
            node.planned.name.clone(),
            role.to_owned(),
            node.planned.region.clone(),
            node.ready.api.clone(),
            node.ready.quic.clone(),
            node.planned.data_dir.display().to_string(),
        ]
    });
    let table = align(&std::iter::once(header).chain(rows).collect::<Vec<_>>());
    print::out(&format!("\n{table}\n{}", commands(plan, dir)))?;
    crate::cli::output::note::note(if is_kept {
        "\nThe fleet is up. Ctrl-C stops every node; the data stays, and the same command resumes it."
    } else {
        "\nThe fleet is up. Ctrl-C stops every node and removes the data (--dir DIR keeps it)."
    });
    Ok(())
}

/// Returns commands to run in another terminal. They partition a hub, make conflicting changes, and heal the partition.
fn commands(plan: &DemoPlan, dir: &Path) -> String {
    let program = std::env::current_exe().unwrap_or_else(|_| "driftless".into());
    let mut hubs = plan.hubs().map(|hub| hub.name.as_str());
    let hub = hubs.next().unwrap_or("hub-eu-1");
    let other = hubs.next().unwrap_or(hub);
    let site = plan.edges().next().map_or("store-01", |edge| edge.name.as_str());
    let bin = program.parent().unwrap_or(Path::new(".")).display();
    let patch = |node: &str, value: &str| {
        format!(
            "driftless --data-dir {node} patch profile/store-base -p '{{spec: {{values: {{signage: {{brightness: {value}}}}}}}}}'"
        )
    };
    let steps = [
        format!("driftless --data-dir {hub} get sites"),
        format!("driftless --data-dir {site} resolve site/{site}"),
        format!("driftless --data-dir {site} why site/{site} pos.currency"),
        format!("driftless --data-dir {hub} peers cut --all        # {hub} is alone now"),
        patch(hub, "70"),
        patch(other, "90"),
        format!("driftless --data-dir {hub} peers heal"),
        "driftless verify --all --within 30s --dir .".to_owned(),
        format!("driftless --data-dir {other} conflicts list"),
        format!("driftless --data-dir {site} history profile/store-base"),
    ];
    let numbered: String =
        steps.iter().enumerate().map(|(at, step)| format!("  {:>2}  {step}\n", at + 1)).collect();
    format!(
        "Ten things to try, in another terminal:\n      export PATH=\"{bin}:$PATH\"; cd {}\n{numbered}",
        dir.display()
    )
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::cli::args::Cli;

    #[test]
    fn every_suggested_command_parses() {
        let text = commands(&DemoPlan::new(Path::new("/d"), 2, 6), Path::new("/d"));
        let lines: Vec<&str> =
            text.lines().filter_map(|line| Some(line.split_once("  driftless ")?.1)).collect();
        assert_eq!(lines.len(), 10);
        for line in lines {
            let line = line.split('#').next().unwrap_or_default().trim();
            let mut words = vec!["driftless".to_owned()];
            for (at, part) in line.split('\'').enumerate() {
                match at % 2 {
                    0 => words.extend(part.split_whitespace().map(str::to_owned)),
                    _ => words.push(part.to_owned()),
                }
            }
            assert!(Cli::try_parse_from(&words).is_ok(), "{words:?}");
        }
    }
}
