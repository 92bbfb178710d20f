//! The pod network, and the objects from which it is programmed.

use std::collections::BTreeSet;
use std::error::Error;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use kactor_facts::{FailedConnection, FailedLookup};
use kactor_json::Value;
use kactor_pod::environment::LinkedService;
use kactor_protocol::node::NodeWatchKind;
use kactor_runtime::watch;

use crate::control_plane::ControlPlaneClient;
use crate::network_request::{PodNetworkRequest, PortMapping};

/// A failure to attach a sandbox to the pod network or to detach it.
#[derive(Debug, thiserror::Error)]
#[error("failed to set up the pod network: {message}")]
pub struct PodNetworkError {
    pub message: String,
}

/// A failure to set up the node's network. It holds the error of the implementation.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct NetworkSetupError(pub Box<dyn Error + Send + Sync>);

/// The pod network of this host.
#[async_trait]
pub trait PodNetworkBackend: Send + Sync {
    /// Attaches a network namespace and returns its addresses. Idempotent.
    async fn attach(
        &self,
        pod_uid: &str,
        netns: &Path,
        ports: &[PortMapping],
    ) -> Result<Vec<IpAddr>, PodNetworkError>;
    /// Like `attach`, for networks that need more information about the pod than its port mappings.
    async fn attach_with(
        &self,
        pod_uid: &str,
        netns: &Path,
        request: &PodNetworkRequest,
    ) -> Result<Vec<IpAddr>, PodNetworkError> {
        self.attach(pod_uid, netns, &request.ports).await
    }
    /// Undoes everything that `attach` did. Idempotent.
    async fn detach(&self, pod_uid: &str) -> Result<(), PodNetworkError>;
    /// Why pods cannot be attached right now, in the kubelet's wording. May be called often.
    fn not_ready_reason(&self) -> Option<String> {
        None
    }
    /// The UIDs of pods that still need to be detached, even if their sandboxes are gone.
    fn attached_pods(&self) -> Vec<String> {
        Vec::new()
    }
    /// Whether a pod that is attached again without `detach` has the same addresses, also after a reboot.
    fn keeps_addresses(&self) -> bool {
        false
    }
    /// Whether this network tests the paths to other hosts' pods, and publishes the results.
    fn tests_paths(&self) -> bool {
        false
    }
    /// The nameserver for `ClusterFirst` pods, if this host has one.
    fn cluster_dns(&self) -> Option<IpAddr>;
    /// `None` if this network does not observe the pod's lookups. Once it has ended, unfinished ones have failed.
    async fn failed_lookups(&self, _pod_uid: &str, _has_ended: bool) -> Option<Vec<FailedLookup>> {
        None
    }
    /// `None` if this network does not observe the pod's packets.
    async fn failed_connections(&self, _pod_uid: &str) -> Option<Vec<FailedConnection>> {
        None
    }
}

/// Identifies a NetworkPolicy.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PolicyName {
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

/// NetworkPolicies that kactor does not enforce on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnenforcedPolicies {
    pub message: String,
    /// Whether a CNI plugin enforces them instead.
    pub is_delegated: bool,
    pub policies: BTreeSet<PolicyName>,
}

/// Receives the Services, EndpointSlices, Nodes and NetworkPolicies from which the host's Service proxy, DNS, routes
/// and firewall rules are built.
pub trait NetworkWatchSink: Send + Sync {
    /// Configures the node's pod CIDR, `V4` or `V4,V6`. Fails if the pod network cannot be set up.
    fn configure(&self, pod_cidr: &str) -> Result<(), NetworkSetupError>;
    /// Starts a relist: objects that are not listed before `complete_relist` no longer exist.
    fn begin_relist(&self, _watch_kind: NodeWatchKind) {}
    /// Whether `object_changed` has any effect. If not, the agent neither watches nor parses objects for it.
    fn uses_objects(&self) -> bool {
        true
    }
    /// Updates a watched object; `None` means that it was deleted.
    fn object_changed(
        &self,
        watch_kind: NodeWatchKind,
        namespace: &str,
        name: &str,
        object: Option<&Value>,
    );
    /// Ends a relist, deleting the objects that were not listed.
    fn complete_relist(&self, watch_kind: NodeWatchKind);
    /// Watches which NetworkPolicies are not enforced. `None` if the network does not program a kernel.
    fn unenforced(&self) -> Option<watch::Receiver<Option<UnenforcedPolicies>>> {
        None
    }
    /// Called once when the node starts.
    fn set_node_client(&self, _client: NetworkNodeClient) {}
}

/// Lets the network call the API and record Events as its node.
pub struct NetworkNodeClient {
    pub control_plane: Arc<dyn ControlPlaneClient>,
    pub warn: Box<WarnFn>,
}

/// Records a node warning Event and a trace event for `kactor why`, given a reason and a message.
pub type WarnFn = dyn Fn(&str, &str) + Send + Sync;

/// Provides the Services for a new container's service link variables.
pub trait ServiceLinkProvider: Send + Sync {
    /// Returns the Services of a namespace plus `default/kubernetes`, sorted by name.
    fn for_namespace(&self, namespace: &str) -> Vec<LinkedService>;
}
