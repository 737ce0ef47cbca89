//! Migration from one engine to the other and back keeps every record, and a backup of the old store.

use super::*;

#[test]
fn store_migrates_between_engines_in_both_directions() {
    with_each(|from| {
        let to = other(from);
        let dir = filled_store(from, 60);

        let backup = DiskStore::migrate(dir.path(), to).unwrap().unwrap();

        let store = open(dir.path()).unwrap();
        assert_eq!(store.engine(), to);
        assert_filled(&store, 60);
        assert_eq!(store.space().live_bytes, open(&backup).unwrap().space().live_bytes);
        drop(store);
        assert_eq!(backup, dir.path().join(format!("before-format-{}", to.format())));
        assert_eq!(open(&backup).unwrap().engine(), from);
        assert_filled(&open(&backup).unwrap(), 60);

        assert!(DiskStore::migrate(dir.path(), to).unwrap().is_none(), "it is there already");
        DiskStore::migrate(dir.path(), from).unwrap().unwrap();
        assert_filled(&create(dir.path(), from).unwrap(), 60);
        assert_eq!(DiskStore::backups(dir.path()).unwrap().len(), 2);
    });
}

#[test]
fn opening_with_the_wrong_engine_is_refused() {
    with_each(|engine| {
        let dir = filled_store(engine, 3);
        let before = files(dir.path());

        let refused = create(dir.path(), other(engine)).unwrap_err();

        let way_out = format!("`driftless migrate-store --to {}`", other(engine));
        assert!(refused.to_string().contains(&way_out), "{refused}");
        assert!(matches!(refused, StoreError::OtherEngine { found, .. } if found == engine));
        let mut after = files(dir.path());
        after.insert("lock".to_owned(), before["lock"].clone());
        assert!(after == before);
    });
}

/// An interrupted migration leaves the old store in use. The next attempt succeeds.
#[test]
fn an_interrupted_migration_leaves_the_store_as_it_was() {
    with_each(|engine| {
        let dir = filled_store(engine, 60);
        let moved = copy(dir.path());
        DiskStore::migrate(moved.path(), other(engine)).unwrap();
        copy_into(&moved.path().join("generation.2"), &dir.path().join("generation.2"));
        fs::create_dir(dir.path().join("before-format-new")).unwrap();
        fs::write(dir.path().join("format.new"), "drift").unwrap();

        let store = open(dir.path()).unwrap();

        assert_eq!(store.engine(), engine);
        assert_filled(&store, 60);
        drop(store);
        DiskStore::migrate(dir.path(), other(engine)).unwrap().unwrap();
        assert_filled(&open(dir.path()).unwrap(), 60);
        assert!(!dir.path().join("before-format-new").exists());
    });
}

fn other(engine: StoreEngine) -> StoreEngine {
    StoreEngine::ALL.into_iter().find(|other| *other != engine).unwrap()
}
