//! Reads the objects that a run compares, and checks them.

use std::collections::BTreeSet;

use kactor_json::Value;
use kactor_model::meta;

use super::pods::is_owned_by_pod;
use super::{Run, stored_id};
use crate::baseline::{Objects, RECREATED, ROTATED};
use crate::finding::{Finding, FindingKind};
use crate::normalize::{KnownValues, is_routine, normalize, secret_data};

/// Returns an object with the keys whose values differ between two versions of a Secret.
fn rotated_keys(old: &Value, new: &Value, ignored: &[&str], known: &KnownValues) -> Value {
    let (old, mut keys) = (secret_data(old, known), secret_data(new, known));
    keys.retain(|key, value| {
        let value = std::mem::replace(value, true.into());
        let is_ignored = |it: &&str| *it == "data" || it.strip_prefix("data.") == Some(key);
        old.get(key).is_some_and(|it| *it != value) && !ignored.iter().any(is_ignored)
    });
    Value::Object(keys)
}

impl Run<'_> {
    pub(super) fn read_objects(&self) -> Objects {
        let (written, mut objects) = (self.proxy.journal.lock().written.clone(), Objects::new());
        let resources: BTreeSet<&str> =
            written.iter().filter_map(|it| it.split('/').next()).collect();
        let nodes = self.cluster.list("//nodes/", None);
        let known = KnownValues {
            nodes: nodes.iter().map(|it| it.key.name().to_owned()).collect(),
            literals: self.literals.clone(),
        };
        for stored in self.cluster.list("/", None) {
            let resource = stored.key.resource();
            if !resources.contains(resource) || self.scenario.ignore.iter().any(|it| it == resource)
            {
                continue;
            }
            let id = stored_id(&stored);
            if !written.contains(&id) || is_routine(stored.key.group(), resource) {
                continue;
            }
            let ignored = self.scenario.ignored_fields(resource);
            let ignored: Vec<&str> = ignored.iter().map(String::as_str).collect();
            let mut object = self.cluster.parse(&stored);
            let old = self.before_step.get(&stored.key);
            if old.is_some_and(|it| it.created != stored.created) {
                object[RECREATED] = true.into();
            }
            if resource == "secrets" && stored.key.group().is_empty() {
                // A fault may replace a pod, and with it the pod's Secret.
                if let Some(old) = old.filter(|_| !is_owned_by_pod(&object)) {
                    object[ROTATED] =
                        rotated_keys(&self.cluster.parse(old), &object, &ignored, &known);
                }
                object["data"] = Value::Object(secret_data(&object, &known));
            }
            let object = normalize(&object, &ignored, &known);
            objects.entry(id).or_default().push(object);
        }
        objects
    }

    pub(super) fn check(&self, index: usize) -> Vec<Finding> {
        let (mut findings, steps_left) = (Vec::new(), self.scenario.steps.len() - index - 1);
        for (id, group) in &self.objects {
            let stuck = group.iter().find(|it| it["metadata"]["deletionTimestamp"].is_string());
            if let Some(object) = stuck {
                let finalizers = meta::finalizers(object).join(", ");
                let message = format!("it is still terminating, with finalizers [{finalizers}]");
                findings.push(Finding::new(FindingKind::StuckFinalizer, id, message));
            }
        }
        if let Some(baseline) = &self.proxy.baseline {
            let mut differences = baseline.compare(index, &self.objects);
            // Before the cleanup, the deletion may be blocked without faults too.
            findings.retain(|stuck| {
                let id = baseline.generalize(&stuck.object);
                steps_left == 0 || differences.iter().any(|it| it.object == id)
            });
            differences.retain(|it| findings.iter().all(|stuck| stuck.object != it.object));
            findings.append(&mut differences);
        }
        findings
            .extend(self.expectations.iter().filter_map(|it| it.check(&self.cluster, steps_left)));
        findings
    }
}

#[cfg(test)]
mod tests {
    use base64::prelude::{BASE64_STANDARD, Engine};
    use kactor_json::json;

    use super::*;

    #[test]
    fn new_password_is_a_rotation_but_a_new_address_is_not() {
        let secret = |it: &str| json!({"data": {"a.b": BASE64_STANDARD.encode(it), "c": "/w=="}});
        let uuids = [1, 2].map(|it| format!("0b9f8a3c-1111-4222-8333-123456789ab{it}"));
        for (old, new, ignored, is_rotated) in [
            (uuids[0].as_str(), uuids[1].as_str(), "", true),
            ("db://a:old@10.244.0.2", "db://a:new@10.244.0.2", "data.c", true),
            ("db://a:old@10.244.0.2", "db://a:old@10.244.1.3", "", false),
            ("web-x7k2p 2026-01-02T03:04:05Z", "web-b4c5d 2026-01-02T03:04:09Z", "", false),
            ("old", "new", "data.a.b", false),
            ("old", "new", "data", false),
        ] {
            let found =
                rotated_keys(&secret(old), &secret(new), &[ignored], &KnownValues::default());
            assert_eq!(found, if is_rotated { json!({"a.b": true}) } else { json!({}) }, "{new}");
        }
    }
}
