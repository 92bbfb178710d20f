//! Syncs the routes to other nodes' pods after every change, when the kernel reports a loss, and periodically for what
//! it is not asked to report, such as overwritten neighbor entries.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kactor_protocol::ErrorChain;
use kactor_runtime::env::Executor;
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec, Value, json};
use kactor_runtime::{report, watch};
use kactor_tunnel::SecretKey;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use super::encryption_status::ProblemSource;
use super::error::NodeNetworkError;
use super::path_prober::ProbeTargets;
use super::problems::NetworkComponent;
use super::table_monitor::TableMonitor;
use super::{NodeNetwork, encrypted_tunnel};
use crate::cidr::IpFamily;
use crate::conntrack::{self, kernel};
use crate::links::remote::{self, TunnelEndpoint};
use crate::nft::TableId;
use crate::nft::fingerprint::{self, TableFingerprint};
use crate::nft::table::peers::{self, PeerRules, VxlanGuard};
use crate::paths::PathKind;
use crate::routes::host_paths::{self, PathPeers, SkippedHost};
use crate::routes::{self, LocalNetworks, PodRoutes, encrypted};
use crate::{links, nft};

const TASK: TaskSpec =
    TaskSpec::new("network/routes", Executor::Blocking, "writes the routes to other nodes' pods")
        .quiet();
/// A write can fail for a moment while an interface changes.
const FAILURE_GRACE: Duration = Duration::from_secs(30);
const SOURCE_LOOKUPS_MAX: usize = 256;
const RESYNC_INTERVAL: Duration = Duration::from_secs(15);

/// What connects this host to others, besides its routes.
#[derive(Default)]
pub(super) struct PeerState {
    /// Generated on first use and kept only in memory.
    tunnel_key: OnceLock<SecretKey>,
    tunnel_routes: watch::Sender<encrypted::EncryptedRoutes>,
    is_tunnel_started: AtomicBool,
    /// Whether the last successful write was of encrypted routes.
    is_encrypted: AtomicBool,
    /// Remembered because every write makes the firewall task read all of nftables again.
    written_rules: Mutex<Option<(PeerRules, TableFingerprint)>>,
    pub(super) ledger: Mutex<remote::RouteLedger>,
}

/// The routes that were last written to the kernel.
#[derive(PartialEq, Eq)]
struct AppliedRoutes {
    routes: RoutePlan,
    are_nodes_synced: bool,
    skipped: Vec<SkippedHost>,
    tcp_probe_ports: Vec<u16>,
}

impl AppliedRoutes {
    fn is_empty(&self) -> bool {
        matches!(&self.routes, RoutePlan::Unencrypted(it) if it.is_empty())
            // Nothing announces the bridge of another node on this machine.
            && self.skipped.iter().all(|it| it.is_local)
    }
}

#[derive(PartialEq, Eq)]
enum RoutePlan {
    Unencrypted(Box<PodRoutes>),
    Encrypted(encrypted::EncryptedRoutes),
}

impl RoutePlan {
    fn paths(&self) -> &PathPeers {
        match self {
            Self::Unencrypted(it) => &it.paths,
            Self::Encrypted(it) => &it.paths,
        }
    }

    fn tunnel(&self) -> &encrypted::EncryptedRoutes {
        match self {
            Self::Unencrypted(it) => &it.fallback,
            Self::Encrypted(it) => it,
        }
    }

    fn peer_rules(&self, endpoint: &TunnelEndpoint, tcp_probe_ports: &[u16]) -> PeerRules {
        let has_hosts = !self.paths().is_empty();
        let mut rules = PeerRules {
            tunnel_hosts: self
                .tunnel()
                .peers
                .values()
                .flat_map(|it| &it.nodes)
                .map(|it| it.1)
                .collect(),
            probe_address: has_hosts.then_some(endpoint.gateway),
            tcp_probe_ports: if has_hosts { tcp_probe_ports.to_vec() } else { Vec::new() },
            ..PeerRules::default()
        };
        if let Self::Unencrypted(routes) = self {
            let hosts = routes.tunneled.values().chain(routes.standby_vxlan.values());
            let flannel = routes.flannel.iter().flat_map(|it| it.tunneled.values());
            rules.vxlan_hosts =
                hosts.map(|it| it.host).chain(flannel.map(|it| it.public_ip)).collect();
            let working = routes.paths.values().filter(|it| {
                it.options.installed.has_vxlan_worked && it.options.is_open(PathKind::Vxlan)
            });
            rules.vxlan_guard =
                (has_hosts && !routes.accepts_any_vxlan_source).then(|| VxlanGuard {
                    vni: endpoint.vni,
                    pod_cidr: endpoint.pod_cidr,
                    working_hosts: working.map(|it| it.host).collect(),
                });
            let narrow = routes.reduced_mtu.iter().filter(|it| routes.direct.contains_key(*it));
            rules.narrow_networks = narrow.copied().collect();
            rules.gateway_source_networks = routes.from_gateway.iter().copied().collect();
            rules.fallback_source = routes.fallback.is_enabled().then_some(endpoint.pod_cidr);
        }
        rules
    }
}

