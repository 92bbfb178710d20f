//! Rolling updates respect `maxSurge` and `maxUnavailable`, exactly as Kubernetes' Deployment controller guarantees.
//!
//! Two invariants about the controller's own steps, checked whenever one of the Deployment's ReplicaSets is scaled:
//! - A ReplicaSet scales up only while all of them together request at most `replicas + maxSurge` pods.
//! - A ReplicaSet scales down only while `replicas - maxUnavailable` pods stay available, unless the step removes no
//!   available pod.
//!
//! Pods that fail with their nodes are not a violation: the second invariant counts pods that were available recently
//! (`DECISION_LAG_MAX`), up to each ReplicaSet's size. A recently changed Deployment is checked against its most
//! permissive version. Available means Ready for `minReadySeconds`. In simulations nothing else scales a Deployment's
//! ReplicaSets. The `Recreate` strategy has no such limits.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use kactor_json::Value;
use kactor_objects::json;
use kactor_objects::references::controller_of;
use kactor_protocol::ids::Revision;

use super::readiness::is_ready;
use super::{DECISION_LAG_MAX, new_changes};
use crate::events::{ObservedChange, ObservedEvent};
use crate::oracle::{EventRef, Oracle, Violation};

/// How much earlier a pod may count as available, to allow for clock skew between hosts.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct RolloutsOracle {
    last_revision: Revision,
    deployments: BTreeMap<ObjectUid, Vec<RolloutLimits>>,
    replica_sets: BTreeMap<ObjectUid, TrackedReplicaSet>,
    /// Keyed by ReplicaSet UID and pod UID.
    pods: BTreeMap<(ObjectUid, ObjectUid), PodReadiness>,
    /// Recently deleted pods that the controller may still have counted as available, in deletion order.
    deleted_pods: VecDeque<(Duration, (ObjectUid, ObjectUid))>,
}

type ObjectUid = Arc<str>;

/// A Deployment's rollout limits, and when they took effect.
struct RolloutLimits {
    changed_at: EventRef,
    replicas: i64,
    max_pods: i64,
    min_available: i64,
    min_ready: Duration,
    is_rolling: bool,
}

struct TrackedReplicaSet {
    deployment: ObjectUid,
    name: Arc<str>,
    replicas: i64,
}

#[derive(Default)]
struct PodReadiness {
    ready_since: Option<Duration>,
    /// When the pod last became unready or was deleted, and when it had become ready before that.
    last_ready_period: Option<(Duration, Duration)>,
}

impl Oracle for RolloutsOracle {
    fn name(&self) -> &'static str {
        "rolling-updates-in-bounds"
    }

    fn invariant(&self) -> &'static str {
        "A rolling update never requests more than replicas + maxSurge pods, and never scales down below \
             replicas - maxUnavailable available pods."
    }

    fn survives_restore(&self) -> bool {
        false
    }

    fn on_event(&mut self, observed: &ObservedEvent) -> Result<(), Violation> {
        let mut last_revision = self.last_revision;
        for change in new_changes(&mut last_revision, observed) {
            if change.is_resource("apps", "deployments") {
                self.on_deployment_changed(change, observed);
            } else if change.is_resource("apps", "replicasets") {
                self.on_replica_set_changed(change, observed)?;
            } else if change.is_resource("", "pods") {
                self.on_pod_changed(change, observed);
            }
        }
        self.last_revision = last_revision;
        Ok(())
    }
}

impl RolloutsOracle {
    fn on_deployment_changed(&mut self, change: &ObservedChange, observed: &ObservedEvent) {
        let object = if change.after().is_null() { change.before() } else { change.after() };
        let uid = uid_of(object);
        if change.after().is_null() {
            self.deployments.remove(&uid);
            return;
        }
        let versions = self.deployments.entry(uid).or_default();
        while versions.len() > 1 && versions[1].changed_at.at + DECISION_LAG_MAX < observed.at {
            versions.remove(0);
        }
        let version = RolloutLimits::new(object, EventRef::of(observed));
        if versions.last().is_none_or(|it| it.bounds() != version.bounds()) {
            versions.push(version);
        }
    }

