//! Syncs NetworkPolicy rules to the kernel, and delays a pod's containers until its rules are in place, so that the pod
//! is isolated from its first packet.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::{Either, select};
use kactor_interfaces::{PolicyName, ProtectionGap, ProtectionGapKind, UnenforcedPolicies};
use kactor_json::{Value, json};
use kactor_protocol::ErrorChain;
use kactor_protocol::policies as wire;
use kactor_runtime::env::Executor;
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec};
use kactor_runtime::{report, watch};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::NodeNetwork;
use super::error::NodeNetworkError;
use super::problems::NetworkComponent;
use super::table_monitor::TableMonitor;
use crate::cidr::IpFamily;
use crate::cni::config::PolicyLimitation;
use crate::ipam::IpLease;
use crate::nft::message::NftFamily;
use crate::nft::table::source_filter::AllowedSources;
use crate::nft::table::tunnel::VxlanPortFilter;
use crate::nft::{self, TableId};
use crate::policies::dns::{DnsAddresses, DnsFilter};
use crate::policies::ingress_proxy::{self, ProxyNat};
use crate::policies::{self, PolicyCache, PolicyChunkError, PolicyRules};
use crate::{links, sandbox_users};

const TASK: TaskSpec =
    TaskSpec::new("network/policies", Executor::Blocking, "writes the rules for NetworkPolicies");
/// How long a pod waits for its policies before the attempt to connect it fails, and for its rules before it starts
/// on a host that cannot enforce them.
const POLICY_WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// How many times a pod waits that long for its rules. Only an attempt that fails is reported as a problem of the node.
const RULE_WAITS_MAX: u32 = 6;

/// The state of NetworkPolicy syncing.
#[derive(Default)]
pub(super) struct PolicySync {
    cache: Mutex<PolicyCache>,
    /// Notified when `cache` changes, and when the network has started.
    pub(super) cache_changed: watch::Sender<()>,
    pub(super) wake: Notify,
    /// The generation that the kernel's policy rules reflect, like `NodeNetwork::rules_applied`.
    pub(super) applied: watch::Sender<u64>,
    unenforced: watch::Sender<Option<UnenforcedPolicies>>,
    /// Why the kernel rejected the anti-spoofing rules.
    source_filter_error: Mutex<Option<String>>,
}

/// The contents of one family's table.
#[derive(PartialEq)]
struct PolicyTable {
    policies: PolicyRules,
    tunnel_filter: Option<VxlanPortFilter>,
    dns_filter: Option<DnsFilter>,
    proxy_nat: Option<ProxyNat>,
}

