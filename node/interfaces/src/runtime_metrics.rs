//! Counts and times the container runtime calls that start and stop pods, for the kubelet's `/metrics`.

use std::time::Duration;

use kactor_metrics::{Histogram, MetricType, MetricsPage};
use kactor_runtime::env::Env;
use parking_lot::Mutex;

/// In seconds.
const BUCKETS: &[f64] =
    &[0.005, 0.0125, 0.03, 0.08, 0.2, 0.5, 1.25, 3.0, 8.0, 20.0, 50.0, 120.0, 300.0, 750.0];

#[derive(Debug, Clone, Copy)]
pub enum RuntimeOperation {
    PullImage,
    CreateSandbox,
    RemoveSandbox,
    CreateContainer,
    StartContainer,
    StopContainer,
    RemoveContainer,
}

/// The kubelet's name of each operation.
const OPERATION_NAMES: [(RuntimeOperation, &str); 7] = [
    (RuntimeOperation::PullImage, "pull_image"),
    (RuntimeOperation::CreateSandbox, "run_podsandbox"),
    (RuntimeOperation::RemoveSandbox, "remove_podsandbox"),
    (RuntimeOperation::CreateContainer, "create_container"),
    (RuntimeOperation::StartContainer, "start_container"),
    (RuntimeOperation::StopContainer, "stop_container"),
    (RuntimeOperation::RemoveContainer, "remove_container"),
];

/// The durations and the number of errors of each operation.
pub struct RuntimeMetrics(Mutex<[(Histogram, u64); OPERATION_NAMES.len()]>);

/// Every series starts at zero, or else `rate` would miss the first call.
impl Default for RuntimeMetrics {
    fn default() -> Self {
        Self(Mutex::new(OPERATION_NAMES.map(|_| (Histogram::new(BUCKETS), 0))))
    }
}

impl RuntimeMetrics {
    /// Awaits the call and records it. A canceled call is not recorded.
    pub async fn measure<T, E>(
        &self,
        env: &Env,
        operation: RuntimeOperation,
        call: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let started = env.monotonic();
        let result = call.await;
        self.record(operation, env.monotonic().saturating_sub(started), result.is_err());
        result
    }

    fn record(&self, operation: RuntimeOperation, elapsed: Duration, has_failed: bool) {
        let mut operations = self.0.lock();
        let (durations, n_errors) = &mut operations[operation as usize];
        durations.observe(elapsed.as_secs_f64());
        *n_errors += u64::from(has_failed);
    }

    pub(crate) fn render(&self, page: &mut MetricsPage) {
        let operations = self.0.lock();
        let series = OPERATION_NAMES
            .map(|(it, name)| ([("operation_type", name)], &operations[it as usize]));
        let help = "Number of calls to the container runtime.";
        let mut family = page.family("kubelet_runtime_operations_total", MetricType::Counter, help);
        for (labels, (durations, _)) in &series {
            family.sample(labels, durations.count() as f64, None);
        }
        let help = "Number of failed calls to the container runtime.";
        let mut family =
            page.family("kubelet_runtime_operations_errors_total", MetricType::Counter, help);
        for (labels, (_, n_errors)) in &series {
            family.sample(labels, *n_errors as f64, None);
        }
        let help = "Duration of calls to the container runtime.";
        let mut family = page.histogram_family("kubelet_runtime_operations_duration_seconds", help);
        for (labels, (durations, _)) in &series {
            family.series(labels, durations);
        }
    }
}
