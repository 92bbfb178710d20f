//! Runs the fuzz target on random bytes and on mutated golden files, with fixed seeds.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use kactor_protocol::fuzz::fuzz_decoders;

/// SplitMix64, a small seeded RNG.
struct SplitMix64(u64);

impl SplitMix64 {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    fn below(&mut self, n: usize) -> usize {
        (self.next() % n.max(1) as u64) as usize
    }
}

#[test]
fn random_bytes_never_make_a_decoder_panic() {
    let mut rng = SplitMix64(1);
    for _ in 0..20_000 {
        let len = rng.below(96);
        let bytes: Vec<u8> = (0..len).map(|_| rng.next() as u8).collect();
        fuzz_decoders(&bytes);
    }
}

#[test]
fn mutated_golden_bytes_never_make_a_decoder_panic() {
    let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden");
    let mut files: Vec<_> = std::fs::read_dir(dir).unwrap().map(|it| it.unwrap().path()).collect();
    files.sort();
    let golden: Vec<Vec<u8>> = files.iter().map(|it| std::fs::read(it).unwrap()).collect();
    let mut rng = SplitMix64(2);
    for _ in 0..20_000 {
        let mut bytes = golden[rng.below(golden.len())].clone();
        for _ in 0..=rng.below(3) {
            let offset = rng.below(bytes.len());
            match rng.below(4) {
                0 if !bytes.is_empty() => bytes[offset] ^= 1 << rng.below(8),
                1 if !bytes.is_empty() => bytes[offset] = [0, 0xff, 0xfb, 0xfc, 0xfd][rng.below(5)],
                2 => bytes.truncate(offset),
                _ => bytes.insert(offset, rng.next() as u8),
            }
        }
        fuzz_decoders(&bytes);
    }
}
