//! Syncs the routes to other nodes' pods after every change, when an interface comes up again, and periodically,
//! because other programs can remove them.

use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kactor_protocol::ErrorChain;
use kactor_quic::packet_tunnel::SecretKey;
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec, Value, json};
use kactor_runtime::watch;
use sha2::{Digest, Sha256};

use super::encryption_status::ProblemSource;
use super::error::NodeNetworkError;
use super::problems::NetworkComponent;
use super::{NodeNetwork, encrypted_tunnel};
use crate::cidr::{Cidr, IpFamily};
use crate::conntrack::{self, kernel};
use crate::links::connected_routes::ConnectedRouteMonitor;
use crate::links::remote::{self, TunnelEndpoint};
use crate::nat::Nat;
use crate::nft::TableId;
use crate::routes::{self, LocalNetworks, PodRoutes, encrypted};
use crate::{encryption, nft};

const TASK: TaskSpec =
    TaskSpec::new("network/routes", Executor::Blocking, "writes the routes to other nodes' pods")
        .quiet();
const INTERFACE_WATCH: TaskSpec =
    TaskSpec::new("network/interfaces", Executor::Node, "watches for interfaces that come up")
        .without_time_limit();
/// A write can fail for a moment while an interface changes.
const FAILURE_GRACE: Duration = Duration::from_secs(30);
const RESYNC_INTERVAL: Duration = Duration::from_secs(15);

/// The state of a host that encrypts pod traffic.
pub(super) struct PodEncryptionState {
    /// Generated at each start and kept only in memory.
    pub(super) key: SecretKey,
    pub(super) nat: Nat,
    cluster_cidrs: Vec<Cidr>,
    /// Publishes the routes to the tunnel task.
    routes: watch::Sender<encrypted::EncryptedRoutes>,
}

impl PodEncryptionState {
    /// Returns `None` if encryption is not enabled in `dir`.
    pub(super) fn load(env: &Env, dir: &Path) -> io::Result<Option<Self>> {
        Ok(encryption::read(&*env.disk, dir)?.map(
            |encryption::EncryptionSettings { cluster_cidrs, nat }| {
                let mut seed = [0; 32];
                env.entropy.fill(&mut seed);
                Self {
                    key: SecretKey::new(seed),
                    nat,
                    cluster_cidrs,
                    routes: watch::Sender::default(),
                }
            },
        ))
    }
}

/// The routes that were last written to the kernel.
#[derive(PartialEq, Eq)]
struct AppliedRoutes {
    routes: RoutePlan,
    are_nodes_synced: bool,
}

impl AppliedRoutes {
    fn is_empty(&self) -> bool {
        matches!(&self.routes, RoutePlan::Unencrypted(it) if it.is_empty())
    }
}

#[derive(PartialEq, Eq)]
enum RoutePlan {
    Unencrypted(PodRoutes),
    Encrypted(encrypted::EncryptedRoutes),
}

impl NodeNetwork {
    /// If encryption is off, removes the device and rules left by an earlier run that had it on.
    pub(super) fn remove_stale_encryption(&self) -> Result<(), NodeNetworkError> {
        if self.encryption.is_none() && !self.started.load(Ordering::SeqCst) {
            nft::remove(&self.names.encrypted_table)?;
            remote::remove_encrypted(&self.names)?;
        }
        Ok(())
    }

    /// Blocks unencrypted pod traffic at startup if the kernel still has rules from when kactor ran without
    /// encryption: the old routes still work, and the API may be unavailable for a long time. Without such rules,
    /// blocking is left to `enforce_encryption`, because the pod CIDRs have not yet been checked for overlaps with the
    /// host's networks.
    pub(super) fn block_stale_unencrypted_routes(&self) {
        let Some(encryption) = self.encryption.as_ref().filter(|_| self.cni.is_none()) else {
            return;
        };
        let block_family = |family| {
            let has_table = |name: &str| nft::exists(TableId { family, name });
            if has_table(&self.names.table)? && !has_table(&self.names.encrypted_table)? {
                return nft::table::encrypted::block_unencrypted(
                    &self.names,
                    family,
                    &encryption.cluster_cidrs,
                );
            }
            Ok(())
        };
        // `enforce_encryption` retries, and keeps the node from becoming ready if it fails.
        for error in IpFamily::BOTH.into_iter().filter_map(|it| block_family(it).err()) {
            tracing::error!(
                error = %ErrorChain(&error),
                "failed to block unencrypted pod traffic; packets may still leave unencrypted"
            );
        }
    }

