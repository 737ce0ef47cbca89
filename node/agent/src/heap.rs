//! Settings that keep an edge's heap small.
//!
//! jemalloc reads its settings before the program's own code runs. So a process that wants other settings has
//! to restart itself.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

/// Environment variable that jemalloc reads. If the user sets it, the edge keeps the user's settings.
pub(crate) const SETTINGS: &str = "_RJEM_MALLOC_CONF";
/// jemalloc options: one arena, small thread caches (an edge has about twenty threads), and a background thread that
/// returns freed pages after two seconds. They halve the heap of an idle edge. Returning pages at once would cost a
/// dozen system calls for each change.
const SMALL: &str = "narenas:1,tcache_max:1024,tcache_nslots_small_max:20,dirty_decay_ms:2000,muzzy_decay_ms:0,\
                     background_thread:true";

/// Re-executes this process with jemalloc options for a small heap. Returns `Ok` if options are already set, or an
/// error if `exec` fails, in which case nothing has changed.
pub fn keep_small() -> io::Result<()> {
    if std::env::var_os(SETTINGS).is_some() {
        return Ok(());
    }
    let mut arguments = std::env::args_os();
    let program = std::env::current_exe()?;
    let name = arguments.next().unwrap_or_else(|| program.clone().into());
    Err(Command::new(program).arg0(name).args(arguments).env(SETTINGS, SMALL).exec())
}
