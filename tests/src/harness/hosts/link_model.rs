//! Models one direction of a network link between two hosts: which packets arrive, when and how often. Pure, with a
//! seeded RNG.
//!
//! Every packet consumes the same amount of randomness regardless of the profile, so changing one parameter does not
//! affect the others. As in a queue, jitter alone does not reorder packets; only the packets that get `reorder_delay`
//! arrive out of order.

use std::time::Duration;

/// The impairments of one direction. The default forwards packets unchanged.
#[derive(Debug, Clone, Copy, Default)]
pub struct LinkProfile {
    pub delay: Duration,
    /// Maximum additional delay, drawn per packet.
    pub jitter: Duration,
    pub lost_per_mille: u16,
    pub duplicated_per_mille: u16,
    /// The share of packets that are delayed by an extra `reorder_delay`, so that later packets arrive before them.
    pub reordered_per_mille: u16,
    pub reorder_delay: Duration,
}

/// Packet counters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LinkStats {
    pub total: u64,
    pub lost: u64,
    pub duplicated: u64,
    pub reordered: u64,
}

pub struct LinkModel {
    pub profile: LinkProfile,
    pub stats: LinkStats,
    rng: SplitMix64,
    /// The arrival time of the last in-order packet; later ones cannot arrive before it.
    last_arrival: Duration,
}

impl LinkModel {
    pub fn new(seed: u64) -> Self {
        let (profile, stats) = (LinkProfile::default(), LinkStats::default());
        Self { profile, stats, rng: SplitMix64(seed), last_arrival: Duration::ZERO }
    }

    /// Returns the arrival times of a packet sent now: none, one or two.
    pub fn transmit(&mut self, now: Duration) -> Vec<Duration> {
        let profile = self.profile;
        let jitter = profile.jitter.mul_f64(self.rng.next_f64());
        let [lost, duplicated, reordered] =
            [profile.lost_per_mille, profile.duplicated_per_mille, profile.reordered_per_mille]
                .map(|it| self.rng.next_f64() * 1000.0 < f64::from(it));
        self.stats.total += 1;
        if lost {
            self.stats.lost += 1;
            return Vec::new();
        }
        let in_order = self.last_arrival.max(now + profile.delay + jitter);
        let arrival = if reordered {
            self.stats.reordered += 1;
            in_order + profile.reorder_delay
        } else {
            self.last_arrival = in_order;
            in_order
        };
        self.stats.duplicated += u64::from(duplicated);
        vec![arrival; 1 + usize::from(duplicated)]
    }
}

/// SplitMix64 (Steele, Lea, Flood 2014): small, and good enough for simulating a network.
struct SplitMix64(u64);

impl SplitMix64 {
    /// Returns a value in [0, 1).
    fn next_f64(&mut self) -> f64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut it = self.0;
        it = (it ^ (it >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        it = (it ^ (it >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        it ^= it >> 31;
        (it >> 11) as f64 / (1u64 << 53) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Returns the arrival times of 1,000 packets sent 0.1 ms apart.
    fn arrivals(profile: LinkProfile, seed: u64) -> (Vec<Vec<Duration>>, LinkStats) {
        let mut direction = LinkModel { profile, ..LinkModel::new(seed) };
        let arrivals = (0..1000).map(|nth| direction.transmit(nth * MS / 10)).collect();
        (arrivals, direction.stats)
    }

    #[test]
    fn delay_and_jitter_keep_the_order() {
        let profile = LinkProfile { delay: 20 * MS, jitter: 10 * MS, ..LinkProfile::default() };
        let times: Vec<Duration> = arrivals(profile, 7).0.concat();
        assert_eq!(times.len(), 1000);
        assert!(times.is_sorted());
        assert!(times[0] >= 20 * MS && times[999] <= 131 * MS, "{:?}", (times[0], times[999]));
    }

    #[test]
    fn reordered_packets_all_arrive() {
        let profile = LinkProfile {
            reordered_per_mille: 100,
            reorder_delay: 5 * MS,
            ..LinkProfile::default()
        };
        let (times, stats) = arrivals(profile, 7);
        assert!(times.iter().all(|it| it.len() == 1));
        assert!(!times.concat().is_sorted());
        assert!((50..200).contains(&stats.reordered), "{stats:?}");
    }

    #[test]
    fn counts_loss_and_duplication_and_is_deterministic() {
        let profile =
            LinkProfile { lost_per_mille: 100, duplicated_per_mille: 50, ..LinkProfile::default() };
        let (times, stats) = arrivals(profile, 7);
        assert_eq!(times.iter().filter(|it| it.is_empty()).count() as u64, stats.lost);
        assert_eq!(times.iter().filter(|it| it.len() == 2).count() as u64, stats.duplicated);
        assert!(stats.lost > 50 && stats.duplicated > 20, "{stats:?}");
        assert_eq!(arrivals(profile, 7).0, times);
        assert_ne!(arrivals(profile, 8).0, times);
    }
}
