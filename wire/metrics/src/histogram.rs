//! A histogram with fixed buckets.

use prometheus::proto;

/// A Prometheus histogram with fixed buckets.
#[derive(Debug, Clone)]
pub struct Histogram {
    /// Upper bounds of the buckets, in ascending order.
    bounds: &'static [f64],
    /// Non-cumulative count per bucket. The last one is the `+Inf` bucket.
    counts: Vec<u64>,
    sum: f64,
}

impl Histogram {
    pub fn new(bounds: &'static [f64]) -> Self {
        Self { bounds, counts: vec![0; bounds.len() + 1], sum: 0.0 }
    }

    pub fn observe(&mut self, value: f64) {
        self.counts[self.bounds.partition_point(|it| *it < value)] += 1;
        self.sum += value;
    }

    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    pub(crate) fn to_proto(&self) -> proto::Histogram {
        let mut cumulative_count = 0;
        let buckets = self.bounds.iter().zip(&self.counts).map(|(bound, n)| {
            cumulative_count += n;
            let mut bucket = proto::Bucket::default();
            bucket.set_upper_bound(*bound);
            bucket.set_cumulative_count(cumulative_count);
            bucket
        });
        let mut histogram = proto::Histogram::default();
        histogram.set_bucket(buckets.collect());
        histogram.set_sample_count(self.count());
        histogram.set_sample_sum(self.sum);
        histogram
    }
}
