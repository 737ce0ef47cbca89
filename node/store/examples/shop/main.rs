//! A shop with three tills and an office, as four processes that sync over QUIC while links are cut and processes
//! killed. At the end the stock, the log of sales and the projected turnover must agree to the cent in every store.
//!
//! ```sh
//! cargo run --release -p driftless-store --features quic --example shop -- DIR [SALES]
//! ```
//!
//! `app.rs` is the application. This file starts its processes, injects the faults and audits the result.

#![allow(clippy::print_stdout, reason = "an example prints")]
#![allow(clippy::disallowed_methods, reason = "the faults run on the wall clock")]
#![allow(unreachable_pub, reason = "a test includes this program as a module")]

mod app;
mod cable;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, thread};

use driftless_store::{Access, Cursor, Store};
use serde::{Deserialize, Serialize};

use self::app::{ARTICLES, OPENING_STOCK, Shop, TILLS};
use self::cable::Cable;

type Outcome<T> = Result<T, Box<dyn std::error::Error>>;

/// The variable that tells a child process its role.
const ROLE: &str = "SHOP_ROLE";

#[derive(Debug, Serialize, Deserialize)]
enum Role {
    Till { dir: PathBuf, index: usize, sales: u64, office: SocketAddr },
    Office { dir: PathBuf, address: SocketAddr },
}

/// The faults of one run.
#[derive(Debug, Default)]
pub struct Faults {
    /// Processes that were killed.
    pub kills: u32,
    /// Times that a cable was cut.
    pub cuts: u32,
}

/// A child process, which is killed when this is dropped.
struct Process(Child);

impl Process {
    fn start(role: &Role, arguments: &[&str]) -> Outcome<Self> {
        let mut command = Command::new(env::current_exe()?);
        command.args(arguments).env(ROLE, serde_json::to_string(role)?).stdout(Stdio::null());
        Ok(Self(command.spawn()?))
    }

    fn has_finished(&mut self) -> Outcome<bool> {
        match self.0.try_wait()? {
            Some(status) if !status.success() => Err(format!("a process has failed: {status}").into()),
            status => Ok(status.is_some()),
        }
    }

    /// Sends SIGKILL, and waits until the store is free.
    fn kill(&mut self) -> std::io::Result<()> {
        self.0.kill().and(self.0.wait()).map(drop)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.kill());
    }
}

/// Runs this process as a till or as the office, if [`run`] has started it as one.
pub fn run_role() -> Option<Outcome<()>> {
    let play = |role: String| match serde_json::from_str(&role)? {
        Role::Till { dir, index, sales, office } => Ok(app::till(&dir, index, sales, office)?),
        Role::Office { dir, address } => Ok(app::office(&dir, address)?),
    };
    env::var(ROLE).ok().map(play)
}

/// Runs the shop in an empty directory. Its processes are this program with these arguments.
pub fn run(dir: &Path, sales: u64, arguments: &[&str]) -> Outcome<Faults> {
    if dir.join("office").exists() {
        return Err(format!("{} holds a shop already; name another directory", dir.display()).into());
    }
    let address = UdpSocket::bind("127.0.0.1:0")?.local_addr()?;
    let office = Store::open(dir.join("office"))?;
    Shop::of(&office).deliver()?;
    let (mut roles, mut cables) = (vec![], vec![]);
    for (index, name) in TILLS.into_iter().enumerate() {
        Store::join(dir.join(name), &office.invite_to(name, &[("shop", Access::Write)])?)?;
        cables.push(Cable::to(address)?);
        roles.push(Role::Till { dir: dir.join(name), index, sales, office: cables[index].address });
    }
    roles.push(Role::Office { dir: dir.join("office"), address });
    drop(office);

    let started = Instant::now();
    let faults = trade(&roles, &cables, arguments)?;
    println!(
        "{sales} sales in {:.0?}, with {} kills and {} cuts",
        started.elapsed(),
        faults.kills,
        faults.cuts
    );
    ["office"].into_iter().chain(TILLS).try_for_each(|name| audit(&Store::open(dir.join(name))?, sales))?;
    Ok(faults)
}

/// Runs the processes until the tills have finished. Each round cuts one cable and kills one process, in turn.
fn trade(roles: &[Role], cables: &[Cable], arguments: &[&str]) -> Outcome<Faults> {
    let mut processes =
        roles.iter().map(|role| Process::start(role, arguments)).collect::<Outcome<Vec<_>>>()?;
    let (mut faults, mut pause) = (Faults::default(), Duration::from_millis(100));
    for round in 0.. {
        let (cable, victim) = (&cables[round % cables.len()], round % roles.len());
        cable.set_cut(true);
        faults.cuts += 1;
        thread::sleep(pause);
        if !processes[victim].has_finished()? {
            processes[victim].kill()?;
            processes[victim] = Process::start(&roles[victim], arguments)?;
            faults.kills += 1;
        }
        cable.set_cut(false);
        thread::sleep(pause);
        let finished = processes.iter_mut().map(Process::has_finished).collect::<Outcome<Vec<_>>>()?;
        if finished[..TILLS.len()].iter().all(|has_finished| *has_finished) {
            break;
        }
        // Faults become rarer, so that the shop finishes on a machine of any speed.
        pause = pause.mul_f64(1.1);
    }
    Ok(faults)
}

/// Compares the stock, the log and the turnover of a store with what the customers have bought.
fn audit(store: &Store, sales: u64) -> Outcome<()> {
    let shop = Shop::of(store);
    let (mut numbers, mut logged) = (BTreeSet::new(), BTreeMap::<String, i64>::new());
    for sale in shop.sales.read(Cursor::START) {
        let sale = sale?.value;
        if !numbers.insert(sale.number) {
            return Err(format!("{} has sale {} twice", store.name(), sale.number).into());
        }
        *logged.entry(sale.article).or_default() += sale.cents;
    }
    shop.turnover().catch_up(app::add_to_turnover)?;
    let mut total = 0;
    for (name, price) in ARTICLES {
        let bought: i64 =
            (0..sales).map(app::basket).filter(|basket| basket.0 == name).map(|basket| basket.1).sum();
        let left = shop.stock.get(name)?.map_or(0, |article| article.count.value());
        let cents = [
            (OPENING_STOCK - left) * price,
            logged.get(name).copied().unwrap_or(0),
            shop.turnover().get(name)?.unwrap_or(0),
        ];
        if cents != [bought * price; 3] {
            let (store, expected) = (store.name(), bought * price);
            return Err(
                format!("{store}: stock, log and turnover of {name} are {cents:?}, not {expected}").into()
            );
        }
        total += bought * price;
    }
    let (name, count) = (store.name(), numbers.len());
    println!("{name}: {count} sales; stock, log and turnover all say {}.{:02}", total / 100, total % 100);
    Ok(())
}

fn main() -> Outcome<()> {
    if let Some(outcome) = run_role() {
        return outcome;
    }
    let dir = env::args_os().nth(1).unwrap_or_else(|| "shop".into());
    let sales = env::args().nth(2).map_or(Ok(100_000), |sales| sales.parse())?;
    run(Path::new(&dir), sales, &[]).map(drop)
}
