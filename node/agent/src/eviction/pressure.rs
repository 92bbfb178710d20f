//! Node-pressure eviction: detects crossed thresholds, tracks the pressure conditions, and selects the pod to evict.
//! This module performs no I/O.
//!
//! Upstream: the kubelet's eviction manager.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kactor_interfaces::HostStats;
use kactor_model::QosClass;
use kactor_model::quantity::{self, Quantity};
use kactor_pod::limits;
use kactor_pod::requests::qos_class;
use kactor_pod::spec::{Container, Pod};
use kactor_pod::status::NODE_PRESSURE_PREFIX;
use kactor_pod::termination::{CRITICAL_PRIORITY, TerminationReason};

use crate::eviction::eviction_resource::{EvictionResource, MEMORY_PRESSURE};
use crate::eviction::storage_eviction::{EVICTED, GRACE_SECONDS, PodResourceUsage};
use crate::eviction::thresholds::EvictionThreshold;

/// How long a pressure condition stays set after its threshold was last crossed (kubelet
/// evictionPressureTransitionPeriod).
const TRANSITION_PERIOD: Duration = Duration::from_secs(300);

/// A resource that is below its eviction threshold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ThresholdBreach {
    pub resource: EvictionResource,
    pub threshold: u64,
    /// The available amount at which the breach ends: the threshold plus the minimum reclaim.
    pub reclaim_target: u64,
    pub available: u64,
    /// Whether this is a soft threshold, which gives pods a grace period.
    pub is_soft: bool,
}

impl ThresholdBreach {
    /// Re-evaluates the breach after reclaiming. Returns `None` if it is resolved.
    pub fn recheck(self, stats: &HostStats) -> Option<Self> {
        let available = self.resource.stats(stats)?.available;
        (available < self.reclaim_target).then_some(Self { available, ..self })
    }
}

/// Tracks a node's pressure conditions and crossed thresholds.
#[derive(Debug, Default)]
pub struct PressureTracker {
    /// When each active condition was last observed.
    conditions: BTreeMap<&'static str, Duration>,
    /// When each threshold, by index, was first crossed.
    crossed_since: BTreeMap<usize, Duration>,
    /// Resources for which an Event has been recorded.
    reported: BTreeSet<EvictionResource>,
}

impl PressureTracker {
    /// Applies new stats and returns the breaches to act on, in reclaim order.
    pub fn observe(
        &mut self,
        thresholds: &[EvictionThreshold],
        stats: &HostStats,
        now: Duration,
    ) -> Vec<ThresholdBreach> {
        self.conditions.retain(|_, last_seen| now.saturating_sub(*last_seen) < TRANSITION_PERIOD);
        let mut breaches = Vec::new();
        for (index, it) in thresholds.iter().enumerate() {
            let Some(resource_stats) = it.resource.stats(stats) else { continue };
            let threshold = it.amount.resolve(resource_stats.capacity);
            let min_reclaim = it.min_reclaim.map_or(0, |it| it.resolve(resource_stats.capacity));
            let reclaim_target = threshold.saturating_add(min_reclaim);
            let bound =
                if self.crossed_since.contains_key(&index) { reclaim_target } else { threshold };
            if resource_stats.available >= bound {
                self.crossed_since.remove(&index);
                continue;
            }
            let since = *self.crossed_since.entry(index).or_insert(now);
            self.conditions.insert(it.resource.condition(), now);
            if now.saturating_sub(since) >= it.grace_period.unwrap_or_default() {
                breaches.push(ThresholdBreach {
                    resource: it.resource,
                    threshold,
                    reclaim_target,
                    available: resource_stats.available,
                    is_soft: it.grace_period.is_some(),
                });
            }
        }
        // Hard thresholds come first, because they grant no grace period.
        breaches.sort_by_key(|it| (it.resource, it.is_soft));
        breaches
    }

    /// Returns the resources in `breaches` that have not been reported since their condition began.
    pub fn take_unreported(&mut self, breaches: &[ThresholdBreach]) -> Vec<EvictionResource> {
        let Self { conditions, reported, .. } = self;
        reported.retain(|it| conditions.contains_key(it.condition()));
        breaches.iter().map(|it| it.resource).filter(|it| reported.insert(*it)).collect()
    }

    pub fn has_condition(&self, condition: &str) -> bool {
        self.conditions.contains_key(condition)
    }

