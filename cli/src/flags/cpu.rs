//! The CPU manager and topology manager flags of `kactor up`, with the kubelet's names and syntax.

use anyhow::{anyhow, bail};
use clap::{Args, ValueEnum};
use kactor_agent::cpu_policy::{CpuManagerConfig, CpuTopologyPolicy};
use kactor_data_dir::runtime_kind::RuntimeKind;
use kactor_drivers::CpuSet;
use kactor_drivers::cgroups::Hierarchy;
use kactor_drivers::topology::CpuTopology;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum CpuPolicy {
    None,
    Static,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum TopologyPolicy {
    None,
    BestEffort,
    Restricted,
    SingleNumaNode,
}

#[derive(Debug, Clone, Args)]
pub struct CpuArgs {
    /// With `static`, containers of Guaranteed pods that request whole CPUs get exclusive CPUs. Requires
    /// --reserved-cpus.
    #[arg(long, value_enum, value_name = "POLICY", default_value = "none")]
    pub cpu_manager_policy: CpuPolicy,
    /// CPUs reserved for the host's own processes, such as 0-1,4. They are not allocatable to pods.
    #[arg(long, value_name = "LIST", default_value = "", hide_default_value = true)]
    pub reserved_cpus: String,
    /// NUMA alignment of exclusive CPUs: `restricted` rejects a pod that would span more NUMA nodes than necessary,
    /// `single-numa-node` one that would span more than one.
    #[arg(long, value_enum, value_name = "POLICY", default_value = "none")]
    pub topology_manager_policy: TopologyPolicy,
}

impl CpuArgs {
    /// Returns the CPU manager configuration for this host, or `None` if the flags request nothing. An error names the
    /// flag and the cause.
    pub fn to_config(&self) -> anyhow::Result<Option<CpuManagerConfig>> {
        let reserved = self
            .reserved_cpus
            .parse::<CpuSet>()
            .map_err(|error| anyhow!("--reserved-cpus: {error}"))?;
        let is_static = self.cpu_manager_policy == CpuPolicy::Static;
        let alignment = match self.topology_manager_policy {
            // CPUs are always allocated from as few NUMA nodes as possible.
            TopologyPolicy::None | TopologyPolicy::BestEffort => CpuTopologyPolicy::BestEffort,
            TopologyPolicy::Restricted => CpuTopologyPolicy::Restricted,
            TopologyPolicy::SingleNumaNode => CpuTopologyPolicy::SingleNumaNode,
        };
        if !is_static && self.topology_manager_policy != TopologyPolicy::None {
            bail!(
                "--topology-manager-policy requires --cpu-manager-policy static: it aligns only CPUs, not \
                     devices or memory"
            );
        }
        if !is_static && reserved.is_empty() {
            return Ok(None);
        }
        let topology = CpuTopology::detect()
            .map_err(|error| anyhow!("failed to read this host's CPU topology: {error}"))?;
        let config = CpuManagerConfig { topology, reserved, is_static, topology_policy: alignment };
        config.validate()?;
        Ok(Some(config))
    }
}

/// Rejects the static policy if containers cannot be pinned to CPUs.
pub fn validate(config: Option<&CpuManagerConfig>, runtime: RuntimeKind) -> anyhow::Result<()> {
    if config.is_none_or(|it| !it.is_static) {
        return Ok(());
    }
    if matches!(runtime, RuntimeKind::Hollow | RuntimeKind::None) {
        bail!(
            "--cpu-manager-policy static requires a runtime with real containers: embedded, docker or cri"
        );
    }
    if Hierarchy::detect()?.and_then(|it| it.available_cpus()).is_none() {
        bail!(
            "--cpu-manager-policy static requires the cpuset cgroup controller, which is not available on \
                 this host; /proc/cgroups shows whether the kernel has it"
        );
    }
    Ok(())
}
