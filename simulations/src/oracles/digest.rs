//! A fast hash with which oracles (invariant checkers) compare Raft log entries and objects. It is not cryptographic.
//!
//! Oracles hash every byte that each host applies. `DefaultHasher` is too slow for that in dev builds, where rustc
//! reuses an unoptimized monomorphization from another crate (share-generics).

use std::hash::Hasher;

#[derive(Default)]
pub(super) struct DigestHasher(u64);

impl Hasher for DigestHasher {
    fn write(&mut self, mut bytes: &[u8]) {
        self.write_u64(bytes.len() as u64);
        while let [a, b, c, d, e, f, g, h, ref rest @ ..] = *bytes {
            self.write_u64(u64::from_le_bytes([a, b, c, d, e, f, g, h]));
            bytes = rest;
        }
        while let [byte, ref rest @ ..] = *bytes {
            self.write_u64(u64::from(byte));
            bytes = rest;
        }
    }

    /// Each step is reversible, so inputs that differ in one word never collide.
    fn write_u64(&mut self, word: u64) {
        let product = (!self.0 ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = product ^ (product >> 29);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn length_and_every_bit_change_the_digest() {
        let mut seen = BTreeSet::new();
        for len in 1..20 {
            for bit in 0..8 * len {
                let (mut bytes, mut hasher) = (vec![0; len], DigestHasher::default());
                bytes[bit / 8] = 1 << (bit % 8);
                hasher.write(&bytes);
                assert!(seen.insert(hasher.finish()), "{bytes:?}");
            }
        }
    }
}
