//! The kubelet flags of `kactor up` (eviction, image GC, logs), with the kubelet's names and syntax.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{anyhow, bail};
use clap::Args;
use kactor_agent::image_gc::ImageGcPolicy;
use kactor_agent::kubelet_config::{BACKOFF_MAX, KubeletConfig};
use kactor_agent::thresholds::{self, EVICTION_HARD, ThresholdError};
use kactor_data_dir::runtime_kind::RuntimeKind;
use kactor_history::time::parse_duration;
use kactor_objects::Quantity;

use super::cpu::{self, CpuArgs};
use super::memory::MemoryArgs;
use super::node::NodeArgs;
use super::shutdown::ShutdownArgs;

/// The kubelet's default for `--image-gc-low-threshold`.
const IMAGE_GC_LOW_PERCENT: u64 = 80;

#[derive(Debug, Clone, Args)]
pub struct KubeletArgs {
    /// Hard eviction thresholds: comma-separated `SIGNAL<AMOUNT`, with amounts such as 200Mi or 10%. Signals:
    /// memory.available, nodefs.available, nodefs.inodesFree, imagefs.available, imagefs.inodesFree, pid.available.
    /// `none` disables eviction.
    #[arg(long, value_name = "THRESHOLDS", default_value = EVICTION_HARD)]
    pub eviction_hard: String,
    /// Soft eviction thresholds, in the same format. They trigger eviction only after their grace period.
    #[arg(long, value_name = "THRESHOLDS", default_value = thresholds::NONE)]
    pub eviction_soft: String,
    /// Grace periods for the soft thresholds, such as memory.available=1m30s.
    #[arg(long, value_name = "SIGNAL=TIME,...", default_value = "", hide_default_value = true)]
    pub eviction_soft_grace_period: String,
    /// Maximum termination grace period for a pod evicted by a soft threshold; -1 uses the pod's own.
    #[arg(long, value_name = "SECONDS", default_value = "0", allow_negative_numbers = true)]
    pub eviction_max_pod_grace_period: i64,
    /// How much to reclaim beyond the threshold, such as nodefs.available=1Gi.
    #[arg(long, value_name = "SIGNAL=AMOUNT,...", default_value = "", hide_default_value = true)]
    pub eviction_minimum_reclaim: String,
    /// Longest wait before a crashed container is restarted, from 1s to 5m.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse_duration)]
    pub max_container_restart_period: Duration,
    /// Disk usage at which unused images are removed; 100 disables this. Default: just before pods would be evicted.
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u64).range(0..=100))]
    pub image_gc_high_threshold: Option<u64>,
    /// With --image-gc-high-threshold: the disk usage at which image removal stops. Default: 80.
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u64).range(0..=100), requires = "image_gc_high_threshold")]
    pub image_gc_low_threshold: Option<u64>,
    /// How long this host keeps the data of a deleted local volume for `kactor undo`; 0 deletes it at once.
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = parse_duration)]
    pub volume_trash_retention: Duration,
    /// Size at which a container log file is rotated.
    #[arg(long, value_name = "SIZE", default_value = "10Mi")]
    pub container_log_max_size: String,
    /// Maximum number of log files per container.
    #[arg(long, value_name = "N", default_value = "5", value_parser = clap::value_parser!(u32).range(2..=1000))]
    pub container_log_max_files: u32,
    /// Expose container logs in DIR/pods and DIR/containers, for log collectors. Default: /var/log with the default
    /// data directory, otherwise none.
    #[arg(long, value_name = "DIR")]
    pub host_log_dir: Option<PathBuf>,
    /// Let users who may read this node's log files also query its journal, with /logs/?query=SERVICE.
    #[arg(long)]
    pub enable_system_log_query: bool,

    #[command(flatten, next_help_heading = "CPU management (same flags as the kubelet)")]
    pub cpus: CpuArgs,
    #[command(flatten, next_help_heading = "Memory QoS and swap")]
    pub memory: MemoryArgs,
    #[command(flatten, next_help_heading = "Graceful node shutdown (same flags as the kubelet)")]
    pub shutdown: ShutdownArgs,
    #[command(flatten, next_help_heading = "This node")]
    pub node: NodeArgs,
}

