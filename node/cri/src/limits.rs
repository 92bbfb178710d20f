//! In-place resize of running pods and containers. Their specs are saved in CRI annotations, which are immutable, so
//! updated limits are stored in files named by CRI ID.

use std::path::{Path, PathBuf};

use kactor_drivers::cgroups::CgroupDriver;
use kactor_drivers::{CgroupLimits, ContainerId, CpuSet, DriverError, SandboxId, SandboxSpec};
use kactor_plugins::GrpcCallError;
use kactor_runtime::env::durable::{self, FileAccess};

use crate::api;
use crate::config;
use crate::driver::CriDriverInner;
use crate::runtime::QUERY_TIMEOUT;
use crate::slices;

pub fn limits_dir(state_dir: &Path) -> PathBuf {
    state_dir.join("limits")
}

/// Overlays `limits` on `before`: unset fields keep their previous value.
fn merge_limits(limits: &CgroupLimits, before: &CgroupLimits) -> CgroupLimits {
    CgroupLimits {
        cpu_shares: limits.cpu_shares.or(before.cpu_shares),
        cpu_quota_us: limits.cpu_quota_us.or(before.cpu_quota_us),
        cpu_period_us: limits.cpu_period_us.or(before.cpu_period_us),
        memory_limit_bytes: limits.memory_limit_bytes.or(before.memory_limit_bytes),
        pids_max: limits.pids_max.or(before.pids_max),
        oom_score_adj: limits.oom_score_adj.or(before.oom_score_adj),
        memory_controls: limits
            .memory_controls
            .as_ref()
            .or(before.memory_controls.as_ref())
            .cloned(),
    }
}

impl CriDriverInner {
    /// Updates the pod cgroup directly, because the driver creates it, not the runtime.
    pub async fn resize_pod(
        &self,
        id: &SandboxId,
        limits: &CgroupLimits,
    ) -> Result<(), DriverError> {
        let pod = self.pod(id).await?;
        self.set_pod_limits(&pod.spec, limits).await?;
        let saved = self.save_limits(&pod.cri_id, &merge_limits(limits, &pod.spec.resources));
        // The agent compares the spec with the record, so unrecorded limits would stay in effect unnoticed.
        if saved.is_err()
            && let Err(error) = self.set_pod_limits(&pod.spec, &pod.spec.resources).await
        {
            tracing::warn!(pod = %id, %error, "failed to restore the limits of a pod after a failed resize");
        }
        saved
    }

    /// The files are written under systemd too, because it does not report a limit that the kernel refuses.
    async fn set_pod_limits(
        &self,
        pod: &SandboxSpec,
        limits: &CgroupLimits,
    ) -> Result<(), DriverError> {
        let cgroup = self.pod_cgroup(pod);
        let written = self.hierarchy.update(&cgroup, limits);
        written
            .map_err(|it| DriverError::io(format!("changing the limits of pod {}", pod.id), it))?;
        match self.cgroup_driver {
            CgroupDriver::Cgroupfs => Ok(()),
            CgroupDriver::Systemd => {
                slices::update(&self.env, &self.hierarchy, &cgroup, limits).await
            }
        }
    }

    pub async fn resize_container(
        &self,
        id: &ContainerId,
        limits: &CgroupLimits,
    ) -> Result<(), DriverError> {
        let container = self.require_running(id).await?;
        let pod = self.pod(&id.sandbox).await?;
        let before = &container.spec.resources;
        let cgroup_features = self.cgroup_features(&self.pod_cgroup(&pod.spec));
        let request = |it: &CgroupLimits| api::UpdateContainerResourcesRequest {
            container_id: container.cri_id.clone(),
            linux: Some(config::resources(it, cgroup_features)),
        };
        let (resize, restore) = (request(limits), request(before));
        let result: Result<(), GrpcCallError> =
            self.runtime.call("UpdateContainerResources", &resize, QUERY_TIMEOUT).await;
        result
            .map_err(|it| self.runtime.convert_error(format!("changing the limits of {id}"), it))?;
        // Runtimes do not update `pids_max` and `oom_score_adj`.
        let applied = CgroupLimits {
            pids_max: before.pids_max,
            oom_score_adj: before.oom_score_adj,
            ..merge_limits(limits, before)
        };
        let saved = self.save_limits(&container.cri_id, &applied);
        if saved.is_err() {
            let restored: Result<(), GrpcCallError> =
                self.runtime.call("UpdateContainerResources", &restore, QUERY_TIMEOUT).await;
            if let Err(error) = restored {
                tracing::warn!(container = %id, %error, "failed to restore the limits of a container after a failed resize");
            }
        }
        saved
    }

