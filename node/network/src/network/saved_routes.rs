//! Saves each host's pod CIDRs and addresses, and restores the routes to other hosts' pods from them after a reboot.
//!
//! A node normally sets up its network once a control plane host has sent it the list of Nodes. Without a quorum that
//! never happens, and the host's ingress proxy could not reach the pods on other hosts. Services and load balancer
//! addresses are not restored: another node may announce those addresses by now.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kactor_json::{Value, json};
use kactor_protocol::ErrorChain;
use kactor_protocol::node::NodeWatchKind;
use kactor_runtime::env::Executor;
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec};
use kactor_runtime::watch;
use serde::{Deserialize, Serialize};

use super::NodeNetwork;
use super::error::NodeNetworkError;
use crate::cache::NetworkCache;
use crate::{atomic_file, nft};

const TASK: TaskSpec =
    TaskSpec::new("network/saved-routes", Executor::Blocking, "saves the routes for the next boot");
const FORMAT: u32 = 1;
const FILE_BYTES_MAX: u64 = 16 << 20;
/// Minimum time between two writes.
const SAVE_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct SavedRoutes {
    format: u32,
    /// All kactor hosts by name, including this one. Any other node would be restored as a host.
    nodes: BTreeMap<String, SavedNode>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SavedNode {
    pod_cidrs: Vec<String>,
    addresses: Vec<IpAddr>,
}

impl SavedRoutes {
    fn from_cache(cache: &NetworkCache) -> Self {
        let hosts = cache.node_networks().filter(|it| it.1.peering.is_kactor_host);
        let nodes = hosts.map(|(name, it)| {
            let pod_cidrs = it.pod_cidrs.iter().map(ToString::to_string).collect();
            (name.to_owned(), SavedNode { pod_cidrs, addresses: it.addresses.clone() })
        });
        Self { format: FORMAT, nodes: nodes.collect() }
    }

    fn load_into(&self, cache: &mut NetworkCache) {
        for (name, node) in &self.nodes {
            let address = |it: &IpAddr| json!({"type": "InternalIP", "address": it});
            let addresses: Value = node.addresses.iter().map(address).collect();
            let node =
                json!({"spec": {"podCIDRs": node.pod_cidrs}, "status": {"addresses": addresses}});
            let key = (String::new(), name.clone());
            let parsed = cache.apply_change(NodeWatchKind::Nodes, key, Some(&node));
            parsed.expect("every field has the expected type");
        }
        cache.finish_relist(NodeWatchKind::Nodes);
    }
}

#[derive(Debug, thiserror::Error)]
enum RestoreError {
    #[error("failed to read the saved routes file")]
    Read(#[from] io::Error),
    #[error("failed to parse the saved routes file")]
    Parse(#[from] serde_json::Error),
    #[error("the file has format {0}, which needs a newer kactor")]
    NewerFormat(u32),
    #[error(transparent)]
    Network(#[from] NodeNetworkError),
}

impl NodeNetwork {
    /// Starts a task that saves the Nodes to `path` whenever they change.
    pub fn save_routes(self: &Arc<Self>, path: PathBuf) {
        let network = self.clone();
        self.env.start_task(TASK, move || RouteSaver {
            applied: network.routes_applied.subscribe(),
            saved: network.read_saved_routes(&path).ok(),
            next_save_at: Duration::ZERO,
            network: network.clone(),
            path: path.clone(),
        });
    }

    fn read_saved_routes(&self, path: &Path) -> Result<SavedRoutes, RestoreError> {
        let text = atomic_file::read(&*self.env.disk, path, FILE_BYTES_MAX)?;
        let saved: SavedRoutes = serde_json::from_slice(&text)?;
        if saved.format > FORMAT {
            return Err(RestoreError::NewerFormat(saved.format));
        }
        Ok(saved)
    }

    /// Sets up the saved routes, unless a control host has sent the current Nodes or the kernel still has the network
    /// of an earlier run. May block.
    pub fn restore_routes(&self, path: &Path) {
        if !self.env.disk.exists(path) || nft::exists(&self.names.table).unwrap_or(true) {
            return;
        }
        if let Err(error) = self.try_restore_routes(path) {
            tracing::warn!(
                path = %path.display(),
                error = %ErrorChain(&error),
                "failed to restore the routes to other nodes; pods on them are unreachable until a control host responds"
            );
        }
    }

    fn try_restore_routes(&self, path: &Path) -> Result<(), RestoreError> {
        let saved = self.read_saved_routes(path)?;
        let Some(local_node) = saved.nodes.get(&self.config.node_name) else { return Ok(()) };
        {
            // Holding the lock ensures that the saved nodes are added before a Node relist starts. The relist then
            // removes the nodes that no longer exist.
            let mut cache = self.cache();
            if self.has_listed_nodes.load(Ordering::SeqCst) {
                return Ok(());
            }
            saved.load_into(&mut cache);
        }
        tracing::warn!("no control host has responded; using the saved routes to other nodes");
        Ok(self.set_up_node(&local_node.pod_cidrs.join(","))?)
    }
}

struct RouteSaver {
    network: Arc<NodeNetwork>,
    path: PathBuf,
    applied: watch::Receiver<u64>,
    saved: Option<SavedRoutes>,
    next_save_at: Duration,
}

impl Task for RouteSaver {
    async fn activate(&mut self) -> TaskResult {
        let current = {
            let cache = self.network.cache();
            cache.are_nodes_synced().then(|| SavedRoutes::from_cache(&cache))
        };
        if let Some(current) = current.filter(|it| Some(it) != self.saved.as_ref()) {
            let (env, text) = (&self.network.env, serde_json::to_vec(&current)?);
            self.next_save_at = env.monotonic() + SAVE_INTERVAL;
            let written = atomic_file::write(&*env.disk, &self.path, &text).await;
            written.map_err(TaskError::context("failed to save the routes to other nodes"))?;
            self.saved = Some(current);
        }
        Ok(Next::OnChange)
    }

    async fn changed(&mut self) {
        self.network.env.clock.sleep_until(self.next_save_at).await;
        self.applied.next_change().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_and_writes_format_1() {
        let text = r#"{"format":1,"nodes":{"a":{"podCidrs":["10.244.1.0/24","fd00:1::/64"],"addresses":["192.0.2.1"]}}}"#;
        let mut cache = NetworkCache::dual_stack();
        serde_json::from_str::<SavedRoutes>(text).unwrap().load_into(&mut cache);
        assert!(cache.are_nodes_synced() && !cache.is_synced());
        let kubelet = json!({"status": {"nodeInfo": {"kubeletVersion": ""}}});
        let key = (String::new(), "kubelet".to_owned());
        cache.apply_change(NodeWatchKind::Nodes, key, Some(&kubelet)).unwrap();
        assert_eq!(serde_json::to_string(&SavedRoutes::from_cache(&cache)).unwrap(), text);
    }
}
