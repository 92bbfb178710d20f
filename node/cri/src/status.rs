//! Builds pod status from the runtime's sandboxes and containers that carry kactor's labels.

use std::collections::BTreeMap;
use std::path::PathBuf;

use kactor_drivers::cgroups::CgroupDriver;
use kactor_drivers::{
    ContainerId, ContainerSpec, ContainerState, ContainerStatus, ContainerUser, DriverError,
    ExitReason, NetworkMode, SandboxId, SandboxSpec, SandboxState, SandboxStatus,
};
use kactor_plugins::GrpcCode;
use kactor_protocol::Timestamp;

use crate::api::{self, container};
use crate::driver::CriDriverInner;
use crate::labels::{self, StringMap};
use crate::runtime::{CriImplementation, QUERY_TIMEOUT, parse_info};

/// A sandbox created by this node.
pub struct CriSandbox {
    pub cri_id: String,
    pub spec: SandboxSpec,
    pub is_ready: bool,
    created: Timestamp,
}

/// A container created by this node.
pub struct CriContainer {
    pub cri_id: String,
    pub id: ContainerId,
    pub spec: ContainerSpec,
    /// The `imageID` that the API reports.
    image_id: String,
    pub state: i32,
}

impl CriContainer {
    #[cfg(test)]
    pub fn new(cri_id: &str, spec: ContainerSpec, state: i32) -> Self {
        let (cri_id, id) = (cri_id.to_owned(), spec.id.clone());
        Self { cri_id, id, spec, image_id: String::new(), state }
    }

    pub fn is_running(&self) -> bool {
        self.state == container::RUNNING
    }
}

fn timestamp_from_nanos(ns: i64) -> Timestamp {
    Timestamp(u64::try_from(ns).unwrap_or_default() / 1_000_000)
}

fn pid_from_info(info: &StringMap) -> Option<u32> {
    parse_info(info.get("info"))["pid"]
        .as_u64()
        .and_then(|it| u32::try_from(it).ok())
        .filter(|it| *it > 0)
}

fn container_state(it: &api::ContainerStatus, pid: Option<u32>) -> ContainerState {
    let created = timestamp_from_nanos(it.created_at);
    let started = Some(it.started_at).filter(|it| *it > 0).map(timestamp_from_nanos);
    match it.state {
        container::CREATED => ContainerState::Created,
        container::RUNNING => ContainerState::Running {
            started: started.unwrap_or(created),
            pid: pid.unwrap_or_default(),
        },
        container_state => {
            let is_known = container_state == container::EXITED;
            let reason = match (is_known, it.reason.as_str(), it.exit_code) {
                (false, ..) => ExitReason::Unknown,
                (_, "OOMKilled", _) => ExitReason::OomKilled,
                (_, "StartError", _) => ExitReason::StartFailed,
                (_, "Unknown", 255) => ExitReason::Unknown,
                (_, _, 0) => ExitReason::Completed,
                _ => ExitReason::Error,
            };
            let finished = Some(it.finished_at).filter(|it| *it > 0).map(timestamp_from_nanos);
            let message = match reason {
                ExitReason::StartFailed => it.message.clone(),
                _ => String::new(),
            };
            ContainerState::Exited {
                started,
                // A quick exit may be timestamped before the start.
                finished: finished.max(started).unwrap_or(created),
                exit_code: if is_known { it.exit_code } else { 255 },
                signal: None, // Runtimes do not distinguish a signal from an exit code above 128.
                reason,
                message,
            }
        }
    }
}

impl CriDriverInner {
    pub async fn list_pods(&self, pod: Option<&SandboxId>) -> Result<Vec<CriSandbox>, DriverError> {
        let label_selector = labels::selector(&self.node_id, pod);
        let filter = Some(api::PodSandboxFilter { label_selector });
        let request = api::ListPodSandboxRequest { filter };
        let listed = self.runtime.call("ListPodSandbox", &request, QUERY_TIMEOUT).await;
        let listed: api::ListPodSandboxResponse =
            listed.map_err(|it| self.runtime.convert_error("listing sandboxes", it))?;
        let matching = listed.items.into_iter().filter_map(|it| {
            let mut spec = labels::sandbox_spec(&it.annotations)?;
            spec.resources = self.load_limits(&it.id).unwrap_or(spec.resources);
            Some(CriSandbox {
                spec,
                is_ready: it.state == api::SANDBOX_READY,
                created: timestamp_from_nanos(it.created_at),
                cri_id: it.id,
            })
        });
        Ok(matching.collect())
    }

    pub async fn pod(&self, id: &SandboxId) -> Result<CriSandbox, DriverError> {
        let matching = self.list_pods(Some(id)).await?;
        matching.into_iter().next().ok_or_else(|| DriverError::SandboxNotFound(id.clone()))
    }