impl NodeNetwork {
    pub(super) fn tunnel_key(&self) -> &SecretKey {
        self.peer_state.tunnel_key.get_or_init(|| {
            let mut seed = [0; 32];
            self.env.entropy.fill(&mut seed);
            SecretKey::new(seed)
        })
    }

    /// If encryption is off, removes the device and rules left by an earlier run that had it on, or else takes over
    /// that run's paths.
    pub(super) fn adopt_earlier_routes(&self) -> Result<(), NodeNetworkError> {
        if self.encryption.mode().settings.is_none() && !self.started.load(Ordering::SeqCst) {
            if self.cni.is_some() || nft::exists(&self.names.encrypted_table)? {
                remote::remove_encrypted(&self.names)?;
            }
            nft::remove(&self.names.encrypted_table)?;
            let installed = remote::installed_paths(&self.names)?;
            self.cache().path_choices = installed;
        }
        Ok(())
    }

    /// Blocks unencrypted pod traffic at startup if the kernel still has rules from when kactor ran without
    /// encryption: the old routes still work, and the API may be unavailable for a long time. Without such rules,
    /// blocking is left to `enforce_encryption`, because the pod CIDRs have not yet been checked for overlaps with the
    /// host's networks.
    pub(super) fn block_stale_unencrypted_routes(&self) {
        let Some(encryption) = self.encryption.mode().settings.filter(|_| self.cni.is_none())
        else {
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
        if self.encryption.mode().settings.is_some() && !self.started.load(Ordering::SeqCst) {
            // On failure, clear the IPAM state, so that no pod can be attached.
            self.sync_routes(None).inspect_err(|_| *self.ipam() = None)?;
        }
        Ok(())
    }

    /// Deletes the conntrack entries of UDP flows that started before encryption was enabled. Call it after the rules
    /// are written, so that the next packet gets a source address that the peer accepts.
    fn clear_unencrypted_flows(&self) {
        let Some(encryption) = self.encryption.mode().settings else { return };
        for pod_cidr in
            self.families().iter().filter_map(|it| Some(self.rule_context(*it)?.pod_cidr))
        {
            let cleared = kernel::delete_matching(pod_cidr.family(), &|it| {
                conntrack::needs_unencrypted_route(it, pod_cidr, &encryption.cluster_cidrs)
            });
            if let Err(error) = cleared {
                report::warn(
                    "failed to delete conntrack entries from before encryption; those UDP flows may get no replies",
                    ErrorChain(&error),
                );
            }
        }
    }

    /// Hands `routes` to the tunnel task, which starts when it is first needed.
    fn update_tunnel(&self, routes: &encrypted::EncryptedRoutes) {
        let state = &self.peer_state;
        state.tunnel_routes.send_replace(routes.clone());
        let is_needed = routes.is_enabled() && self.started.load(Ordering::SeqCst);
        if is_needed && !state.is_tunnel_started.swap(true, Ordering::SeqCst) {
            encrypted_tunnel::start(encrypted_tunnel::EncryptedTunnelConfig {
                env: self.env.clone(),
                device: self.names.encrypted_tunnel.clone(),
                key: self.tunnel_key().clone(),
                routes: state.tunnel_routes.subscribe(),
                reporter: self.encryption_reporter.clone(),
            });
        }
    }

    pub(super) fn start_route_sync(self: &Arc<Self>) {
        let network = self.clone();
        self.env.start_task(TASK, move || RouteSync {
            network: network.clone(),
            monitors: [
                TableMonitor::new(&network, &network.names.peers_table(), "input"),
                TableMonitor::new(&network, &network.names.encrypted_table, "in"),
                TableMonitor::new(&network, &network.names.dns_table(), "prerouting"),
            ],
            is_bridge_damaged: false,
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
        let mode = self.encryption.mode();
        let mut desired = {
            let mut cache = self.cache();
            if mode.settings.is_none() && self.peer_state.is_encrypted.load(Ordering::SeqCst) {
                cache.path_choices.clear(); // The tunnel was the only candidate, not the best.
            }
            let routes = match &mode.settings {
                None => RoutePlan::Unencrypted(Box::new(routes::plan(&local, &cache))),
                Some(it) => {
                    let mut routes = encrypted::plan(&local, &cache, &it.cluster_cidrs);
                    if mode.refusal.is_some() {
                        routes.peers.clear();
                        routes.paths.clear();
                    }
                    RoutePlan::Encrypted(routes)
                }
            };
            AppliedRoutes {
                skipped: host_paths::skipped_hosts(&local, &cache, routes.paths()),
                routes,
                are_nodes_synced: cache.are_nodes_synced(),
                tcp_probe_ports: self.path_prober.tcp_ports(),
            }
        };
        if applied != Some(&desired)
            && let RoutePlan::Unencrypted(routes) = &mut desired.routes
        {
            self.sync_flannel_device(&endpoint, routes, desired.are_nodes_synced);
        }
        if applied == Some(&desired) {
            return Ok(desired);
        }
        let is_synced = desired.are_nodes_synced;
        let admitted = self.write_peer_rules(&endpoint, &desired);
        let written = match &desired.routes {
            // No VXLAN device is opened before the rules that guard it.
            RoutePlan::Unencrypted(routes) => {
                admitted.and_then(|()| self.sync_unencrypted_routes(&endpoint, routes, is_synced))
            }
            RoutePlan::Encrypted(routes) => {
                self.sync_encrypted_routes(&endpoint, routes, is_synced).and(admitted)
            }
        };
        // Also after a failure, because another path may work.
        if is_synced {
            let targets = ProbeTargets {
                peers: desired.routes.paths().clone(),
                skipped: desired.skipped.clone(),
                vxlan: remote::path_device(&self.names.tunnel)?,
                tunnel: remote::path_device(&self.names.encrypted_tunnel)?,
            };
            self.set_probe_targets(&endpoint, targets);
        }
        written?;
        let was_encrypted =
            self.peer_state.is_encrypted.swap(mode.settings.is_some(), Ordering::SeqCst);
        if !was_encrypted {
            self.clear_unencrypted_flows();
        }
        if is_synced {
            let peers = desired.routes.paths().keys().copied().take(SOURCE_LOOKUPS_MAX);
            let sources = peers.filter_map(remote::source_address);
            let sources = sources.filter(|it| !endpoint.pod_cidr.contains(*it)).collect();
            *self.encryption_reporter.route_sources.lock() = Some(sources);
            let unencrypted = match &desired.routes {
                RoutePlan::Unencrypted(routes) => Some(&**routes),
                RoutePlan::Encrypted(_) => None,
            };
            self.serve_other_nodes(endpoint.gateway, unencrypted)?;
        }
        Ok(desired)
    }

    /// Keeps the peers of an earlier run until all nodes are known.
    fn write_peer_rules(
        &self,
        endpoint: &TunnelEndpoint,
        desired: &AppliedRoutes,
    ) -> Result<(), NodeNetworkError> {
        let table = self.names.peers_table();
        let rules = desired.routes.peer_rules(endpoint, &desired.tcp_probe_ports);
        let current = (rules, fingerprint::read(&table, "input")?);
        let mut written = self.peer_state.written_rules.lock();
        let is_outdated = desired.are_nodes_synced && written.as_ref() != Some(&current);
        if is_outdated || !nft::exists(&table)? {
            peers::replace(&self.names, &current.0)?;
            *written = Some((current.0, fingerprint::read(&table, "input")?));
        }
        Ok(())
    }

    /// The tunnel task is stopped before its device is removed, and started after it is created.
    fn sync_unencrypted_routes(
        &self,
        endpoint: &TunnelEndpoint,
        routes: &PodRoutes,
        are_nodes_synced: bool,
    ) -> Result<(), NodeNetworkError> {
        if nft::exists(&self.names.encrypted_table)? {
            nft::remove(&self.names.encrypted_table)?;
        }
        if !routes.fallback.is_enabled() {
            self.update_tunnel(&routes.fallback);
        }
        let written = remote::sync(
            &self.names,
            endpoint,
            routes,
            are_nodes_synced,
            &mut self.peer_state.ledger.lock(),
        );
        self.update_tunnel(&routes.fallback);
        Ok(written?)
    }

    /// Updates the tunnel task first, so that the connection to a removed node is closed even if the kernel calls fail.
    /// Routes and rules each prevent leaks independently, so both are attempted even if one fails.
    fn sync_encrypted_routes(
        &self,
        endpoint: &TunnelEndpoint,
        routes: &encrypted::EncryptedRoutes,
        are_nodes_synced: bool,
    ) -> Result<(), NodeNetworkError> {
        self.update_tunnel(routes);
        let routed = remote::sync_encrypted(
            &self.names,
            endpoint,
            routes,
            are_nodes_synced,
            &mut self.peer_state.ledger.lock(),
        );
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
            problem.clone().filter(|_| self.encryption.mode().settings.is_some()),
        );
        self.encryption_reporter.wake.notify_one(); // Node keys may have changed.
        let mut current = self.routes_problem.lock();
        if problem.is_some() && *current != problem {
            let text = problem.as_deref().unwrap_or_default();
            report::warn("some pods on other nodes are unreachable from this host", text);
        }
        *current = problem;
    }
}

struct RouteSync {
    network: Arc<NodeNetwork>,
    applied: Option<AppliedRoutes>,
    monitors: [TableMonitor; 3],
    /// Stays set until a repair is complete, because half of one looks intact.
    is_bridge_damaged: bool,
    /// A fixed time, because in a large cluster constant changes would postpone a timer forever.
    resync_at: Duration,
    failing_since: Option<Duration>,
}

impl RouteSync {
    /// Reports and restores what `sync_routes` does not write.
    fn check_for_losses(&mut self) -> Result<(), links::LinkError> {
        let network = &self.network;
        let Some(ipam) = network.ipam().clone() else { return Ok(()) };
        self.is_bridge_damaged |= !network.is_bridge_intact(&ipam)?;
        if self.is_bridge_damaged {
            network.report_repair("the bridge of the local pods and its routes");
            network.set_up_bridge(&ipam)?;
            self.is_bridge_damaged = false;
            network.request_service_sync(); // A new bridge lacks `route_localnet`.
        }
        Ok(())
    }
}

impl Task for RouteSync {
    async fn activate(&mut self) -> TaskResult {
        let mut applied = self.applied.take();
        let checked = if applied.is_none() { self.check_for_losses() } else { Ok(()) };
        let (network, now) = (&self.network, self.network.env.monotonic());
        if now >= self.resync_at {
            self.resync_at = now + RESYNC_INTERVAL;
            applied = applied.filter(AppliedRoutes::is_empty);
        }
        let generation = network.routes_and_policies_generation.load(Ordering::SeqCst);
        let synced = network.sync_routes(applied.as_ref());
        let losses = std::mem::take(&mut network.peer_state.ledger.lock().losses);
        losses.into_iter().for_each(|it| network.report_repair(it));
        if synced.is_err() || synced.as_ref().ok() != applied.as_ref() {
            for family in network.families() {
                self.monitors.iter_mut().for_each(|it| it.record_write(*family));
            }
        }
        let synced = checked.map_err(NodeNetworkError::from).and(synced).map_err(|error| {
            network.report_route_problem(Some(error.message()));
            let message = format!("failed to write the routes to other nodes: {}", error.message());
            if now >= *self.failing_since.get_or_insert(now) + FAILURE_GRACE {
                network.problems.set(NetworkComponent::Routes, Some(message.clone()));
            }
            TaskError::new(message)
        })?;
        let problems = match &synced.routes {
            RoutePlan::Unencrypted(it) => &it.problems,
            RoutePlan::Encrypted(it) => &it.problems,
        };
        network.report_route_problem((!problems.is_empty()).then(|| problems.join("; ")));
        network.problems.set(NetworkComponent::Routes, None);
        network.routes_applied.send_replace(generation);
        let next =
            if synced.is_empty() { Next::OnChange } else { Next::After(self.resync_at - now) };
        (self.applied, self.failing_since) = (Some(synced), None);
        Ok(next)
    }

    async fn changed(&mut self) {
        let (network, [peers, encrypted, dns]) = (&*self.network, &mut self.monitors);
        tokio::select! { biased;
            () = peers.wait_for_damage(network) => {}
            () = encrypted.wait_for_damage(network) => {}
            () = dns.wait_for_damage(network) => {}
            () = network.routes_lost.notified() => {}
            () = network.wake_routes.notified() => return,
        }
        self.applied = None;
    }

    fn state(&self) -> Value {
        json!({ "nodesSynced": self.applied.as_ref().map(|it| it.are_nodes_synced) })
    }
}
