//! Connects this host to nodes that are not kactor hosts: flannel's VXLAN device, DNS for their pods, and the
//! annotations of this host's Node that announce both. A cluster without such nodes causes no requests.

use std::net::Ipv4Addr;
use std::sync::Arc;

use kactor_interfaces::ControlPlaneClient;
use kactor_model::well_known::DNS_ENDPOINT_ANNOTATION;
use kactor_protocol::ErrorChain;
use kactor_runtime::env::Executor;
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec};
use kactor_runtime::watch;

use super::NodeNetwork;
use super::encryption_status::patch_annotations;
use crate::links::remote::{self, TunnelEndpoint};
use crate::nft::{self, NftError};
use crate::peering::{FlannelBackend, PeeringAnnotations, annotation_keys, annotation_patch};
use crate::policies::dns::DnsAddresses;
use crate::routes::PodRoutes;

const TASK: TaskSpec = TaskSpec::new(
    "network/peering",
    Executor::Node,
    "announces this host to nodes that are not kactor hosts",
);

impl NodeNetwork {
    /// If the device cannot be set up, this takes flannel out of `routes`, so that all other routes are still written.
    pub(super) fn sync_flannel_device(
        &self,
        endpoint: &TunnelEndpoint,
        routes: &mut PodRoutes,
        prune: bool,
    ) {
        // A VNI can have only one device, and the tunnel between hosts must keep its own.
        let own_tunnel = FlannelBackend::Vxlan { vni: endpoint.vni };
        if routes.flannel.take_if(|it| it.own_lease.backend == own_tunnel).is_some() {
            routes.problems.push(format!("flannel uses kactor's VNI {}; change it", endpoint.vni));
        }
        let written = remote::sync_flannel_device(
            &self.names,
            endpoint,
            routes,
            prune,
            &mut self.peer_state.ledger.lock(),
        );
        if let Err(error) = written {
            routes.flannel = None;
            routes.problems.push(format!(
                "failed to join flannel's VXLAN network: {}; if this host ran flannel before, \
                 delete its interface flannel.1",
                ErrorChain(&error)
            ));
        }
    }

    /// `routes` is `None` on a host that encrypts pod traffic, which offers nothing to other nodes.
    pub(super) fn serve_other_nodes(
        &self,
        gateway: Ipv4Addr,
        routes: Option<&PodRoutes>,
    ) -> Result<(), NftError> {
        let addresses = DnsAddresses { service: self.dns_address, gateway };
        let clients = routes.and_then(|it| it.dns_clients.as_ref()).filter(|_| self.serves_dns());
        nft::table::dns_clients::replace(&self.names.dns_table(), addresses, clients)?;
        let mut annotations = routes.map(|it| it.annotations(gateway)).unwrap_or_default();
        if clients.is_none() {
            annotations.remove(DNS_ENDPOINT_ANNOTATION);
        }
        *self.peering_annotations.lock() = Some(annotations);
        Ok(())
    }

    pub(super) fn start_peering_publisher(self: &Arc<Self>, api: Arc<dyn ControlPlaneClient>) {
        // With CNI plugins no routes are written, and flannel's annotations may be those of a real flannel.
        let (changes, keys): (_, Vec<&'static str>) = match self.cni {
            Some(_) => {
                *self.peering_annotations.lock() = Some(PeeringAnnotations::new());
                (self.policy_sync.applied.subscribe(), vec![DNS_ENDPOINT_ANNOTATION])
            }
            None => (self.routes_applied.subscribe(), annotation_keys().collect()),
        };
        let network = self.clone();
        self.env.start_task(TASK, move || PeeringPublisher {
            network: network.clone(),
            api: api.clone(),
            changes: changes.clone(),
            keys: keys.clone(),
        });
    }

    fn plan_annotation_patch(&self, keys: &[&'static str]) -> Option<kactor_json::Value> {
        let desired = self.peering_annotations.lock().clone()?;
        let cache = Some(self.cache()).filter(|it| it.are_nodes_synced())?;
        let (_, node) = cache.node_networks().find(|it| it.0 == self.config.node_name)?;
        let patch = annotation_patch(keys, &node.peering.annotations, &desired)?;
        let mut annotations = kactor_json::json!({});
        for (key, value) in patch {
            annotations[key] = kactor_json::json!(value);
        }
        Some(annotations)
    }
}

/// Keeps the annotations of this host's Node equal to what the kernel has been set up for.
struct PeeringPublisher {
    network: Arc<NodeNetwork>,
    api: Arc<dyn ControlPlaneClient>,
    changes: watch::Receiver<u64>,
    keys: Vec<&'static str>,
}

impl Task for PeeringPublisher {
    async fn activate(&mut self) -> TaskResult {
        if let Some(patch) = self.network.plan_annotation_patch(&self.keys) {
            let result = patch_annotations(&*self.api, &self.network.config.node_name, patch).await;
            result.map_err(TaskError::context(
                "failed to announce this host to nodes that are not kactor hosts",
            ))?;
        }
        Ok(Next::OnChange)
    }

    async fn changed(&mut self) {
        self.changes.next_change().await;
    }
}
