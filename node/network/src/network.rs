//! One node's network: carries out the node agent's requests on this host.
//!
//! A thin IO layer over `ipam`, `links`, `ruleset`, `routes`, `nft` and `dns`. IP leases are persisted before an
//! address is used. One task writes the rules: every change wakes it, and it writes only the latest state. Until
//! Services and endpoints are fully synced, that task leaves an existing table alone, so restarting kactor breaks no
//! connection. Netlink calls run on the blocking executor.

use std::collections::BTreeMap;
use std::future::Future;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use async_trait::async_trait;
use kactor_facts::{FailedConnection, FailedLookup};
use kactor_interfaces::{
    HostNetwork, NetworkNodeClient, NetworkSetupError, NetworkWatchSink, PodNetworkBackend,
    PodNetworkError, PodNetworkRequest, PortMapping, ProtectionGap, ServiceLinkProvider,
    UnenforcedPolicies,
};
use kactor_json::Value;
use kactor_plugins::versioned;
use kactor_pod::environment::{LinkedPort, LinkedService};
use kactor_pod::pod_files::ResolvConf;
use kactor_protocol::ErrorChain;
use kactor_protocol::node::NodeWatchKind;
use kactor_runtime::env::Env;
use kactor_runtime::watch;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::cache::NetworkCache;
use crate::cidr::{Cidr, IpFamily};
use crate::cni::{self, CniRunner};
use crate::dns::zone::{ClusterDomainError, DNS_INDEX, DnsZone};
use crate::dns::{DNS_PORT, DnsServer};
use crate::ipam::{HostPortMapping, PodIpam};
use crate::names::NetworkNames;
use crate::nft::forwarding::FirewallRuleWriter;
use crate::ruleset::RuleContext;
use crate::{atomic_file, encryption, links, nft};

pub use self::dns_delegation::ZoneFeed;
use self::encryption_mode::EncryptionState;
use self::encryption_status::EncryptionReporter;
use self::error::NodeNetworkError;
use self::load_balancer_sync::LoadBalancerSync;
pub use self::overrides::NetworkOverrides;
use self::path_prober::PathProberInput;
use self::pod_facts::FactSources;
use self::policy_sync::PolicySync;
use self::problems::NetworkProblems;
pub use self::purge::{NetworkPurgeError, purge};
use self::route_sync::PeerState;

mod bridge;
mod cluster_conflicts;
mod cluster_dns;
mod cni_mode;
mod conntrack_cleanup;
mod dns_delegation;
mod encrypted_tunnel;
mod encryption_mode;
mod encryption_status;
mod error;
mod host_firewall;
mod kernel_watch;
mod leftover_monitor;
mod load_balancer_sync;
mod overrides;
mod path_prober;
mod peering_sync;
mod pod_dialer;
mod pod_facts;
mod policy_sync;
mod port_conflicts;
mod problems;
mod purge;
mod route_sync;
mod saved_routes;
mod service_sync;
mod table_monitor;
mod tcp_probes;

const IPAM_FILE: &str = "addresses.json";
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// Configuration of a node's network. `node_id` distinguishes this node's interfaces and nftables tables from those of
/// other kactor nodes on the host.
#[derive(Debug, Clone)]
pub struct NetworkConfig {
    pub node_id: String,
    pub node_name: String,
    /// The Service CIDR, such as `10.96.0.0/16`. Its tenth address is the cluster DNS address.
    pub service_cidr: String,
    /// The IPv6 Service CIDR, such as `fd00:10:96::/112`. If set, the node is dual-stack. Otherwise IPv6 is left
    /// untouched.
    pub service_cidr6: Option<String>,
    /// The cluster domain, such as `cluster.local`.
    pub domain: String,
    /// Directory for this node's pod IP allocations. Created if missing.
    pub data_dir: PathBuf,
    /// The host's nameservers, for names outside the cluster domain.
    pub resolvers: Vec<IpAddr>,
    /// Set if CNI plugins connect pods.
    pub cni: Option<cni::CniSettings>,
}

