//! Checks the simulator's expectations in a run.

use std::time::Duration;

use kactor_json::Value;
use kactor_model::{json, meta};
use kactor_protocol::ids::Revision;
use kactor_simulations::scenario::{Expectation, ObjectTarget, has_condition, pod_selector};
use kactor_store::StoredObject;

use crate::cluster::{Cluster, is_ready};
use crate::finding::{Finding, FindingKind};
use crate::scenario::is_built_in;

/// No chain of owners is longer.
const OWNERS_MAX: usize = 8;

pub(crate) struct ExpectationCheck {
    expectation: Expectation,
    /// For `never fewer than`: whether the number was reached, and the first lower count after that.
    was_reached: bool,
    dropped_to: Option<u64>,
}

fn find(cluster: &Cluster, target: &ObjectTarget) -> Result<Option<Value>, String> {
    let (kinds, name) = (cluster.0.kinds(), target.kind.to_lowercase());
    let kind = kinds.iter().find(|it| {
        let short = name.strip_suffix(it.group).and_then(|it| it.strip_suffix('.'));
        let short = short.unwrap_or(&name);
        it.resource == short || it.singular == short || it.short_names.contains(&short)
    });
    let kind = kind.ok_or_else(|| format!("unknown resource type {name:?}"))?;
    let namespace = if kind.is_namespaced() { target.namespace.as_str() } else { "" };
    let key = format!("/{}/{}/{namespace}/{}", kind.group, kind.resource, target.name);
    let listed = cluster.list(&key, None);
    Ok(listed.iter().find(|it| it.key.as_str() == key).map(|it| cluster.parse(it)))
}

fn has_pending_pod(cluster: &Cluster, owner: &Value) -> bool {
    let all = cluster.list("/", None);
    let by_uid = |uid: &str| all.iter().find(|it| it.value.uid.as_str() == uid);
    let parent = |it: &Value| by_uid(json::text(it, "/metadata/ownerReferences/0/uid"));
    let pods = cluster.pods_after(Revision::ZERO).into_iter();
    pods.filter(|it| it["status"]["phase"] == "Pending").any(|pod| {
        let chain = std::iter::successors(Some(pod), |it| Some(cluster.parse(parent(it)?)));
        chain.take(OWNERS_MAX).any(|it| meta::uid(&it) == meta::uid(owner))
    })
}

/// For `Available`, the simulator also compares `spec.replicas` with `status.availableReplicas`, which a custom
/// resource need not have.
fn check_condition(mut object: Value, condition: &str) -> Result<(), String> {
    if !is_built_in(&object) {
        object["spec"] = Value::Null;
    }
    has_condition(&object, condition)
}

impl ExpectationCheck {
    pub fn new(expectation: Expectation, cluster: &Cluster) -> Self {
        let mut check = Self { expectation, was_reached: false, dropped_to: None };
        // A snapshot's pods are ready before the first change, which may already be the drop.
        check.observe_pods(cluster, cluster.revision());
        check
    }

    pub fn time_limit(&self) -> Duration {
        self.expectation.within()
    }

    /// Fails if the cluster does not have the expectation's resource type.
    pub fn check_kind(&self, cluster: &Cluster) -> anyhow::Result<()> {
        let found = find(cluster, self.expectation.target()).map(drop);
        found.map_err(|it| anyhow::anyhow!("invalid --expect \"{}\": {it}", self.expectation))
    }

    /// Must be called for each revision that changes a pod, until the cleanup begins.
    pub fn observe_pods(&mut self, cluster: &Cluster, revision: Revision) {
        let Expectation::MinReady { n, target } = &self.expectation else { return };
        let Ok(Some(owner)) = find(cluster, target) else { return };
        let selector = pod_selector(&owner);
        let is_counted = |stored: &&StoredObject| {
            let pod = cluster.parse(stored);
            is_ready(&pod) && selector.matches(meta::labels(&pod))
        };
        let pods = cluster.list(&format!("//pods/{}/", target.namespace), Some(revision));
        let n_ready = pods.iter().filter(is_counted).count() as u64;
        self.was_reached |= n_ready >= *n;
        if self.was_reached && n_ready < *n {
            self.dropped_to.get_or_insert(n_ready);
        }
    }

    /// `steps_left` is 0 in the cleanup, and 1 in the last step of the manifests.
    pub fn check(&self, cluster: &Cluster, steps_left: usize) -> Option<Finding> {
        let object = || find(cluster, self.expectation.target());
        let existing = || object()?.ok_or_else(|| "it does not exist".to_owned());
        let result = match (&self.expectation, steps_left, self.dropped_to) {
            (_, _, Some(n)) => Err(format!("only {n} were ready")),
            (Expectation::Deleted { .. }, 0, _) => {
                object().and_then(|it| it.map_or(Ok(()), |_| Err("it still exists".to_owned())))
            }
            (Expectation::Condition { condition, .. }, 1, _) => {
                existing().and_then(|it| check_condition(it, condition))
            }
            // It would otherwise hold for an object that selects no pod, such as most custom resources.
            (Expectation::MinReady { n, .. }, 1, _) if !self.was_reached && *n > 0 => existing()
                .and_then(|_| Err(format!("its spec.selector never matched {n} ready pods"))),
            (Expectation::MinReady { .. }, 1, _) => existing().map(drop),
            (Expectation::StaysPending(_), 1, _) => existing().and_then(|it| {
                has_pending_pod(cluster, &it).then_some(()).ok_or("no pod is Pending".to_owned())
            }),
            _ => Ok(()),
        };
        let sentence = self.expectation.to_string();
        result.err().map(|it| Finding::new(FindingKind::UnmetExpectation, &sentence, it))
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn only_a_built_in_kind_must_count_its_available_replicas() {
        for (version, status, expected) in [
            ("example.com/v1", "True", true),
            ("example.com/v1", "False", false),
            ("apps/v1", "True", false),
        ] {
            let object = json!({
                "apiVersion": version,
                "kind": "Deployment",
                "spec": {"replicas": 1},
                "status": {"conditions": [{"type": "Available", "status": status}]},
            });
            let is_met = check_condition(object, "Available").is_ok();
            assert_eq!(is_met, expected, "{version} {status}");
        }
    }
}