impl PolicySync {
    fn cache(&self) -> MutexGuard<'_, PolicyCache> {
        self.cache.lock()
    }

    pub(super) fn begin_relist(&self) {
        self.cache().begin_relist();
    }

    pub(super) fn apply_change(
        &self,
        name: &str,
        chunk: Option<&Value>,
    ) -> Result<(), PolicyChunkError> {
        let result = self.cache().apply_change(name, chunk);
        self.cache_changed.send_replace(());
        result
    }

    pub(super) fn finish_relist(&self) {
        self.cache().finish_relist();
        self.cache_changed.send_replace(());
    }

    pub(super) fn unenforced(&self) -> watch::Receiver<Option<UnenforcedPolicies>> {
        self.unenforced.subscribe()
    }

    fn is_unenforced(&self) -> bool {
        self.unenforced.borrow().is_some()
    }

    /// Publishes why policies are not enforced. Subscribers are notified only if the reason or the set of policies
    /// changes.
    fn report_unenforced(&self, error: Option<String>, limitation: Option<PolicyLimitation>) {
        let is_delegated = matches!(limitation, Some(PolicyLimitation::Delegated(_)));
        let reason = match limitation {
            Some(it) if is_delegated || error.is_none() => Some(it.to_string()),
            _ => error,
        };
        let name = |it: &wire::ResolvedPolicy| PolicyName {
            namespace: it.namespace.clone(),
            name: it.name.clone(),
            uid: it.uid.clone(),
        };
        let current = reason.map(|reason| {
            let cache = self.cache();
            let policies = cache.policies().map(name).collect();
            UnenforcedPolicies { message: reason, is_delegated, policies }
        });
        self.unenforced.send_if_modified(|it| {
            let has_changed = *it != current;
            *it = current;
            has_changed
        });
    }

    fn source_filter_error(&self) -> MutexGuard<'_, Option<String>> {
        self.source_filter_error.lock()
    }

    /// Nothing is unprotected while no NetworkPolicy asks for protection.
    pub(super) fn protection_gaps(&self, is_enabled: bool) -> Vec<ProtectionGap> {
        let mut gaps = Vec::new();
        if let Some(it) = self.unenforced.borrow().as_ref().filter(|it| !it.policies.is_empty()) {
            gaps.push(match it.is_delegated {
                _ if !is_enabled => ProtectionGap {
                    kind: ProtectionGapKind::NetworkPolicyDisabled,
                    message: it.message.clone(),
                },
                true => ProtectionGap {
                    kind: ProtectionGapKind::NetworkPolicyDelegated,
                    message: it.message.clone(),
                },
                false => ProtectionGap {
                    kind: ProtectionGapKind::NetworkPolicyNotEnforced,
                    message: format!("NetworkPolicies are not enforced: {}", it.message),
                },
            });
        }
        let error = self.source_filter_error().clone();
        gaps.extend(error.map(|error| ProtectionGap {
            kind: ProtectionGapKind::AntiSpoofingDisabled,
            message: format!(
                "pods with NET_RAW can bypass NetworkPolicies, because the anti-spoofing rules were rejected \
                 ({error}); use a kernel with CONFIG_NF_TABLES_BRIDGE"
            ),
        }));
        gaps
    }
}

impl NodeNetwork {
    pub(super) fn start_policy_sync(self: &Arc<Self>) {
        let network = self.clone();
        self.env.start_task(TASK, move || PolicyWriter {
            network: network.clone(),
            applied_tables: BTreeMap::new(),
            written_sources: None,
            monitor: TableMonitor::new(&network, &network.names.policy_table, "ingress"),
            proxy_user: sandbox_users::first_usable(sandbox_users::PROXY),
        });
    }

    /// Updates the anti-spoofing rules. A failure blocks nothing else, since many kernels lack nftables bridge support.
    /// The next pod change retries.
    fn sync_source_filter(&self, written: &mut Option<AllowedSources>, monitor: &mut TableMonitor) {
        let sources = self.plan_source_filter();
        let Some(sources) = sources.filter(|it| written.as_ref() != Some(it)) else {
            return;
        };
        let error = nft::replace_source_filter(&self.names.policy_table, &sources).err();
        let error = error.filter(|_| !sources.is_empty()).map(|it| ErrorChain(&it).to_string());
        let previous =
            std::mem::replace(&mut *self.policy_sync.source_filter_error(), error.clone());
        if let (Some(error), None) = (error, previous) {
            report::warn(
                "failed to install anti-spoofing rules, so pods with NET_RAW can bypass NetworkPolicies; \
                     check that the kernel supports nf_tables for bridges",
                error,
            );
        }
        monitor.record_write(NftFamily::BRIDGE);
        *written = Some(sources);
    }

    /// Returns `None` until policies are synced, like `plan_policies`.
    fn plan_source_filter(&self) -> Option<AllowedSources> {
        if !self.policy_sync.cache().is_complete() {
            return None;
        }
        let is_enabled = self.is_anti_spoofing_enabled();
        let ipam = self.ipam();
        let leases = ipam.as_ref()?.leases().filter(|_| is_enabled);
        let addresses = |it: &IpLease| {
            IpFamily::BOTH.into_iter().filter_map(|family| it.address_of(family)).collect()
        };
        // The rules are written while the link is created, so they cover each name that it can have.
        let sources = leases.flat_map(|(uid, lease)| {
            self.names.pod_link_names(uid).map(|it| (it, addresses(lease)))
        });
        Some(sources.collect())
    }

