//! The part of the `base2histogram` API that openraft uses, without the original's lookup tables. See README.md.

#![forbid(unsafe_code)]

use std::fmt;
use std::marker::PhantomData;

/// One bucket for zero and one for each bit length.
const N_BUCKETS: usize = u64::BITS as usize + 1;

/// Counts values by their bit length. `T` is unused, but openraft names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Histogram<T = ()> {
    counts: [u64; N_BUCKETS],
    unused: PhantomData<T>,
}

impl<T> Default for Histogram<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> Histogram<T> {
    pub fn new() -> Self {
        Self { counts: [0; N_BUCKETS], unused: PhantomData }
    }

    pub fn record(&mut self, value: u64) {
        self.record_n(value, 1);
    }

    /// Records `value` `n` times.
    pub fn record_n(&mut self, value: u64, n: u64) {
        let count = &mut self.counts[(u64::BITS - value.leading_zeros()) as usize];
        *count = count.saturating_add(n);
    }

    pub fn percentile_stats(&self) -> PercentileStats {
        let samples = self.counts.iter().fold(0, |sum: u64, it| sum.saturating_add(*it));
        let [p0_1, p1, p5, p10, p50, p90, p99, p99_9] = [1, 10, 50, 100, 500, 900, 990, 999]
            .map(|permille| self.upper_bound((u128::from(samples) * permille).div_ceil(1000)));
        PercentileStats { samples, p0_1, p1, p5, p10, p50, p90, p99, p99_9 }
    }

    /// Returns the upper bound of the bucket that holds the `rank`th smallest value.
    fn upper_bound(&self, rank: u128) -> u64 {
        let mut n_values = 0;
        let bit_length = self.counts.iter().position(|count| {
            n_values += u128::from(*count);
            n_values >= rank
        });
        bit_length.and_then(|it| u64::try_from((1_u128 << it) - 1).ok()).unwrap_or(u64::MAX)
    }
}

/// Upper bounds of percentiles, from the 0.1th to the 99.9th.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PercentileStats {
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n={} p50<={} p90<={} p99<={}", self.samples, self.p50, self.p90, self.p99)
    }
}

/// openraft names this type in all builds, but draws a chart only with its `runtime-stats` feature.
#[derive(Debug, Default)]
pub struct AsciiChart;

impl AsciiChart {
    pub fn new() -> Self {
        Self
    }

    pub fn add(self, _name: &str, _histogram: Histogram) -> Self {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_upper_bounds_of_buckets() {
        for (values, expected) in [
            (&[][..], (0, 0, 0)),
            (&[(0, 3)], (3, 0, 0)),
            (&[(1, 50), (5, 49), (1000, 1)], (100, 1, 7)),
            (&[(8, 1), (u64::MAX, 1)], (2, 15, u64::MAX)),
        ] {
            let mut histogram = Histogram::<()>::new();
            values.iter().for_each(|(value, n)| histogram.record_n(*value, *n));
            let stats = histogram.percentile_stats();
            assert_eq!((stats.samples, stats.p50, stats.p99), expected, "{values:?}");
        }
    }
}
