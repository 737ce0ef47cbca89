//! Fuzzes the bundle readers, once with the raw input and once wrapped with valid checksums.

use driftless_core::event::codec::{BinaryReader, BinaryWriter};
use driftless_core::testing;
use driftless_sync::bundle::{BundleReader, BundleReceipt, Importer, MAGIC, VERSION};
use driftless_sync::proto::Interest;

use super::merging::store;

/// BLAKE3 key derivation context for a bundle's checksums.
const CONTEXT: &str = "driftless bundle v1";
const CHECK_BYTES: usize = 16;
/// Size of a part's length prefix.
const LENGTH_BYTES: usize = 4;

/// Fuzzes the bundle readers. The input is a sequence of parts, each prefixed with a two-byte length.
pub(super) fn bundle(input: &[u8]) {
    read(input);
    read(&sealed(input));
    receipt(input);
}

fn read(file: &[u8]) {
    let mut parts = BundleReader::default();
    let mut importer = Importer::new(Interest::All);
    let mut replica = testing::open(store(), 2, 9);
    parts.push(file);
    while let Ok(Some(part)) = parts.take() {
        if importer.take(part, &mut replica).is_err() {
            break;
        }
    }
    replica.commit().expect("memory does not fail");
    drop((parts.finish(), importer.outcome(&replica), importer.receipt()));
}

fn receipt(input: &[u8]) {
    let Ok(receipt) = BundleReceipt::decode(input) else { return };
    assert_eq!(BundleReceipt::decode(&receipt.encode()), Ok(receipt), "a decoded value has another encoding");
}

/// Builds a bundle file with valid checksums from these parts, as a malicious author could.
fn sealed(contents: &[u8]) -> Vec<u8> {
    let mut file = BinaryWriter { bytes: [MAGIC.as_slice(), &[VERSION]].concat() };
    let mut hasher = blake3::Hasher::new_derive_key(CONTEXT);
    hasher.update(&file.bytes);
    let mut rest = contents;
    while let Some(([high, low], behind)) = rest.split_first_chunk() {
        let length = usize::from(u16::from_be_bytes([*high, *low])).min(behind.len());
        let (content, behind) = behind.split_at(length);
        rest = behind;
        let part = [&((length + CHECK_BYTES) as u32).to_be_bytes(), content].concat();
        hasher.update(&part);
        file.fixed(&part);
        file.fixed(&hasher.finalize().as_bytes()[..CHECK_BYTES]);
    }
    file.bytes
}

/// Extracts a bundle file's parts in the input format of [`bundle`].
pub(super) fn opened(file: &[u8]) -> Vec<u8> {
    let mut reader = BinaryReader::new(&file[MAGIC.len() + 1..]);
    let mut contents = vec![];
    while reader.remaining() > 0 {
        let length = reader.take(LENGTH_BYTES, "length").expect("a file of ours");
        let length = u32::from_be_bytes(length.try_into().expect("four bytes")) as usize - CHECK_BYTES;
        let content = reader.take(length, "content").expect("a file of ours");
        contents.extend_from_slice(&u16::try_from(length).expect("seeds are small").to_be_bytes());
        contents.extend_from_slice(content);
        reader.take(CHECK_BYTES, "check").expect("a file of ours");
    }
    assert_eq!(sealed(&contents), file, "the checks are made as makers make them");
    contents
}