    pub async fn list_containers(
        &self,
        selector: StringMap,
    ) -> Result<Vec<CriContainer>, DriverError> {
        let matching = self.list_raw_containers(selector).await?.into_iter().filter_map(|it| {
            let mut spec = labels::container_spec(&it.annotations)?;
            spec.resources = self.load_limits(&it.id).unwrap_or(spec.resources);
            Some(CriContainer {
                id: labels::container_id(&it.labels)?,
                spec,
                image_id: it.annotations.get(labels::IMAGE).cloned().unwrap_or(it.image_ref),
                state: it.state,
                cri_id: it.id,
            })
        });
        Ok(matching.collect())
    }

    /// Lists the containers that match the selector. An empty selector also matches containers that kactor did not
    /// create.
    pub async fn list_raw_containers(
        &self,
        label_selector: StringMap,
    ) -> Result<Vec<api::Container>, DriverError> {
        let filter = Some(api::ContainerFilter { label_selector });
        let request = api::ListContainersRequest { filter };
        let listed = self.runtime.call("ListContainers", &request, QUERY_TIMEOUT).await;
        let listed: api::ListContainersResponse =
            listed.map_err(|it| self.runtime.convert_error("listing containers", it))?;
        Ok(listed.containers)
    }

    pub async fn find_container(
        &self,
        id: &ContainerId,
    ) -> Result<Option<CriContainer>, DriverError> {
        let matching = self.list_containers(labels::container_selector(&self.node_id, id)).await?;
        Ok(matching.into_iter().next())
    }

    pub async fn require_container(&self, id: &ContainerId) -> Result<CriContainer, DriverError> {
        self.find_container(id).await?.ok_or_else(|| DriverError::ContainerNotFound(id.clone()))
    }

    pub async fn require_running(&self, id: &ContainerId) -> Result<CriContainer, DriverError> {
        let container = self.require_container(id).await?;
        match container.is_running() {
            true => Ok(container),
            false => Err(DriverError::WrongState {
                what: format!("container {id}"),
                state: "not running",
                wanted: "running",
            }),
        }
    }

    /// `None` if the container has been removed.
    pub async fn state_of(&self, cri_id: &str) -> Result<Option<ContainerState>, DriverError> {
        Ok(self.status_of(cri_id).await?.map(|(_, state, _)| state))
    }

    async fn status_of(
        &self,
        cri_id: &str,
    ) -> Result<Option<(Timestamp, ContainerState, Option<ContainerUser>)>, DriverError> {
        let request = api::StatusByIdRequest { id: cri_id.to_owned(), verbose: true };
        let response = self.runtime.call("ContainerStatus", &request, QUERY_TIMEOUT).await;
        let response: api::ContainerStatusResponse = match response {
            Err(error) if error.has_code(GrpcCode::NOT_FOUND) => return Ok(None),
            other => {
                other.map_err(|it| self.runtime.convert_error("inspecting a container", it))?
            }
        };
        let status = response.status.unwrap_or_default();
        Ok(Some((
            timestamp_from_nanos(status.created_at),
            container_state(&status, pid_from_info(&response.info)),
            container_user(&status),
        )))
    }

    async fn container_status(
        &self,
        it: CriContainer,
    ) -> Result<Option<ContainerStatus>, DriverError> {
        let Some((created, state, user)) = self.status_of(&it.cri_id).await? else {
            return Ok(None);
        };
        Ok(Some(ContainerStatus {
            spec: it.spec,
            runtime_id: format!("{}://{}", self.runtime.kind.scheme(), it.cri_id),
            image_id: it.image_id,
            created,
            state,
            warnings: Vec::new(),
            user,
        }))
    }

    /// A sandbox's status without its containers.
    async fn status_without_containers(
        &self,
        it: CriSandbox,
    ) -> Result<SandboxStatus, DriverError> {
        let needs_netns = it.is_ready && it.spec.network == NetworkMode::Pod;
        let pid = match needs_netns {
            true => self.pause_pid(&it.cri_id).await?,
            false => None,
        };
        let is_lost = !it.is_ready || (needs_netns && pid.is_none());
        Ok(SandboxStatus {
            spec: it.spec,
            state: if is_lost { SandboxState::Lost } else { SandboxState::Ready },
            created: it.created,
            netns: pid.map(|pid| PathBuf::from(format!("/proc/{pid}/ns/net"))),
            addresses: Vec::new(),
            containers: Vec::new(),
        })
    }

    async fn pause_pid(&self, cri_id: &str) -> Result<Option<u32>, DriverError> {
        let request = api::StatusByIdRequest { id: cri_id.to_owned(), verbose: true };
        let response = self.runtime.call("PodSandboxStatus", &request, QUERY_TIMEOUT).await;
        match response {
            Err(error) if error.has_code(GrpcCode::NOT_FOUND) => Ok(None),
            Err(error) => Err(self.runtime.convert_error("inspecting a sandbox", error)),
            Ok(api::PodSandboxStatusResponse { info }) => Ok(pid_from_info(&info)),
        }
    }

