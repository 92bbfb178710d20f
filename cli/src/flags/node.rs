//! The flags of `kactor up` that describe the Node, with the names and syntax of k3s and the kubelet.

use std::net::IpAddr;

use anyhow::{bail, ensure};
use clap::{Args, ValueEnum};
use kactor_agent::cloud::CloudOptions;
use kactor_agent::node_options::{
    NodeLabel, NodeOptions, NodeTaint, SysctlPattern, SystemReserved,
};
use kactor_host::host_facts;
use kactor_host::network::node_ip::NodeIp;

#[derive(Debug, Clone, Args)]
pub struct NodeArgs {
    /// The node's address, which other hosts and pods connect to. In a dual-stack cluster, an IPv6 address may follow.
    /// Default: the --listen address, the one from which the host joined, or that of the default route.
    #[arg(long, value_name = "IP[,IP]")]
    pub node_ip: Option<NodeIp>,
    /// Public addresses of the node, such as that of a NAT router. They appear in the Node and, on a control host, in
    /// the API's certificate.
    #[arg(long, value_name = "IP,...", value_delimiter = ',', value_parser = parse_external_ip)]
    pub node_external_ip: Vec<IpAddr>,
    /// Labels of the Node, set at every start. Can be repeated.
    #[arg(long, value_name = "KEY=VALUE,...", value_delimiter = ',')]
    pub node_label: Vec<NodeLabel>,
    /// Taints of the Node, set only when it first registers. Can be repeated.
    #[arg(long, value_name = "KEY=VALUE:EFFECT,...", value_delimiter = ',')]
    pub node_taint: Vec<NodeTaint>,
    /// Leave the Node's initialization and addresses to a cloud controller manager.
    #[arg(long, value_enum, value_name = "PROVIDER")]
    pub cloud_provider: Option<CloudProvider>,
    /// The machine's ID at the cloud provider, set only when the Node first registers.
    #[arg(long, value_name = "ID", value_parser = parse_provider_id)]
    pub provider_id: Option<String>,
    /// Maximum number of pods on the node; at most 250, because a node has a /24.
    #[arg(long, value_name = "N", default_value = "110", value_parser = clap::value_parser!(u32).range(1..=250))]
    pub max_pods: u32,
    /// Maximum number of processes and threads in each new pod; -1 or 0 for no limit.
    #[arg(long, value_name = "N", default_value = "-1", allow_negative_numbers = true, value_parser = clap::value_parser!(i32).range(-1..=PIDS_MAX))]
    pub pod_max_pids: i32,
    /// Resources for the host's own processes, which pods cannot request, such as
    /// cpu=500m,memory=1Gi,ephemeral-storage=5Gi.
    #[arg(long, value_name = "RESOURCE=AMOUNT,...")]
    pub system_reserved: Option<SystemReserved>,
    /// Unsafe sysctls that pods may set: names, or patterns such as net.ipv4.*.
    #[arg(long, value_name = "SYSCTL,...", value_delimiter = ',')]
    pub allowed_unsafe_sysctls: Vec<SysctlPattern>,
}

/// The highest limit that the kernel's `pids.max` accepts.
const PIDS_MAX: i64 = 1 << 22;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum CloudProvider {
    /// The Node registers with the taint node.cloudprovider.kubernetes.io/uninitialized.
    External,
}

/// A Node's provider ID cannot be changed, so the output of a failed lookup in a start script must not become one.
fn parse_provider_id(text: &str) -> anyhow::Result<String> {
    ensure!(
        !text.is_empty() && !text.contains(char::is_control),
        "expected an ID on one line, such as aws:///eu-west-1a/i-0abc"
    );
    Ok(text.to_owned())
}

fn parse_external_ip(text: &str) -> anyhow::Result<IpAddr> {
    let address: IpAddr = text.parse()?;
    ensure!(
        !address.is_unspecified() && !address.is_multicast(),
        "no client can connect to this address"
    );
    Ok(address)
}

impl NodeArgs {
    /// An error names the flag and the cause.
    pub fn to_options(&self) -> anyhow::Result<NodeOptions> {
        for (index, taint) in self.node_taint.iter().enumerate() {
            if self.node_taint[..index]
                .iter()
                .any(|it| (&it.key, it.effect) == (&taint.key, taint.effect))
            {
                bail!("--node-taint has {}:{} twice; remove one", taint.key, taint.effect);
            }
        }
        let system_reserved = self.system_reserved.unwrap_or_default();
        let memory_bytes = host_facts::total_memory_bytes();
        ensure!(
            memory_bytes == 0 || system_reserved.memory_bytes < memory_bytes,
            "--system-reserved leaves no memory for pods: this host has {} MiB",
            memory_bytes >> 20
        );
        let n_cpus = std::thread::available_parallelism().map_or(1, |it| it.get() as i64);
        ensure!(
            system_reserved.cpu_milli < n_cpus * 1000,
            "--system-reserved leaves no CPU for pods: this host has {n_cpus} CPUs; 500m is half a CPU"
        );
        let mut external_ips = self.node_external_ip.clone();
        external_ips.dedup();
        Ok(NodeOptions {
            labels: self.node_label.clone(),
            taints: self.node_taint.clone(),
            external_ips,
            pods_max: self.max_pods,
            pod_pids_max: u32::try_from(self.pod_max_pids).ok().filter(|it| *it > 0),
            system_reserved,
            unsafe_sysctls: self.allowed_unsafe_sysctls.clone(),
            cloud: CloudOptions {
                is_external: self.cloud_provider == Some(CloudProvider::External),
                provider_id: self.provider_id.clone(),
                node_ips: self.node_ip.into_iter().flat_map(NodeIp::addresses).collect(),
            },
        })
    }
}