#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    #[error("invalid Service CIDR: {reason}")]
    ServiceCidr { reason: String },
    #[error("invalid cluster domain {domain}: {reason}")]
    Domain { domain: String, reason: ClusterDomainError },
    #[error("failed to read the pod encryption setting")]
    Encryption(#[source] std::io::Error),
}

/// A node's network. Implements the agent's `PodNetworkBackend`, `NetworkWatchSink`, `PodDialer` and
/// `ServiceLinkProvider`.
pub struct NodeNetwork {
    env: Env,
    config: NetworkConfig,
    names: NetworkNames,
    service_cidr: Cidr,
    /// Set in a dual-stack cluster.
    service_cidr6: Option<Cidr>,
    dns_address: Ipv4Addr,
    cache: Arc<Mutex<NetworkCache>>,
    /// Set once the node has a pod CIDR.
    ipam: Mutex<Option<PodIpam>>,
    /// Serializes changes to leases and links, so that an older state never overwrites the file.
    attach_lock: tokio::sync::Mutex<()>,
    /// Held until a write of the leases has finished. A canceled caller releases `attach_lock` before that.
    ipam_write_lock: Arc<tokio::sync::Mutex<()>>,
    dns_server: DnsServer,
    /// Set if another process serves DNS instead of `dns_server`.
    zone_feed: OnceLock<Arc<ZoneFeed>>,
    /// Whether the control plane has started to send the list of Nodes.
    has_listed_nodes: AtomicBool,
    follows_resolv_conf: AtomicBool,
    overrides: OnceLock<NetworkOverrides>,
    chosen_parts: Mutex<crate::leftovers::ChosenParts>,
    started: AtomicBool,
    wake_rules: Notify,
    /// Incremented on every change that may affect the Service rules. `rules_applied` is the generation that the
    /// kernel's rules reflect.
    rules_generation: AtomicU64,
    rules_applied: watch::Sender<u64>,
    problems: NetworkProblems,
    /// Like `rules_generation`, but not incremented for Service changes, which do not affect routes or policies.
    routes_and_policies_generation: AtomicU64,
    /// The counterparts of `wake_rules`, `rules_applied` and `problems` for routes to other nodes' pods.
    wake_routes: Notify,
    routes_applied: watch::Sender<u64>,
    /// Notified when the kernel may lack routes that were written.
    routes_lost: Notify,
    /// Notified when anyone has changed one of this node's nftables tables.
    tables_changed: watch::Sender<()>,
    wake_firewall: Notify,
    peer_state: PeerState,
    path_prober: PathProberInput,
    routes_problem: Mutex<Option<String>>,
    /// What this Node should announce to nodes that are not kactor hosts. `None` until the routes are written.
    peering_annotations: Mutex<Option<crate::peering::PeeringAnnotations>>,
    encryption: EncryptionState,
    encryption_reporter: Arc<EncryptionReporter>,
    policy_sync: PolicySync,
    facts: FactSources,
    load_balancer_sync: LoadBalancerSync,
    cni: Option<Arc<CniRunner>>,
    /// Lets methods spawn tasks, which keep the network alive as long as their executors run.
    this: Weak<NodeNetwork>,
}