    /// Lists sandboxes with their containers, sorted by ID.
    pub async fn sandboxes(
        &self,
        pod: Option<&SandboxId>,
    ) -> Result<Vec<SandboxStatus>, DriverError> {
        let mut sandboxes = BTreeMap::new();
        for it in self.list_pods(pod).await? {
            sandboxes.insert(it.spec.id.clone(), self.status_without_containers(it).await?);
        }
        for it in self.list_containers(labels::selector(&self.node_id, pod)).await? {
            if let Some(sandbox) = sandboxes.get_mut(&it.id.sandbox) {
                sandbox.containers.extend(self.container_status(it).await?);
            }
        }
        for sandbox in sandboxes.values_mut() {
            sandbox.containers.sort_by(|a, b| {
                (&a.spec.id.name, a.spec.id.attempt).cmp(&(&b.spec.id.name, b.spec.id.attempt))
            });
        }
        Ok(sandboxes.into_values().collect())
    }

    pub async fn sandbox_status(&self, id: &SandboxId) -> Result<SandboxStatus, DriverError> {
        let matching = self.sandboxes(Some(id)).await?;
        matching.into_iter().next().ok_or_else(|| DriverError::SandboxNotFound(id.clone()))
    }

    /// The cgroup that the runtime creates for a container under the pod cgroup.
    pub fn container_cgroup(&self, pod_cgroup: &str, cri_id: &str) -> String {
        match self.runtime.kind {
            _ if self.cgroup_driver == CgroupDriver::Systemd => {
                format!("{pod_cgroup}/cri-containerd-{cri_id}.scope")
            }
            CriImplementation::CriO => format!("{pod_cgroup}/crio-{cri_id}"),
            CriImplementation::Containerd | CriImplementation::Other => {
                format!("{pod_cgroup}/{cri_id}")
            }
        }
    }
}

/// The PID from the runtime's verbose info, for operations that CRI has no call for.
pub fn running_pid(state: &ContainerState) -> Option<i32> {
    match state {
        ContainerState::Running { pid, .. } => i32::try_from(*pid).ok().filter(|it| *it > 1),
        _ => None,
    }
}

fn container_user(status: &api::ContainerStatus) -> Option<ContainerUser> {
    let it = status.user.as_ref()?.linux.as_ref()?;
    let id = |it: &i64| u32::try_from(*it).ok();
    let groups = it.supplemental_groups.iter().map(id).collect::<Option<_>>()?;
    Some(ContainerUser { uid: id(&it.uid)?, gid: id(&it.gid)?, groups })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000_000;

    fn exited(exit_code: i32, reason: &str) -> api::ContainerStatus {
        api::ContainerStatus {
            state: container::EXITED,
            created_at: SECOND,
            started_at: 3 * SECOND,
            finished_at: 2 * SECOND,
            exit_code,
            reason: reason.to_owned(),
            message: "no such file".to_owned(),
            user: None,
        }
    }

    #[test]
    fn user_is_reported_completely_or_not_at_all() {
        let user_with_uid = |uid| {
            let linux = api::LinuxContainerUser { uid, gid: 2, supplemental_groups: vec![2, 3] };
            let reported = Some(api::ContainerUser { linux: Some(linux) });
            container_user(&api::ContainerStatus { user: reported, ..exited(0, "") })
        };
        assert_eq!(user_with_uid(1), Some(ContainerUser { uid: 1, gid: 2, groups: vec![2, 3] }));
        assert_eq!((user_with_uid(-1), container_user(&exited(0, ""))), (None, None));
    }

    #[test]
    fn maps_exit_reasons_and_never_finishes_before_start() {
        for (code, cri_reason, expected, message) in [
            (0, "Completed", ExitReason::Completed, ""),
            (7, "Error", ExitReason::Error, ""),
            (137, "OOMKilled", ExitReason::OomKilled, ""),
            (128, "StartError", ExitReason::StartFailed, "no such file"),
            (255, "Unknown", ExitReason::Unknown, ""),
        ] {
            let expected = ContainerState::Exited {
                started: Some(Timestamp(3000)),
                finished: Timestamp(3000),
                exit_code: code,
                signal: None,
                reason: expected,
                message: message.to_owned(),
            };
            assert_eq!(container_state(&exited(code, cri_reason), None), expected);
        }
    }

    #[test]
    fn unknown_cri_state_maps_to_exit_with_unknown_reason() {
        let lost = api::ContainerStatus { state: 3, ..exited(0, "") };
        match container_state(&lost, None) {
            ContainerState::Exited { exit_code: 255, reason: ExitReason::Unknown, .. } => {}
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn reads_pid_from_verbose_info() {
        let info = |text: &str| StringMap::from([("info".to_owned(), text.to_owned())]);
        assert_eq!(pid_from_info(&info(r#"{"pid":41,"sandboxID":"s"}"#)), Some(41));
        for info_without_pid in [info(r#"{"pid":0}"#), info("not JSON"), StringMap::new()] {
            assert_eq!(pid_from_info(&info_without_pid), None);
        }
        let running = api::ContainerStatus { state: container::RUNNING, ..exited(0, "") };
        let running = container_state(&running, Some(41));
        assert_eq!(running_pid(&running), Some(41));
        assert_eq!(running_pid(&ContainerState::Created), None);
    }
}
