//! Scheduler metrics, with kube-scheduler's names.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kactor_cache::ClusterCache;
use kactor_metrics::{Histogram, MetricType, MetricsPage};
use parking_lot::{Mutex, MutexGuard};

const PENDING_PODS_METRIC: &str = "scheduler_pending_pods";
const ATTEMPTS_METRIC: &str = "scheduler_schedule_attempts_total";
const PREEMPTIONS_METRIC: &str = "scheduler_preemption_attempts_total";
const VICTIMS_METRIC: &str = "scheduler_preemption_victims";
const VICTIMS_BUCKETS: &[f64] = &[1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0];
const DURATION_METRIC: &str = "scheduler_scheduling_attempt_duration_seconds";
const DURATION_BUCKETS: &[f64] = &[
    0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512, 1.024, 2.048, 4.096,
    8.192, 16.384,
];
/// The `result` label values, in the order of `AttemptResult`.
const RESULTS: [&str; 3] = ["scheduled", "unschedulable", "error"];

/// The result of a scheduling attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttemptResult {
    Scheduled,
    Unschedulable,
    Error,
}

/// The scheduler's metrics. Clones share the counters, which persist across leader changes.
#[derive(Debug, Clone, Default)]
pub struct SchedulerMetrics(Arc<Mutex<MetricValues>>);

#[derive(Debug)]
struct MetricValues {
    /// Pods in the active, backoff and unschedulable queues.
    pending: [usize; 3],
    /// By profile, in the order of `AttemptResult`.
    attempts: BTreeMap<String, [u64; 3]>,
    n_preemptions: u64,
    /// The number of victims of each preemption that had any.
    victims: Histogram,
    /// Attempt durations by profile and result. Each histogram is created on first use.
    durations: BTreeMap<String, [Option<Histogram>; 3]>,
}

impl Default for MetricValues {
    fn default() -> Self {
        Self {
            pending: [0; 3],
            attempts: BTreeMap::new(),
            n_preemptions: 0,
            victims: Histogram::new(VICTIMS_BUCKETS),
            durations: BTreeMap::new(),
        }
    }
}