impl NodeNetwork {
    pub fn new(env: Env, config: NetworkConfig) -> Result<Arc<Self>, NetworkError> {
        let invalid = |reason: String| NetworkError::ServiceCidr { reason };
        let parse_cidr = |family, text: &str| {
            Cidr::parse_with_family(family, text).map_err(|it| invalid(it.to_string()))
        };
        let service_cidr = parse_cidr(IpFamily::V4, &config.service_cidr)?;
        let service_cidr6 =
            config.service_cidr6.as_deref().map(|it| parse_cidr(IpFamily::V6, it)).transpose()?;
        let dns_address = service_cidr.ipv4_address_at(DNS_INDEX).ok_or_else(|| {
            invalid(format!("{service_cidr} is too small; use a /28 or larger network"))
        })?;
        let zone = DnsZone::new(&config.domain, service_cidr)
            .map(|it| it.with_ipv6(service_cidr6))
            .map_err(|reason| NetworkError::Domain { domain: config.domain.clone(), reason })?;
        let resolvers = config.resolvers.iter().map(|it| SocketAddr::new(*it, DNS_PORT)).collect();
        let cache = Arc::new(Mutex::new(if service_cidr6.is_some() {
            NetworkCache::dual_stack()
        } else {
            NetworkCache::default()
        }));
        let dns_server = DnsServer {
            env: env.clone(),
            zone: Arc::new(zone),
            cache: cache.clone(),
            resolvers: Arc::new(Mutex::new(resolvers)),
            own_address: SocketAddr::from((dns_address, DNS_PORT)),
            upstreams: Arc::default(),
            failed_lookups: Arc::default(),
        };
        let cni = config.cni.clone().map(|it| Arc::new(CniRunner::new(env.clone(), it)));
        let encryption =
            encryption::read(&*env.disk, &config.data_dir).map_err(NetworkError::Encryption)?;
        let network = Arc::new_cyclic(|this| Self {
            names: NetworkNames::for_node(&config.node_id),
            env,
            config,
            service_cidr,
            service_cidr6,
            dns_address,
            cache,
            ipam: Mutex::new(None),
            attach_lock: tokio::sync::Mutex::new(()),
            ipam_write_lock: Arc::default(),
            dns_server,
            zone_feed: OnceLock::new(),
            has_listed_nodes: AtomicBool::new(false),
            follows_resolv_conf: AtomicBool::new(false),
            overrides: OnceLock::new(),
            chosen_parts: Mutex::default(),
            started: AtomicBool::new(false),
            wake_rules: Notify::new(),
            rules_generation: AtomicU64::new(0),
            routes_and_policies_generation: AtomicU64::new(0),
            rules_applied: watch::Sender::new(0),
            problems: NetworkProblems::default(),
            wake_routes: Notify::new(),
            routes_lost: Notify::new(),
            tables_changed: watch::Sender::default(),
            wake_firewall: Notify::new(),
            peer_state: PeerState::default(),
            path_prober: PathProberInput::default(),
            routes_applied: watch::Sender::new(0),
            routes_problem: Mutex::new(None),
            peering_annotations: Mutex::new(None),
            encryption: EncryptionState::new(encryption),
            encryption_reporter: Arc::default(),
            policy_sync: PolicySync::default(),
            facts: FactSources::default(),
            load_balancer_sync: LoadBalancerSync::default(),
            cni,
            this: this.clone(),
        });
        network.block_stale_unencrypted_routes();
        Ok(network)
    }

    /// Returns the cluster DNS address, for the `kube-dns` Service.
    pub fn dns_address(&self) -> Ipv4Addr {
        self.dns_address
    }

    /// Returns the current problem, if any, such as rules or routes that the kernel rejects or a DNS server that cannot
    /// listen.
    pub fn problem(&self) -> Option<String> {
        let routes_problem = || self.routes_problem.lock().clone();
        self.problems.message().or_else(routes_problem)
    }

    /// Waits until the kernel's rules and routes reflect all changes made before this call.
    pub async fn wait_until_applied(&self) {
        let generation = self.routes_and_policies_generation.load(Ordering::SeqCst);
        let routes = self.cni.is_none().then_some(&self.routes_applied);
        let rules = (&self.rules_applied, self.rules_generation.load(Ordering::SeqCst));
        let routes_and_policies =
            routes.into_iter().chain([&self.policy_sync.applied]).map(|it| (it, generation));
        let targets: Vec<_> = routes_and_policies.chain([rules]).collect();
        for (applied, generation) in targets {
            // The senders are part of `self`, so they cannot have been dropped.
            let _ = applied.subscribe().wait_for(|it| *it >= generation).await;
        }
    }

