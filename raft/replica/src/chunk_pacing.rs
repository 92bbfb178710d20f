//! Adapts the size and timeout of snapshot chunks to the speed of the network and the receiver's disk.

use std::time::Duration;

/// Chunks grow while they are acknowledged faster than this, and shrink when they take several times as long.
const TARGET_LATENCY: Duration = Duration::from_millis(250);
const CHUNK_BYTES_MIN: usize = 16 << 10;
const CHUNK_BYTES_INITIAL: usize = 256 << 10;
/// Well below the maximum message size.
const CHUNK_BYTES_MAX: usize = 2 << 20;
/// The initial chunk timeout. Long enough for a receiver whose disk is busy with a checkpoint.
const TIMEOUT_MIN: Duration = Duration::from_secs(10);
const TIMEOUT_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ChunkPacer {
    pub chunk_bytes: usize,
    pub timeout: Duration,
}

impl Default for ChunkPacer {
    fn default() -> Self {
        Self { chunk_bytes: CHUNK_BYTES_INITIAL, timeout: TIMEOUT_MIN }
    }
}

impl ChunkPacer {
    /// Records that a chunk of the current size was acknowledged after `elapsed`.
    pub fn on_ack(&mut self, elapsed: Duration) {
        self.timeout = TIMEOUT_MIN;
        if elapsed < TARGET_LATENCY {
            self.chunk_bytes = (self.chunk_bytes * 2).min(CHUNK_BYTES_MAX);
        } else if elapsed > TARGET_LATENCY * 4 {
            self.chunk_bytes = (self.chunk_bytes / 2).max(CHUNK_BYTES_MIN);
        }
    }

    /// Records that a chunk timed out.
    pub fn on_timeout(&mut self) {
        self.chunk_bytes = (self.chunk_bytes / 4).max(CHUNK_BYTES_MIN);
        self.timeout = (self.timeout * 2).min(TIMEOUT_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the steady state on a link with the given bandwidth.
    fn steady_state(bytes_per_second: u64) -> ChunkPacer {
        let mut pacer = ChunkPacer::default();
        for _ in 0..50 {
            let elapsed =
                Duration::from_secs_f64(pacer.chunk_bytes as f64 / bytes_per_second as f64);
            match elapsed > pacer.timeout {
                true => pacer.on_timeout(),
                false => pacer.on_ack(elapsed),
            }
        }
        pacer
    }

    #[test]
    fn chunk_size_follows_bandwidth() {
        assert_eq!(steady_state(1 << 30).chunk_bytes, CHUNK_BYTES_MAX);
        let slow = steady_state(100 << 10).chunk_bytes;
        assert!((CHUNK_BYTES_MIN..=128 << 10).contains(&slow), "{slow}");
        assert_eq!(
            steady_state(2 << 10).chunk_bytes,
            CHUNK_BYTES_MIN,
            "minimum-size chunks still get through"
        );
    }

    #[test]
    fn timeouts_shrink_chunks_and_extend_timeout_until_ack() {
        let mut pacer = ChunkPacer::default();
        for _ in 0..9 {
            pacer.on_timeout();
        }
        assert_eq!(pacer, ChunkPacer { chunk_bytes: CHUNK_BYTES_MIN, timeout: TIMEOUT_MAX });
        pacer.on_ack(Duration::from_millis(1));
        assert_eq!(pacer, ChunkPacer { chunk_bytes: 2 * CHUNK_BYTES_MIN, timeout: TIMEOUT_MIN });
    }
}
