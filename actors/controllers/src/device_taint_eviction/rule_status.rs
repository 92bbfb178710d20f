//! Reports the progress of a DeviceTaintRule in its `EvictionInProgress` condition, with Kubernetes' reasons and
//! messages. For the effect `None`, the condition says once what `NoExecute` would do.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kactor_cache::meta::Condition;
use kactor_cache::{ClusterCache, DeviceTaintRule, Pod, json};
use kactor_protocol::{Timestamp, Uid};
use serde_json::json;

use super::taints;
use crate::conditions::{self, DISRUPTION_TARGET};
use crate::controller::ReconcileContext;
use crate::plan::Plan;

const CONDITION: &str = "EvictionInProgress";
/// The shortest time between two updates for one generation of a rule.
const UPDATE_INTERVAL: Duration = Duration::from_secs(10);

/// The evictions that this controller has seen for one rule.
#[derive(Debug, Default)]
pub(super) struct EvictionProgress {
    /// The pods that the rule will evict, each with its eviction time.
    pending: BTreeMap<Uid, Timestamp>,
    /// The pods that are counted in `n_evicted` and still hold their claims.
    terminating: BTreeSet<Uid>,
    n_evicted: usize,
}

/// The pods whose claims do not tolerate a rule's taint forever, by UID, each with its eviction time.
type AffectedPods<'a> = BTreeMap<Uid, (&'a Pod, Timestamp)>;

impl EvictionProgress {
    fn observe(&mut self, affected: &AffectedPods<'_>, ctx: &ReconcileContext<'_>) {
        let (was_pending, was_terminating) =
            (std::mem::take(&mut self.pending), std::mem::take(&mut self.terminating));
        for (uid, (pod, due)) in affected {
            if taints::is_evictable(pod) {
                self.pending.insert(uid.clone(), *due);
            } else if is_evicted(pod) {
                self.n_evicted += usize::from(!was_terminating.contains(uid));
                self.terminating.insert(uid.clone());
            }
        }
        // A pod can be gone before it is seen terminating.
        let vanished = was_pending.iter().filter(|(uid, due)| {
            **due <= ctx.now
                && !affected.contains_key(*uid)
                && taints::pod_by_uid(uid, ctx.cache).is_none_or(is_evicted)
        });
        self.n_evicted += vanished.count();
    }
}

fn is_evicted(pod: &Pod) -> bool {
    pod.condition(DISRUPTION_TARGET).is_some_and(|it| it.reason == taints::DISRUPTION_REASON)
}

pub(super) fn reconcile(
    ctx: &ReconcileContext<'_>,
    rule: &DeviceTaintRule,
    progress: &mut EvictionProgress,
) -> Plan {
    let mut plan = Plan::new();
    let current = Condition::find(&rule.conditions, CONDITION)
        .filter(|it| it.observed_generation == Some(rule.meta.generation));
    let effect = json::text(&rule.taint, "/effect");
    let (reason, mut message) = match effect {
        "NoExecute" => {
            let affected = affected_pods(rule, ctx);
            progress.observe(&affected, ctx);
            describe_progress(&affected, progress.n_evicted)
        }
        _ if current.is_some() => return plan,
        "None" => ("NoEffect", describe_dry_run(rule, ctx)),
        _ => ("OtherEffect", "Eviction only happens for the NoExecute effect.".to_owned()),
    };
    if progress.n_evicted > 0 {
        let evicted = count(progress.n_evicted, "pod", "pods");
        message = format!("{message} {evicted} evicted since starting the controller.");
    }
    let message = message.trim_start();
    if let Some(current) = current {
        // A new leader has seen no evictions, but must not take back that they happened.
        let is_forgotten = current.reason == "Completed" && reason == "NotStarted";
        if is_forgotten || (current.reason == reason && current.message == message) {
            return plan;
        }
        let due = current.last_transition.map(|it| it.plus(UPDATE_INTERVAL));
        if let Some(due) = due.filter(|it| *it > ctx.now) {
            plan.requeue_at(due);
            return plan;
        }
    }
    let mut updated = rule.conditions.clone();
    let status = if reason == "PodsPendingEviction" { "True" } else { "False" };
    // As in Kubernetes, `lastTransitionTime` is the time of the last update.
    updated.retain(|it| it.kind != CONDITION);
    let condition = (status, reason, message);
    conditions::set_observed(&mut updated, CONDITION, condition, rule.meta.generation, ctx.now);
    let mut values = conditions::values(&updated);
    // Generated clients reject a condition that has no `message`, even an empty one.
    for it in values.as_array_mut().into_iter().flatten().filter(|it| it["message"].is_null()) {
        it["message"] = "".into();
    }
    plan.patch_status_if_unchanged(&rule.meta, json!({"conditions": values}));
    plan
}