    fn cache(&self) -> MutexGuard<'_, NetworkCache> {
        self.cache.lock()
    }

    fn ipam(&self) -> MutexGuard<'_, Option<PodIpam>> {
        self.ipam.lock()
    }

    fn request_sync(&self) {
        self.routes_and_policies_generation.fetch_add(1, Ordering::SeqCst);
        self.wake_routes.notify_one();
        self.policy_sync.wake.notify_one();
        self.request_service_sync();
    }

    fn request_service_sync(&self) {
        self.rules_generation.fetch_add(1, Ordering::SeqCst);
        self.wake_rules.notify_one();
        self.load_balancer_sync.wake();
    }

    fn ipam_path(&self) -> PathBuf {
        self.config.data_dir.join(IPAM_FILE)
    }

    fn load_ipam(&self, cidr: Cidr) -> Result<PodIpam, NodeNetworkError> {
        let path = self.ipam_path();
        let disk = &self.env.disk;
        if !disk.exists(&path) {
            return Ok(PodIpam::new(cidr)?);
        }
        let text = atomic_file::read(&**disk, &path, u64::MAX)
            .map_err(|source| NodeNetworkError::IpamFileAccess { path: path.clone(), source })?;
        versioned::reject_newer(&path, &text).map_err(NodeNetworkError::IpamFileVersion)?;
        PodIpam::from_json(cidr, &text)
            .map_err(|source| NodeNetworkError::IpamFileContents { path, source })
    }

    /// Persists the current leases, on the blocking executor.
    async fn save_ipam(&self) -> Result<(), NodeNetworkError> {
        let guard = self.ipam_write_lock.clone().lock_owned().await;
        let Some(text) = self.ipam().as_ref().map(PodIpam::to_json) else { return Ok(()) };
        let (disk, path) = (self.env.disk.clone(), self.ipam_path());
        let work = async move {
            let _guard = guard;
            atomic_file::write(&*disk, &path, &text).await
        };
        let written = self.run_blocking(work).await?;
        written
            .map_err(|source| NodeNetworkError::IpamFileAccess { path: self.ipam_path(), source })
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, NodeNetworkError> {
        self.env.blocking(work).await.ok_or(NodeNetworkError::Stopping)
    }

    /// Parses the node's pod CIDRs from `V4` or `V4,V6`. The IPv6 CIDR is used only in a dual-stack cluster.
    fn parse_pod_cidrs(&self, text: &str) -> Result<(Cidr, Option<Cidr>), NodeNetworkError> {
        let parse_cidr = |family, text, service_cidr: Cidr| {
            let pod_cidr =
                Cidr::parse_with_family(family, text).map_err(NodeNetworkError::InvalidPodCidr)?;
            if pod_cidr.overlaps(service_cidr) {
                return Err(NodeNetworkError::PodCidrOverlap { pod_cidr, service_cidr });
            }
            Ok(pod_cidr)
        };
        let (ipv4_text, ipv6_cidr) =
            text.split_once(',').map_or((text, None), |it| (it.0, Some(it.1)));
        let ipv6_cidr = ipv6_cidr
            .zip(self.service_cidr6)
            .map(|(it, service_cidr)| parse_cidr(IpFamily::V6, it, service_cidr));
        Ok((parse_cidr(IpFamily::V4, ipv4_text, self.service_cidr)?, ipv6_cidr.transpose()?))
    }

    /// Sets up the node's links for its pod CIDRs and starts the background tasks.
    fn set_up_node(&self, pod_cidr: &str) -> Result<(), NodeNetworkError> {
        let (cidr, cidr6) = self.parse_pod_cidrs(pod_cidr)?;
        if cidr6.is_some() && self.ipam().is_none() {
            // Never give a pod an address that NetworkPolicies cannot isolate.
            nft::probe_family(IpFamily::V6, &self.names.table)
                .map_err(NodeNetworkError::Ipv6Unsupported)?;
        }
        self.adopt_earlier_routes()?;
        if let Some(cni) = &self.cni {
            nft::remove(&self.names.dns_table())?;
            return self.configure_cni_mode(cni, (cidr, cidr6));
        }
        let current = self.ipam().clone();
        let ipam = match current {
            Some(current) if (current.cidr(), current.cidr6()) != (cidr, cidr6) => {
                let ipv6_suffix = current.cidr6().map(|it| format!(",{it}")).unwrap_or_default();
                let old_cidr = format!("{}{ipv6_suffix}", current.cidr());
                return Err(NodeNetworkError::PodCidrChanged {
                    old_cidr,
                    new_cidr: pod_cidr.to_owned(),
                });
            }
            Some(current) => current,
            None => self.load_ipam(cidr)?.with_ipv6(cidr6)?,
        };
        self.set_up_bridge(&ipam)?;
        // Do not overwrite leases that were allocated in the meantime.
        self.ipam().get_or_insert(ipam);
        self.enforce_encryption()?;
        self.start();
        self.request_sync();
        Ok(())
    }

    /// Connects a pod to the built-in network and returns its addresses.
    async fn attach_to_bridge(
        &self,
        pod_uid: &str,
        netns: &Path,
        ports: &[PortMapping],
    ) -> Result<Vec<IpAddr>, NodeNetworkError> {
        let ports: Vec<HostPortMapping> =
            ports.iter().map(cni::port_mapping).collect::<Result<_, _>>()?;
        self.wait_until_started().await;
        self.wait_for_policy_data(pod_uid).await?;
        let guard = self.attach_lock.lock().await;
        let (addresses, previous) = {
            let mut ipam = self.ipam();
            let ipam = ipam.as_mut().ok_or(NodeNetworkError::NoPodCidr)?;
            let before = ipam.clone();
            ipam.allocate(pod_uid, ports)?;
            (ipam.addresses(pod_uid), (*ipam != before).then_some(before))
        };
        if let Some(previous) = previous {
            if let Err(error) = self.save_ipam().await {
                // Otherwise the next attempt would find the lease, and neither save it nor write its rules.
                *self.ipam() = Some(previous);
                return Err(error);
            }
            self.request_sync();
        }
        let (names, uid, netns) = (self.names.clone(), pod_uid.to_owned(), netns.to_owned());
        let pod_addresses = addresses.iter().map(|it| it.0).collect();
        let work = async move { links::connect_pod(&names, &uid, &netns, &addresses) };
        self.run_blocking(work).await??;
        drop(guard);
        self.wait_for_policy_rules(pod_uid).await?;
        Ok(pod_addresses)
    }

    async fn detach_from_bridge(&self, pod_uid: &str) -> Result<(), NodeNetworkError> {
        let _guard = self.attach_lock.lock().await;
        let (names, uid) = (self.names.clone(), pod_uid.to_owned());
        self.run_blocking(async move { links::disconnect_pod(&names, &uid) }).await??;
        // Release the address only now, so that no other pod gets it while this one still uses it.
        let was_released = self.ipam().as_mut().is_some_and(|it| it.release(pod_uid).is_some());
        if was_released {
            self.request_sync();
            // If this fails, the next attempt succeeds, so that a full disk blocks no deletion. After a restart,
            // `attached_pods` reveals the lease that is left in the file.
            self.save_ipam().await?;
        }
        Ok(())
    }

    /// Starts the background tasks, unless they are already running.
    fn start(&self) {
        if self.started.swap(true, Ordering::SeqCst) {
            return;
        }
        self.policy_sync.cache_changed.send_replace(());
        let Some(this) = self.this.upgrade() else { return };
        // Add the accept rules to the host's firewall before the node is ready, so that the first pod is not blocked.
        // The task `network/firewall` retries and reports a failure.
        let _ = self.add_firewall_rules(&mut FirewallRuleWriter::default());
        this.start_kernel_watch();
        this.start_firewall_sync();
        this.start_service_sync();
        if self.cni.is_none() {
            this.start_route_sync();
        }
        this.start_policy_sync();
        this.start_announcer();
        if self.proxies_services() {
            this.start_health_check_servers();
        }
        if self.serves_dns() && self.zone_feed.get().is_none() {
            this.start_dns_server();
        }
    }

    /// Returns the IP families of this node's pods. They do not change once the node has a pod CIDR.
    fn families(&self) -> &'static [IpFamily] {
        self.ipam().as_ref().map_or(&[IpFamily::V4], PodIpam::families)
    }

    fn rule_context(&self, family: IpFamily) -> Option<RuleContext> {
        let ipam = self.ipam();
        let ipam = ipam.as_ref()?;
        let (pod_cidr, service_cidr) = match family {
            IpFamily::V4 => (ipam.cidr(), self.service_cidr),
            IpFamily::V6 => ipam.cidr6().zip(self.service_cidr6)?,
        };
        let pods =
            ipam.leases().filter_map(|(_, it)| Some((it.address_of(family)?, it.ports.clone())));
        Some(RuleContext {
            table: self.names.table.clone(),
            bridge: self.names.bridge.clone(),
            node_name: self.config.node_name.clone(),
            pod_cidr,
            service_cidr,
            dns_address: self.dns_address,
            disabled: self.disabled(),
            pods: pods.collect(),
        })
    }
}