impl KubeletArgs {
    /// Parses the flags. An error names the flag and the cause.
    pub fn to_config(&self) -> anyhow::Result<KubeletConfig> {
        let flag_error =
            |flag: &'static str| move |error: ThresholdError| anyhow!("--{flag}: {error}");
        let mut all_thresholds =
            thresholds::parse_hard(&self.eviction_hard).map_err(flag_error("eviction-hard"))?;
        let soft = thresholds::parse_soft(&self.eviction_soft, &self.eviction_soft_grace_period);
        all_thresholds
            .extend(soft.map_err(flag_error("eviction-soft or --eviction-soft-grace-period"))?);
        thresholds::apply_minimum_reclaim(&mut all_thresholds, &self.eviction_minimum_reclaim)
            .map_err(flag_error("eviction-minimum-reclaim"))?;
        Ok(KubeletConfig {
            thresholds: all_thresholds,
            pod_grace_seconds_max: self.eviction_max_pod_grace_period,
            restart_backoff_max: self.restart_backoff_max()?,
            image_gc: self.image_gc_policy()?,
            volume_trash_retention: self.volume_trash_retention,
            log_bytes_max: self.log_bytes_max()?,
            log_files_max: self.container_log_max_files - 1, // Excludes the current file.
            host_log_dir: self.host_log_dir.as_deref().map(std::path::absolute).transpose()?,
            is_system_log_query_enabled: self.enable_system_log_query,
            shutdown: self.shutdown.to_periods()?,
            cpus: self.cpus.to_config()?,
            memory: self.memory.to_policy(),
            node: self.node.to_options()?,
        })
    }

    fn restart_backoff_max(&self) -> anyhow::Result<Duration> {
        let period = self.max_container_restart_period;
        if !(Duration::from_secs(1)..=BACKOFF_MAX).contains(&period) {
            bail!("--max-container-restart-period must be between 1s and 5m");
        }
        Ok(period)
    }

    fn image_gc_policy(&self) -> anyhow::Result<ImageGcPolicy> {
        let Some(high) = self.image_gc_high_threshold else {
            return Ok(ImageGcPolicy::NearEviction);
        };
        let low = self.image_gc_low_threshold.unwrap_or(IMAGE_GC_LOW_PERCENT);
        if low >= high {
            bail!(
                "--image-gc-high-threshold {high} must be more than --image-gc-low-threshold ({low})"
            );
        }
        Ok(ImageGcPolicy::UsagePercent { high, low })
    }

    fn log_bytes_max(&self) -> anyhow::Result<u64> {
        let text = &self.container_log_max_size;
        let size = text
            .parse::<Quantity>()
            .map_err(|error| anyhow!("--container-log-max-size {text}: {error}"))?;
        let size = u64::try_from(size.value()).ok().filter(|it| *it > 0);
        size.ok_or_else(|| anyhow!("--container-log-max-size {text} must be positive"))
    }
}

