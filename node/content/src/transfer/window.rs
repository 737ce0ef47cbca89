//! Delay-based flow control for blob downloads: keeps the bytes in flight slightly above the bandwidth-delay product.
//!
//! More would only wait in the link's queue and delay configuration changes behind them. Chunks arrive in request
//! order, so each chunk's latency gives a lower bound on the link's bandwidth, and the window never grows beyond that
//! bound.

use std::time::Duration;

use super::PIECE_BYTES_MAX;

/// Maximum queueing delay that blobs may cause. Of a 100 ms budget, it leaves a fifth for headers and jitter.
const QUEUE: Duration = Duration::from_millis(80);
/// Minimum chunk size, in bytes: about one packet.
const PIECE_BYTES_MIN: u32 = 1 << 10;
/// Maximum window size, in bytes. It leaves a quarter of the connection's send window for events.
const BYTES_MAX: u32 = 192 << 10;

#[derive(Debug)]
pub(super) struct Window {
    bytes: u32,
    under_way: u32,
    /// Number of chunks per window, chosen so that each takes a quarter of [`QUEUE`] on a saturated link.
    pieces: u32,
}

/// A chunk that has been requested but not yet received.
#[derive(Debug, Clone, Copy)]
pub(super) struct Piece {
    pub(super) length: u32,
    /// Bytes in flight when the chunk was requested, including its own.
    behind: u32,
}

impl Window {
    pub(super) fn new() -> Self {
        Self { bytes: PIECE_BYTES_MIN, under_way: 0, pieces: 4 }
    }

    /// Reserves the next chunk of the `remaining` bytes, or returns `None` if the window is full.
    pub(super) fn ask(&mut self, remaining: u64) -> Option<Piece> {
        let usual = (self.bytes / self.pieces).clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX);
        let room = self.bytes.saturating_sub(self.under_way);
        // The last chunk fills the rest of the window, because the window can grow only if it is fully used.
        let length = if room < usual + usual / 2 { room.min(PIECE_BYTES_MAX) } else { usual };
        let length = length.min(u32::try_from(remaining).unwrap_or(u32::MAX));
        if length == 0 || room < usual / 2 {
            return None;
        }
        self.under_way += length;
        Some(Piece { length, behind: self.under_way })
    }

    /// Adjusts the window for a chunk that arrived `delay` after its request. `round_trip` is the round-trip time of
    /// the idle link.
    pub(super) fn arrived(&mut self, piece: Piece, delay: Duration, round_trip: Duration) {
        self.under_way -= piece.length;
        let allowed = round_trip + QUEUE;
        self.pieces = u32::try_from(4 * allowed.as_micros() / QUEUE.as_micros()).unwrap_or(u32::MAX);
        let fitting = u128::from(piece.behind) * allowed.as_micros() / delay.as_micros().max(1);
        let fitting = u32::try_from(fitting).unwrap_or(u32::MAX);
        self.bytes = if delay > allowed {
            // One lost packet delays a whole window, and should only halve it.
            fitting.clamp(self.bytes - (piece.length / 2).min(self.bytes), self.bytes)
        } else {
            fitting.clamp(self.bytes, self.bytes + piece.length)
        }
        .clamp(PIECE_BYTES_MIN, BYTES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Simulates a 60-second download over a link with a queue, whose rate changes to `kbit[1]` after 20 seconds.
    /// Returns the maximum queueing delay and the link utilisation during the last 20 seconds.
    fn over_a_link(kbit: [u64; 2], round_trip_ms: u64) -> (Duration, f64) {
        let round_trip = Duration::from_millis(round_trip_ms);
        let mut window = Window::new();
        let mut under_way = VecDeque::new();
        let [mut now, mut free_at, mut longest] = [Duration::ZERO; 3];
        let mut counted = 0;
        while now.as_secs() < 60 {
            let rate = kbit[usize::from(now.as_secs() >= 20)];
            while let Some(piece) = window.ask(u64::MAX) {
                free_at = free_at.max(now) + Duration::from_micros(u64::from(piece.length) * 8_000 / rate);
                under_way.push_back((piece, now, free_at + round_trip));
            }
            let (piece, asked, arrives) = under_way.pop_front().expect("an empty window takes a piece");
            now = arrives;
            window.arrived(piece, arrives - asked, round_trip);
            if now.as_secs() >= 40 {
                longest = longest.max(arrives - asked - round_trip);
                counted += u64::from(piece.length);
            }
        }
        (longest, counted as f64 * 8.0 / 20_000.0 / kbit[1] as f64)
    }

    #[test]
    fn blobs_fill_a_link_and_no_more_than_100_ms_of_its_queue() {
        for kbit in [[500; 2], [2_000; 2], [10_000, 500], [500, 2_000]] {
            for round_trip_ms in [1, 40, 200, 600] {
                let (queue, share) = over_a_link(kbit, round_trip_ms);
                assert!(
                    queue.as_millis() <= 100 && share > 0.9,
                    "{kbit:?} {round_trip_ms}: {queue:?} {share}"
                );
            }
        }
    }

    #[test]
    fn a_very_thin_link_carries_one_packet_at_a_time() {
        let (queue, share) = over_a_link([50; 2], 40);
        assert!(queue.as_millis() <= 170 && share > 0.7, "{queue:?} {share}");
    }
}