#[async_trait]
impl PodNetworkBackend for NodeNetwork {
    async fn attach(
        &self,
        pod_uid: &str,
        netns: &Path,
        ports: &[PortMapping],
    ) -> Result<Vec<IpAddr>, PodNetworkError> {
        let request = PodNetworkRequest { ports: ports.to_vec(), ..PodNetworkRequest::default() };
        self.attach_with(pod_uid, netns, &request).await
    }

    async fn attach_with(
        &self,
        pod_uid: &str,
        netns: &Path,
        request: &PodNetworkRequest,
    ) -> Result<Vec<IpAddr>, PodNetworkError> {
        let result = match &self.cni {
            Some(cni) => self.attach_with_cni(cni, pod_uid, netns, request.clone()).await,
            None => self.attach_to_bridge(pod_uid, netns, &request.ports).await,
        };
        self.set_pod_resolver(pod_uid, result.is_ok().then_some(&request.resolver));
        result.map_err(|it| PodNetworkError { message: it.message() })
    }

    async fn detach(&self, pod_uid: &str) -> Result<(), PodNetworkError> {
        let result = match &self.cni {
            Some(cni) => self.detach_with_cni(cni, pod_uid).await,
            None => self.detach_from_bridge(pod_uid).await,
        };
        self.set_pod_resolver(pod_uid, None);
        result.map_err(|it| PodNetworkError { message: it.message() })
    }