/// Rejects invalid flags and those that `runtime` does not support.
pub fn validate(args: &KubeletArgs, runtime: RuntimeKind) -> anyhow::Result<()> {
    let config = args.to_config()?;
    cpu::validate(config.cpus.as_ref(), runtime)?;
    args.memory.validate(runtime)?;
    if runtime != RuntimeKind::Docker {
        return Ok(());
    }
    if let Some(it) = config.thresholds.iter().find(|it| it.signal.starts_with("imagefs.")) {
        bail!(
            "eviction signal {} is not supported with --runtime docker, because Docker manages the \
                 images; remove it",
            it.signal
        );
    }
    if args.image_gc_high_threshold.is_some() {
        bail!(
            "--image-gc-high-threshold is not supported with --runtime docker, because Docker manages the \
                 images"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct TestCli {
        #[command(flatten)]
        kubelet: KubeletArgs,
    }

    fn parse(args: &str) -> KubeletArgs {
        let args = ["up"].into_iter().chain(args.split_whitespace());
        TestCli::try_parse_from(args).unwrap().kubelet
    }

    #[test]
    fn default_flags_match_default_config() {
        assert_eq!(parse("").to_config().unwrap(), KubeletConfig::default());
    }

    #[test]
    fn validates_flags_and_reports_cause() {
        let soft = "--eviction-soft memory.available<1Gi --eviction-soft-grace-period";
        for (args, runtime, cause) in [
            ("--eviction-hard none --eviction-max-pod-grace-period -1", RuntimeKind::Docker, ""),
            (
                "--shutdown-grace-period 1m --shutdown-grace-period-critical-pods 10s",
                RuntimeKind::Cri,
                "",
            ),
            ("--shutdown-grace-period-critical-pods 10s", RuntimeKind::Cri, "must not be greater"),
            ("--swap-behavior LimitedSwap", RuntimeKind::Hollow, "real containers"),
            ("--memory-throttling-factor 0.9", RuntimeKind::Docker, "with --runtime docker"),
            ("--swap-behavior NoSwap --memory-reservation-policy None", RuntimeKind::Docker, ""),
            ("--shutdown-grace-period-by-pod-priority -1=5s,0=1m", RuntimeKind::Cri, ""),
            ("--cpu-manager-policy static", RuntimeKind::Embedded, "needs --reserved-cpus"),
            ("--reserved-cpus first", RuntimeKind::Embedded, "--reserved-cpus: invalid CPU list"),
            ("--reserved-cpus 65000", RuntimeKind::Embedded, "has no CPU 65000"),
            (
                "--topology-manager-policy restricted",
                RuntimeKind::Cri,
                "requires --cpu-manager-policy",
            ),
            ("--node-taint a=1:NoSchedule,a=2:NoSchedule", RuntimeKind::Hollow, "twice"),
            ("--system-reserved memory=1Pi", RuntimeKind::Hollow, "no memory for pods"),
            ("--system-reserved cpu=50000", RuntimeKind::Hollow, "no CPU for pods"),
            ("--eviction-hard=", RuntimeKind::Embedded, ""),
            (&*format!("{soft} memory.available=90s"), RuntimeKind::Embedded, ""),
            ("--image-gc-high-threshold 90", RuntimeKind::Embedded, ""),
            (
                "--eviction-hard memory<1",
                RuntimeKind::Embedded,
                "--eviction-hard: unknown eviction",
            ),
            (
                &*format!("{soft} memory.available=soon"),
                RuntimeKind::Embedded,
                "invalid duration \"soon\"",
            ),
            (
                "--eviction-minimum-reclaim disk=1",
                RuntimeKind::Embedded,
                "--eviction-minimum-reclaim:",
            ),
            ("--image-gc-high-threshold 70", RuntimeKind::Embedded, "must be more than"),
            ("--max-container-restart-period 1m30s", RuntimeKind::Embedded, ""),
            ("--max-container-restart-period 0s", RuntimeKind::Embedded, "between 1s and 5m"),
            ("--max-container-restart-period 301s", RuntimeKind::Embedded, "between 1s and 5m"),
            ("--container-log-max-size 0", RuntimeKind::Embedded, "must be positive"),
            (
                "--eviction-hard imagefs.available<5%",
                RuntimeKind::Docker,
                "is not supported with --runtime docker",
            ),
            ("--image-gc-high-threshold 90", RuntimeKind::Docker, "Docker manages the images"),
        ] {
            match validate(&parse(args), runtime) {
                Ok(()) => assert_eq!(cause, "", "{args}"),
                Err(error) => {
                    assert!(!cause.is_empty() && error.to_string().contains(cause), "{error}");
                }
            }
        }
    }
}
