//! The source of all randomness in a run: named streams derived from one seed.
//!
//! SplitMix64 (Steele, Lea, Flood 2014) is implemented here so that no dependency update changes what a seed means.
//! Each name has its own stream, so adding a consumer does not change the values that the others get.

use std::sync::Arc;

use kactor_protocol::fnv;
use kactor_runtime::env::Entropy;
use parking_lot::Mutex;

/// A deterministic random stream. Clones share the same stream.
#[derive(Debug, Clone)]
pub struct SimRng {
    state: Arc<Mutex<u64>>,
}

impl SimRng {
    /// Creates the stream `name` for `seed`.
    pub fn new(seed: u64, name: &str) -> Self {
        let hash = fnv::hash_64(name.as_bytes());
        Self { state: Arc::new(Mutex::new(seed.wrapping_mul(0xd134_2543_de82_ef95) ^ hash)) }
    }

    pub fn next_u64(&self) -> u64 {
        let mut state = self.state.lock();
        *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (*state ^ (*state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a value in `0..bound`, or 0 if `bound` is 0. The modulo bias is negligible.
    pub fn below(&self, bound: u64) -> u64 {
        self.next_u64() % bound.max(1)
    }

    /// Returns true with a probability of `percent` percent.
    pub fn percent_chance(&self, percent: u64) -> bool {
        self.below(100) < percent
    }
}

impl Entropy for SimRng {
    fn fill(&self, out: &mut [u8]) {
        for chunk in out.chunks_mut(8) {
            chunk.copy_from_slice(&self.next_u64().to_le_bytes()[..chunk.len()]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::SimRng;

    #[test]
    fn seed_produces_stable_values() {
        let rng = SimRng::new(1, "host n1");
        let drawn = [rng.next_u64(), rng.next_u64()];
        assert_eq!(drawn, [SimRng::new(1, "host n1").next_u64(), drawn[1]]);
        assert_eq!(
            drawn[0], FIRST_OF_SEED_1,
            "recorded seeds would no longer reproduce their runs"
        );
    }

    const FIRST_OF_SEED_1: u64 = 10_913_638_126_405_636_308;

    #[test]
    fn streams_differ_by_name_and_by_seed() {
        let first = |seed, name| SimRng::new(seed, name).next_u64();
        assert_ne!(first(1, "a"), first(1, "b"));
        assert_ne!(first(1, "a"), first(2, "a"));
    }
}
