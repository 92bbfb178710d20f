//! Kubelet settings: eviction, image garbage collection, log rotation, graceful shutdown, the CPU manager and the
//! options of the Node.

use std::path::PathBuf;
use std::time::Duration;

pub use kactor_pod::memory_policy::MemoryPolicy;
pub use kactor_pod::state_machine::BACKOFF_MAX;

use crate::eviction::thresholds::{self, EVICTION_HARD, EvictionThreshold};
use crate::images::image_gc::ImageGcPolicy;
use crate::node::node_options::NodeOptions;
use crate::resources::cpu_policy::CpuManagerConfig;
use crate::shutdown::periods::ShutdownPeriods;

#[derive(Debug, Clone, PartialEq)]
pub struct KubeletConfig {
    pub thresholds: Vec<EvictionThreshold>,
    /// Maximum grace period for a pod evicted by a soft threshold. If negative, the pod's own grace period applies
    /// (kubelet evictionMaxPodGracePeriod).
    pub pod_grace_seconds_max: i64,
    /// The longest wait before a crashed container is restarted (kubelet crashLoopBackOff.maxContainerRestartPeriod).
    pub restart_backoff_max: Duration,
    pub image_gc: ImageGcPolicy,
    /// How long the data of a deleted local volume is kept. Zero switches the trash off.
    pub volume_trash_retention: Duration,
    /// Maximum size of a container's log file, and the number of rotated files to keep.
    pub log_bytes_max: u64,
    pub log_files_max: u32,
    /// The directory in which log collectors find `pods` and `containers` (`--host-log-dir`).
    pub host_log_dir: Option<PathBuf>,
    /// Whether the kubelet API serves `/logs/?query=`.
    pub is_system_log_query_enabled: bool,
    /// `None` disables graceful node shutdown.
    pub shutdown: Option<ShutdownPeriods>,
    /// `None` means that all pods share all CPUs.
    pub cpus: Option<CpuManagerConfig>,
    pub memory: MemoryPolicy,
    pub node: NodeOptions,
}

impl KubeletConfig {
    /// Returns the CPU manager settings if its policy is `static`.
    pub fn static_cpu_policy(&self) -> Option<&CpuManagerConfig> {
        self.cpus.as_ref().filter(|it| it.is_static)
    }

    /// Returns the number of CPUs that are not allocatable to pods.
    pub fn n_reserved_cpus(&self) -> u32 {
        self.cpus.as_ref().map_or(0, |it| u32::try_from(it.reserved.len()).unwrap_or(u32::MAX))
    }

    /// Returns the host's CPU count from the CPU manager's topology, if there is one. kactor itself may be pinned to
    /// the reserved CPUs.
    pub fn n_cpus(&self) -> Option<u32> {
        u32::try_from(self.cpus.as_ref()?.topology.all_cpus().len()).ok()
    }
}

impl Default for KubeletConfig {
    fn default() -> Self {
        Self {
            thresholds: thresholds::parse_hard(EVICTION_HARD)
                .expect("the default thresholds are valid"),
            pod_grace_seconds_max: 0,
            restart_backoff_max: BACKOFF_MAX,
            image_gc: ImageGcPolicy::NearEviction,
            volume_trash_retention: Duration::from_secs(24 * 3600),
            log_bytes_max: kactor_drivers::spec::LOG_BYTES_MAX,
            log_files_max: kactor_drivers::spec::LOG_FILES_MAX,
            host_log_dir: None,
            is_system_log_query_enabled: false,
            shutdown: Some(ShutdownPeriods::Default),
            cpus: None,
            memory: MemoryPolicy::default(),
            node: NodeOptions::default(),
        }
    }
}
