//! The application: what a till and the office do with their stores.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use driftless_store::{Consumer, Counter, Cursor, Error, Log, LogEvent, Projection, Space, Store, Table};
use serde::{Deserialize, Serialize};

pub const TILLS: [&str; 3] = ["till-1", "till-2", "till-3"];
/// The articles, with their prices in cents.
pub const ARTICLES: [(&str, i64); 5] =
    [("bread", 289), ("butter", 219), ("coffee", 699), ("eggs", 249), ("milk", 109)];
pub const OPENING_STOCK: i64 = 1_000_000;

#[derive(Debug, Serialize, Deserialize)]
pub struct Article {
    pub cents: i64,
    /// All tills subtract from it at once, and no subtraction is lost.
    pub count: Counter,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Sale {
    pub number: u64,
    pub article: String,
    pub quantity: i64,
    pub cents: i64,
}

/// The tables and the log of one store.
pub struct Shop {
    pub space: Space,
    pub stock: Table<Article>,
    /// How many sales each till has booked.
    pub booked: Table<u64>,
    pub sales: Log<Sale>,
}

impl Shop {
    pub fn of(store: &Store) -> Self {
        let space = store.space("shop");
        Self { stock: space.table("stock"), booked: space.table("booked"), sales: space.log("sales"), space }
    }

    pub fn deliver(&self) -> Result<(), Error> {
        let article = |cents| Article { cents, count: Counter::new(OPENING_STOCK) };
        let delivery = self.space.transact("opening stock", |tx| {
            ARTICLES.iter().try_for_each(|(name, cents)| tx.create(&self.stock, name, &article(*cents)))
        });
        delivery.map(drop)
    }

    /// The turnover by article: a projection of the log, which each store keeps for itself.
    pub fn turnover(&self) -> Consumer<Sale, i64> {
        self.sales.consumer("turnover")
    }

    /// Books a sale. The stock, the log and the till's count change together or not at all.
    fn sell(&self, till: &str, number: u64) -> Result<(), Error> {
        let (name, quantity) = basket(number);
        let sale = self.space.transact("sale", |tx| {
            let price = tx.update(&self.stock, name, |article| {
                article.count.add(-quantity);
                article.cents
            })?;
            tx.upsert(&self.booked, till, |booked| *booked += 1)?;
            tx.append(
                &self.sales,
                &Sale { number, article: name.to_owned(), quantity, cents: price * quantity },
            )
        });
        sale.map(drop)
    }

    fn booked_by_all(&self) -> Result<u64, Error> {
        self.booked.range(..).map(|entry| Ok(entry?.1)).sum()
    }

    /// Blocks until a condition holds, which is checked again after each commit of any store.
    fn wait_until(&self, holds: impl Fn() -> Result<bool, Error>) -> Result<(), Error> {
        loop {
            let seen: Cursor = self.space.latest()?;
            if holds()? {
                return Ok(());
            }
            self.space.changes(seen).follow().next().transpose()?;
        }
    }
}

/// Returns what the customer with a number buys.
pub fn basket(number: u64) -> (&'static str, i64) {
    (ARTICLES[(number * number % 11 % 5) as usize].0, 1 + (number % 4) as i64)
}

pub fn add_to_turnover(turnover: &mut Projection<'_, i64>, sale: &LogEvent<Sale>) -> Result<(), Error> {
    turnover.upsert(&sale.value.article, |cents| *cents += sale.value.cents)
}

/// Serves every third customer, with or without a link, and resumes after a crash.
pub fn till(dir: &Path, index: usize, sales: u64, office: SocketAddr) -> Result<(), Error> {
    let store = Store::open(dir)?;
    let (shop, name, link) = (Shop::of(&store), TILLS[index], store.connect(office)?);
    shop.wait_until(|| Ok(shop.stock.range(..).next().is_some()))?;
    let booked = shop.booked.get(name)?.unwrap_or(0);
    for number in (index as u64..sales).step_by(TILLS.len()).skip(booked as usize) {
        shop.sell(name, number)?;
    }
    // Closing time: the office must have this till's sales on disk, and this till those of the others.
    link.wait_for(&store.receipt()?, Duration::MAX)?;
    shop.wait_until(|| Ok(shop.booked_by_all()? == sales))
}

/// Relays between the tills, and keeps the turnover up to date until it is killed.
pub fn office(dir: &Path, address: SocketAddr) -> Result<(), Error> {
    let store = Store::open(dir)?;
    let _server = store.serve(address)?;
    Err(Shop::of(&store).turnover().follow(add_to_turnover))
}