    fn on_pod_changed(&mut self, change: &ObservedChange, observed: &ObservedEvent) {
        while let Some((_, deleted_key)) =
            self.deleted_pods.pop_front_if(|it| it.0 + DECISION_LAG_MAX < observed.at)
        {
            if self.pods.get(&deleted_key).is_some_and(|it| it.ready_since.is_none()) {
                self.pods.remove(&deleted_key);
            }
        }
        let pod_key_of = |object: &Value| Some((controller_of(object)?.uid.into(), uid_of(object)));
        let (old_key, new_key) = (pod_key_of(change.before()), pod_key_of(change.after()));
        if let Some(removed_key) = old_key.filter(|it| new_key.as_ref() != Some(it)) {
            self.pods.entry(removed_key.clone()).or_default().record(false, observed.at);
            self.deleted_pods.push_back((observed.at, removed_key));
        }
        if let Some(pod) = new_key {
            self.pods.entry(pod).or_default().record(is_ready(change.after()), observed.at);
        }
    }

    fn on_replica_set_changed(
        &mut self,
        change: &ObservedChange,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        if change.after().is_null() {
            self.replica_sets.remove(&uid_of(change.before()));
            return Ok(());
        }
        let object = change.after();
        let owner = controller_of(object).filter(|it| it.kind == "Deployment");
        let Some(deployment) = owner.map(|it| ObjectUid::from(it.uid)) else {
            self.replica_sets.remove(&uid_of(object));
            return Ok(());
        };
        let uid = uid_of(object);
        let size = json::integer(object, "spec.replicas").unwrap_or(1);
        let before = self.replica_sets.get(&uid).map(|it| it.replicas);
        let set = TrackedReplicaSet {
            deployment: deployment.clone(),
            name: change.key().name().into(),
            replicas: size,
        };
        self.replica_sets.insert(uid.clone(), set);
        match before {
            _ if size > before.unwrap_or(0) => self.check_scale_up(&deployment, observed),
            Some(before) if size < before => {
                self.check_scale_down(&deployment, (&uid, before), observed)
            }
            _ => Ok(()),
        }
    }

    fn check_scale_up(
        &self,
        deployment: &ObjectUid,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        let Some(versions) = self.rolling_limits(deployment) else { return Ok(()) };
        let total: i64 = self.sets_of(deployment).map(|it| it.1.replicas).sum();
        let max_pods = versions.iter().map(|it| it.max_pods).max().unwrap_or(i64::MAX);
        if total <= max_pods {
            return Ok(());
        }
        let message = format!(
            "{} request {total} pods, but at most {max_pods} are allowed",
            self.describe_sets(deployment)
        );
        Err(self.violation(message, versions, observed))
    }

    fn check_scale_down(
        &self,
        deployment: &ObjectUid,
        (scaled_set, previous_size): (&ObjectUid, i64),
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        let Some(versions) = self.rolling_limits(deployment) else { return Ok(()) };
        let min_available = versions.iter().map(|it| it.min_available).min().unwrap_or(0);
        let min_ready = versions.iter().map(|it| it.min_ready).min().unwrap_or_default();
        let available = |uid: &ObjectUid| {
            let set_pods = self.pods.range((uid.clone(), "".into())..);
            let set_pods = set_pods.take_while(|it| it.0.0 == *uid);
            set_pods.filter(|it| it.1.may_count(min_ready, observed.at)).count() as i64
        };
        let n_available_after =
            |(uid, set): (&ObjectUid, &TrackedReplicaSet)| available(uid).min(set.replicas);
        let n_available: i64 = self.sets_of(deployment).map(n_available_after).sum();
        let n_available_before = available(scaled_set).min(previous_size);
        if n_available >= min_available
            || n_available_before <= self.replica_sets[scaled_set].replicas
        {
            return Ok(());
        }
        let (name, size) =
            (&self.replica_sets[scaled_set].name, self.replica_sets[scaled_set].replicas);
        let message = format!(
            "{name} went from {previous_size} to {size} pods, which leaves at most {n_available} \
                 available; at least {min_available} must stay available"
        );
        Err(self.violation(message, versions, observed))
    }

    /// Returns the Deployment's recent limits, if it exists and all of them are for rolling updates.
    fn rolling_limits(&self, deployment: &ObjectUid) -> Option<&[RolloutLimits]> {
        let versions = self.deployments.get(deployment)?;
        versions.iter().all(|it| it.is_rolling).then_some(versions)
    }

