//! Converts dockerd's labeled containers to sandbox and container statuses.

use std::collections::BTreeMap;
use std::path::PathBuf;

use bollard::models::{
    ContainerInspectResponse, ContainerState as DockerState, ContainerStateStatusEnum,
};
use bollard::query_parameters::{InspectContainerOptions, ListContainersOptions};
use futures::{StreamExt, TryStreamExt, stream};
use kactor_drivers::{
    ContainerId, ContainerSpec, ContainerState, ContainerStatus, DriverError, ExitReason,
    NetworkMode, SandboxId, SandboxState, SandboxStatus,
};
use kactor_protocol::Timestamp;

use crate::config::RUNTIME_NAME;
use crate::driver::DockerDriverInner;
use crate::engine::status_code;
use crate::labels::{self, ContainerIdentity};

/// Maximum number of concurrent inspect requests.
const CONCURRENT_INSPECTS: usize = 8;

/// An inspected Docker container that kactor created.
pub struct DockerContainer {
    pub docker_id: String,
    pub identity: ContainerIdentity,
    pub response: ContainerInspectResponse,
}

impl DockerContainer {
    fn new(response: ContainerInspectResponse) -> Option<Self> {
        let labels = response.config.as_ref()?.labels.as_ref()?;
        let identity = labels::identify(|it| labels.get(it))?;
        Some(Self { docker_id: response.id.clone()?, identity, response })
    }

    fn label<T: for<'a> serde::Deserialize<'a>>(&self, name: &str) -> Option<T> {
        let text = self.response.config.as_ref()?.labels.as_ref()?.get(name)?;
        serde_json::from_str(text).ok()
    }

    pub fn state(&self) -> DockerState {
        self.response.state.clone().unwrap_or_default()
    }

    pub fn is_running(&self) -> bool {
        self.state().running == Some(true)
    }

    pub fn container_status(&self) -> Option<ContainerStatus> {
        let labels = self.response.config.as_ref().and_then(|it| it.labels.as_ref());
        // Containers from earlier versions lack this label.
        let image_id = labels.and_then(|it| it.get(labels::IMAGE)).or(self.response.image.as_ref());
        Some(ContainerStatus {
            spec: self.spec()?,
            runtime_id: format!("{RUNTIME_NAME}://{}", self.docker_id),
            image_id: image_id.cloned().unwrap_or_default(),
            created: self.created(),
            state: container_state(&self.state(), self.created()),
            warnings: self.label(labels::WARNINGS).unwrap_or_default(),
            user: None,
        })
    }

    /// Returns the spec from the labels, which are immutable, updated with the current limits.
    fn spec(&self) -> Option<ContainerSpec> {
        let mut spec: ContainerSpec = self.label(labels::SPEC)?;
        let Some(host_config) = &self.response.host_config else { return Some(spec) };
        let positive = |it: Option<i64>| it.filter(|it| *it > 0);
        let limits = &mut spec.resources;
        let shares = positive(host_config.cpu_shares).and_then(|it| u64::try_from(it).ok());
        limits.cpu_shares = shares.or(limits.cpu_shares);
        limits.cpu_quota_us = positive(host_config.cpu_quota).or(limits.cpu_quota_us);
        limits.memory_limit_bytes = positive(host_config.memory).or(limits.memory_limit_bytes);
        // The label keeps the first memory request, so the agent would repeat a resize forever.
        limits.memory_controls = None;
        Some(spec)
    }

    fn created(&self) -> Timestamp {
        self.response.created.as_deref().and_then(parse_time).unwrap_or(Timestamp::EPOCH)
    }

    /// Converts a pause container to a sandbox status without containers.
    fn sandbox_status(&self) -> Option<SandboxStatus> {
        let spec: kactor_drivers::SandboxSpec = self.label(labels::SPEC)?;
        let pid = self.state().pid.filter(|it| *it > 0);
        let has_pod_network = spec.network == NetworkMode::Pod;
        let netns = pid.map(|pid| PathBuf::from(format!("/proc/{pid}/ns/net")));
        Some(SandboxStatus {
            spec,
            state: if self.is_running() { SandboxState::Ready } else { SandboxState::Lost },
            created: self.created(),
            netns: netns.filter(|_| has_pod_network),
            addresses: Vec::new(),
            containers: Vec::new(),
        })
    }
}

/// Parses a dockerd timestamp. Year 1 means "never".
fn parse_time(text: &str) -> Option<Timestamp> {
    text.parse().ok().filter(|it| *it != Timestamp::EPOCH)
}

