//! Recovery from a copied directory: a restored backup works as an independent replica, even while the original runs.
//!
//! ```sh
//! cargo run -p driftless-store --example copied_directory -- DIR
//! ```

#![allow(clippy::print_stdout, reason = "an example prints")]

use std::fs;
use std::path::Path;

use driftless_store::{Error, Store};

/// Runs the example in an empty directory.
pub fn run(dir: &Path) -> Result<(), Error> {
    let shop = dir.join("shop");
    let backup = dir.join("backup");
    let store = Store::open(&shop)?;
    store.put("tills/1", &"open", "before the backup")?;
    // A closed store is just files, which any tool can copy.
    drop(store);
    copy(&shop, &backup).map_err(|source| Error::File { path: backup.clone(), source })?;

    // The original keeps running, and someone starts the backup on another machine.
    let original = Store::open(&shop)?;
    original.put("tills/1", &"closed", "after the backup")?;
    let restored = Store::open(&backup)?;
    restored.put("tills/2", &"open", "on the other machine")?;

    // Neither overwrites the other: their writes since the backup merge like those of any two stores.
    original.sync(&restored)?;
    for (key, state) in restored.list::<String>("tills/")? {
        println!("{key} is {state}");
    }
    Ok(())
}

fn copy(from: &Path, to: &Path) -> std::io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

fn main() -> Result<(), Error> {
    let dir = std::env::args_os().nth(1).unwrap_or_else(|| "copied-directory".into());
    run(Path::new(&dir))
}
