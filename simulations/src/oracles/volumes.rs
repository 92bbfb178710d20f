//! PVCs and PVs are bound one to one, and neither is removed while in use.
//!
//! A PVC counts as bound once its status is Bound; until then two may request the same PV. A PVC is in use by running
//! pods, and a PV by its bound PVC.

use std::collections::{BTreeMap, BTreeSet};

use kactor_json::Value;
use kactor_objects::{json, meta};
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;

use super::new_changes;
use crate::events::{ObservedChange, ObservedEvent};
use crate::oracle::{EventRef, Oracle, Violation};

#[derive(Default)]
pub struct VolumesOracle {
    last_revision: Revision,
    /// The bound PVCs, with their PV's name and the time of binding.
    bound_claims: BTreeMap<Key, (String, EventRef)>,
    /// The PVC UID in each PV's `claimRef`.
    claim_refs: BTreeMap<String, String>,
    /// The PVC names of each running pod.
    claims_by_pod: BTreeMap<Key, BTreeSet<String>>,
}

impl Oracle for VolumesOracle {
    fn name(&self) -> &'static str {
        "volumes-bound-once"
    }

    fn invariant(&self) -> &'static str {
        "PVCs and PVs are bound one to one, and neither is removed while in use."
    }

    fn survives_restore(&self) -> bool {
        false
    }

    fn on_event(&mut self, observed: &ObservedEvent) -> Result<(), Violation> {
        let mut last_revision = self.last_revision;
        for change in new_changes(&mut last_revision, observed) {
            let problem = if change.is_resource("", "pods") {
                self.on_pod_changed(change);
                None
            } else if change.is_resource("", "persistentvolumes") {
                self.on_volume_changed(change)
            } else if change.is_resource("", "persistentvolumeclaims") {
                self.on_claim_changed(change, observed)
            } else {
                None
            };
            if let Some(message) = problem {
                return Err(Violation::new(self, message).with_event(observed));
            }
        }
        self.last_revision = last_revision;
        Ok(())
    }
}

impl VolumesOracle {
    fn on_pod_changed(&mut self, change: &ObservedChange) {
        let claims = match json::text(change.after(), "status.phase") {
            "Running" => claim_names(change.after()),
            _ => BTreeSet::new(),
        };
        match claims.is_empty() {
            true => drop(self.claims_by_pod.remove(change.key())),
            false => drop(self.claims_by_pod.insert(change.key().clone(), claims)),
        }
    }

    fn on_volume_changed(&mut self, change: &ObservedChange) -> Option<String> {
        let (name, volume) = (change.key().name(), change.after());
        if volume.is_null() {
            self.claim_refs.remove(name);
            let (claim, _) = self.bound_claims.iter().find(|it| it.1.0 == name)?;
            return Some(format!("{name} was removed while bound to claim {}", claim.name()));
        }
        let claim_uid = json::text(volume, "spec.claimRef.uid").to_owned();
        self.claim_refs.insert(name.to_owned(), claim_uid);
        None
    }

    fn on_claim_changed(
        &mut self,
        change: &ObservedChange,
        observed: &ObservedEvent,
    ) -> Option<String> {
        let (key, claim) = (change.key(), change.after());
        if claim.is_null() {
            self.bound_claims.remove(key);
            let uses = |it: &(&Key, &BTreeSet<String>)| {
                it.0.namespace() == key.namespace() && it.1.contains(key.name())
            };
            let (pod, _) = self.claims_by_pod.iter().find(uses)?;
            return Some(format!("claim {} was removed while {} uses it", key.name(), pod.name()));
        }
        if json::text(claim, "status.phase") != "Bound" {
            self.bound_claims.remove(key);
            return None;
        }
        let volume = json::text(claim, "spec.volumeName");
        if let Some((previous, _)) = self.bound_claims.get(key) {
            let message = format!("claim {} was rebound from {previous} to {volume}", key.name());
            return (previous != volume).then_some(message);
        }
        if let Some((other, _)) = self.bound_claims.iter().find(|it| it.1.0 == volume) {
            return Some(format!("{volume} has two claims, {} and {}", other.name(), key.name()));
        }
        let claim_uid = self.claim_refs.get(volume);
        if claim_uid.is_some_and(|it| it != meta::uid(claim)) {
            return Some(format!(
                "claim {} is bound to {volume}, whose claimRef names another claim",
                key.name()
            ));
        }
        self.bound_claims.insert(key.clone(), (volume.to_owned(), EventRef::of(observed)));
        None
    }
}

/// Returns the names of the PVCs that the pod uses.
fn claim_names(pod: &Value) -> BTreeSet<String> {
    let volumes = json::list(pod, "spec.volumes").iter();
    let names = volumes.map(|it| json::text(it, "persistentVolumeClaim.claimName"));
    names.filter(|it| !it.is_empty()).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::super::harness::OracleHarness;
    use super::*;
    use kactor_json::json;

    fn volume(harness: &mut OracleHarness<VolumesOracle>, name: &str, claim_uid: &str) {
        let body = json!({"spec": {"claimRef": {"uid": claim_uid}}});
        harness.put(&format!("//persistentvolumes//{name}"), body).unwrap();
    }

    fn claim(
        harness: &mut OracleHarness<VolumesOracle>,
        name: &str,
        volume: &str,
    ) -> Result<(), Violation> {
        let body = json!({"spec": {"volumeName": volume}, "status": {"phase": "Bound"}});
        harness.put(&format!("//persistentvolumeclaims/d/{name}"), body)
    }

    /// Binds PVC `a` to PV `disk`, and creates a pod in this phase that uses it.
    fn harness(phase: &str) -> OracleHarness<VolumesOracle> {
        let mut harness = OracleHarness::new(VolumesOracle::default());
        volume(&mut harness, "disk", "a");
        claim(&mut harness, "a", "disk").unwrap();
        let volumes = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "a"}}]);
        let pod = json!({"spec": {"volumes": volumes}, "status": {"phase": phase}});
        harness.put("//pods/d/db", pod).unwrap();
        harness
    }

    #[test]
    fn passes_when_pod_claim_and_volume_are_released_in_order() {
        let mut harness = harness("Succeeded");
        harness.delete("//persistentvolumeclaims/d/a").unwrap();
        volume(&mut harness, "disk", "b");
        claim(&mut harness, "b", "disk").unwrap();
        harness.delete("//persistentvolumeclaims/d/b").unwrap();
        harness.delete("//persistentvolumes//disk").unwrap();
    }

    #[test]
    fn detects_removal_in_use_and_double_binding() {
        let violation = harness("Running").delete("//persistentvolumeclaims/d/a").unwrap_err();
        assert_eq!(violation.message, "claim a was removed while db uses it");
        let violation = harness("Running").delete("//persistentvolumes//disk").unwrap_err();
        assert_eq!(violation.message, "disk was removed while bound to claim a");
        for (name, volume_name, expected) in [
            ("b", "disk", "disk has two claims, a and b"),
            ("a", "other", "claim a was rebound from disk to other"),
            ("b", "other", "claim b is bound to other, whose claimRef names another claim"),
        ] {
            let mut harness = harness("Running");
            volume(&mut harness, "other", "c");
            assert_eq!(claim(&mut harness, name, volume_name).unwrap_err().message, expected);
        }
    }
}
