//! Size of the handshake frames that two nodes exchange over QUIC when a session opens, for a hub and an edge in sync
//! and for two hubs that differ in some scopes. Real engines run, and the benchmark passes their frames between them.

use anyhow::ensure;
use driftless_core::name::{Document, Kind};
use driftless_core::replica::{ChangeRequest, DocumentWrite};
use serde_json::json;

use crate::options::BenchOptions;
use crate::report::{ResultTable, Section};
use crate::rig::pair::{DiallerRole, ExchangeStats, NAMESPACE, ReplicaPair};
use crate::rig::workload;

/// Measures handshakes with few and with many documents and scopes.
pub(crate) fn measure(options: &BenchOptions) -> anyhow::Result<Section> {
    let about = "frames that two nodes exchange when a session opens, the events themselves left out";
    let mut section = Section::new("hello", about);
    for profiles in [10, options.size(100, 10_000)] {
        let mut pair = ReplicaPair::enrolled(DiallerRole::Edge);
        for profile in 0..profiles {
            pair.replicas[0].write(workload::make(profile))?;
        }
        pair.replicas[0].commit()?;
        pair.copy_events();
        let exchange = pair.exchange()?;
        let [hub, edge] = exchange.sides;
        ensure!(hub.event_bytes + edge.event_bytes == 0, "nothing was missing");
        let what = format!("hub and edge in sync, {profiles} profiles");
        section.figure(format!("{what}, to the hub, {} frames", edge.frames), edge.bytes as f64, "B");
        section.figure(format!("{what}, to the edge, {} frames", hub.frames), hub.bytes as f64, "B");
    }
    let (sites, differing) = options.size((100, vec![0, 1, 10]), (10_000, vec![0, 1, 10, 100, 1_000]));
    section.table(hubs(sites, &differing)?);
    Ok(section)
}

/// Measures the handshake of two hubs with `sites` sites, for each number of differing scopes in `differing`.
fn hubs(sites: usize, differing: &[usize]) -> anyhow::Result<ResultTable> {
    let mut pair = ReplicaPair::hubs_of(sites);
    let columns = ["to one hub, B", "to the other, B", "both ways per scope that differs, B", "round trips"];
    let mut table = ResultTable::new(
        format!("two hubs with {sites} sites, of which k scopes differ"),
        columns.map(str::to_owned).into(),
    );
    for (round, k) in differing.iter().enumerate() {
        let exchange = diverge_and_sync(&mut pair, sites, *k, round)?;
        let said = exchange.sides.map(|said| (said.bytes - said.event_bytes) as f64);
        let each = (*k > 0).then(|| said.iter().sum::<f64>() / *k as f64);
        let round_trips = f64::from(exchange.flights_before_events()) / 2.0;
        table.row(format!("k = {k}"), vec![Some(said[1]), Some(said[0]), each, Some(round_trips)]);
    }
    Ok(table)
}

/// Changes one document in each of `scopes` site scopes at one hub, and then runs the handshake between the hubs.
fn diverge_and_sync(
    pair: &mut ReplicaPair,
    sites: usize,
    scopes: usize,
    round: usize,
) -> anyhow::Result<ExchangeStats> {
    for number in 0..scopes {
        // Spread the sites out, so that their names share as little as possible.
        let site = Document::new(Kind::Site, NAMESPACE, &crate::rig::fleet::site(number * (sites / scopes)))?;
        let labels = json!({"metadata": {"labels": {"wave": round.to_string()}}});
        let change = ChangeRequest::MergePatch(labels);
        pair.replicas[0].write(DocumentWrite::new(site, change, "fleet/operator/ann", workload::TIME_MS))?;
    }
    pair.replicas[0].commit()?;
    pair.exchange()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handshake_grows_with_differing_scopes_and_sends_no_events_when_in_sync() {
        let mut pair = ReplicaPair::hubs_of(30);
        let mut said = |scopes, round| {
            let exchange = diverge_and_sync(&mut pair, 30, scopes, round).expect("hubs that sync");
            exchange
                .sides
                .iter()
                .fold((0, 0), |(all, events), said| (all + said.bytes, events + said.event_bytes))
        };
        let none = said(0, 1);
        let one = said(1, 2);
        let ten = said(10, 3);
        assert!(none.1 == 0 && one.1 > 0, "{none:?} {one:?}");
        assert!(none.0 < one.0 - one.1 && one.0 - one.1 < ten.0 - ten.1, "{none:?} {one:?} {ten:?}");
    }
}
