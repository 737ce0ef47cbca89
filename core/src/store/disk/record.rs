//! The layout of a record in an engine's entries.
//!
//! The **head** of a record lies under `HEAD_TAG + key`. It holds the value itself if head and key fit into
//! [`ENTRY_BYTES_MAX`]. Otherwise it holds the length and the digest of the value, which is split into
//! **pieces**.
//!
//! Pieces lie under `PIECE_TAG + start of the key + digest of the key + number`. The tags separate pieces
//! from heads, so a scan of the heads is a scan of the records. Pieces of neighbouring records are neighbours
//! too. This order reduces the memory for filling a store to a third. Piece keys do not repeat a long key.
//! Sled's index pages hold up to 256 keys, and could outgrow its log.
//!
//! Every head starts with eight bytes of BLAKE3 over its key, its kind and its payload. A store checks a
//! split value against its whole digest. Any change of these bytes needs a new store format.

use crate::store::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

/// Maximum combined size of key and value in one engine entry. Only sled needs the limit, but redb uses it too.
///
/// Sled moves a page above 131,052 bytes, a quarter of its 512 KiB segments, to a separate file. A page holds up to 17
/// entries before sled splits it, and merging sparse neighbours adds a few more. With entries of 7,680 bytes, puts and
/// deletes in random order fill `blobs/`. At this size, 25 entries stay in the log. Hundreds of keys above 480 bytes
/// can still produce oversized index pages. A flush syncs those as well, at the cost of one file each.
pub(super) const ENTRY_BYTES_MAX: usize = 5_120;

/// First byte of the key of the flush count in format 1. No other key begins with it.
const COUNT_TAG: u8 = 0;
const HEAD_TAG: u8 = 1;
const PIECE_TAG: u8 = 2;

const KIND_WHOLE: u8 = 0;
const KIND_SPLIT: u8 = 1;

const CHECKSUM_BYTES: usize = 8;
const DIGEST_BYTES: usize = 32;

/// Bytes of the key's digest in the keys of its pieces. The length ensures that no two records share pieces.
const PIECE_DIGEST_BYTES: usize = 16;

/// Maximum length of the record key's prefix in a piece's key.
const PIECE_START_BYTES_MAX: usize = 200;

/// Bytes of a value in each piece except the last. Part of the store format.
const PIECE_BYTES: usize = ENTRY_BYTES_MAX - 1 - PIECE_START_BYTES_MAX - PIECE_DIGEST_BYTES - 2;

/// Bytes of a head before its payload.
pub(super) const HEAD_PREFIX_BYTES: usize = CHECKSUM_BYTES + 1;

/// The decoded head of a record: its value, or the description of a split value.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RecordHead<'a> {
    /// The value itself.
    Whole(&'a [u8]),
    /// The value is split into pieces.
    Split {
        /// Length of the value in bytes.
        bytes: usize,
        /// BLAKE3 of the value.
        digest: [u8; DIGEST_BYTES],
    },
}

/// Returns sled's key of a count in format 1, which keeps counts among the records.
pub(super) fn format_1_count_key(name: &[u8]) -> Vec<u8> {
    [&[COUNT_TAG], name].concat()
}

/// Returns the key of a record's head.
pub(super) fn head_key(key: &[u8]) -> Vec<u8> {
    [&[HEAD_TAG], key].concat()
}

/// Returns the record key of a head's key, and `None` for any other entry key.
pub(super) fn key_of_head(entry_key: &[u8]) -> Option<&[u8]> {
    entry_key.strip_prefix(&[HEAD_TAG])
}

/// Returns the key of one piece of a split value.
pub(super) fn piece_key(key: &[u8], number: u16) -> Vec<u8> {
    let start = &key[..key.len().min(PIECE_START_BYTES_MAX)];
    let digest = blake3::hash(key);
    [&[PIECE_TAG], start, &digest.as_bytes()[..PIECE_DIGEST_BYTES], &number.to_be_bytes()].concat()
}

/// Encodes a value: its head, and its pieces if it must be split.
pub(super) fn encode<'a>(key: &[u8], value: &'a [u8]) -> (Vec<u8>, impl ExactSizeIterator<Item = &'a [u8]>) {
    assert!(key.len() <= KEY_BYTES_MAX && value.len() <= VALUE_BYTES_MAX, "limits are checked before");
    let split = 1 + key.len() + HEAD_PREFIX_BYTES + value.len() > ENTRY_BYTES_MAX;
    let head = if split {
        let mut payload = (value.len() as u32).to_be_bytes().to_vec();
        payload.extend_from_slice(blake3::hash(value).as_bytes());
        encode_head(key, KIND_SPLIT, &payload)
    } else {
        encode_head(key, KIND_WHOLE, value)
    };
    let in_pieces = if split { value } else { &[] };
    (head, in_pieces.chunks(PIECE_BYTES))
}

