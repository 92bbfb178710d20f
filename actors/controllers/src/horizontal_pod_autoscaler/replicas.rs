//! Computes the desired replica count from pod metrics (the replica calculator in Kubernetes'
//! pkg/controller/podautoscaler).
//!
//! Pods that have no metrics or are still starting dampen a change: they count as idle when scaling up, and as fully
//! used when scaling down. They never reverse its direction.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kactor_cache::{Condition, Phase, Pod, Resources};
use kactor_protocol::Timestamp;

/// How long after a pod's start its CPU samples may be distorted
/// (`--horizontal-pod-autoscaler-cpu-initialization-period`).
const CPU_INITIALIZATION_PERIOD: Duration = Duration::from_secs(5 * 60);
/// A pod that became unready within this time of its start has never been ready.
const INITIAL_READINESS_DELAY: Duration = Duration::from_secs(30);

const NO_PODS: &str = "no pods returned by selector while calculating replica count";

/// One pod's metric value, in milli-units.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PodMetricSample {
    pub value: i64,
    pub timestamp: Timestamp,
    pub window: Duration,
}

/// By pod name.
pub(super) type PodSamples = BTreeMap<String, PodMetricSample>;

/// How far the usage ratio may deviate from 1 without scaling.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Tolerance {
    pub down: f64,
    pub up: f64,
}

impl Tolerance {
    fn contains(self, ratio: f64) -> bool {
        1.0 - self.down <= ratio && ratio <= 1.0 + self.up
    }
}

/// The target for a pod's average usage.
#[derive(Debug, Clone, Copy)]
pub(super) enum MetricTarget<'a> {
    /// In milli-units.
    AverageValue(i64),
    /// A percentage of the requests of all containers, or of the named one.
    Utilization { percent: i64, container: Option<&'a str> },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ReplicaProposal {
    pub replicas: i64,
    /// The current average usage per pod, in milli-units.
    pub average: i64,
    /// The current usage as a percentage of requests.
    pub percent: Option<i64>,
}

/// Computes replica counts for the target's pods.
pub(super) struct ReplicaCalculator<'a> {
    pub pods: Vec<&'a Arc<Pod>>,
    /// The target's `spec.replicas`.
    pub spec_replicas: i64,
    /// The target's `status.replicas`.
    pub status_replicas: i64,
    pub tolerance: Tolerance,
    pub now: Timestamp,
}

/// Pods classified by whether their samples are usable.
#[derive(Default)]
struct PodClassification<'a> {
    n_ready: usize,
    /// Terminating or failed pods.
    ignored: Vec<&'a str>,
    unready: Vec<&'a str>,
    missing: Vec<&'a str>,
}

