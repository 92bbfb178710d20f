//! Removes containers, their cgroups, the pause image and the state directory. All operations are idempotent.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bollard::errors::Error;
use bollard::query_parameters::{
    ListContainersOptions, ListImagesOptions, RemoveContainerOptions, RemoveImageOptions,
};
use kactor_drivers::cgroups::{self, CgroupDriver, instance_path};
use kactor_drivers::{DriverError, SandboxId};
use kactor_runtime::env::Env;

use crate::config::pod_cgroup;
use crate::driver::{DockerDriverInner, QOS_CLASSES};
use crate::engine::{DockerEngine, status_code};
use crate::labels;

/// Retries for a container that dockerd is already removing, or a cgroup whose last process is still exiting.
const ATTEMPTS_MAX: u32 = 400;
const RETRY_DELAY: Duration = Duration::from_millis(25);

impl DockerDriverInner {
    pub async fn remove_pod(&self, id: &SandboxId) -> Result<(), DriverError> {
        let pod_containers = self.list_containers(Some(id)).await?;
        // Remove the pause container last: as long as it exists, the pod is listed, so removal resumes after a crash.
        let is_pause = |it: &&crate::status::DockerContainer| {
            matches!(it.identity, labels::ContainerIdentity::Sandbox(_))
        };
        let (pauses, containers): (Vec<_>, Vec<_>) = pod_containers.iter().partition(is_pause);
        for it in &containers {
            if it.is_running() {
                self.kill_and_wait(&it.docker_id).await?;
            }
            self.log_copiers.wait_until_copied(&it.docker_id).await; // The log files outlive the containers, so wait until the copies are complete.
        }
        for it in containers.into_iter().chain(pauses) {
            remove_container(&self.engine, &self.env, &it.docker_id).await?;
            self.log_copiers.remove(&it.docker_id);
        }
        for class in QOS_CLASSES {
            let path = pod_cgroup(self.engine.cgroup_driver, &self.node_id, class, id).path;
            remove_cgroup(&self.env, &path).await?;
        }
        Ok(())
    }

    pub async fn purge(&self) -> Result<(), DriverError> {
        purge(&self.engine, &self.env, &self.node_id).await?;
        remove_dir(&self.state_dir)
    }
}

/// Removes a container and its anonymous volumes, killing it if it is running.
pub async fn remove_container(
    engine: &DockerEngine,
    env: &Env,
    docker_id: &str,
) -> Result<(), DriverError> {
    for _ in 0..ATTEMPTS_MAX {
        let options = RemoveContainerOptions { v: true, force: true, link: false };
        match engine.docker.remove_container(docker_id, Some(options)).await {
            Ok(()) => return Ok(()),
            Err(error) if status_code(&error) == Some(404) => return Ok(()),
            // dockerd returns 409 with "removal of container … is already in progress".
            Err(error) if status_code(&error) == Some(409) => env.sleep(RETRY_DELAY).await,
            Err(error) => {
                return Err(engine.convert_error(format!("removing container {docker_id}"), error));
            }
        }
    }
    let limit_ms = (RETRY_DELAY * ATTEMPTS_MAX).as_millis() as u64;
    Err(DriverError::Timeout { operation: format!("removing container {docker_id}"), limit_ms })
}

/// Removes a cgroup from every hierarchy, including those that only Docker uses.
async fn remove_cgroup(env: &Env, path: &str) -> Result<(), DriverError> {
    let context = || format!("removing cgroup {path}");
    let hierarchy_roots = cgroups::mount_points().map_err(|it| DriverError::io(context(), it))?;
    let mut last_error = None;
    for _ in 0..ATTEMPTS_MAX {
        let result = hierarchy_roots
            .iter()
            .try_for_each(|it| cgroups::remove_tree(&it.join(path.trim_start_matches('/'))));
        match result {
            Ok(()) => return Ok(()),
            Err(error) => last_error = Some(error),
        }
        env.sleep(RETRY_DELAY).await;
    }
    Err(DriverError::io(
        context(),
        last_error.unwrap_or_else(|| std::io::Error::other("the cgroup is busy")),
    ))
}

async fn purge(engine: &DockerEngine, env: &Env, node_id: &str) -> Result<(), DriverError> {
    let node_filter = || {
        let label = vec![format!("{}={node_id}", labels::NODE_ID)];
        Some([("label".to_owned(), label)].into_iter().collect())
    };
    let engine_error = |context: &str, it: Error| engine.convert_error(context, it);
    let options = ListContainersOptions { all: true, filters: node_filter(), ..Default::default() };
    let containers = engine.docker.list_containers(Some(options)).await;
    let containers = containers.map_err(|it| engine_error("listing containers", it))?;
    for id in containers.iter().filter_map(|it| it.id.as_deref()) {
        remove_container(engine, env, id).await?;
    }
    // Only the pause image has this node's label. Images that users imported are kept.
    let options = ListImagesOptions { all: false, filters: node_filter(), ..Default::default() };
    let images = engine.docker.list_images(Some(options)).await;
    for image in images.map_err(|it| engine_error("listing images", it))? {
        for tag in image.repo_tags.iter().filter(|it| it.ends_with(&format!("-{node_id}"))) {
            match engine.docker.remove_image(tag, None::<RemoveImageOptions>, None).await {
                Ok(_) => {}
                Err(error) if status_code(&error) == Some(404) => {}
                Err(error) => return Err(engine_error("removing the pause image", error)),
            }
        }
    }
    let root_cgroup = match engine.cgroup_driver {
        CgroupDriver::Cgroupfs => instance_path(node_id),
        // systemd removes empty slices itself.
        CgroupDriver::Systemd => return Ok(()),
    };
    remove_cgroup(env, &root_cgroup).await
}

fn remove_dir(dir: &Path) -> Result<(), DriverError> {
    match kactor_runtime::env::tree::remove(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(DriverError::io(format!("removing {}", dir.display()), error))
        }
        _ => Ok(()),
    }
}

/// Removes a node's containers, for `kactor down --purge` when kactor is not running. `state_dir` exists if the node
/// ever used Docker, and dockerd must then be reachable, or the containers would be left behind.
pub async fn purge_node(
    node_id: &str,
    state_dir: &Path,
    socket: &Path,
    env: &Env,
) -> Result<(), DriverError> {
    if !state_dir.exists() {
        return Ok(());
    }
    let engine = Arc::new(DockerEngine::connect(socket).await?);
    purge(&engine, env, node_id).await?;
    remove_dir(state_dir)
}
