//! A shop's price list on three devices: the office, the till and a tablet that is often offline.
//!
//! ```sh
//! cargo run -p driftless-store --example price_list -- DIR
//! ```

#![allow(clippy::print_stdout, reason = "an example prints")]

use std::path::Path;

use driftless_store::{Counter, Error, Store};
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
struct Item {
    name: String,
    cents: u32,
    /// Several devices count at the same time, and no sale is lost.
    sold: Counter,
}

/// Runs the example in an empty directory.
pub fn run(dir: &Path) -> Result<(), Error> {
    let office = Store::open(dir.join("office"))?;
    let item = |name: &str, cents| Item { name: name.to_owned(), cents, sold: Counter::default() };
    office.put("prices/4006381333931", &item("Pencil", 120), "first price list")?;
    office.put("prices/4006381333948", &item("Rubber", 80), "first price list")?;

    // Both replicas start with all data. From now on all three can work offline.
    let till = office.replica(dir.join("till"))?;
    let tablet = office.replica(dir.join("tablet"))?;
    till.update("prices/4006381333931", "sale", |item: &mut Item| item.sold.add(2))?;
    tablet.update("prices/4006381333931", "sale at the market", |item: &mut Item| item.sold.add(5))?;
    office.update("prices/4006381333931", "new supplier", |item: &mut Item| item.cents = 110)?;
    tablet.update("prices/4006381333931", "market price", |item: &mut Item| item.cents = 100)?;

    // Changes propagate through any store.
    tablet.sync(&till)?;
    till.sync(&office)?;
    office.sync(&tablet)?;
    for (key, item) in office.list::<Item>("prices/")? {
        println!("{key}: {} for {} cents, {} sold", item.name, item.cents, item.sold);
    }

    // Two users set the price concurrently. All devices show the same winner until someone resolves the conflict.
    for conflict in office.conflicts("prices/")? {
        let shown = &conflict.shown;
        let other = &conflict.others[0];
        println!(
            "{}, {}: {:?} ({}) or {:?} ({})",
            conflict.key, conflict.field, shown.value, shown.reason, other.value, other.reason
        );
        let market = if shown.reason == "market price" { shown } else { other };
        office.settle(&conflict, market, "the market decides")?;
    }
    office.history("prices/4006381333931")?.iter().for_each(|revision| println!("{revision}"));
    Ok(())
}

fn main() -> Result<(), Error> {
    let dir = std::env::args_os().nth(1).unwrap_or_else(|| "price-list".into());
    run(Path::new(&dir))
}
