//! A store that opens reads only data from the device.

use std::io::Read as _;

use super::*;

/// A page whose write failed looks intact in the page cache. Only a fresh read from the device reveals the failure.
#[test]
fn opening_a_store_bypasses_the_page_cache() {
    with_each(|engine| {
        // The directory lies beside the test binary, because the system may keep temporary files in memory.
        let near = std::env::current_exe().unwrap();
        let dir = tempfile::tempdir_in(near.parent().unwrap()).unwrap();
        let mut store = create(dir.path(), engine).unwrap();
        fill(&mut store, 0..20);
        store.close().unwrap();
        let kept = [
            current_generation_dir(dir.path()).join(engine.file()),
            current_generation_dir(dir.path()).join(MARK_FILE),
        ];
        for file in &kept {
            fs::read(file).unwrap();
            assert!(is_cached(file), "{} was just read", file.display());
        }

        let claimed = StoreDirectory::claim(dir.path(), engine).unwrap();

        for file in &kept {
            assert!(!is_cached(file), "{} may not reflect the disk", file.display());
        }
        drop(claimed);
        assert_filled(&open(dir.path()).unwrap(), 20);
    });
}

/// Returns whether the start of a file is served from the page cache.
///
/// A non-blocking read cannot show this: the kernel starts to fetch the page, and may have it in time.
fn is_cached(path: &Path) -> bool {
    let mut file = File::open(path).unwrap();
    let before = bytes_from_devices();
    file.read_exact(&mut [0; 16]).unwrap();
    bytes_from_devices() == before
}

/// Returns how much this thread has read from devices.
fn bytes_from_devices() -> u64 {
    let counts = fs::read_to_string("/proc/thread-self/io").unwrap();
    let read = counts.lines().find_map(|line| line.strip_prefix("read_bytes: ")).unwrap();
    read.parse().unwrap()
}
