//! An application at a site that stores data in its fleet. It counts its starts, and prints those of the site's other
//! nodes.
#![allow(clippy::print_stdout, reason = "the example shows what it does")]

use std::error::Error;

use driftless::edge::Edge;
use driftless::store::Counter;
use serde::{Deserialize, Serialize};

/// The entry that the application stores for each till.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Till {
    /// Text shown on the till's display.
    pub greeting: String,
    /// Number of times that the till has started.
    pub starts: Counter,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let data_dir = arguments.next().ok_or("usage: site_store DATA_DIR [TOKEN_FILE]")?;
    let edge = run(&data_dir, arguments.next().as_deref()).await?;
    tokio::signal::ctrl_c().await?;
    Ok(edge.stop().await?)
}

/// Starts a node of the site, writes an entry, and lists those of all nodes.
pub async fn run(data_dir: &str, token: Option<&str>) -> Result<Edge, Box<dyn Error>> {
    let mut builder = Edge::builder().data_dir(data_dir);
    if let Some(token) = token {
        builder = builder.token_file(token);
    }
    let edge = builder.start().await?;
    let store = edge.store().await?.tasks();
    let key = format!("tills/{}", edge.place().node);
    let mut till = store.get::<Till>(&key).await?.unwrap_or_default();
    till.greeting = "Good morning".to_owned();
    till.starts.add(1);
    store.put(&key, &till, "the till starts").await?; // on this disk, and soon at the hubs
    for (key, till) in store.list::<Till>("tills/").await? {
        println!("{key} says {:?}, and started {} times", till.greeting, till.starts.value());
    }
    Ok(edge)
}
