//! The graceful node shutdown flags of `kactor up`, with the kubelet's names and syntax.

use clap::Args;
use kactor_agent::shutdown::ShutdownPeriods;

#[derive(Debug, Clone, Args)]
pub struct ShutdownArgs {
    /// How long a host shutdown waits for pods to terminate, such as 30s or 2m; they then become Failed. Without it,
    /// pods get up to 90s and run again after the boot. 0s disables graceful shutdown. Requires systemd.
    #[arg(long, value_name = "TIME")]
    pub shutdown_grace_period: Option<String>,
    /// The final part of that period, reserved for pods of the priority classes system-cluster-critical and
    /// system-node-critical.
    #[arg(long, value_name = "TIME", default_value = "0s")]
    pub shutdown_grace_period_critical_pods: String,
    /// Instead of the two flags above: a period for the pods at or above each priority, such as 0=60s,1000=30s. The
    /// lowest priorities terminate first.
    #[arg(
        long,
        value_name = "PRIORITY=TIME,...",
        default_value = "",
        hide_default_value = true,
        allow_hyphen_values = true
    )]
    pub shutdown_grace_period_by_pod_priority: String,
}

impl ShutdownArgs {
    /// Parses the flags. An error names the flag and the cause.
    pub fn to_periods(&self) -> anyhow::Result<Option<ShutdownPeriods>> {
        ShutdownPeriods::parse(
            self.shutdown_grace_period.as_deref(),
            &self.shutdown_grace_period_critical_pods,
            &self.shutdown_grace_period_by_pod_priority,
        )
        .map_err(anyhow::Error::from)
    }
}