/// Decodes a head. Returns `None` if it does not match its checksum or its layout.
pub(super) fn decode_head<'a>(key: &[u8], head: &'a [u8]) -> Option<RecordHead<'a>> {
    let (stored, rest) = head.split_at_checked(CHECKSUM_BYTES)?;
    let (&kind, payload) = rest.split_first()?;
    if stored != checksum(key, kind, payload) {
        return None;
    }
    match kind {
        KIND_WHOLE => Some(RecordHead::Whole(payload)),
        KIND_SPLIT => {
            let (bytes, digest) = payload.split_first_chunk()?;
            let bytes = u32::from_be_bytes(*bytes) as usize;
            let digest = digest.try_into().ok()?;
            (bytes <= VALUE_BYTES_MAX).then_some(RecordHead::Split { bytes, digest })
        }
        _ => None,
    }
}

/// Returns the bytes of a record's key and value. A damaged head counts with its own length.
pub(super) fn live_bytes(key: &[u8], head: &[u8]) -> u64 {
    let value_bytes = match decode_head(key, head) {
        Some(RecordHead::Whole(value)) => value.len(),
        Some(RecordHead::Split { bytes, .. }) => bytes,
        None => head.len(),
    };
    (key.len() + value_bytes) as u64
}

/// Returns how many pieces a split value of `bytes` has.
pub(super) fn pieces(bytes: usize) -> u16 {
    let pieces = bytes.div_ceil(PIECE_BYTES);
    u16::try_from(pieces).expect("the largest value has fewer than 1,700 pieces")
}

fn encode_head(key: &[u8], kind: u8, payload: &[u8]) -> Vec<u8> {
    let mut head = Vec::with_capacity(HEAD_PREFIX_BYTES + payload.len());
    head.extend_from_slice(&checksum(key, kind, payload));
    head.push(kind);
    head.extend_from_slice(payload);
    head
}

/// Computes a head's checksum. It covers the key, so that a value under the wrong key is detected.
fn checksum(key: &[u8], kind: u8, payload: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&(key.len() as u32).to_be_bytes()).update(key).update(&[kind]).update(payload);
    let mut checksum = [0; CHECKSUM_BYTES];
    checksum.copy_from_slice(&hasher.finalize().as_bytes()[..CHECKSUM_BYTES]);
    checksum
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn no_entry_exceeds_what_sled_keeps_in_its_log() {
        for key_bytes in [0, 1, 500, KEY_BYTES_MAX] {
            let key = vec![b'k'; key_bytes];
            for value_bytes in [0, 1, 4_000, 5_109, 5_110, 5_111, 5_120, 8_192, 50_000, VALUE_BYTES_MAX] {
                let value = vec![7; value_bytes];
                let (head, value_pieces) = encode(&key, &value);
                assert!(head_key(&key).len() + head.len() <= ENTRY_BYTES_MAX);
                match decode_head(&key, &head).unwrap() {
                    RecordHead::Whole(whole) => {
                        assert_eq!((whole, value_pieces.len()), (value.as_slice(), 0));
                    }
                    RecordHead::Split { bytes, digest } => {
                        assert_eq!(bytes, value_bytes);
                        assert_eq!(digest, *blake3::hash(&value).as_bytes());
                        assert_eq!(value_pieces.len(), usize::from(pieces(bytes)));
                        let key_bytes = piece_key(&key, 0).len();
                        assert!(
                            value_pieces.map(|piece| key_bytes + piece.len()).max().unwrap()
                                <= ENTRY_BYTES_MAX
                        );
                    }
                }
            }
        }
    }

    #[test]
    fn any_changed_byte_of_a_head_is_noticed() {
        let (head, _) = encode(b"till-1", b"open");
        for at in 0..head.len() {
            let mut damaged = head.clone();
            damaged[at] ^= 1;
            assert_eq!(decode_head(b"till-1", &damaged), None, "byte {at}");
        }
        for length in 0..head.len() {
            assert_eq!(decode_head(b"till-1", &head[..length]), None, "cut to {length}");
        }
        assert_eq!(decode_head(b"till-2", &head), None, "a head under another key");
    }

    #[test]
    fn pieces_stay_out_of_the_range_of_heads_and_of_each_other() {
        let long = [7; KEY_BYTES_MAX];
        assert!(piece_key(&long, 9).len() < 256);
        assert_ne!(piece_key(&long, 9), piece_key(&long[1..], 9));
        assert!(piece_key(b"a", 0) < piece_key(b"a", 256) && piece_key(b"a", 256) < piece_key(b"b", 0));
        assert!(format_1_count_key(&[0xff; 8]) < head_key(b""));
        assert!(head_key(&[0xff; KEY_BYTES_MAX]) < piece_key(b"", 0));
        assert_eq!(key_of_head(&piece_key(b"a", 1)), None);
        assert_eq!(key_of_head(&head_key(b"a")), Some(&b"a"[..]));
    }
}