    /// Sets up encryption before the node accepts pods, so that no pod packet leaves unencrypted. If this fails, the
    /// node is not ready.
    pub(super) fn enforce_encryption(&self) -> Result<(), NodeNetworkError> {
        if self.encryption.is_some() && !self.started.load(Ordering::SeqCst) {
            // On failure, clear the IPAM state, so that no pod can be attached.
            self.sync_routes(None).inspect_err(|_| *self.ipam() = None)?;
            self.clear_unencrypted_flows();
        }
        Ok(())
    }

    /// Deletes the conntrack entries of UDP flows that started before encryption was enabled. Call it after the rules
    /// are written, so that the next packet gets a source address that the peer accepts.
    fn clear_unencrypted_flows(&self) {
        let Some(encryption) = &self.encryption else { return };
        for pod_cidr in
            self.families().iter().filter_map(|it| Some(self.rule_context(*it)?.pod_cidr))
        {
            let cleared = kernel::delete_matching(pod_cidr.family(), &|it| {
                conntrack::needs_unencrypted_route(it, pod_cidr, &encryption.cluster_cidrs)
            });
            if let Err(error) = cleared {
                tracing::warn!(
                    error = %ErrorChain(&error),
                    "failed to delete conntrack entries from before encryption; those UDP flows may get no replies"
                );
            }
        }
    }

    /// One activation lasts until the watch fails. The periodic sync makes up for what is missed until the next.
    async fn watch_interfaces(&self) -> TaskResult {
        let Err(error) =
            self.env.report_success_once_stable(self.notify_of_connected_routes()).await;
        Err(TaskError::context("failed to watch the host's routes")(error))
    }

    async fn notify_of_connected_routes(&self) -> io::Result<Infallible> {
        let monitor = ConnectedRouteMonitor::open()?;
        loop {
            monitor.added().await?;
            self.routes_lost.notify_one();
        }
    }

    pub(super) fn start_route_sync(self: &Arc<Self>) {
        if let Some(encryption) = &self.encryption {
            let config = encrypted_tunnel::EncryptedTunnelConfig {
                env: self.env.clone(),
                device: self.names.encrypted_tunnel.clone(),
                key: encryption.key.clone(),
                routes: encryption.routes.subscribe(),
                reporter: self.encryption_reporter.clone(),
            };
            encrypted_tunnel::start(config);
        }
        let network = self.clone();
        self.env.start_task_fn(INTERFACE_WATCH, async move || network.watch_interfaces().await);
        let network = self.clone();
        self.env.start_task(TASK, move || RouteSync {
            network: network.clone(),
            applied: None,
            resync_at: Duration::ZERO,
            failing_since: None,
        });
    }

    /// Updates the kernel, unless the desired routes equal `applied`.
    fn sync_routes(
        &self,
        applied: Option<&AppliedRoutes>,
    ) -> Result<AppliedRoutes, NodeNetworkError> {
        let (endpoint, pod_cidr6) = {
            let ipam = self.ipam();
            let ipam = ipam.as_ref().ok_or(NodeNetworkError::NoPodCidr)?;
            let endpoint = TunnelEndpoint {
                pod_cidr: ipam.cidr(),
                gateway: ipam.gateway(),
                gateway6: ipam.gateway6(),
                vni: self.vni(),
            };
            (endpoint, ipam.cidr6())
        };
        let host_addresses = remote::host_addresses(&self.names)?;
        let local = LocalNetworks {
            node_name: &self.config.node_name,
            pod_cidr: endpoint.pod_cidr,
            service_cidr: self.service_cidr,
            ipv6: pod_cidr6.zip(self.service_cidr6).map(<[_; 2]>::from),
            host_addresses: &host_addresses,
        };
        let mut desired = {
            let cache = self.cache();
            let routes = match &self.encryption {
                None => RoutePlan::Unencrypted(routes::plan(&local, &cache)),
                Some(it) => {
                    RoutePlan::Encrypted(encrypted::plan(&local, &cache, &it.cluster_cidrs))
                }
            };
            AppliedRoutes { routes, are_nodes_synced: cache.are_nodes_synced() }
        };
        if applied != Some(&desired)
            && let RoutePlan::Unencrypted(routes) = &mut desired.routes
        {
            self.sync_flannel_device(&endpoint, routes, desired.are_nodes_synced);
        }
        match &desired.routes {
            _ if applied == Some(&desired) => return Ok(desired),
            RoutePlan::Unencrypted(routes) => {
                remote::sync(&self.names, &endpoint, routes, desired.are_nodes_synced)?;
            }
            RoutePlan::Encrypted(routes) => {
                self.sync_encrypted_routes(&endpoint, routes, desired.are_nodes_synced)?
            }
        }
        // Keep the peers of an earlier run until all nodes are known.
        if desired.are_nodes_synced {
            self.allow_peer_traffic(&desired.routes)?;
            let unencrypted = match &desired.routes {
                RoutePlan::Unencrypted(routes) => Some(routes),
                RoutePlan::Encrypted(_) => None,
            };
            self.serve_other_nodes(endpoint.gateway, unencrypted)?;
        }
        Ok(desired)
    }