    pub async fn set_cpuset(&self, id: &ContainerId, cpus: &CpuSet) -> Result<(), DriverError> {
        let linux =
            api::LinuxContainerResources { cpuset_cpus: cpus.to_string(), ..Default::default() };
        let container_id = self.require_running(id).await?.cri_id;
        let request = api::UpdateContainerResourcesRequest { container_id, linux: Some(linux) };
        let result: Result<(), GrpcCallError> =
            self.runtime.call("UpdateContainerResources", &request, QUERY_TIMEOUT).await;
        result.map_err(|it| self.runtime.convert_error(format!("pinning {id} to CPUs {cpus}"), it))
    }

    fn limits_file(&self, cri_id: &str) -> PathBuf {
        limits_dir(&self.state_dir).join(format!("{cri_id}.json"))
    }

    fn save_limits(&self, cri_id: &str, limits: &CgroupLimits) -> Result<(), DriverError> {
        let file = self.limits_file(cri_id);
        let context = || format!("writing {}", file.display());
        let text =
            serde_json::to_vec(limits).map_err(|it| DriverError::io(context(), it.into()))?;
        // No sandbox survives a reboot, so the file needs no sync.
        durable::replace_disposable(&file, &text, FileAccess::Everyone)
            .map_err(|it| DriverError::io(context(), it))
    }

    /// Returns the saved limits of a sandbox or container, or `None` if it was never resized.
    pub fn load_limits(&self, cri_id: &str) -> Option<CgroupLimits> {
        serde_json::from_slice(&std::fs::read(self.limits_file(cri_id)).ok()?).ok()
    }

    pub fn delete_limits(&self, cri_id: &str) {
        let _ = std::fs::remove_file(self.limits_file(cri_id)); // The file may not exist.
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unset_limits_keep_previous_values() {
        let before = CgroupLimits {
            cpu_shares: Some(512),
            memory_limit_bytes: Some(64),
            pids_max: Some(7),
            ..CgroupLimits::default()
        };
        let limits = CgroupLimits {
            cpu_shares: Some(1024),
            cpu_quota_us: Some(50_000),
            ..CgroupLimits::default()
        };
        let expected =
            CgroupLimits { memory_limit_bytes: Some(64), pids_max: Some(7), ..limits.clone() };
        assert_eq!(merge_limits(&limits, &before), expected);
        assert_eq!(merge_limits(&CgroupLimits::default(), &before), before);
    }

    #[test]
    fn memory_controls_round_trip() {
        const GOLDEN: &str = r#"{"cpu_shares":null,"cpu_quota_us":null,"cpu_period_us":null,"memory_limit_bytes":null,"pids_max":null,"oom_score_adj":null,"memory_controls":{"request_bytes":1,"min_bytes":2,"low_bytes":3,"high_bytes":4,"swap_max_bytes":5}}"#;
        let limits: CgroupLimits = serde_json::from_str(GOLDEN).unwrap();
        assert_eq!(limits.swap_max_bytes(), 5);
        assert_eq!(serde_json::to_string(&limits).unwrap(), GOLDEN);
    }

    #[test]
    fn version_1_format_round_trips() {
        const GOLDEN: &str = r#"{"cpu_shares":512,"cpu_quota_us":null,"cpu_period_us":null,"memory_limit_bytes":64,"pids_max":7,"oom_score_adj":null}"#;
        let limits = CgroupLimits {
            cpu_shares: Some(512),
            memory_limit_bytes: Some(64),
            pids_max: Some(7),
            ..CgroupLimits::default()
        };
        assert_eq!(serde_json::to_string(&limits).unwrap(), GOLDEN);
        assert_eq!(serde_json::from_str::<CgroupLimits>(GOLDEN).unwrap(), limits);
    }
}
