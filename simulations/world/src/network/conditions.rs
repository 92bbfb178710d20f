//! Frame latency between two hosts: delay, bandwidth, and the cost of packet loss.
//!
//! QUIC hides packet-level faults by retransmitting, deduplicating and reordering. So none of them loses a frame; they
//! only delay it and the later frames of the same priority.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::rng::SimRng;

/// The payload size of a packet.
const PACKET_BYTES: u64 = 1200;
/// At most this many packets of a frame are simulated individually.
const PACKETS_SAMPLED_MAX: u64 = 64;
/// The receiver's maximum ACK delay, which is part of the retransmission timeout.
const ACK_DELAY_MAX: Duration = Duration::from_millis(25);
/// Maximum number of retransmissions, with exponential backoff. The connection times out before that.
const RETRANSMITS_MAX: u32 = 6;

/// The network conditions in one direction between two hosts. The default has no delay and no loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct NetworkConditions {
    /// The minimum latency.
    #[serde(with = "crate::duration_range::time")]
    pub latency: Duration,
    /// The maximum additional latency, uniformly distributed.
    #[serde(with = "crate::duration_range::time")]
    pub jitter: Duration,
    /// `None` means unlimited.
    pub bytes_per_second: Option<u64>,
    /// Lost packets per 1,000.
    pub lost_permille: u32,
    /// Duplicated packets per 1,000.
    pub duplicated_permille: u32,
    /// Reordered packets per 1,000. They take twice as long.
    pub reordered_permille: u32,
}

/// What happened to one frame's packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Transit {
    /// The transit time, excluding the wait for bandwidth.
    pub time: Duration,
    /// The number of retransmission rounds.
    pub retransmits: u32,
    pub n_duplicated: u64,
    pub is_reordered: bool,
}

impl NetworkConditions {
    /// A LAN: about a millisecond of latency and no loss.
    pub const LAN: NetworkConditions = NetworkConditions {
        latency: Duration::from_micros(300),
        jitter: Duration::from_micros(700),
        bytes_per_second: Some(125_000_000),
        lost_permille: 0,
        duplicated_permille: 0,
        reordered_permille: 0,
    };

    /// A lossy network: tens of milliseconds of latency and 2% packet loss.
    pub const LOSSY: NetworkConditions = NetworkConditions {
        latency: Duration::from_millis(10),
        jitter: Duration::from_millis(40),
        bytes_per_second: Some(2_000_000),
        lost_permille: 20,
        duplicated_permille: 10,
        reordered_permille: 30,
    };

    /// Returns the time to transmit `n_bytes`.
    pub(super) fn wire_time(&self, n_bytes: u64) -> Duration {
        match self.bytes_per_second {
            Some(rate) => Duration::from_nanos(n_bytes.saturating_mul(1_000_000_000) / rate.max(1)),
            None => Duration::ZERO,
        }
    }

    /// Simulates a frame's transit. Conditions without jitter or faults consume no random numbers.
    pub(super) fn transit(&self, n_bytes: u64, rng: &SimRng) -> Transit {
        let mut n_packets = (n_bytes / PACKET_BYTES + 1).min(PACKETS_SAMPLED_MAX);
        let sample = |permille: u32, n: u64| match permille {
            0 => 0,
            _ => (0..n).filter(|_| rng.below(1000) < u64::from(permille)).count() as u64,
        };
        let n_duplicated = sample(self.duplicated_permille, n_packets);
        let is_reordered = sample(self.reordered_permille, n_packets) > 0;
        let mut time = self.sample_latency(rng);
        if is_reordered {
            time += self.sample_latency(rng);
        }
        let mut retransmits = 0;
        while retransmits < RETRANSMITS_MAX {
            n_packets = sample(self.lost_permille, n_packets);
            if n_packets == 0 {
                break;
            }
            time += self.retransmit_timeout() * (1 << retransmits);
            retransmits += 1;
        }
        Transit { time, retransmits, n_duplicated, is_reordered }
    }

    pub(super) fn sample_latency(&self, rng: &SimRng) -> Duration {
        match u64::try_from(self.jitter.as_nanos()).unwrap_or(u64::MAX) {
            0 => self.latency,
            jitter => self.latency + Duration::from_nanos(rng.below(jitter)),
        }
    }

    /// The retransmission timeout.
    pub(super) fn retransmit_timeout(&self) -> Duration {
        (self.latency + self.jitter) * 2 + ACK_DELAY_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_conditions_have_no_delay_and_use_no_randomness() {
        let (rng, untouched) = (SimRng::new(1, "p"), SimRng::new(1, "p"));
        assert_eq!(NetworkConditions::default().transit(8 << 20, &rng), Transit::default());
        assert_eq!(NetworkConditions::default().wire_time(8 << 20), Duration::ZERO);
        assert_eq!(rng.next_u64(), untouched.next_u64());
    }

    #[test]
    fn delay_is_uniform_within_jitter() {
        let ms = Duration::from_millis;
        let conditions =
            NetworkConditions { latency: ms(10), jitter: ms(40), ..NetworkConditions::default() };
        let rng = SimRng::new(2, "p");
        let times: Vec<_> = (0..1000).map(|_| conditions.transit(100, &rng).time).collect();
        assert!(times.iter().all(|it| (ms(10)..ms(50)).contains(it)));
        let n_early = times.iter().filter(|it| **it < ms(30)).count();
        assert!((400..600).contains(&n_early), "{n_early}");
    }

    #[test]
    fn packet_loss_adds_delay_and_hits_long_frames_more() {
        let conditions = NetworkConditions { lost_permille: 20, ..NetworkConditions::LAN };
        let rng = SimRng::new(3, "p");
        let n_late = |n_bytes: u64| {
            let transits = (0..1000).map(|_| conditions.transit(n_bytes, &rng));
            let late = transits.filter(|it| {
                assert_eq!(
                    it.retransmits > 0,
                    it.time >= conditions.retransmit_timeout(),
                    "{it:?}"
                );
                it.retransmits > 0
            });
            late.count()
        };
        let (short, long) = (n_late(100), n_late(60_000));
        assert!((5..50).contains(&short), "{short} of 1000 at 2 percent");
        assert!(long > 500, "{long} of 1000 frames of 51 packets");
    }

    #[test]
    fn bandwidth_counts_bytes() {
        let conditions =
            NetworkConditions { bytes_per_second: Some(1_000_000), ..NetworkConditions::default() };
        assert_eq!(conditions.wire_time(500_000), Duration::from_millis(500));
    }
}