    /// Admits or rejects a new pod based on the current pressure.
    pub fn admit(&self, pod: &Pod) -> Result<(), TerminationReason> {
        let active: Vec<&str> = self.conditions.keys().copied().collect();
        let tolerates_memory_pressure =
            || qos_class(pod) != QosClass::BestEffort || pod.spec.tolerates_memory_pressure;
        if active.is_empty()
            || is_critical(pod)
            || (active == [MEMORY_PRESSURE] && tolerates_memory_pressure())
        {
            return Ok(());
        }
        let active = active.join(" ");
        let message = format!("Pod was rejected: The node had condition: [{active}]. ");
        Err(TerminationReason { reason: EVICTED.to_owned(), message })
    }
}

pub(crate) fn is_critical(pod: &Pod) -> bool {
    pod.spec.priority.is_some_and(|it| it >= CRITICAL_PRIORITY)
}

/// A pod that may be evicted.
#[derive(Debug, Clone)]
pub struct EvictionCandidate {
    pub pod: Arc<Pod>,
    /// The pod's usage of the scarce resource. For inodes this is its disk usage in bytes, and for PIDs its process
    /// count.
    pub usage: PodResourceUsage,
}

/// The pod selected for eviction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EvictionVictim {
    pub uid: String,
    pub resource: EvictionResource,
    pub reason: TerminationReason,
    pub grace_seconds: u64,
}

/// Selects the pod to evict: first those whose usage exceeds their requests, then by lowest priority, then by the
/// largest excess.
///
/// `grace_seconds_max` caps the grace period for a soft threshold; if it is negative, the pod's own grace period
/// applies.
pub fn select_victim(
    breach: &ThresholdBreach,
    candidates: &[EvictionCandidate],
    grace_seconds_max: i64,
) -> Option<EvictionVictim> {
    let resource = breach.resource;
    let eviction_rank = |it: &&EvictionCandidate| {
        let requested = limits::pod_request(&it.pod, resource.name()).map_or(0, |it| it.value());
        let excess_usage = i128::from(it.usage.total()) - i128::from(requested);
        // Pods cannot request PIDs.
        let is_within_requests = resource != EvictionResource::Pids && excess_usage <= 0;
        (is_within_requests, it.pod.spec.priority.unwrap_or(0), Reverse(excess_usage))
    };
    let victim = candidates.iter().filter(|it| !is_critical(&it.pod)).min_by_key(eviction_rank)?;
    let pod_grace = victim.pod.spec.termination_grace_period_seconds;
    let grace_seconds = match breach.is_soft {
        true => u64::try_from(grace_seconds_max).map_or(pod_grace, |max| pod_grace.min(max)),
        false => GRACE_SECONDS,
    };
    Some(EvictionVictim {
        uid: victim.pod.metadata.uid.clone(),
        resource,
        reason: TerminationReason {
            reason: EVICTED.to_owned(),
            message: eviction_message(breach, victim),
        },
        grace_seconds: grace_seconds.max(GRACE_SECONDS),
    })
}

fn eviction_message(breach: &ThresholdBreach, candidate: &EvictionCandidate) -> String {
    let resource = breach.resource;
    let name = resource.name();
    let (threshold, available) =
        (resource.quantity(breach.threshold), resource.quantity(breach.available));
    let mut text = format!(
        "{NODE_PRESSURE_PREFIX}{name}. Threshold quantity: {threshold}, available: {available}. "
    );
    if matches!(resource, EvictionResource::Inodes | EvictionResource::Pids) {
        return text;
    }
    let sidecars = candidate.pod.spec.init_containers.iter().filter(|it| it.is_sidecar());
    for container in candidate.pod.spec.containers.iter().chain(sidecars) {
        text +=
            &container_excess_message(resource, container, &candidate.usage).unwrap_or_default();
    }
    text
}

fn container_excess_message(
    resource: EvictionResource,
    container: &Container,
    used: &PodResourceUsage,
) -> Option<String> {
    let used = resource.quantity(*used.containers.get(&container.name)?);
    let requested = container.resources.requests.get(resource.name());
    let requested = requested.and_then(|it| quantity::from_json(it).ok()).unwrap_or(Quantity::ZERO);
    let (container, name) = (&container.name, resource.name());
    (used > requested).then(|| {
        format!("Container {container} was using {used}, request is {requested}, has larger consumption of {name}. ")
    })
}

#[cfg(test)]
mod tests;
