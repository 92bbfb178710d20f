//! ReplicationController controller, which shares the ReplicaSet controller's logic.

use kactor_cache::watches::{self, Watches};
use kactor_cache::{ClusterCache, ObjectChange};
use kactor_protocol::store::Key;

use crate::controller::{Controller, ReconcileContext};
use crate::plan::Plan;
use crate::replicaset::{ReplicaKind, ReplicaState};

const REPLICATION_CONTROLLERS: ReplicaKind = ReplicaKind {
    group: "",
    api_version: "v1",
    kind: "ReplicationController",
    resource: "replicationcontrollers",
    cached_objects: ClusterCache::replication_controllers,
    reports_terminating: false,
};

pub struct ReplicationManager;

impl Controller for ReplicationManager {
    const NAME: &'static str = "replication-controller";
    const WATCHES: Watches = Watches::Only(&[watches::REPLICATION_CONTROLLERS, watches::PODS]);
    type KeyState = ReplicaState;

    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        REPLICATION_CONTROLLERS.affected_keys(change, cache)
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, state: &mut ReplicaState) -> Plan {
        REPLICATION_CONTROLLERS.reconcile(ctx, state)
    }
}

#[cfg(test)]
mod tests {
    use kactor_cache::fixture::key_of;

    use super::*;
    use crate::replicaset::ReplicaSetController;
    use crate::testing::FakeCluster;

    #[test]
    fn manages_own_pods_and_ignores_replica_set_pods() {
        let mut fake = FakeCluster::new("rc/web replicas=2\nrs/web replicas=1\npod/a owner=rs/web");
        fake.settle(&ReplicationManager);
        let owners = fake.field("pods", "/metadata/ownerReferences/0/kind");
        let n_own = owners.iter().filter(|it| it.1 == "ReplicationController").count();
        assert_eq!((n_own, owners.len()), (2, 3));
        let body = fake.fixture.body(&key_of("rc/web")).unwrap();
        assert_eq!(body["status"]["replicas"], 2);
        assert!(
            body["status"]["terminatingReplicas"].is_null(),
            "ReplicationController has no such field"
        );
        fake.log.clear();
        fake.settle(&ReplicaSetController);
        assert!(!fake.log.join("").contains("create"), "{:?}", fake.log);
    }

    #[test]
    fn adopts_orphan_by_selector_map() {
        let mut fake = FakeCluster::new("rc/web replicas=1\npod/a app=web");
        fake.settle(&ReplicationManager);
        let owner = fake.field("pods", "/metadata/ownerReferences/0/apiVersion");
        assert_eq!(owner.len(), 1);
        assert_eq!(owner[0].1, "v1");
    }
}