    fn not_ready_reason(&self) -> Option<String> {
        let error = self.cni.as_ref()?.load_config().err().map(|it| ErrorChain(&it).to_string());
        self.encryption.mode().refusal.or(error)
    }

    fn attached_pods(&self) -> Vec<String> {
        if let Some(cni) = &self.cni {
            return cni.uids();
        }
        let ipam = self.ipam();
        ipam.iter().flat_map(|it| it.leases()).map(|(uid, _)| uid.to_owned()).collect()
    }

    fn keeps_addresses(&self) -> bool {
        self.cni.is_none()
    }

    fn tests_paths(&self) -> bool {
        self.cni.is_none()
    }

    fn cluster_dns(&self) -> Option<IpAddr> {
        Some(self.pod_nameserver())
    }

    async fn failed_lookups(&self, pod_uid: &str, has_ended: bool) -> Option<Vec<FailedLookup>> {
        self.read_failed_lookups(pod_uid, has_ended).await
    }

    async fn failed_connections(&self, pod_uid: &str) -> Option<Vec<FailedConnection>> {
        self.read_failed_connections(pod_uid).await
    }
}

impl NetworkWatchSink for NodeNetwork {
    fn configure(&self, pod_cidr: &str) -> Result<(), NetworkSetupError> {
        self.set_up_node(pod_cidr).map_err(|it| NetworkSetupError(it.into()))
    }

    fn has_addresses_to_hand_over(&self) -> bool {
        let cache = self.cache();
        let addresses = crate::load_balancers::announced_addresses(&cache, &self.config.node_name);
        !addresses.is_empty() && cache.node_networks().nth(1).is_some()
    }

