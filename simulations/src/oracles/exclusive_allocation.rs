//! Controllers never allocate an exclusive resource to two nodes: a pod CIDR, or a single-node volume.
//!
//! Only writes by controllers are checked. An allocation that a user wrote counts as a conflict only after
//! `DECISION_LAG_MAX`, by which time the controllers must have seen it.

use std::collections::{BTreeMap, BTreeSet};

use kactor_objects::json;
use kactor_protocol::ids::Revision;

use super::{DECISION_LAG_MAX, is_leader_write, new_changes};
use crate::events::{ObservedChange, ObservedEvent};
use crate::oracle::{EventRef, Oracle, Violation};

#[derive(Default)]
pub struct ExclusiveAllocationOracle {
    last_revision: Revision,
    /// Keyed by the Node or VolumeAttachment that records the allocation.
    allocations: BTreeMap<String, Allocation>,
    /// The volumes that only one node may use at a time.
    exclusive_volumes: BTreeSet<String>,
}

struct Allocation {
    resource: String,
    node: String,
    event_ref: EventRef,
    is_from_user: bool,
}

impl Oracle for ExclusiveAllocationOracle {
    fn name(&self) -> &'static str {
        "given-to-one-node"
    }

    fn invariant(&self) -> &'static str {
        "No two nodes get the same pod CIDR, or the same volume unless it can be shared."
    }

    fn survives_restore(&self) -> bool {
        false
    }

    fn on_event(&mut self, observed: &ObservedEvent) -> Result<(), Violation> {
        for change in new_changes(&mut self.last_revision, observed) {
            let object = change.after();
            if change.is_resource("", "persistentvolumes") {
                self.on_volume_changed(change);
            } else if change.is_resource("", "nodes") {
                let pod_cidr = Some(json::text(object, "spec.podCIDR")).filter(|it| !it.is_empty());
                self.record_allocation(
                    change,
                    pod_cidr.map(|it| (it, change.key().name())),
                    observed,
                )?;
            } else if change.is_resource("storage.k8s.io", "volumeattachments") {
                let volume = json::text(object, "spec.source.persistentVolumeName");
                let allocation = (volume, json::text(object, "spec.nodeName"));
                self.record_allocation(
                    change,
                    self.exclusive_volumes.contains(volume).then_some(allocation),
                    observed,
                )?;
            }
        }
        Ok(())
    }
}

impl ExclusiveAllocationOracle {
    fn on_volume_changed(&mut self, change: &ObservedChange) {
        let (name, volume) = (change.key().name(), change.after());
        let mut modes = json::list(volume, "spec.accessModes").iter();
        if volume.is_null() || modes.any(|it| it == "ReadOnlyMany" || it == "ReadWriteMany") {
            self.exclusive_volumes.remove(name);
        } else {
            self.exclusive_volumes.insert(name.to_owned());
        }
    }

    /// `allocation` is the resource that the object allocates and the node that gets it.
    fn record_allocation(
        &mut self,
        change: &ObservedChange,
        allocation: Option<(&str, &str)>,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        let key = change.key().as_str();
        let Some((resource, node)) = allocation else {
            self.allocations.remove(key);
            return Ok(());
        };
        if self.allocations.contains_key(key) {
            return Ok(()); // The allocation is already recorded, and its resource and node are immutable.
        }
        // An attachment created while its volume was shareable is not a new allocation.
        let is_new = change.before().is_null() || change.is_resource("", "nodes");
        let is_visible =
            |it: &&Allocation| !it.is_from_user || it.event_ref.at + DECISION_LAG_MAX < observed.at;
        let mut others = self.allocations.values().filter(is_visible);
        let other = others.find(|it| it.resource == resource && it.node != node);
        if let Some(other) = other.filter(|_| is_new && is_leader_write(observed)) {
            let violation = Violation::new(
                self,
                format!("{resource} is allocated to both {} and {node}", other.node),
            );
            return Err(violation
                .with_earlier(&other.event_ref, format!("allocated to {}", other.node))
                .with_event(observed));
        }
        let (resource, node, event_ref) =
            (resource.to_owned(), node.to_owned(), EventRef::of(observed));
        self.allocations.insert(
            key.to_owned(),
            Allocation { resource, node, event_ref, is_from_user: !is_leader_write(observed) },
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::harness::{OracleHarness, put};
    use super::*;
    use kactor_json::{Value, json};
    use kactor_protocol::ids::LeaderEpoch;
    use kactor_protocol::store::{Key, Propose};

    fn harness() -> OracleHarness<ExclusiveAllocationOracle> {
        let mut harness = OracleHarness::new(ExclusiveAllocationOracle::default());
        harness.begin_leader_epoch("h1", 1).unwrap();
        harness
    }

    fn put_as_leader(
        harness: &mut OracleHarness<ExclusiveAllocationOracle>,
        key: &str,
        spec: Value,
    ) -> Result<(), Violation> {
        let write = put(&Key::parse(key).unwrap(), key, &json!({"spec": spec}).to_string());
        harness.transact(
            "h1",
            &Propose { leader_epoch: Some(LeaderEpoch(1)), ..Propose::single_write(write) },
        )
    }

    #[test]
    fn pod_cidr_is_reused_only_after_node_deletion() {
        let (mut harness, spec) = (harness(), json!({"podCIDR": "10.0.0.0/24"}));
        put_as_leader(&mut harness, "//nodes//n1", spec.clone()).unwrap();
        harness.delete("//nodes//n1").unwrap();
        put_as_leader(&mut harness, "//nodes//n2", spec.clone()).unwrap();
        harness.put("//nodes//manual", json!({"spec": spec})).unwrap();
        let violation = put_as_leader(&mut harness, "//nodes//n3", spec).unwrap_err();
        assert_eq!(violation.message, "10.0.0.0/24 is allocated to both n2 and n3");
    }

    #[test]
    fn only_shareable_volume_attaches_to_two_nodes() {
        let attach_twice = |mode: &str| {
            let mut harness = harness();
            harness.put("//persistentvolumes//disk", json!({"spec": {"accessModes": [mode]}}))?;
            ["n1", "n2"].into_iter().try_for_each(|node| {
                let spec = json!({"nodeName": node, "source": {"persistentVolumeName": "disk"}});
                put_as_leader(
                    &mut harness,
                    &format!("/storage.k8s.io/volumeattachments//{node}"),
                    spec,
                )
            })
        };
        attach_twice("ReadWriteMany").unwrap();
        assert_eq!(
            attach_twice("ReadWriteOnce").unwrap_err().message,
            "disk is allocated to both n1 and n2"
        );
    }
}