fn container_state(it: &DockerState, created: Timestamp) -> ContainerState {
    let started = it.started_at.as_deref().and_then(parse_time);
    let exit_code = it.exit_code.and_then(|it| i32::try_from(it).ok()).unwrap_or(255);
    let error = it.error.clone().unwrap_or_default();
    if it.running == Some(true) {
        return ContainerState::Running {
            started: started.unwrap_or(created),
            pid: it.pid.and_then(|it| u32::try_from(it).ok()).unwrap_or_default(),
        };
    }
    let failed = started.is_none() && !error.is_empty();
    if it.status == Some(ContainerStateStatusEnum::CREATED) && !failed {
        return ContainerState::Created;
    }
    // dockerd records no time for a failed start, and may record a quick exit as earlier than its start.
    let finished = it.finished_at.as_deref().and_then(parse_time).max(started).unwrap_or(created);
    ContainerState::Exited {
        started,
        finished,
        exit_code,
        signal: None, // dockerd does not distinguish a signal from an exit code above 128.
        reason: match (failed, it.oom_killed == Some(true), exit_code) {
            (true, _, _) => ExitReason::StartFailed,
            (false, true, _) => ExitReason::OomKilled,
            (false, false, 0) => ExitReason::Completed,
            (false, false, _) => ExitReason::Error,
        },
        message: error,
    }
}

impl DockerDriverInner {
    /// Lists this node's containers, optionally only those of one pod.
    pub async fn list_containers(
        &self,
        pod: Option<&SandboxId>,
    ) -> Result<Vec<DockerContainer>, DriverError> {
        let context = "listing containers";
        let mut label_filters = vec![format!("{}={}", labels::NODE_ID, self.node_id)];
        label_filters.extend(pod.map(|it| format!("{}={it}", labels::POD_UID)));
        let filters = [("label".to_owned(), label_filters)].into_iter().collect();
        let options =
            ListContainersOptions { all: true, filters: Some(filters), ..Default::default() };
        let listed = self.engine.docker.list_containers(Some(options)).await;
        let listed = listed.map_err(|it| self.engine.convert_error(context, it))?;
        let inspected = stream::iter(listed.into_iter().filter_map(|it| it.id))
            .map(|id| async move { self.inspect(&id).await })
            .buffered(CONCURRENT_INSPECTS);
        inspected.try_filter_map(|it| async { Ok(it) }).try_collect().await
    }

    /// Returns the size of a container's writable layer, which dockerd computes on demand.
    pub async fn writable_layer_bytes(&self, id: &ContainerId) -> Result<u64, DriverError> {
        let name = labels::container_name(&self.node_id, id);
        let options = InspectContainerOptions { size: true };
        match self.engine.docker.inspect_container(&name, Some(options)).await {
            Ok(it) => Ok(it.size_rw.and_then(|it| u64::try_from(it).ok()).unwrap_or(0)),
            Err(error) if status_code(&error) == Some(404) => {
                Err(DriverError::ContainerNotFound(id.clone()))
            }
            Err(error) => Err(self.engine.convert_error(format!("measuring {id}"), error)),
        }
    }

    /// Inspects a container by Docker ID or name. Returns `None` if it does not exist or is not kactor's.
    pub async fn inspect(&self, name: &str) -> Result<Option<DockerContainer>, DriverError> {
        let inspected = self.engine.docker.inspect_container(name, None::<InspectContainerOptions>);
        match inspected.await {
            Ok(response) => Ok(DockerContainer::new(response)),
            Err(error) if status_code(&error) == Some(404) => Ok(None),
            Err(error) => {
                Err(self.engine.convert_error(format!("inspecting container {name}"), error))
            }
        }
    }

    pub async fn find_container(
        &self,
        id: &ContainerId,
    ) -> Result<Option<DockerContainer>, DriverError> {
        self.inspect(&labels::container_name(&self.node_id, id)).await
    }

    pub async fn require_container(
        &self,
        id: &ContainerId,
    ) -> Result<DockerContainer, DriverError> {
        self.find_container(id).await?.ok_or_else(|| DriverError::ContainerNotFound(id.clone()))
    }

    pub async fn find_pause(&self, id: &SandboxId) -> Result<Option<DockerContainer>, DriverError> {
        self.inspect(&labels::sandbox_name(&self.node_id, id)).await
    }