    /// Builds the filter that blocks pods from the VXLAN port, through which they could spoof any source address.
    fn plan_tunnel_filter(&self, family: IpFamily) -> Option<VxlanPortFilter> {
        if family != IpFamily::V4 || !self.is_anti_spoofing_enabled() {
            return None;
        }
        let pod_cidr = self.ipam().as_ref()?.cidr();
        let networks = self.cache().pod_cidrs_in(family);
        Some(VxlanPortFilter {
            bridge: self.names.bridge.clone(),
            pod_cidr,
            all_pod_cidrs: networks,
        })
    }

    /// Anti-spoofing is enabled only if NetworkPolicies exist, so that pods can otherwise act as routers. It never
    /// applies to links created by CNI plugins.
    fn is_anti_spoofing_enabled(&self) -> bool {
        self.cni.is_none() && self.enforces_policies() && self.policy_sync.cache().has_policies()
    }

    /// Returns `None` until policies are fully synced, which keeps the rules of an earlier run in place.
    fn plan_policies(
        &self,
        family: IpFamily,
        is_delegated: bool,
        proxy_user: Option<u32>,
    ) -> Option<PolicyTable> {
        let addresses: BTreeMap<String, IpAddr> = {
            let ipam = self.ipam();
            let leases = ipam.as_ref()?.leases();
            leases.filter_map(|(uid, it)| Some((uid.to_owned(), it.address_of(family)?))).collect()
        };
        let gateway = self.ipam().as_ref()?.gateway();
        let pod_cidr = match family {
            IpFamily::V4 => self.ipam().as_ref()?.cidr(),
            IpFamily::V6 => self.ipam().as_ref()?.cidr6()?,
        };
        let server = DnsAddresses { service: self.dns_address, gateway };
        let tunnel_filter = self.plan_tunnel_filter(family);
        let serves_other_nodes = self.cni.is_none()
            && self.cache().node_networks().any(|it| !it.1.peering.is_kactor_host);
        let cache = self.policy_sync.cache();
        let plan = || {
            if is_delegated {
                return PolicyTable {
                    policies: PolicyRules::default(),
                    tunnel_filter,
                    dns_filter: None,
                    proxy_nat: None,
                };
            }
            let mut policies = policies::plan_for_family(family, &cache, &addresses);
            let proxy_nat = if self.cni.is_none() {
                ingress_proxy::admit(family, &cache, &mut policies);
                proxy_user.and_then(|it| ingress_proxy::plan_nat(&cache, pod_cidr, it))
            } else {
                None
            };
            let dns_filter = match family {
                IpFamily::V4 if self.serves_dns() => {
                    policies::dns::plan(&cache, &policies, &addresses, server)
                }
                _ => None,
            };
            let dns_filter = match family == IpFamily::V4 && serves_other_nodes {
                true => {
                    let (sources, bridge) = ((&*cache, &policies), &self.names.bridge);
                    policies::dns::with_remote_clients(dns_filter, sources, server, bridge)
                }
                false => dns_filter,
            };
            PolicyTable { policies, tunnel_filter, dns_filter, proxy_nat }
        };
        cache.is_complete().then(plan)
    }

    /// Describes the policies with which a CNI plugin blocks cluster DNS although they allow it.
    fn dns_problem_under_plugin(&self, limitation: Option<&PolicyLimitation>) -> Option<String> {
        let is_used = self.serves_dns() && self.pod_nameserver() == self.dns_address;
        let limitation = limitation.filter(|_| is_used)?;
        policies::dns::problem_under_plugin(&self.policy_sync.cache(), self.dns_address, limitation)
    }

    /// Waits briefly for the node's pod CIDR and saved leases. After a restart, the pods may be listed before the Node.
    pub(super) async fn wait_until_started(&self) {
        let mut changed = self.policy_sync.cache_changed.subscribe();
        let started = async {
            let _ = changed.wait_for(|_| self.started.load(Ordering::SeqCst)).await;
        };
        self.completes_in_time(started).await;
    }

