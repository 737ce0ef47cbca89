//! How many bytes of blobs may be under way: what the link carries in its round trip and a little more.
//!
//! Further bytes would wait in a queue of the link, and a change of policy would wait behind them. A piece arrives
//! after all that were asked for before it. So its delay tells the least rate of the link, and the window never
//! grows beyond that rate.

use std::time::Duration;

use super::PIECE_BYTES_MAX;

/// Longest time for which blobs may fill the link's queue. It leaves a fifth of 100 ms for headers and jitter.
const QUEUE: Duration = Duration::from_millis(80);
/// Smallest piece, in bytes: about one packet.
const PIECE_BYTES_MIN: u32 = 1 << 10;
/// Largest window, in bytes. It leaves a quarter of a connection's send window to events.
const BYTES_MAX: u32 = 192 << 10;

#[derive(Debug)]
pub(super) struct Window {
    bytes: u32,
    under_way: u32,
    /// The number of pieces in a window. Each takes a quarter of [`QUEUE`] on a full link.
    pieces: u32,
}

/// A piece that was asked for.
#[derive(Debug, Clone, Copy)]
pub(super) struct Piece {
    pub(super) length: u32,
    /// Its own bytes and those before it that were under way then.
    behind: u32,
}

impl Window {
    pub(super) fn new() -> Self {
        Self { bytes: PIECE_BYTES_MIN, under_way: 0, pieces: 4 }
    }

    /// Returns the next piece of the remaining bytes, if the window has room for it.
    pub(super) fn ask(&mut self, remaining: u64) -> Option<Piece> {
        let usual = (self.bytes / self.pieces).clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX);
        let room = self.bytes.saturating_sub(self.under_way);
        // The last piece takes what is left of the window. Only bytes that are under way let the window grow.
        let length = if room < usual + usual / 2 { room.min(PIECE_BYTES_MAX) } else { usual };
        let length = length.min(u32::try_from(remaining).unwrap_or(u32::MAX));
        if length == 0 || room < usual / 2 {
            return None;
        }
        self.under_way += length;
        Some(Piece { length, behind: self.under_way })
    }

    /// Takes note of a piece that arrived after `delay`. `round_trip` is that of the empty link.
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

    /// Runs a window over a link with a queue. Returns the longest wait in the queue, and the share of the rate
    /// that the window used. Both are of the last 20 of 60 seconds, and the link has its second rate from 20 on.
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