    fn allow_peer_traffic(&self, routes: &RoutePlan) -> Result<(), nft::NftError> {
        let (port, peers) = match routes {
            RoutePlan::Unencrypted(routes) => {
                let hosts = routes.tunneled.values().map(|it| it.host);
                let flannel = routes.flannel.iter().flat_map(|it| it.tunneled.values());
                (remote::TUNNEL_PORT, hosts.chain(flannel.map(|it| it.public_ip)).collect())
            }
            RoutePlan::Encrypted(routes) => {
                let nodes = routes.peers.values().flat_map(|it| &it.nodes);
                (encryption::PORT, nodes.map(|it| it.1).collect())
            }
        };
        nft::table::peers::replace(&self.names.peers_table(), port, &peers)
    }

    /// Updates the tunnel task first, so that the connection to a removed node is closed even if the kernel calls fail.
    /// Routes and rules each prevent leaks independently, so both are attempted even if one fails.
    fn sync_encrypted_routes(
        &self,
        endpoint: &TunnelEndpoint,
        routes: &encrypted::EncryptedRoutes,
        are_nodes_synced: bool,
    ) -> Result<(), NodeNetworkError> {
        if let Some(encryption) = &self.encryption {
            encryption.routes.send_replace(routes.clone());
        }
        let routed = remote::sync_encrypted(&self.names, endpoint, routes, are_nodes_synced);
        let networks =
            routed.as_ref().map_or_else(|_| routes.networks.iter().copied().collect(), Vec::clone);
        for pod_cidr in &routes.local_cidrs {
            nft::table::encrypted::replace(&self.names, *pod_cidr, &networks)?;
        }
        routed?;
        Ok(())
    }

    /// Derives the VNI from the Service CIDR, which is the same on all hosts of a cluster and must differ between two
    /// clusters on one host.
    fn vni(&self) -> u32 {
        let digest = Sha256::digest(self.service_cidr.to_string().as_bytes());
        u32::from_be_bytes([0, digest[0], digest[1], digest[2]]).max(1)
    }

    fn report_route_problem(&self, problem: Option<String>) {
        self.encryption_reporter.set_problem(
            ProblemSource::Routes,
            problem.clone().filter(|_| self.encryption.is_some()),
        );
        self.encryption_reporter.wake.notify_one(); // Node keys may have changed.
        let mut current = self.routes_problem.lock();
        if problem.is_some() && *current != problem {
            let text = problem.as_deref().unwrap_or_default();
            tracing::warn!(error = %text, "some pods on other nodes are unreachable from this host");
        }
        *current = problem;
    }
}

struct RouteSync {
    network: Arc<NodeNetwork>,
    applied: Option<AppliedRoutes>,
    /// A fixed time, because in a large cluster constant changes would postpone a timer forever.
    resync_at: Duration,
    failing_since: Option<Duration>,
}

impl Task for RouteSync {
    async fn activate(&mut self) -> TaskResult {
        let (network, now) = (&self.network, self.network.env.monotonic());
        let mut applied = self.applied.take();
        if now >= self.resync_at {
            self.resync_at = now + RESYNC_INTERVAL;
            applied = applied.filter(AppliedRoutes::is_empty);
        }
        let generation = network.routes_and_policies_generation.load(Ordering::SeqCst);
        let synced = network.sync_routes(applied.as_ref()).map_err(|error| {
            network.report_route_problem(Some(error.message()));
            let message = format!("failed to write the routes to other nodes: {}", error.message());
            if now >= *self.failing_since.get_or_insert(now) + FAILURE_GRACE {
                network.problems.set(NetworkComponent::Routes, Some(message.clone()));
            }
            TaskError::new(message)
        })?;
        let (RoutePlan::Unencrypted(PodRoutes { problems, .. })
        | RoutePlan::Encrypted(encrypted::EncryptedRoutes { problems, .. })) = &synced.routes;
        network.report_route_problem((!problems.is_empty()).then(|| problems.join("; ")));
        network.problems.set(NetworkComponent::Routes, None);
        network.routes_applied.send_replace(generation);
        let next =
            if synced.is_empty() { Next::OnChange } else { Next::After(self.resync_at - now) };
        (self.applied, self.failing_since) = (Some(synced), None);
        Ok(next)
    }

    async fn changed(&mut self) {
        tokio::select! { biased;
            () = self.network.routes_lost.notified() => self.applied = None,
            () = self.network.wake_routes.notified() => {}
        }
    }

    fn state(&self) -> Value {
        json!({ "nodesSynced": self.applied.as_ref().map(|it| it.are_nodes_synced) })
    }
}