impl ReplicaCalculator<'_> {
    /// Computes replicas from per-pod samples. `resource` is empty for a custom metric.
    pub fn for_pod_samples(
        &self,
        samples: &PodSamples,
        resource: &str,
        metric_target: MetricTarget<'_>,
    ) -> Result<ReplicaProposal, String> {
        if self.pods.is_empty() {
            return Err(NO_PODS.to_owned());
        }
        let groups = self.classify_pods(samples, resource);
        let mut usage: BTreeMap<&str, i64> =
            samples.iter().map(|(pod, it)| (pod.as_str(), it.value)).collect();
        for pod in groups.ignored.iter().chain(&groups.unready) {
            usage.remove(*pod);
        }
        if usage.is_empty() {
            let message = "did not receive metrics for targeted pods (pods might be unready)";
            return Err(message.to_owned());
        }
        let target = match metric_target {
            MetricTarget::AverageValue(amount) => ResolvedTarget::AverageValue(amount),
            MetricTarget::Utilization { percent, container } => ResolvedTarget::Utilization {
                percent,
                requests: self.requests(resource, container)?,
            },
        };
        let initial = target.compare(&usage)?;
        let proposal = |replicas| ReplicaProposal {
            replicas,
            average: initial.average,
            percent: initial.percent,
        };
        let is_scale_up = initial.ratio > 1.0;
        if groups.missing.is_empty() && (groups.unready.is_empty() || !is_scale_up) {
            let is_within_tolerance = self.tolerance.contains(initial.ratio);
            let replicas = if is_within_tolerance {
                self.spec_replicas
            } else {
                replicas_for_ratio(initial.ratio, groups.n_ready)
            };
            return Ok(proposal(replicas));
        }
        for pod in &groups.missing {
            if let Some(value) = target.assumed_usage(pod, initial.ratio) {
                usage.insert(*pod, value);
            }
        }
        if is_scale_up {
            usage.extend(groups.unready.iter().map(|pod| (*pod, 0)));
        }
        let adjusted_ratio = target.compare(&usage)?.ratio;
        let ratio_flipped =
            (initial.ratio < 1.0 && adjusted_ratio > 1.0) || (is_scale_up && adjusted_ratio < 1.0);
        let replicas = replicas_for_ratio(adjusted_ratio, usage.len());
        let direction_flipped = (adjusted_ratio < 1.0 && replicas > self.spec_replicas)
            || (adjusted_ratio > 1.0 && replicas < self.spec_replicas);
        let is_unchanged =
            self.tolerance.contains(adjusted_ratio) || ratio_flipped || direction_flipped;
        Ok(proposal(if is_unchanged { self.spec_replicas } else { replicas }))
    }

    /// Computes replicas for a `value` target.
    pub fn for_value(&self, value: i64, target: i64) -> Result<ReplicaProposal, String> {
        let ratio = value as f64 / target as f64;
        let proposal = |replicas| Ok(ReplicaProposal { replicas, average: value, percent: None });
        if self.spec_replicas == 0 {
            return proposal(ratio.ceil() as i64);
        }
        if self.tolerance.contains(ratio) {
            return proposal(self.spec_replicas);
        }
        if self.pods.is_empty() {
            return Err(format!("unable to calculate ready pods: {NO_PODS}"));
        }
        let is_ready = |it: &&&Arc<Pod>| it.phase == Phase::Running && it.is_ready();
        proposal(replicas_for_ratio(ratio, self.pods.iter().filter(is_ready).count()))
    }

    /// Computes replicas for an `averageValue` target.
    pub fn for_average_value(&self, value: i64, target: i64) -> ReplicaProposal {
        let (value, target) = (value as f64, target as f64);
        let is_unchanged = self.tolerance.contains(value / (target * self.status_replicas as f64));
        let replicas =
            if is_unchanged { self.status_replicas } else { (value / target).ceil() as i64 };
        let average = (value / self.status_replicas.max(1) as f64).ceil() as i64;
        ReplicaProposal { replicas, average, percent: None }
    }

    fn classify_pods(&self, samples: &PodSamples, resource: &str) -> PodClassification<'_> {
        let mut groups = PodClassification::default();
        for pod in &self.pods {
            if pod.meta.is_terminating() || pod.phase == Phase::Failed {
                groups.ignored.push(pod.name());
            } else if pod.phase == Phase::Pending {
                groups.unready.push(pod.name());
            } else if let Some(sample) = samples.get(pod.name()) {
                if resource == "cpu" && self.is_starting(pod, sample) {
                    groups.unready.push(pod.name());
                } else {
                    groups.n_ready += 1;
                }
            } else {
                groups.missing.push(pod.name());
            }
        }
        groups
    }

    /// Whether the pod's CPU sample is not yet meaningful.
    fn is_starting(&self, pod: &Pod, sample: &PodMetricSample) -> bool {
        let (Some(ready), Some(started)) = (pod.condition("Ready"), pod.started) else {
            return true;
        };
        let transitioned_at = ready.last_transition.unwrap_or(Timestamp::EPOCH);
        let is_unready = is_false(ready);
        if started.plus(CPU_INITIALIZATION_PERIOD) > self.now {
            // A sample whose window starts before the pod became ready reflects its startup.
            return is_unready || sample.timestamp < transitioned_at.plus(sample.window);
        }
        is_unready && started.plus(INITIAL_READINESS_DELAY) > transitioned_at
    }

    /// Each pod's requests, in milli-units.
    fn requests(
        &self,
        resource: &str,
        container: Option<&str>,
    ) -> Result<BTreeMap<&str, i64>, String> {
        let mut requests = BTreeMap::new();
        for pod in &self.pods {
            let pod_level =
                amount(pod.pod_level_requests(), resource).filter(|_| container.is_none());
            let mut sum = pod_level.unwrap_or(0);
            let containers = pod.container_requests.iter().filter(|_| pod_level.is_none());
            for it in containers.filter(|it| container.is_none_or(|name| name == it.name)) {
                let missing = || {
                    let (name, pod) = (&it.name, pod.name());
                    format!("missing request for {resource} in container {name} of Pod {pod}")
                };
                sum = i64::saturating_add(sum, amount(&it.requests, resource).ok_or_else(missing)?);
            }
            requests.insert(pod.name(), sum);
        }
        Ok(requests)
    }
}

fn is_false(condition: &Condition) -> bool {
    condition.status == "False"
}

/// The request in milli-units. CPU is already stored that way.
fn amount(requests: &Resources, resource: &str) -> Option<i64> {
    let (_, amount) = requests.iter().find(|it| it.0 == resource)?;
    Some(if resource == "cpu" { amount } else { amount.saturating_mul(1000) })
}

fn replicas_for_ratio(ratio: f64, n_pods: usize) -> i64 {
    (ratio * n_pods as f64).ceil() as i64
}

enum ResolvedTarget<'a> {
    AverageValue(i64),
    Utilization { percent: i64, requests: BTreeMap<&'a str, i64> },
}

/// The current usage and its ratio to the target.
struct UsageRatio {
    ratio: f64,
    average: i64,
    percent: Option<i64>,
}

impl ResolvedTarget<'_> {
    fn compare(&self, usage: &BTreeMap<&str, i64>) -> Result<UsageRatio, String> {
        let (mut total, mut n_pods, mut total_requests) = (0_i128, 0_i128, 0_i128);
        for (pod, value) in usage {
            if let Self::Utilization { requests, .. } = self {
                let Some(requests) = requests.get(*pod) else { continue };
                total_requests += i128::from(*requests);
            }
            total += i128::from(*value);
            n_pods += 1;
        }
        let saturate = |number: i128| i64::try_from(number).unwrap_or(i64::MAX);
        match self {
            Self::AverageValue(target) => {
                let average = saturate(total / n_pods.max(1));
                Ok(UsageRatio { ratio: average as f64 / *target as f64, average, percent: None })
            }
            Self::Utilization { .. } if total_requests == 0 => {
                Err("no metrics returned matched known pods".to_owned())
            }
            Self::Utilization { percent: target, .. } => {
                let percent = saturate(total * 100 / total_requests);
                let ratio = percent as f64 / *target as f64;
                Ok(UsageRatio { ratio, average: saturate(total / n_pods), percent: Some(percent) })
            }
        }
    }

    /// The usage to assume for a pod without metrics.
    fn assumed_usage(&self, pod: &str, ratio: f64) -> Option<i64> {
        match self {
            Self::AverageValue(target) => Some(if ratio < 1.0 { *target } else { 0 }),
            Self::Utilization { percent, requests } if ratio < 1.0 => {
                Some(requests.get(pod)?.saturating_mul(*percent.max(&100)) / 100)
            }
            Self::Utilization { .. } => (ratio > 1.0).then_some(0),
        }
    }
}
