//! Shuffle sharding: each flow is dealt a hand of queues, so that a heavy flow rarely fills all queues of another.

use kactor_protocol::fnv;

/// The hash that a flow's hand is dealt from. It is the same on every host.
pub(crate) fn hash(schema: &str, distinguisher: &str) -> u64 {
    // FNV-1a, followed by the splitmix64 finalizer to improve the low bits.
    let mut hash = fnv::hash_64(&[schema.as_bytes(), distinguisher.as_bytes()].join(&0));
    hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}

/// Returns distinct queue indexes in ascending order.
pub(super) fn deal(mut hash: u64, n_queues: u32, hand_size: u32) -> Vec<u32> {
    let mut hand: Vec<u32> = Vec::new();
    for n_dealt in 0..hand_size.min(n_queues) {
        let n_left = u64::from(n_queues - n_dealt);
        // Pick an index among the remaining queues, then skip over those that were already dealt.
        let mut queue = u32::try_from(hash % n_left).expect("the index is less than n_queues");
        hash /= n_left;
        for dealt in &hand {
            queue += u32::from(queue >= *dealt);
        }
        let index = hand.partition_point(|it| *it < queue);
        hand.insert(index, queue);
    }
    hand
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hand_has_distinct_queues() {
        for (hash, n_queues, hand_size, expected) in [
            (0, 4, 4, vec![0, 1, 2, 3]),
            (5, 4, 2, vec![1, 2]),
            (3, 4, 2, vec![0, 3]),
            (9, 2, 5, vec![0, 1]),
            (9, 0, 5, vec![]),
        ] {
            assert_eq!(deal(hash, n_queues, hand_size), expected, "{hash} {n_queues} {hand_size}");
        }
        let hand = |user: &str| deal(hash("global-default", user), 128, 6);
        assert_eq!(hand("jane"), hand("jane"));
        assert_ne!(hand("jane"), hand("john"));
        for user in 0..100 {
            let hand = hand(&user.to_string());
            assert!(hand.is_sorted_by(|a, b| a < b) && hand.len() == 6 && hand[5] < 128);
        }
    }
}