    fn sets_of<'a>(
        &'a self,
        deployment: &'a ObjectUid,
    ) -> impl Iterator<Item = (&'a ObjectUid, &'a TrackedReplicaSet)> {
        self.replica_sets.iter().filter(move |it| it.1.deployment == *deployment)
    }

    fn describe_sets(&self, deployment: &ObjectUid) -> String {
        let describe =
            |(_, it): (&ObjectUid, &TrackedReplicaSet)| format!("{} ({})", it.name, it.replicas);
        self.sets_of(deployment).map(describe).collect::<Vec<_>>().join(" and ")
    }

    fn violation(
        &self,
        message: String,
        versions: &[RolloutLimits],
        observed: &ObservedEvent,
    ) -> Violation {
        let violation = Violation::new(self, message);
        match versions.last() {
            Some(it) => {
                let description = format!(
                    "the Deployment requests {} pods, at most {}, at least {} available",
                    it.replicas, it.max_pods, it.min_available
                );
                violation.with_earlier(&it.changed_at, description).with_event(observed)
            }
            None => violation.with_event(observed),
        }
    }
}

impl RolloutLimits {
    fn new(object: &Value, since: EventRef) -> Self {
        let replicas = json::integer(object, "spec.replicas").unwrap_or(1);
        let rolling = "spec.strategy.rollingUpdate";
        let resolve = |name: &str, round: fn(f64) -> f64| {
            resolve_int_or_percent(json::get(object, &format!("{rolling}.{name}")), replicas, round)
        };
        let surge = resolve("maxSurge", f64::ceil);
        let unavailable = match (surge, resolve("maxUnavailable", f64::floor)) {
            (0, 0) => 1, // With both at zero, the rollout could not progress.
            (_, it) => it.min(replicas),
        };
        let min_ready = json::integer(object, "spec.minReadySeconds").unwrap_or(0);
        Self {
            changed_at: since,
            replicas,
            max_pods: replicas + surge,
            min_available: replicas - unavailable,
            min_ready: Duration::from_secs(min_ready.unsigned_abs()),
            is_rolling: json::text(object, "spec.strategy.type") != "Recreate",
        }
    }

    fn bounds(&self) -> (i64, i64, Duration, bool) {
        (self.max_pods, self.min_available, self.min_ready, self.is_rolling)
    }
}

impl PodReadiness {
    fn record(&mut self, is_ready: bool, at: Duration) {
        match (is_ready, self.ready_since) {
            (true, None) => self.ready_since = Some(at),
            (false, Some(since)) => {
                self.ready_since = None;
                self.last_ready_period = Some((at, since));
            }
            _ => {}
        }
    }

    /// Returns whether the controller may have counted the pod as available.
    fn may_count(&self, min_ready: Duration, now: Duration) -> bool {
        let long_enough =
            |since: Duration, until: Duration| since + min_ready <= until + CLOCK_SKEW_MAX;
        let is_available = self.ready_since.is_some_and(|since| long_enough(since, now));
        let last_ready = self.last_ready_period.filter(|it| it.0 + DECISION_LAG_MAX >= now);
        is_available || last_ready.is_some_and(|(until, since)| long_enough(since, until))
    }
}

/// Resolves an int-or-percent value. The default is 25%.
fn resolve_int_or_percent(value: &Value, replicas: i64, round: fn(f64) -> f64) -> i64 {
    let percent = |text: &str| text.strip_suffix('%').and_then(|it| it.parse::<f64>().ok());
    match value {
        Value::Number(it) => it.as_i64().unwrap_or(0),
        Value::String(it) => round(percent(it).unwrap_or(0.0) * replicas as f64 / 100.0) as i64,
        _ => round(0.25 * replicas as f64) as i64,
    }
}

fn uid_of(object: &Value) -> ObjectUid {
    kactor_objects::meta::uid(object).into()
}

#[cfg(test)]
mod tests {
    use super::super::harness::OracleHarness;
    use super::*;
    use kactor_json::json;

    /// Creates a Deployment with four replicas, `maxSurge: 1` and `maxUnavailable: 25%`, whose old ReplicaSet has four
    /// pods, `n_ready` of them ready.
    fn harness(n_ready: usize) -> OracleHarness<RolloutsOracle> {
        let mut harness = OracleHarness::new(RolloutsOracle::default());
        deploy(&mut harness, 4);
        scale_set(&mut harness, "old", 4).unwrap();
        (0..4).for_each(|nth| pod(&mut harness, "old", nth, nth < n_ready));
        harness.now += Duration::from_secs(100);
        harness
    }

