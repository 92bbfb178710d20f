//! Work queue metrics, with client-go's names.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kactor_metrics::{Histogram, MetricType, MetricsPage};
use parking_lot::Mutex;

/// In seconds. These are client-go's buckets, without those shorter than any reconcile.
const BUCKET_BOUNDS: &[f64] = &[0.0001, 0.001, 0.01, 0.1, 1.0, 10.0];

type ScalarFamily = (&'static str, MetricType, &'static str, fn(&QueueCounters) -> u64);
type HistogramFamily = (&'static str, &'static str, fn(&QueueCounters) -> &Histogram);

const SCALARS: &[ScalarFamily] = &[
    ("workqueue_depth", MetricType::Gauge, "Number of keys waiting to be reconciled.", |it| {
        it.depth as u64
    }),
    (
        "workqueue_adds_total",
        MetricType::Counter,
        "Total number of keys dequeued for reconciling.",
        |it| it.queue_durations.count(),
    ),
    ("workqueue_retries_total", MetricType::Counter, "Total number of failed reconciles.", |it| {
        it.n_failed
    }),
];
const HISTOGRAMS: &[HistogramFamily] = &[
    ("workqueue_queue_duration_seconds", "How long a key waited in the queue, in seconds.", |it| {
        &it.queue_durations
    }),
    (
        "workqueue_work_duration_seconds",
        "How long a reconcile took including its requests, in seconds.",
        |it| &it.work_durations,
    ),
];

/// The metrics of all controllers of a host. Clones share the counters, which persist across leader epochs.
#[derive(Debug, Clone, Default)]
pub struct WorkQueueMetrics(Arc<Mutex<BTreeMap<&'static str, QueueRecorder>>>);

/// The metrics of one controller's queue.
#[derive(Debug, Clone)]
pub(crate) struct QueueRecorder(Arc<Mutex<QueueCounters>>);

#[derive(Debug)]
struct QueueCounters {
    depth: usize,
    n_failed: u64,
    queue_durations: Histogram,
    work_durations: Histogram,
}

impl WorkQueueMetrics {
    pub(crate) fn recorder(&self, queue: &'static str) -> QueueRecorder {
        let (queue_durations, work_durations) =
            (Histogram::new(BUCKET_BOUNDS), Histogram::new(BUCKET_BOUNDS));
        let new_recorder = QueueRecorder(Arc::new(Mutex::new(QueueCounters {
            depth: 0,
            n_failed: 0,
            queue_durations,
            work_durations,
        })));
        self.0.lock().entry(queue).or_insert(new_recorder).clone()
    }

    /// Renders the Prometheus text format.
    pub fn render(&self) -> String {
        let (mut page, queues) = (MetricsPage::default(), self.0.lock().clone());
        for (name, kind, help, read) in SCALARS {
            let mut family = page.family(name, *kind, help);
            for (queue, it) in &queues {
                family.sample(&[("name", *queue)], read(&it.0.lock()) as f64, None);
            }
        }
        for (name, help, read) in HISTOGRAMS {
            let mut family = page.histogram_family(name, help);
            for (queue, it) in &queues {
                family.series(&[("name", *queue)], read(&it.0.lock()));
            }
        }
        page.into_text()
    }
}

impl QueueRecorder {
    pub fn set_depth(&self, n_keys: usize) {
        self.0.lock().depth = n_keys;
    }

    pub fn record_start(&self, queue_time: Duration) {
        self.0.lock().queue_durations.observe(queue_time.as_secs_f64());
    }

    pub fn record_finish(&self, elapsed: Duration, has_failed: bool) {
        let mut counts = self.0.lock();
        counts.work_durations.observe(elapsed.as_secs_f64());
        counts.n_failed += u64::from(has_failed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renders_samples_per_queue() {
        let metrics = WorkQueueMetrics::default();
        let (job, _idle) = (metrics.recorder("job"), metrics.recorder("cronjob"));
        job.set_depth(7);
        job.record_start(Duration::from_millis(50));
        metrics.recorder("job").record_finish(Duration::from_secs(2), true);
        let text = metrics.render();
        for sample in [
            r#"workqueue_depth{name="job"} 7"#,
            r#"workqueue_depth{name="cronjob"} 0"#,
            r#"workqueue_adds_total{name="job"} 1"#,
            r#"workqueue_retries_total{name="job"} 1"#,
            r#"workqueue_queue_duration_seconds_bucket{name="job",le="0.01"} 0"#,
            r#"workqueue_queue_duration_seconds_bucket{name="job",le="0.1"} 1"#,
            r#"workqueue_work_duration_seconds_sum{name="job"} 2"#,
        ] {
            assert!(text.lines().any(|it| it == sample), "{sample} in\n{text}");
        }
    }
}