    /// Waits until the policies that select the pod are known. A pod that is already connected does not fail, because
    /// it keeps running under the rules of an earlier run.
    pub(super) async fn wait_for_policy_data(&self, pod_uid: &str) -> Result<(), NodeNetworkError> {
        let mut changed = self.policy_sync.cache_changed.subscribe();
        let policies_known = async {
            // The sender is part of `self`, so it cannot have been dropped.
            let _ = changed.wait_for(|_| self.policy_sync.cache().knows_pod(pod_uid)).await;
        };
        if self.completes_in_time(policies_known).await || self.is_connected(pod_uid) {
            return Ok(());
        }
        Err(NodeNetworkError::PoliciesUnknown)
    }

    /// An address alone proves nothing: it survives a reboot, and the rules do not.
    fn is_connected(&self, pod_uid: &str) -> bool {
        let has_address = self.ipam().as_ref().is_some_and(|it| !it.addresses(pod_uid).is_empty());
        has_address
            && (self.cni.is_some()
                || links::is_pod_connected(&self.names, pod_uid).unwrap_or(false))
    }

    /// Waits until the kernel enforces the policies of a pod that already has its address, or until the node has
    /// reported that it cannot enforce them. Fails if neither happens in time.
    pub(super) async fn wait_for_policy_rules(
        &self,
        pod_uid: &str,
    ) -> Result<(), NodeNetworkError> {
        if !self.is_anti_spoofing_enabled() && !self.policy_sync.cache().isolates(pod_uid) {
            return Ok(());
        }
        let generation = self.routes_and_policies_generation.load(Ordering::SeqCst);
        let mut applied = self.policy_sync.applied.subscribe();
        for _ in 0..RULE_WAITS_MAX {
            let enforced = async {
                let _ = applied.wait_for(|it| *it >= generation).await;
            };
            if self.completes_in_time(enforced).await {
                return Ok(());
            }
            if !self.started.load(Ordering::SeqCst) {
                return Err(NodeNetworkError::NoPodCidr); // Nothing writes rules before then.
            }
            if self.policy_sync.is_unenforced() {
                tracing::warn!(
                    pod_uid,
                    "starting a pod although this host does not enforce its NetworkPolicies"
                );
                return Ok(());
            }
        }
        Err(NodeNetworkError::PoliciesNotApplied)
    }

    async fn completes_in_time(&self, work: impl Future<Output = ()> + Send) -> bool {
        let work = std::pin::pin!(work);
        let timeout = std::pin::pin!(self.env.sleep(POLICY_WAIT_TIMEOUT));
        let is_done = matches!(select(work, timeout).await, Either::Left(_));
        is_done
    }
}

struct PolicyWriter {
    network: Arc<NodeNetwork>,
    applied_tables: BTreeMap<IpFamily, PolicyTable>,
    written_sources: Option<AllowedSources>,
    proxy_user: Option<u32>,
    monitor: TableMonitor,
}

impl Task for PolicyWriter {
    async fn activate(&mut self) -> TaskResult {
        let Self { network, applied_tables, written_sources, proxy_user, monitor } = self;
        let generation = network.routes_and_policies_generation.load(Ordering::SeqCst);
        network.sync_source_filter(written_sources, monitor);
        let limitation = network.policy_limitation();
        let is_delegated = limitation.as_ref().is_some_and(PolicyLimitation::needs_no_rules);
        let left_out = network.policy_sync.cache().problem().filter(|_| !is_delegated);
        network.problems.set(NetworkComponent::PolicyLimits, left_out);
        let dns_problem = network.dns_problem_under_plugin(limitation.as_ref());
        network.problems.set(NetworkComponent::DnsUnderPlugin, dns_problem);
        let mut first_error = None;
        for &family in network.families() {
            let Some(rules) = network.plan_policies(family, is_delegated, *proxy_user) else {
                continue;
            };
            let table = TableId { family, name: &network.names.policy_table };
            let (tunnel, dns, nat) =
                (rules.tunnel_filter.as_ref(), rules.dns_filter.as_ref(), rules.proxy_nat.as_ref());
            let counted = network.plan_policy_counts(family, &rules.policies, dns);
            let mut counter = network.facts.policies.lock();
            if applied_tables.get(&family) == Some(&rules) {
                counter.update(table, counted);
                continue;
            }
            let replace = || nft::replace_policies_with(table, &rules.policies, tunnel, dns, nat);
            match counter.replace_table(table, counted, replace) {
                Ok(()) => {
                    monitor.record_write(family);
                    applied_tables.insert(family, rules);
                }
                Err(error) => first_error = first_error.or(Some(ErrorChain(&error).to_string())),
            }
        }
        network.policy_sync.report_unenforced(first_error.clone(), limitation);
        if let Some(message) = first_error {
            return Err(TaskError::new(format!(
                "failed to apply NetworkPolicy rules, so they are not enforced on this host: {message}"
            )));
        }
        network.policy_sync.applied.send_replace(generation);
        Ok(Next::OnChange)
    }

