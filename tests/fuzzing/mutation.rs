//! Random mutations of a seed, like those of a faulty or hostile sender.

use driftless_sync::sim::random::Random;

/// Maximum input length, in bytes.
const INPUT_BYTES_MAX: usize = 16 << 10;
/// Maximum number of mutations applied to one seed.
const CHANGES_MAX: u64 = 6;
/// Boundary byte values that often break parsers.
const BOUNDARY_BYTES: [u8; 8] = [0, 1, 0x7f, 0x80, 0xff, 0xfe, b'/', b'"'];

pub(super) fn mutated(seeds: &[Vec<u8>], random: &mut Random) -> Vec<u8> {
    let pick = |random: &mut Random| {
        if seeds.is_empty() { vec![] } else { seeds[index(random, seeds.len())].clone() }
    };
    let mut bytes = pick(random);
    for _ in 0..=random.below(CHANGES_MAX) {
        let at = index(random, bytes.len() + 1);
        let to = (at + index(random, 32)).min(bytes.len());
        match random.below(9) {
            0 if at < bytes.len() => bytes[at] ^= 1 << random.below(8),
            1 if at < bytes.len() => bytes[at] = BOUNDARY_BYTES[index(random, BOUNDARY_BYTES.len())],
            2 if at < bytes.len() => bytes[at] = random.bits() as u8,
            3 => drop(bytes.drain(at..to)),
            4 => {
                let again = bytes[at..to].to_vec();
                let count = index(random, 4);
                (0..count).for_each(|_| drop(bytes.splice(at..at, again.iter().copied())));
            }
            5 => {
                let noise: Vec<u8> = (0..random.below(16)).map(|_| random.bits() as u8).collect();
                drop(bytes.splice(at..at, noise));
            }
            6 => bytes.truncate(at),
            // The varint for `u32::MAX`, at a position that may be a length.
            7 => drop(bytes.splice(at..to.min(at + 1), [0xff, 0xff, 0xff, 0xff, 0x0f])),
            _ => {
                let other = pick(random);
                let from = index(random, other.len() + 1);
                bytes.truncate(at);
                bytes.extend_from_slice(&other[from..]);
            }
        }
    }
    bytes.truncate(INPUT_BYTES_MAX);
    bytes
}

fn index(random: &mut Random, end: usize) -> usize {
    usize::try_from(random.below(end as u64)).unwrap_or(0)
}
