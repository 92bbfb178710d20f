//! Owner references are honored: once the cluster has settled, no object remains whose owners are all deleted.
//!
//! Kubernetes' garbage collector deletes an object when none of its owners exists (by UID). Orphaned objects have no
//! owner references, so they need no exception. Dependents deleted too early are not detected here, but by
//! `live_dependents.rs` and `convergence.rs`.

use std::collections::BTreeSet;

use kactor_api::parse_without_managed_fields;
use kactor_json::Value;
use kactor_objects::json;

use crate::events::{FinalState, ObservedEvent};
use crate::oracle::{Oracle, Violation};

pub struct OwnersOracle;

impl Oracle for OwnersOracle {
    fn name(&self) -> &'static str {
        "owners-honoured"
    }

    fn invariant(&self) -> &'static str {
        "Once the cluster has settled, no object remains whose owners are all deleted."
    }

    fn on_event(&mut self, _: &ObservedEvent) -> Result<(), Violation> {
        Ok(())
    }

    fn check_final(&mut self, final_state: &FinalState) -> Result<(), Violation> {
        let uids: BTreeSet<&str> =
            final_state.objects.iter().map(|it| it.value.uid.as_str()).collect();
        for object in &final_state.objects {
            let Some(body) = parse_without_managed_fields(&object.value.body) else { continue };
            let owners = json::list(&body, "metadata.ownerReferences");
            let is_gone = |it: &Value| !uids.contains(json::text(it, "uid"));
            if let Some(owner) = owners.first().filter(|_| owners.iter().all(is_gone)) {
                let (kind, name) = (json::text(owner, "kind"), json::text(owner, "name"));
                let message =
                    format!("{} still exists, but its owner {kind} {name} is deleted", object.key);
                return Err(Violation::new(self, message));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::harness::OracleHarness;
    use super::*;
    use kactor_json::json;

    fn check(owners: &[&str]) -> Result<(), Violation> {
        let mut harness = OracleHarness::new(OwnersOracle);
        harness.put("/apps/replicasets/d/set", json!({})).unwrap();
        let owner = |it: &&str| json!({"kind": "ReplicaSet", "name": it, "uid": it});
        let owners: Vec<_> = owners.iter().map(owner).collect();
        harness.put("//pods/d/p", json!({"metadata": {"ownerReferences": owners}})).unwrap();
        let final_state = harness.final_state(&["h1"]);
        harness.oracle.check_final(&final_state)
    }

    #[test]
    fn detects_dependent_only_when_all_owners_are_deleted() {
        check(&[]).unwrap();
        check(&["set"]).unwrap();
        check(&["gone", "set"]).unwrap();
        let violation = check(&["gone", "gone-too"]).unwrap_err();
        assert_eq!(
            violation.message,
            "//pods/d/p still exists, but its owner ReplicaSet gone is deleted"
        );
    }
}