/// Treats the rule's effect as `NoExecute`.
fn affected_pods<'a>(rule: &DeviceTaintRule, ctx: &ReconcileContext<'a>) -> AffectedPods<'a> {
    let mut taint = rule.taint.clone();
    taint["effect"] = "NoExecute".into();
    let mut affected = AffectedPods::new();
    for claim in ctx.cache.resource_claims().iter() {
        let selected = claim.allocation_results().iter().filter(|it| taints::selects(rule, it));
        let due = selected.filter_map(|it| taints::tolerated_until(&taint, it, ctx.now)).min();
        let Some(due) = due else { continue };
        for pod in taints::reserving_pods(claim, ctx.cache) {
            let entry = affected.entry(pod.meta.uid.clone()).or_insert((pod, due));
            entry.1 = entry.1.min(due);
        }
    }
    affected
}

/// Returns the number of pods that are still to be evicted, and a phrase for the number of their namespaces.
fn count_pending(affected: &AffectedPods<'_>) -> (usize, String) {
    let pods = affected.values().map(|it| it.0).filter(|it| taints::is_evictable(it));
    let namespaces: Vec<&str> = pods.map(|it| it.meta.namespace()).collect();
    let n_namespaces = namespaces.iter().collect::<BTreeSet<_>>().len();
    (namespaces.len(), count(n_namespaces, "namespace", "different namespaces"))
}

fn describe_progress(affected: &AffectedPods<'_>, n_evicted: usize) -> (&'static str, String) {
    match count_pending(affected) {
        (0, _) if n_evicted > 0 => ("Completed", String::new()),
        (0, _) => ("NotStarted", String::new()),
        (n_pods, namespaces) => {
            let pods = count(n_pods, "pod needs", "pods need");
            ("PodsPendingEviction", format!("{pods} to be evicted in {namespaces}."))
        }
    }
}

fn describe_dry_run(rule: &DeviceTaintRule, ctx: &ReconcileContext<'_>) -> String {
    let results = ctx.cache.resource_claims().iter().flat_map(|it| it.allocation_results());
    let n_allocated = results.filter(|it| taints::selects(rule, it)).count();
    let (n_pods, namespaces) = count_pending(&affected_pods(rule, ctx));
    format!(
        "{} selected. {} selected. {} would be evicted in {namespaces} if the effect was NoExecute. \
         This information will not be updated again. Recreate the DeviceTaintRule to trigger an update.",
        count(count_published(rule, ctx.cache), "published device", "published devices"),
        count(n_allocated, "allocated device", "allocated devices"),
        count(n_pods, "pod", "pods"),
    )
}

fn count_published(rule: &DeviceTaintRule, cache: &ClusterCache) -> usize {
    let pools: BTreeSet<(&str, &str)> =
        cache.resource_slices().iter().map(|it| (it.driver.as_str(), it.pool.as_str())).collect();
    let mut n_devices = 0;
    for (driver, pool) in pools {
        let slices = taints::current_slices(driver, pool, cache);
        let names = slices.iter().flat_map(|it| &it.devices).map(|it| json::text(&it.1, "/name"));
        n_devices += names.filter(|name| rule.selects(driver, pool, name)).count();
    }
    n_devices
}

fn count(n: usize, singular: &str, plural: &str) -> String {
    format!("{n} {}", if n == 1 { singular } else { plural })
}
