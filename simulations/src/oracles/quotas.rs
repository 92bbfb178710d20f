//! A ResourceQuota is never exceeded, even by concurrent writers, and its final status is accurate.
//!
//! A limit may be lowered below the current usage, and a new quota's initial usage may exceed it, so only usage that
//! grows past an unchanged limit is reported. Object counts are recomputed at the end. Pods are not recounted in a
//! namespace with a terminating pod, because when such a pod stops counting depends on time.

use kactor_json::Value;
use kactor_model::resource_list;
use kactor_objects::quantity::{Format, Quantity};
use kactor_objects::{json, meta};
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;

use super::{final_objects, new_changes};
use crate::events::{FinalState, ObservedChange, ObservedEvent};
use crate::oracle::{Oracle, Violation};

#[derive(Default)]
pub struct QuotasOracle {
    last_revision: Revision,
}

impl Oracle for QuotasOracle {
    fn name(&self) -> &'static str {
        "quotas-kept"
    }

    fn invariant(&self) -> &'static str {
        "A ResourceQuota is never exceeded, and reports the actual usage once the cluster has settled."
    }

    fn survives_restore(&self) -> bool {
        false
    }

    fn on_event(&mut self, observed: &ObservedEvent) -> Result<(), Violation> {
        let mut last_revision = self.last_revision;
        for change in new_changes(&mut last_revision, observed)
            .iter()
            .filter(|it| it.is_resource("", "resourcequotas"))
        {
            if let Some(message) = find_overuse(change) {
                return Err(Violation::new(self, message).with_event(observed));
            }
        }
        self.last_revision = last_revision;
        Ok(())
    }

    fn check_final(&mut self, final_state: &FinalState) -> Result<(), Violation> {
        for (key, quota) in final_objects(final_state, "", "resourcequotas") {
            let has_scopes = ["spec.scopes", "spec.scopeSelector"]
                .iter()
                .any(|it| !json::is_empty(json::get(&quota, it)));
            if has_scopes || meta::is_terminating(&quota) {
                continue;
            }
            let used = resource_list::parse(json::get(&quota, "status.used"));
            for (name, _) in json::entries(&quota, "spec.hard") {
                let Some(n) = count(final_state, key.namespace(), name) else { continue };
                let reported = used.get(name);
                if reported != Some(&Quantity::from_units(n, Format::DecimalSi)) {
                    let reported = reported.map_or("<unset>".to_owned(), ToString::to_string);
                    let message =
                        format!("{} reports {name}={reported}, but the count is {n}", key.name());
                    return Err(Violation::new(self, message));
                }
            }
        }
        Ok(())
    }
}

fn find_overuse(change: &ObservedChange) -> Option<String> {
    let (before, after) = (change.before(), change.after());
    if json::get(before, "status.hard") != json::get(after, "status.hard") {
        return None;
    }
    let hard = resource_list::parse(json::get(after, "status.hard"));
    let previous = resource_list::parse(json::get(before, "status.used"));
    let used = resource_list::parse(json::get(after, "status.used"));
    used.iter().find_map(|(name, used)| {
        let (hard, previous) = (hard.get(name)?, previous.get(name)?);
        let quota = change.key().name();
        let is_over = used > previous && used > hard;
        is_over.then(|| format!("{quota} limits {name} to {hard}, but usage is {used}"))
    })
}

/// Counts the objects for a quota resource name. Returns `None` for names that are not checked.
fn count(final_state: &FinalState, namespace: &str, name: &str) -> Option<i64> {
    let (group, resource) = match name.strip_prefix("count/") {
        Some(counted) => counted.split_once('.').map_or(("", counted), |it| (it.1, it.0)),
        None => ("", name),
    };
    let n = match name {
        "pods" => {
            let pods = final_objects(final_state, "", "pods");
            let in_namespace =
                pods.iter().filter(|it| it.0.namespace() == namespace).map(|it| &it.1);
            if in_namespace.clone().any(meta::is_terminating) {
                return None;
            }
            in_namespace.filter(|it| !is_finished(it)).count()
        }
        "configmaps" | "secrets" | "services" | "persistentvolumeclaims" => {
            n_objects(final_state, group, resource, namespace)
        }
        _ if name.starts_with("count/") => n_objects(final_state, group, resource, namespace),
        _ => return None,
    };
    i64::try_from(n).ok()
}

/// Counts by key, so that encrypted objects are included.
fn n_objects(final_state: &FinalState, group: &str, resource: &str, namespace: &str) -> usize {
    let prefix = Key::namespace_prefix(group, resource, namespace);
    final_state.objects.iter().filter(|it| it.key.as_str().starts_with(&prefix)).count()
}

fn is_finished(pod: &Value) -> bool {
    matches!(json::text(pod, "status.phase"), "Succeeded" | "Failed")
}

#[cfg(test)]
mod tests {
    use super::super::harness::OracleHarness;
    use super::*;
    use kactor_json::json;

    fn quota(
        harness: &mut OracleHarness<QuotasOracle>,
        hard: &Value,
        used: &Value,
    ) -> Result<(), Violation> {
        let status = json!({"hard": hard, "used": used});
        let body = json!({"spec": {"hard": hard}, "status": status});
        harness.put("//resourcequotas/d/quota", body)
    }

    #[test]
    fn usage_may_reach_limit_and_stay_above_lowered_limit() {
        let mut harness = OracleHarness::new(QuotasOracle::default());
        let (five, two) = (json!({"pods": "5"}), json!({"pods": "2"}));
        quota(&mut harness, &five, &json!({"pods": "3"})).unwrap();
        quota(&mut harness, &five, &json!({"pods": "5"})).unwrap();
        quota(&mut harness, &two, &json!({"pods": "5"})).unwrap();
        quota(&mut harness, &two, &json!({"pods": "4"})).unwrap();
        let violation = quota(&mut harness, &two, &json!({"pods": "5"})).unwrap_err();
        assert_eq!(violation.message, "quota limits pods to 2, but usage is 5");
    }

    #[test]
    fn final_status_must_match_object_count() {
        for (name, used, expected) in [
            ("pods", json!({"pods": "1"}), None),
            ("pods", json!({"pods": "2"}), Some("quota reports pods=2, but the count is 1")),
            ("pods", json!({}), Some("quota reports pods=<unset>, but the count is 1")),
            ("count/pods", json!({"count/pods": "2"}), None),
            ("count/jobs.batch", json!({"count/jobs.batch": "1"}), None),
            ("requests.cpu", json!({}), None),
        ] {
            let mut harness = OracleHarness::new(QuotasOracle::default());
            harness.put("//pods/d/a", json!({"status": {"phase": "Running"}})).unwrap();
            harness.put("//pods/d/b", json!({"status": {"phase": "Succeeded"}})).unwrap();
            harness.put("/batch/jobs/d/job", json!({})).unwrap();
            quota(&mut harness, &json!({name: "9"}), &used).unwrap();
            let final_state = harness.final_state(&["h1"]);
            let violation = harness.oracle.check_final(&final_state).err().map(|it| it.message);
            assert_eq!(violation.as_deref(), expected, "{name} {used}");
        }
    }
}