impl SchedulerMetrics {
    pub fn for_profiles<'a>(profiles: impl Iterator<Item = &'a str>) -> Self {
        let attempts: BTreeMap<_, _> = profiles.map(|it| (it.to_owned(), [0; 3])).collect();
        let durations = attempts.keys().map(|it| (it.clone(), [None, None, None])).collect();
        Self(Arc::new(Mutex::new(MetricValues { attempts, durations, ..MetricValues::default() })))
    }

    fn lock(&self) -> MutexGuard<'_, MetricValues> {
        self.0.lock()
    }

    /// Sets the queue lengths, in the order of `Scheduler::queue_counts`.
    pub fn set_pending_pods(&self, [active, backing_off, unschedulable, _]: [usize; 4]) {
        self.lock().pending = [active, backing_off, unschedulable];
    }

    pub fn record_attempt(&self, profile: &str, result: AttemptResult) {
        if let Some(counts) = self.lock().attempts.get_mut(profile) {
            counts[result as usize] += 1;
        }
    }

    /// Records an attempt's duration, from node selection until the pod is bound or found unschedulable.
    pub fn observe_duration(&self, profile: &str, result: AttemptResult, duration: Duration) {
        if let Some(histograms) = self.lock().durations.get_mut(profile) {
            let histogram =
                histograms[result as usize].get_or_insert_with(|| Histogram::new(DURATION_BUCKETS));
            histogram.observe(duration.as_secs_f64());
        }
    }

    /// Records a preemption attempt and its number of victims.
    pub fn record_preemption(&self, n_victims: usize) {
        let mut counts = self.lock();
        counts.n_preemptions += 1;
        if n_victims > 0 {
            counts.victims.observe(n_victims as f64);
        }
    }

    /// Renders the Prometheus text format. Gated pods are not queued, so they are counted from the cache.
    pub fn render(&self, cache: &ClusterCache) -> String {
        let gated = cache.pods().iter().filter(|it| it.spec.has_gates && it.is_active());
        let gated: Vec<&str> = gated.map(|it| it.spec.scheduler_name.as_str()).collect();
        let (mut page, counts) = (MetricsPage::default(), self.lock());
        let n_gated = gated.iter().filter(|it| counts.attempts.contains_key(**it)).count();
        let mut family = page.family(
            PENDING_PODS_METRIC,
            MetricType::Gauge,
            "Number of pending pods, by queue.",
        );
        let pending = counts.pending.into_iter().chain([n_gated]);
        for (queue, n) in ["active", "backoff", "unschedulable", "gated"].into_iter().zip(pending) {
            family.sample(&[("queue", queue)], n as f64, None);
        }
        let help = "Number of attempts to schedule pods, by result.";
        let mut family = page.family(ATTEMPTS_METRIC, MetricType::Counter, help);
        for (profile, attempts) in &counts.attempts {
            for (result, n) in RESULTS.into_iter().zip(attempts) {
                family.sample(
                    &[("profile", profile.as_str()), ("result", result)],
                    *n as f64,
                    None,
                );
            }
        }
        let help = "Total number of preemption attempts.";
        page.add_unlabeled(
            PREEMPTIONS_METRIC,
            MetricType::Counter,
            help,
            counts.n_preemptions as f64,
        );
        page.histogram_family(VICTIMS_METRIC, "Number of selected preemption victims.")
            .series(&[], &counts.victims);
        let help = "Scheduling attempt latency in seconds, including binding.";
        let mut family = page.histogram_family(DURATION_METRIC, help);
        for (profile, histograms) in &counts.durations {
            for (result, histogram) in RESULTS.into_iter().zip(histograms) {
                if let Some(it) = histogram {
                    family.series(&[("profile", profile.as_str()), ("result", result)], it);
                }
            }
        }
        page.into_text()
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use kactor_cache::fixture;

    use super::*;

    #[test]
    fn durations_only_have_observed_results() {
        let (metrics, cache) =
            (SchedulerMetrics::for_profiles(["a"].into_iter()), ClusterCache::default());
        assert!(!metrics.render(&cache).contains(DURATION_METRIC));
        metrics.observe_duration("a", AttemptResult::Scheduled, Duration::from_millis(3));
        let text = metrics.render(&cache);
        for (bound, n) in [("0.002", 0), ("0.004", 1)] {
            let sample = format!(r#"_bucket{{profile="a",result="scheduled",le="{bound}"}} {n}"#);
            assert!(text.contains(&sample), "{text}");
        }
        assert!(!text.contains(r#"result="error",le"#));
    }

    #[test]
    fn renders_queues_attempts_and_victims() {
        let metrics = SchedulerMetrics::for_profiles(["default-scheduler"].into_iter());
        metrics.set_pending_pods([1, 2, 3, 9]);
        metrics.record_attempt("default-scheduler", AttemptResult::Unschedulable);
        metrics.record_attempt("another", AttemptResult::Scheduled);
        [0, 3, 100].into_iter().for_each(|it| metrics.record_preemption(it));
        let gate = r#".spec.schedulingGates=[{"name":"g"}]"#;
        let fixture = fixture::parse(&format!(
            "pod/a {gate}\npod/b {gate} .spec.schedulerName=another\npod/c"
        ));
        let text = metrics.render(fixture.cache());
        let samples: Vec<&str> =
            text.split_inclusive('\n').filter(|it| !it.starts_with('#')).collect();
        expect![[r#"
            scheduler_pending_pods{queue="active"} 1
            scheduler_pending_pods{queue="backoff"} 2
            scheduler_pending_pods{queue="unschedulable"} 3
            scheduler_pending_pods{queue="gated"} 1
            scheduler_schedule_attempts_total{profile="default-scheduler",result="scheduled"} 0
            scheduler_schedule_attempts_total{profile="default-scheduler",result="unschedulable"} 1
            scheduler_schedule_attempts_total{profile="default-scheduler",result="error"} 0
            scheduler_preemption_attempts_total 3
            scheduler_preemption_victims_bucket{le="1"} 0
            scheduler_preemption_victims_bucket{le="2"} 0
            scheduler_preemption_victims_bucket{le="4"} 1
            scheduler_preemption_victims_bucket{le="8"} 1
            scheduler_preemption_victims_bucket{le="16"} 1
            scheduler_preemption_victims_bucket{le="32"} 1
            scheduler_preemption_victims_bucket{le="64"} 1
            scheduler_preemption_victims_bucket{le="+Inf"} 2
            scheduler_preemption_victims_sum 103
            scheduler_preemption_victims_count 2
        "#]]
        .assert_eq(&samples.concat());
    }
}