    /// Returns the sandboxes sorted by ID. Containers without a pause container are leftovers and are omitted.
    pub async fn sandboxes(
        &self,
        pod: Option<&SandboxId>,
    ) -> Result<Vec<SandboxStatus>, DriverError> {
        let containers = self.list_containers(pod).await?;
        let mut sandboxes: BTreeMap<SandboxId, SandboxStatus> = BTreeMap::new();
        for it in &containers {
            if let (ContainerIdentity::Sandbox(id), Some(sandbox)) =
                (&it.identity, it.sandbox_status())
            {
                sandboxes.insert(id.clone(), sandbox);
            }
        }
        let mut pending_logs = Vec::new();
        for it in &containers {
            let ContainerIdentity::Container(id) = &it.identity else { continue };
            let Some(status) = it.container_status() else { continue };
            if matches!(status.state, ContainerState::Exited { started: Some(_), .. }) {
                pending_logs.push(self.log_copiers.wait_until_copied(&it.docker_id));
            }
            if let Some(sandbox) = sandboxes.get_mut(&id.sandbox) {
                sandbox.containers.push(status);
            }
        }
        futures::future::join_all(pending_logs).await;
        let mut sandboxes: Vec<SandboxStatus> = sandboxes.into_values().collect();
        for it in &mut sandboxes {
            it.containers.sort_by(|a, b| a.spec.id.cmp(&b.spec.id));
            self.detect_missed_oom_kill(it);
        }
        Ok(sandboxes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEVER: &str = "0001-01-01T00:00:00Z";
    const CREATED: Timestamp = Timestamp(1_000);

    fn docker_state(status: ContainerStateStatusEnum, code: i64, error: &str) -> DockerState {
        let has_run = status != ContainerStateStatusEnum::CREATED;
        let time = |it: &str| Some(if has_run { it } else { NEVER }.to_owned());
        DockerState {
            running: Some(status == ContainerStateStatusEnum::RUNNING),
            pid: Some(7),
            status: Some(status),
            exit_code: Some(code),
            error: Some(error.to_owned()),
            started_at: time("1970-01-01T00:00:02.5Z"),
            finished_at: time("1970-01-01T00:00:03Z"),
            ..DockerState::default()
        }
    }

    fn reason(it: &DockerState) -> ExitReason {
        match container_state(it, CREATED) {
            ContainerState::Exited { reason, .. } => reason,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn converts_docker_state() {
        use ContainerStateStatusEnum::*;
        assert_eq!(
            container_state(&docker_state(CREATED, 0, ""), Timestamp(0)),
            ContainerState::Created
        );
        let running = ContainerState::Running { started: Timestamp(2_500), pid: 7 };
        assert_eq!(container_state(&docker_state(RUNNING, 0, ""), Timestamp(0)), running);
        assert_eq!(reason(&docker_state(EXITED, 0, "")), ExitReason::Completed);
        assert_eq!(reason(&docker_state(EXITED, 3, "")), ExitReason::Error);
        let oom = DockerState { oom_killed: Some(true), ..docker_state(EXITED, 137, "") };
        assert_eq!(reason(&oom), ExitReason::OomKilled);
    }

    #[test]
    fn image_id_is_pullable_reference() {
        let pod = kactor_drivers::SandboxSpec::new("u-1", "default", "web");
        let id = ContainerId { sandbox: pod.id.clone(), name: "main".to_owned(), attempt: 0 };
        let spec = kactor_drivers::ContainerSpec::new(id, "r.io/app:1", "/log");
        let labels = labels::for_container("i", &pod, &spec, &[]).unwrap();
        let image_id = |image_label: Option<&str>| {
            let mut labels = labels.clone();
            labels.extend(image_label.map(|it| (labels::IMAGE.to_owned(), it.to_owned())));
            let labels = Some(labels.into_iter().collect());
            let config = bollard::models::ContainerConfig { labels, ..Default::default() };
            let response = ContainerInspectResponse {
                id: Some("c1".to_owned()),
                image: Some("sha256:1".to_owned()),
                config: Some(config),
                ..Default::default()
            };
            DockerContainer::new(response).unwrap().container_status().unwrap().image_id
        };
        assert_eq!(image_id(Some("r.io/app@sha256:2")), "r.io/app@sha256:2");
        assert_eq!(image_id(None), "sha256:1", "created by an earlier version");
    }

    #[test]
    fn finish_time_is_never_before_start_time() {
        let mut quick = docker_state(ContainerStateStatusEnum::EXITED, 0, "");
        quick.finished_at = Some("1970-01-01T00:00:02.499Z".to_owned());
        match container_state(&quick, CREATED) {
            ContainerState::Exited { started, finished, .. } => {
                assert_eq!((started, finished), (Some(Timestamp(2_500)), Timestamp(2_500)));
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn failed_start_is_exited_not_created() {
        let failed = docker_state(ContainerStateStatusEnum::CREATED, 127, "no such file");
        let expected = ContainerState::Exited {
            started: None,
            finished: CREATED,
            exit_code: 127,
            signal: None,
            reason: ExitReason::StartFailed,
            message: "no such file".to_owned(),
        };
        assert_eq!(container_state(&failed, CREATED), expected);
    }
}
