//! Keeps kactor's accept rules for pod traffic in the host's firewall, which may start, reload or change its policy at
//! any time. Firewalls also reset sysctls, so the same task restores those. The kernel reports changes to
//! nftables and forwarding. The timer is for the other sysctls and iptables-legacy.

use std::sync::Arc;
use std::time::Duration;

use kactor_protocol::ErrorChain;
use kactor_runtime::env::Executor;
use kactor_runtime::report;
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec, Value, json};

use super::NodeNetwork;
use super::leftover_monitor::LeftoverMonitor;
use super::problems::NetworkComponent;
use crate::firewall::{self, PodTraffic};
use crate::links::host_sysctls;
use crate::nft::forwarding::FirewallRuleWriter;
use crate::nft::{self, NftError, foreign};

const TASK: TaskSpec = TaskSpec::new(
    "network/firewall",
    Executor::Blocking,
    "keeps the host's firewall and sysctls open for pods",
);
const READ_FAILURE: &str = "failed to read the host's firewall";
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Longer than `CHECK_INTERVAL`, because iptables-legacy has no generation counter, and reading its rules requires
/// running a process.
const LEGACY_CHECK_INTERVAL: Duration = Duration::from_secs(15);

impl NodeNetwork {
    pub(super) fn start_firewall_sync(self: &Arc<Self>) {
        let network = self.clone();
        self.env.start_task(TASK, move || FirewallSync {
            network: network.clone(),
            writer: FirewallRuleWriter::default(),
            seen_generation: None,
            legacy_due: Duration::ZERO,
            leftovers: LeftoverMonitor::default(),
        });
    }

    /// Adds kactor's accept rules to the host's firewalls. Returns false if the call must be retried. An error is a
    /// failure that the Node's condition does not report.
    pub(super) fn add_firewall_rules(
        &self,
        writer: &mut FirewallRuleWriter,
    ) -> Result<bool, TaskError> {
        let tables = foreign::read_tables().map_err(TaskError::context(READ_FAILURE))?;
        let mut problems = firewall::nftables_problems(&tables, &self.pod_traffic());
        self.path_prober.set_wants_gateway_source(firewall::needs_pod_sources(&tables));
        let mut succeeded = true;
        for table in tables.iter().filter(|it| !it.is_owned) {
            let Err(error) = writer.update(&self.names, self.families(), table) else { continue };
            succeeded = false;
            // A chain or rule is gone if the firewall reloaded after it was read.
            let is_gone = matches!(&error, NftError::Rejected { source, .. }
                if source.raw_os_error() == Some(libc::ENOENT));
            if !is_gone {
                problems.push(format!(
                    "failed to add rules for pods to the nftables table `{}`: {}",
                    table.qualified_name(),
                    ErrorChain(&error)
                ));
            }
        }
        self.report_firewall(NetworkComponent::Firewall, &problems);
        Ok(succeeded)
    }

    pub(super) fn is_forwarding_off(&self) -> bool {
        self.families().iter().any(|it| host_sysctls::is_forwarding_off(*it))
    }

    fn restore_sysctls(&self) {
        if self.is_forwarding_off() {
            self.report_repair("IP forwarding");
        }
        let restored = host_sysctls::restore(&self.names, self.families());
        let report_link = |link: &str| self.report_repair(&format!("IP forwarding on {link}"));
        let error =
            restored.and(host_sysctls::restore_link_forwarding(&self.names, report_link)).err();
        let problem = error.map(|it| ErrorChain(&it).to_string());
        if self.problems.set(NetworkComponent::Sysctls, problem.clone())
            && let Some(error) = problem
        {
            report::warn("failed to restore a sysctl; will retry", error);
        }
    }

    fn report_firewall(&self, component: NetworkComponent, problems: &[String]) {
        let problem = (!problems.is_empty()).then(|| problems.join("; "));
        if self.problems.set(component, problem.clone())
            && let Some(problem) = problem
        {
            report::warn("the host's firewall blocks pods", problem);
        }
    }

    fn pod_traffic(&self) -> PodTraffic {
        let mut cidrs = self.cache().cluster_cidrs.clone();
        if cidrs.is_empty()
            && let Some(ipam) = self.ipam().as_ref()
        {
            cidrs.extend([ipam.cidr()].into_iter().chain(ipam.cidr6()));
        }
        PodTraffic { cidrs, uses_cni_plugins: self.cni.is_some() }
    }
}

struct FirewallSync {
    network: Arc<NodeNetwork>,
    writer: FirewallRuleWriter,
    /// The generation of nftables that has kactor's rules.
    seen_generation: Option<Vec<u8>>,
    legacy_due: Duration,
    leftovers: LeftoverMonitor,
}

impl Task for FirewallSync {
    async fn activate(&mut self) -> TaskResult {
        let network = &self.network;
        network.restore_sysctls();
        let read = nft::generation().map_err(TaskError::context(READ_FAILURE));
        let (mut error, generation) = (read.as_ref().err().cloned(), read.ok());
        let scan = self.leftovers.check(network, generation != self.seen_generation).await;
        if generation.is_none() {
            self.seen_generation = None;
        } else if generation != self.seen_generation {
            let added = network.add_firewall_rules(&mut self.writer);
            if std::mem::take(&mut self.writer.has_written) {
                network.report_repair("the rules for pods in the host's firewall");
            }
            self.seen_generation = generation.filter(|_| added == Ok(true));
            error = added.err();
        }
        if network.env.monotonic() >= self.legacy_due {
            let problems = firewall::legacy_problems(&network.env, &network.pod_traffic()).await;
            if problems.is_empty() {
                self.legacy_due = network.env.monotonic() + LEGACY_CHECK_INTERVAL;
            }
            network.report_firewall(NetworkComponent::LegacyFirewall, &problems);
        }
        error
            .or(scan.err())
            .map_or(Ok(Next::After(CHECK_INTERVAL)), |it| Err(it.retry_after(CHECK_INTERVAL)))
    }

    async fn changed(&mut self) {
        self.network.wake_firewall.notified().await;
    }

    fn state(&self) -> Value {
        json!({ "hasRules": self.seen_generation.is_some() })
    }
}
