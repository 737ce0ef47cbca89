//! Entries and files of a disk store have the encodings that `core/src/encodings.txt` shows.

use super::super::durable_watermark::AcknowledgementMark;
use super::super::journal::{JOURNAL_FILE, Journal};
use super::super::record::{encode, head_key, piece_key};
use super::*;
use crate::testing::{EncodingTable, EncodingUse::Stored};

const TABLE: EncodingTable =
    EncodingTable { path: "core/src/encodings.txt", text: include_str!("../../../encodings.txt") };

#[test]
fn entries_and_files_keep_their_encodings() {
    let (_sled, sled) = new(StoreEngine::Sled);
    let (_redb, redb) = new(StoreEngine::Redb);
    let format = |store: &DiskStore| fs::read(store.dir().join("format")).unwrap();
    let dir = tempfile::tempdir().unwrap();
    AcknowledgementMark::create(dir.path()).unwrap().write(258).unwrap();
    let mut watermark = fs::read(dir.path().join(MARK_FILE)).unwrap();
    watermark.truncate(16);
    let (mut journal, _) = Journal::open(dir.path(), 258).unwrap();
    journal.add(&[(b"till-1".to_vec(), Some(b"open".to_vec())), (b"till-2".to_vec(), None)]);
    journal.append(10).unwrap();
    let mut records = fs::read(dir.path().join(JOURNAL_FILE)).unwrap();
    records.truncate(50);
    TABLE.check([
        ("disk/journal", Stored, records),
        ("disk/format of sled", Stored, format(&sled)),
        ("disk/format of redb", Stored, format(&redb)),
        ("disk/watermark", Stored, watermark),
        ("disk/key", Stored, head_key(b"till-1")),
        ("disk/key of a piece", Stored, piece_key(b"till-1", 258)),
        ("disk/short value", Stored, encode(b"till-1", b"open").0),
        ("disk/long value", Stored, encode(b"till-1", &[7; 6_000]).0),
    ]);
}
