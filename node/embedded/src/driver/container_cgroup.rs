//! The name of a container's cgroup, which is the ID in its `containerID`, as under containerd.
//!
//! The ID ends in a hash of the container's name and attempt. The cgroup can therefore be found, and its processes
//! killed, when the container's records are lost. Under the shims of 0.2 and earlier, the name is `<name>.<attempt>`.

use kactor_drivers::{ContainerId, ContainerStats, DriverError};
use kactor_protocol::fnv;

use super::{EmbeddedDriver, EmbeddedDriverInner};
use crate::layout::{container_dir_name, read_json};
use crate::protocol::ShimConfig;

fn id_suffix(id: &ContainerId) -> String {
    format!("{:016x}", fnv::hash_64(container_dir_name(id).as_bytes()))
}

impl EmbeddedDriverInner {
    /// Returns 64 hex digits.
    pub(super) fn new_container_id(&self, id: &ContainerId) -> String {
        (0..3).map(|_| format!("{:016x}", self.env.random_u64())).chain([id_suffix(id)]).collect()
    }

    /// Returns the path of the container's cgroup. If it has none, nothing is at that path.
    pub(super) fn container_cgroup(&self, pod_cgroup: &str, id: &ContainerId) -> String {
        let (dir, suffix) = (self.hierarchy.dir("memory", pod_cgroup), id_suffix(id));
        let entries = dir.and_then(|it| it.read_dir().ok()).into_iter().flatten().flatten();
        let mut names = entries.filter_map(|it| it.file_name().into_string().ok());
        let name = names.find(|it| it.ends_with(&suffix)).unwrap_or_else(|| container_dir_name(id));
        format!("{pod_cgroup}/{name}")
    }
}

impl EmbeddedDriver {
    pub(super) async fn container_stats(
        &self,
        id: ContainerId,
    ) -> Result<ContainerStats, DriverError> {
        let pod = self.inner.layout.pod(&id.sandbox);
        let shim_json = pod.shim_json();
        let read = self.blocking(move |inner| {
            let status = inner.sandbox(&id.sandbox)?;
            let status = status.ok_or_else(|| DriverError::SandboxNotFound(id.sandbox.clone()))?;
            if !status.containers.iter().any(|it| *it.id() == id) {
                return Err(DriverError::ContainerNotFound(id.clone()));
            }
            let cgroup = inner.container_cgroup(&inner.cgroup(&status.spec), &id);
            let shim =
                status.spec.runtime_handler.and_then(|_| read_json::<ShimConfig>(&shim_json));
            Ok((inner.hierarchy.stats(&cgroup), cgroup, shim))
        });
        let (stats, cgroup, shim) = read.await?;
        match (shim.as_ref().and_then(ShimConfig::runsc), cgroup.rsplit_once('/')) {
            (Some(runsc), Some((_, id))) => self.gvisor_stats(runsc, &pod, id).await,
            _ => Ok(stats),
        }
    }
}
