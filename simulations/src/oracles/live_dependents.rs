//! The garbage collector never deletes an object whose owner is alive.
//!
//! Pods, Jobs and EndpointSlices are deleted for many reasons, so only ReplicaSets with replicas are checked: a
//! Deployment deletes only empty ones, and the garbage collector only those whose Deployment is deleted or terminating.
//! Deleting a namespace deletes everything. `owners.rs` checks for leaked dependents.

use std::collections::BTreeSet;

use kactor_objects::references::controller_of;
use kactor_objects::{json, meta};
use kactor_protocol::ids::Revision;

use super::new_changes;
use crate::events::{ObservedChange, ObservedEvent};
use crate::oracle::{Oracle, Violation};

#[derive(Default)]
pub struct LiveDependentsOracle {
    last_revision: Revision,
    /// The UIDs of Deployments that are not being deleted.
    live_deployments: BTreeSet<String>,
    /// The terminating namespaces.
    terminating_namespaces: BTreeSet<String>,
}

impl Oracle for LiveDependentsOracle {
    fn name(&self) -> &'static str {
        "dependents-kept"
    }

    fn invariant(&self) -> &'static str {
        "A ReplicaSet with replicas exists as long as its Deployment does."
    }

    fn survives_restore(&self) -> bool {
        false
    }

    fn on_event(&mut self, observed: &ObservedEvent) -> Result<(), Violation> {
        let mut last_revision = self.last_revision;
        for change in new_changes(&mut last_revision, observed) {
            if change.is_resource("apps", "deployments") {
                self.on_deployment_changed(change);
            } else if change.is_resource("", "namespaces") {
                self.on_namespace_changed(change);
            } else if change.is_resource("apps", "replicasets") && change.after().is_null() {
                self.on_replica_set_removed(change, observed)?;
            }
        }
        self.last_revision = last_revision;
        Ok(())
    }
}

impl LiveDependentsOracle {
    fn on_deployment_changed(&mut self, change: &ObservedChange) {
        self.live_deployments.remove(meta::uid(change.before()));
        let after = change.after();
        if !after.is_null() && !meta::is_terminating(after) {
            self.live_deployments.insert(meta::uid(after).to_owned());
        }
    }

    fn on_namespace_changed(&mut self, change: &ObservedChange) {
        let name = change.key().name();
        match meta::is_terminating(change.after()) {
            true => self.terminating_namespaces.insert(name.to_owned()),
            false => self.terminating_namespaces.remove(name),
        };
    }

    fn on_replica_set_removed(
        &self,
        change: &ObservedChange,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        let (key, replica_set) = (change.key(), change.before());
        let owner = controller_of(replica_set).filter(|it| self.live_deployments.contains(it.uid));
        let replicas = json::integer(replica_set, "spec.replicas").unwrap_or(0);
        match owner {
            Some(owner)
                if replicas > 0 && !self.terminating_namespaces.contains(key.namespace()) =>
            {
                let message = format!(
                    "{} was removed with its {replicas} pods, although its owner {} exists",
                    key.name(),
                    owner.name
                );
                Err(Violation::new(self, message).with_event(observed))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::harness::OracleHarness;
    use super::*;
    use kactor_json::json;

    const DELETION_TIME: &str = "2026-01-01T00:00:00Z";

    /// Creates the Deployment `web` with a ReplicaSet of `n` replicas.
    fn harness(n: i64) -> OracleHarness<LiveDependentsOracle> {
        let mut harness = OracleHarness::new(LiveDependentsOracle::default());
        harness.put("/apps/deployments/d/web", json!({})).unwrap();
        let owner =
            json!([{"kind": "Deployment", "name": "web", "uid": "web", "controller": true}]);
        let set = json!({"metadata": {"ownerReferences": owner}, "spec": {"replicas": n}});
        harness.put("/apps/replicasets/d/web-1", set).unwrap();
        harness
    }

    #[test]
    fn passes_when_set_is_empty_or_owner_or_namespace_is_deleted() {
        harness(0).delete("/apps/replicasets/d/web-1").unwrap();
        let mut orphan = harness(2);
        orphan.delete("/apps/deployments/d/web").unwrap();
        orphan.delete("/apps/replicasets/d/web-1").unwrap();
        for key in ["/apps/deployments/d/web", "//namespaces//d"] {
            let mut terminating = harness(2);
            terminating
                .put(key, json!({"metadata": {"deletionTimestamp": DELETION_TIME}}))
                .unwrap();
            terminating.delete("/apps/replicasets/d/web-1").unwrap();
        }
    }

    #[test]
    fn detects_set_deleted_before_its_owner() {
        let violation = harness(2).delete("/apps/replicasets/d/web-1").unwrap_err();
        assert_eq!(
            violation.message,
            "web-1 was removed with its 2 pods, although its owner web exists"
        );
    }
}