    async fn changed(&mut self) {
        if self.monitor.wait_for_change(&self.network, &self.network.policy_sync.wake).await {
            self.applied_tables.clear();
            self.written_sources = None;
        }
    }

    fn state(&self) -> Value {
        json!({ "tables": self.applied_tables.len() })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use futures::FutureExt;
    use kactor_json::json;
    use kactor_protocol::Timestamp;
    use kactor_runtime::env::{BoxFuture, Clock, Env, HostRuntime};

    use super::*;
    use crate::network::NetworkConfig;

    /// A clock on which every sleep ends at once.
    #[derive(Default)]
    struct SkippingClock(Mutex<Duration>);

    impl Clock for SkippingClock {
        fn wall(&self) -> Timestamp {
            Timestamp::EPOCH
        }

        fn monotonic(&self) -> Duration {
            *self.0.lock()
        }

        fn sleep_until(&self, at: Duration) -> BoxFuture<()> {
            assert!(at < Duration::from_secs(3600), "the wait never ends");
            *self.0.lock() = at;
            Box::pin(std::future::ready(()))
        }
    }

    /// A clock on which no sleep ends.
    struct StoppedClock;

    impl Clock for StoppedClock {
        fn wall(&self) -> Timestamp {
            Timestamp::EPOCH
        }

        fn monotonic(&self) -> Duration {
            Duration::ZERO
        }

        fn sleep_until(&self, _: Duration) -> BoxFuture<()> {
            Box::pin(std::future::pending())
        }
    }

    fn new_network(env: Env, dir: &Path) -> Arc<NodeNetwork> {
        let config = NetworkConfig {
            node_id: "0123abcd".to_owned(),
            node_name: "n1".to_owned(),
            service_cidr: "10.96.0.0/16".to_owned(),
            service_cidr6: None,
            domain: "cluster.local".to_owned(),
            data_dir: dir.to_owned(),
            resolvers: vec![],
            cni: None,
        };
        NodeNetwork::new(env, config).unwrap()
    }

    #[test]
    fn attach_waits_until_the_network_has_started() {
        let (runtime, dir) = (HostRuntime::start(), tempfile::tempdir().unwrap());
        let env = Env { clock: Arc::new(StoppedClock), ..runtime.env().clone() };
        let network = new_network(env, dir.path());
        let mut attach = Box::pin(network.attach_to_bridge("uid", dir.path(), &[]));
        assert!(attach.as_mut().now_or_never().is_none());
        // `start` would change the host's firewall. Without it there is no pod CIDR, which ends the attempt.
        network.started.store(true, Ordering::SeqCst);
        network.policy_sync.cache_changed.send_replace(());
        let result = attach.as_mut().now_or_never();
        assert!(matches!(result, Some(Err(NodeNetworkError::NoPodCidr))), "{result:?}");
    }

    #[test]
    fn wait_for_rules_that_are_never_applied_fails() {
        let (runtime, dir) = (HostRuntime::start(), tempfile::tempdir().unwrap());
        let env = Env { clock: Arc::new(SkippingClock::default()), ..runtime.env().clone() };
        let network = new_network(env, dir.path());
        let subjects = json!({"Subjects": {"uid": {"policies": ["default/deny"], "ports": []}}});
        network.policy_sync.apply_change("subjects", Some(&subjects)).unwrap();
        network.started.store(true, Ordering::SeqCst); // No task writes the rules.
        network.request_sync();
        let result = runtime.block_on(network.wait_for_policy_rules("uid")).unwrap();
        let message = result.unwrap_err().message();
        assert!(message.contains("has not applied"), "{message}");
    }
}
