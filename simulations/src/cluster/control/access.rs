//! What the simulator and the tests can see of a control host.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kactor_api::Api;
use kactor_apiserver::ApiServer;
use kactor_client::admin_api::problems::Problems;
use kactor_cluster::records::ClusterRecords;
use kactor_json::Value;
use kactor_protocol::Deadline;
use kactor_protocol::ids::ReplicaId;
use kactor_protocol::store::Key;
use kactor_replica::Replica;
use kactor_runtime::ActorSystem;
use kactor_store::{MembershipControl, Store};
use parking_lot::MutexGuard;

use super::SimControlHost;
use crate::cluster::links::SimLinks;
use crate::cluster::snapshot_storage::SimSnapshotDir;
use crate::container_runtime::SimContainerRuntime;
use crate::observer::HostObserver;

/// Maximum number of objects listed at once.
const LIST_LIMIT: usize = 100_000;

impl SimControlHost {
    /// Returns whether the control plane is running and the default objects exist.
    pub fn is_ready(&self) -> bool {
        self.process.borrow().as_ref().is_some_and(|it| it.ready.load(Ordering::Acquire))
    }

    /// Returns whether the host is the leader and holds its lease. A paused host cannot tell that it has lost it.
    pub fn is_leader(&self) -> bool {
        let process = self.process.borrow();
        !self.host.is_paused()
            && process
                .as_ref()
                .is_some_and(|it| it.store.leadership().current().local_epoch.is_some())
    }

    pub fn store(&self) -> Option<Store> {
        self.process.borrow().as_ref().map(|it| it.store.clone())
    }

    /// Returns the store as clients see it, and the observer that records their results.
    pub(crate) fn client_store_and_observer(&self) -> Option<(Store, HostObserver)> {
        let process = self.process.borrow();
        process.as_ref().map(|it| (it.hooked_store.clone(), self.observer.clone()))
    }

    pub fn api_handle(&self) -> Option<Api> {
        self.process.borrow().as_ref().map(|it| it.api.clone())
    }

    pub fn api_server(&self) -> Option<Arc<ApiServer>> {
        self.process.borrow().as_ref().map(|it| it.api_server.clone())
    }

    pub fn system(&self) -> Option<ActorSystem> {
        self.process.borrow().as_ref().map(|it| it.system.clone())
    }

    /// Returns all voters known to this replica.
    pub fn voters(&self) -> BTreeSet<ReplicaId> {
        let process = self.process.borrow();
        let voters = process.as_ref().map(|it| it.members.state().voters).unwrap_or_default();
        voters.into_iter().flatten().collect()
    }

    /// Returns the host records in this host's store.
    ///
    /// # Panics
    /// Panics if the host is down.
    pub(in crate::cluster) fn records(&self) -> ClusterRecords {
        let store = self.store().expect("the host is up");
        ClusterRecords::new(store, self.location().cluster_id.clone())
    }

    /// The container runtime, if the host runs a node.
    pub fn runtime(&self) -> Option<&SimContainerRuntime> {
        self.node.as_ref().map(|it| &it.runtime)
    }

    pub(in crate::cluster) fn links(&self) -> &Arc<SimLinks> {
        &self.links
    }

    pub(in crate::cluster) fn replica(&self) -> Option<Arc<Replica>> {
        self.process.borrow().as_ref()?.replica.clone()
    }

    pub(in crate::cluster) fn members(&self) -> Option<Arc<dyn MembershipControl>> {
        self.process.borrow().as_ref().map(|it| it.members.clone())
    }

    pub(in crate::cluster) fn snapshot_dir(&self) -> MutexGuard<'_, SimSnapshotDir> {
        self.snapshot_dir.lock()
    }

    /// What `kactor status` reports here, or `None` if the host is down.
    pub fn problems(&self) -> Option<Problems> {
        self.process.borrow().as_ref().map(|it| it.inspection.problems())
    }

    pub fn deadline(&self, timeout: Duration) -> Deadline {
        Deadline::after(self.host.env().monotonic(), timeout)
    }

    /// Reads an object from this host's store. Returns `None` if the host is down.
    pub fn object(
        &self,
        group: &str,
        resource: &str,
        namespace: &str,
        name: &str,
    ) -> Option<Value> {
        let stored = self.store()?.get(&Key::new(group, resource, namespace, name).ok()?)?;
        serde_json::from_slice(&stored.value.body).ok()
    }

    /// Reads all objects of a resource from this host's store.
    pub fn objects(&self, group: &str, resource: &str) -> Vec<Value> {
        let prefix = Key::resource_prefix(group, resource);
        let page = self.store().and_then(|it| it.range(&prefix, None, LIST_LIMIT, None).ok());
        let items = page.map(|it| it.items).unwrap_or_default();
        items.iter().filter_map(|it| serde_json::from_slice(&it.value.body).ok()).collect()
    }
}