    fn deploy(harness: &mut OracleHarness<RolloutsOracle>, replicas: i64) {
        let rolling = json!({"maxSurge": 1, "maxUnavailable": "25%"});
        let strategy = json!({"type": "RollingUpdate", "rollingUpdate": rolling});
        let spec = json!({"replicas": replicas, "minReadySeconds": 10, "strategy": strategy});
        harness.put("/apps/deployments/d/web", json!({"spec": spec})).unwrap();
    }

    fn scale_set(
        harness: &mut OracleHarness<RolloutsOracle>,
        set: &str,
        size: i64,
    ) -> Result<(), Violation> {
        let owner = json!([{"kind": "Deployment", "uid": "web", "controller": true}]);
        let body = json!({"metadata": {"ownerReferences": owner}, "spec": {"replicas": size}});
        harness.put(&format!("/apps/replicasets/d/{set}"), body)
    }

    fn pod(harness: &mut OracleHarness<RolloutsOracle>, set: &str, nth: usize, ready: bool) {
        let owner = json!([{"kind": "ReplicaSet", "uid": set, "controller": true}]);
        let status = if ready { "True" } else { "False" };
        let body = json!({
            "metadata": {"ownerReferences": owner},
            "status": {"conditions": [{"type": "Ready", "status": status}]},
        });
        harness.put(&format!("//pods/d/{set}-{nth}"), body).unwrap();
    }

    #[test]
    fn passes_for_stepwise_rollout() {
        let mut harness = harness(4);
        scale_set(&mut harness, "new", 1).unwrap();
        scale_set(&mut harness, "old", 3).unwrap();
        scale_set(&mut harness, "new", 2).unwrap();
        (0..2).for_each(|nth| pod(&mut harness, "new", nth, true));
        harness.now += Duration::from_secs(10);
        scale_set(&mut harness, "old", 1).unwrap();
    }

    #[test]
    fn detects_exceeded_surge() {
        let mut harness = harness(4);
        let violation = scale_set(&mut harness, "new", 2).unwrap_err();
        assert_eq!(
            violation.message,
            "new (2) and old (4) request 6 pods, but at most 5 are allowed"
        );
        assert!(
            violation.evidence[0].message.contains("at most 5, at least 3 available"),
            "{violation}"
        );
    }

    #[test]
    fn detects_scale_down_before_min_ready_seconds() {
        let mut harness = harness(4);
        scale_set(&mut harness, "new", 1).unwrap();
        let expected = "old went from 4 to 2 pods, which leaves at most 2 available; at least 3 must stay available";
        assert_eq!(scale_set(&mut harness, "old", 2).unwrap_err().message, expected);
        let mut harness = self::harness(4);
        scale_set(&mut harness, "new", 1).unwrap();
        pod(&mut harness, "new", 0, true);
        harness.now += Duration::from_secs(5);
        assert_eq!(scale_set(&mut harness, "old", 2).unwrap_err().message, expected);
        let mut harness = self::harness(4);
        scale_set(&mut harness, "new", 1).unwrap();
        pod(&mut harness, "new", 0, true);
        harness.now += Duration::from_secs(9);
        scale_set(&mut harness, "old", 2).unwrap(); // Allowed because of clock skew.
    }

    #[test]
    fn tolerates_pods_that_fail_with_their_node() {
        let mut harness = harness(4);
        (0..3).for_each(|nth| pod(&mut harness, "old", nth, false));
        scale_set(&mut harness, "old", 3).unwrap(); // The controller may not have seen the loss yet.
        harness.now += DECISION_LAG_MAX + Duration::from_secs(1);
        scale_set(&mut harness, "old", 1).unwrap(); // This removes only unready pods.
        let violation = scale_set(&mut harness, "old", 0).unwrap_err();
        assert_eq!(
            violation.message,
            "old went from 1 to 0 pods, which leaves at most 0 available; at least 3 must stay available"
        );
    }

    #[test]
    fn recently_changed_deployment_uses_either_version() {
        let mut harness = harness(4);
        deploy(&mut harness, 2);
        scale_set(&mut harness, "new", 1).unwrap(); // This step is within the limits for four replicas.
        scale_set(&mut harness, "old", 2).unwrap(); // This step is within the limits for two replicas.
        harness.now += DECISION_LAG_MAX * 2;
        deploy(&mut harness, 3);
        harness.now += DECISION_LAG_MAX * 2;
        deploy(&mut harness, 4);
        scale_set(&mut harness, "new", 5).unwrap_err();
    }
}
