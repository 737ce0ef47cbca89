//! Cost of merging concurrent changes in the embedded store.

use anyhow::{Context as _, ensure};
use automerge::transaction::Transactable as _;
use automerge::{AutoCommit, ObjType, ReadDoc as _};
use driftless_store::{Counter, Store};

use super::operations::load;
use super::{EmbeddedResult, SPACE, key, till, tills, timed};
use crate::report::samples::Samples;

/// Number of concurrent-sale samples over which the median is taken.
const SAMPLES: usize = 21;

/// Times the sync of two on-disk stores that have both changed the same entries, spread across the table.
///
/// The baseline is Automerge merging the same changes in memory and unsigned, in documents that contain only those
/// entries.
pub(super) fn both_sides(
    first: &Store,
    second: &Store,
    entries: u64,
    changes: u64,
) -> anyhow::Result<EmbeddedResult> {
    let numbers = || (0..changes).map(|change| change * (entries / changes));
    load(first, numbers(), 1)?;
    load(second, numbers(), 2)?;
    let own = timed(|| Ok(first.sync(second)?))?;
    ensure!(tills(first).get(&key(0))? == tills(second).get(&key(0))?, "the stores differ");

    let mut first = AutoCommit::new();
    change(&mut first, numbers(), 0)?;
    let mut second = first.fork();
    change(&mut first, numbers(), 1)?;
    change(&mut second, numbers(), 2)?;
    let beside = timed(|| Ok(first.merge(&mut second).and(second.merge(&mut first)).map(drop)?))?;
    Ok(EmbeddedResult::new(format!("merge of {changes} changes a side, beside automerge, s"), own, beside))
}

/// Commits one Automerge change per entry, matching the store's one event per entry.
fn change(document: &mut AutoCommit, numbers: impl Iterator<Item = u64>, round: u64) -> anyhow::Result<()> {
    for number in numbers {
        let (key, till) = (key(number), till(number, round));
        let entry = match document.get(automerge::ROOT, &key)? {
            Some((_, entry)) => entry,
            None => document.put_object(automerge::ROOT, &key, ObjType::Map)?,
        };
        document.put(&entry, "replicas", till.replicas)?;
        document.put(&entry, "greeting", till.greeting)?;
        document.put(&entry, "is_open", till.is_open)?;
        document.commit();
    }
    Ok(())
}

/// Times a concurrent counter update at both stores plus a sync, for a counter with `sales` earlier updates and for a
/// new one.
pub(super) fn after_history(first: &Store, second: &Store, sales: u64) -> anyhow::Result<EmbeddedResult> {
    let stock = |store: &Store| store.space(SPACE).table::<Counter>("stock");
    let sell = |store: &Store, article: &str| stock(store).update(article, "sale", |count| count.add(-1));
    let concurrent = |article: &str| {
        timed(|| {
            sell(first, article)?;
            sell(second, article)?;
            Ok(first.sync(second)?)
        })
    };
    stock(first).put("milk", &Counter::new(0), "")?;
    (0..sales).try_for_each(|_| sell(first, "milk").map(drop))?;
    let mut times = [vec![], vec![]];
    for sample in 0..SAMPLES {
        let new = sample.to_string();
        stock(first).put(&new, &Counter::new(0), "")?;
        first.sync(second)?;
        times[0].push(concurrent("milk")? * 1e3);
        times[1].push(concurrent(&new)? * 1e3);
    }
    let sold = stock(second).get("milk")?.map(|count| count.value().unsigned_abs());
    ensure!(sold == Some(sales + 2 * SAMPLES as u64), "the counter shows {sold:?} sales");
    let [late, first] = times.map(|times| times.into_iter().collect::<Samples>().median());
    let what = format!("a concurrent change after {sales} earlier ones, beside the first, ms");
    Ok(EmbeddedResult::new(what, late.context("a sample")?, first))
}
