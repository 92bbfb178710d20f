//! Removal of containers, of pods with their cgroups and mounts, and of everything that a node created.

use std::path::Path;
use std::time::Duration;

use kactor_drivers::cgroups::{self, CgroupDriver, instance_path, pod_path};
use kactor_drivers::{ContainerId, DriverError, QosCgroup, SandboxId};
use kactor_plugins::GrpcCallError;
use kactor_runtime::env::Env;

use crate::api;
use crate::driver::{CriDriverInner, recorded_socket};
use crate::labels::{self, NODE_ID, StringMap};
use crate::pod_network::CniDirs;
use crate::runtime::{CriRuntime, OPERATION_TIMEOUT, QUERY_TIMEOUT, ignore_not_found};
use crate::slices;
use crate::tmpfs;
use crate::user_namespace;

const QOS_CLASSES: [QosCgroup; 3] =
    [QosCgroup::Guaranteed, QosCgroup::Burstable, QosCgroup::BestEffort];
/// A cgroup stays busy briefly after its last process exits.
const CGROUP_RETRY_DELAY: Duration = Duration::from_millis(100);
const CGROUP_RETRIES: u32 = 100;
const PURGE_RETRIES: u32 = 3;
const PURGE_RETRY_DELAY: Duration = Duration::from_secs(1);

impl CriDriverInner {
    /// Removes an exited container but not its log.
    pub async fn remove_container(&self, id: &ContainerId) -> Result<(), DriverError> {
        for container in self.list_containers(labels::container_selector(&self.node_id, id)).await?
        {
            let request = api::IdMessage { id: container.cri_id.clone() };
            let removed: Result<(), GrpcCallError> =
                self.runtime.call("RemoveContainer", &request, OPERATION_TIMEOUT).await;
            ignore_not_found(removed)
                .map_err(|it| self.runtime.convert_error(format!("removing {id}"), it))?;
            self.delete_limits(&container.cri_id);
        }
        tmpfs::remove_container(&self.state_dir, id)
    }

    /// Removes a pod. Removing its sandbox also removes its containers.
    pub async fn remove_pod(&self, id: &SandboxId) -> Result<(), DriverError> {
        let pods = self.list_pods(Some(id)).await?;
        let containers = self.list_containers(labels::selector(&self.node_id, Some(id))).await?;
        remove_sandboxes(&self.runtime, labels::selector(&self.node_id, Some(id))).await?;
        let ids = pods.iter().map(|it| &it.cri_id).chain(containers.iter().map(|it| &it.cri_id));
        ids.for_each(|it| self.delete_limits(it));
        tmpfs::remove_pod(&self.state_dir, id)?;
        for class in QOS_CLASSES {
            remove_cgroup(&self.env, &pod_path(&self.node_id, class, id)).await?;
        }
        user_namespace::release(&self.state_dir, id)
    }

    pub async fn purge(&self) -> Result<(), DriverError> {
        purge(&self.runtime, &self.env, &self.node_id, &self.state_dir).await
    }
}

async fn list_sandboxes(
    runtime: &CriRuntime,
    label_selector: StringMap,
) -> Result<Vec<api::PodSandbox>, DriverError> {
    let filter = Some(api::PodSandboxFilter { label_selector });
    let request = api::ListPodSandboxRequest { filter };
    let listed = runtime.call("ListPodSandbox", &request, QUERY_TIMEOUT).await;
    let listed: api::ListPodSandboxResponse =
        listed.map_err(|it| runtime.convert_error("listing sandboxes", it))?;
    Ok(listed.items)
}

async fn remove_sandboxes(runtime: &CriRuntime, selector: StringMap) -> Result<(), DriverError> {
    for it in list_sandboxes(runtime, selector).await? {
        let request = api::IdMessage { id: it.id };
        for method in ["StopPodSandbox", "RemovePodSandbox"] {
            let result: Result<(), GrpcCallError> =
                runtime.call(method, &request, OPERATION_TIMEOUT).await;
            ignore_not_found(result).map_err(|it| {
                runtime.convert_error(format!("removing sandbox {}", request.id), it)
            })?;
        }
    }
    Ok(())
}

/// Removes the cgroup from every hierarchy, including those that only the runtime uses. It looks for the cgroups of
/// both cgroup drivers, because the runtime's may have changed.
async fn remove_cgroup(env: &Env, path: &str) -> Result<(), DriverError> {
    let context = || format!("removing cgroup {path}");
    let hierarchies = cgroups::mount_points().map_err(|it| DriverError::io(context(), it))?;
    let dirs = |path: &str| Vec::from_iter(hierarchies.iter().map(|it| it.join(&path[1..])));
    let slice = CgroupDriver::Systemd.path(path);
    if dirs(&slice).iter().any(|it| it.exists()) {
        slices::stop(env, &slice).await?;
    }
    let remove =
        || [dirs(path), dirs(&slice)].concat().iter().try_for_each(|it| cgroups::remove_tree(it));
    let mut result = remove();
    for _ in 0..CGROUP_RETRIES {
        if result.is_ok() {
            break;
        }
        env.sleep(CGROUP_RETRY_DELAY).await;
        result = remove();
    }
    result.map_err(|it| DriverError::io(context(), it))
}

async fn purge(
    runtime: &CriRuntime,
    env: &Env,
    node_id: &str,
    state_dir: &Path,
) -> Result<(), DriverError> {
    let mut removed = remove_sandboxes(runtime, labels::selector(node_id, None)).await;
    // A busy containerd may still report a stopped container as running. Retry here, because nothing retries a failed
    // purge later.
    for _ in 0..PURGE_RETRIES {
        if removed.is_ok() {
            break;
        }
        env.sleep(PURGE_RETRY_DELAY).await;
        removed = remove_sandboxes(runtime, labels::selector(node_id, None)).await;
    }
    removed?;
    for pod in std::fs::read_dir(state_dir.join("memory")).into_iter().flatten().flatten() {
        let id = SandboxId(pod.file_name().to_string_lossy().into_owned());
        tmpfs::remove_pod(state_dir, &id)?;
    }
    remove_cgroup(env, &instance_path(node_id)).await?;
    let remaining = list_sandboxes(runtime, StringMap::new()).await?;
    // All kactor nodes on this host share the CNI configuration.
    if !remaining.iter().any(|it| it.labels.contains_key(NODE_ID)) {
        let (_, runtime_config) = runtime.status().await?;
        CniDirs::from_runtime_config(&runtime_config).remove()?;
    }
    match kactor_runtime::env::tree::remove(state_dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(DriverError::io(format!("removing {}", state_dir.display()), error))
        }
        _ => Ok(()),
    }
}

/// Implements `kactor down --purge` when kactor is not running. If `state_dir` shows that this node used a CRI runtime,
/// that runtime must be reachable, or its containers would be leaked.
pub async fn purge_node(node_id: &str, state_dir: &Path, env: &Env) -> Result<(), DriverError> {
    let Some(socket) = recorded_socket(state_dir)? else { return Ok(()) };
    let runtime = CriRuntime::connect(&socket, env).await?;
    purge(&runtime, env, node_id, state_dir).await
}