    fn begin_relist(&self, watch_kind: NodeWatchKind) {
        self.has_listed_nodes.fetch_or(watch_kind == NodeWatchKind::Nodes, Ordering::SeqCst);
        self.update_zone_feed(|it| it.begin_relist(watch_kind));
        match watch_kind {
            NodeWatchKind::Policies => self.policy_sync.begin_relist(),
            _ => self.cache().begin_relist(watch_kind),
        }
    }

    fn object_changed(
        &self,
        watch_kind: NodeWatchKind,
        namespace: &str,
        name: &str,
        object: Option<&Value>,
    ) {
        self.update_zone_feed(|it| {
            it.apply_change(watch_kind, format!("{namespace}/{name}"), object)
        });
        if watch_kind == NodeWatchKind::Nodes && name == self.config.node_name {
            self.load_balancer_sync.proxy_health.lock().observe_node(object);
        }
        let result = match watch_kind {
            NodeWatchKind::Policies if name == encryption::CLUSTER_CHUNK => {
                self.encryption.receive(object)
            }
            NodeWatchKind::Policies => {
                self.policy_sync.apply_change(name, object).map_err(|it| it.to_string())
            }
            _ => self
                .cache()
                .apply_change(watch_kind, (namespace.to_owned(), name.to_owned()), object)
                .map_err(|it| it.to_string()),
        };
        if let Err(reason) = result {
            tracing::warn!(?watch_kind, reason, "ignoring an object that failed to parse");
        }
        match watch_kind {
            NodeWatchKind::Services | NodeWatchKind::EndpointSlices => self.request_service_sync(),
            _ => self.request_sync(),
        }
    }

    fn complete_relist(&self, watch_kind: NodeWatchKind) {
        self.update_zone_feed(|it| it.finish_relist(watch_kind));
        match watch_kind {
            NodeWatchKind::Policies => self.policy_sync.finish_relist(),
            _ => self.cache().finish_relist(watch_kind),
        }
        self.request_sync();
    }

    fn set_node_client(&self, client: NetworkNodeClient) {
        if let Some(this) = self.this.upgrade() {
            let api = client.control_plane.clone();
            self.load_balancer_sync.api.get_or_init(|| api.clone());
            this.start_peering_publisher(api);
            this.start_encryption_reporter(client);
        }
    }

    fn unenforced(&self) -> Option<watch::Receiver<Option<UnenforcedPolicies>>> {
        Some(self.policy_sync.unenforced())
    }
}

impl HostNetwork for NodeNetwork {
    fn resolv_conf(&self) -> Option<ResolvConf> {
        self.read_resolv_conf()
    }

    fn problem(&self) -> Option<String> {
        self.problems.message()
    }

    fn protection_gaps(&self) -> Vec<ProtectionGap> {
        self.policy_sync.protection_gaps(self.enforces_policies())
    }

    fn set_cluster_cidr(&self, cidrs: &str) {
        let cidrs = cidrs.split(',').filter_map(|it| it.parse().ok()).collect();
        self.cache().cluster_cidrs = cidrs;
    }
}

impl ServiceLinkProvider for NodeNetwork {
    fn for_namespace(&self, namespace: &str) -> Vec<LinkedService> {
        let cache = self.cache();
        let api_key = ("default".to_owned(), "kubernetes".to_owned());
        let api_service = cache.service(&api_key.0, &api_key.1).map(|it| (&api_key, it));
        let linked: BTreeMap<_, _> = cache.services_in(namespace).chain(api_service).collect();
        let linked = linked.into_iter().filter_map(|(key, service)| {
            let ports = service.ports.iter().map(|it| LinkedPort {
                name: it.name.clone(),
                port: it.port,
                protocol: it.protocol.to_string(),
            });
            let address = service.cluster_ips.first()?.to_string();
            Some(LinkedService { name: key.1.clone(), address, ports: ports.collect() })
        });
        linked.collect()
    }
}
