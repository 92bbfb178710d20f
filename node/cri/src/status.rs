//! What is on the machine, as the runtime says: its sandboxes and containers with our labels become pods.

use std::collections::BTreeMap;
use std::path::PathBuf;

use kactor_drivers::{
    ContainerId, ContainerSpec, ContainerState, ContainerStatus, ContainerUser, DriverError,
    ExitReason, NetworkMode, SandboxId, SandboxSpec, SandboxState, SandboxStatus,
};
use kactor_plugins::Code;
use kactor_protocol::Timestamp;

use crate::api::{self, container};
use crate::driver::Inner;
use crate::labels::{self, Texts};
use crate::runtime::{Make, SOON, told};

/// One sandbox of ours.
pub struct FoundPod {
    pub cri_id: String,
    pub spec: SandboxSpec,
    pub is_ready: bool,
    created: Timestamp,
}

/// One container of ours.
pub struct FoundContainer {
    pub cri_id: String,
    pub id: ContainerId,
    pub spec: ContainerSpec,
    /// As the API shows it.
    image: String,
    pub state: i32,
}

impl FoundContainer {
    #[cfg(test)]
    pub fn new(cri_id: &str, spec: ContainerSpec, state: i32) -> Self {
        let (cri_id, id) = (cri_id.to_owned(), spec.id.clone());
        Self { cri_id, id, spec, image: String::new(), state }
    }

    pub fn is_running(&self) -> bool {
        self.state == container::RUNNING
    }
}

fn time(ns: i64) -> Timestamp {
    Timestamp(u64::try_from(ns).unwrap_or_default() / 1_000_000)
}

fn pid(info: &Texts) -> Option<u32> {
    told(info.get("info"))["pid"]
        .as_u64()
        .and_then(|it| u32::try_from(it).ok())
        .filter(|it| *it > 0)
}

fn state(it: &api::ContainerStatus, pid: Option<u32>) -> ContainerState {
    let created = time(it.created_at);
    let started = Some(it.started_at).filter(|it| *it > 0).map(time);
    match it.state {
        container::CREATED => ContainerState::Created,
        container::RUNNING => ContainerState::Running {
            started: started.unwrap_or(created),
            pid: pid.unwrap_or_default(),
        },
        state => {
            let is_known = state == container::EXITED;
            let reason = match (is_known, it.reason.as_str(), it.exit_code) {
                (false, ..) => ExitReason::Unknown,
                (_, "OOMKilled", _) => ExitReason::OomKilled,
                (_, "StartError", _) => ExitReason::StartFailed,
                (_, "Unknown", 255) => ExitReason::Unknown,
                (_, _, 0) => ExitReason::Completed,
                _ => ExitReason::Error,
            };
            let finished = Some(it.finished_at).filter(|it| *it > 0).map(time);
            let message = match reason {
                ExitReason::StartFailed => it.message.clone(),
                _ => String::new(),
            };
            ContainerState::Exited {
                started,
                // A quick end may be noted before the start that it followed.
                finished: finished.max(started).unwrap_or(created),
                exit_code: if is_known { it.exit_code } else { 255 },
                signal: None, // A runtime does not tell a signal from an exit code above 128.
                reason,
                message,
            }
        }
    }
}

impl Inner {
    pub async fn pods(&self, pod: Option<&SandboxId>) -> Result<Vec<FoundPod>, DriverError> {
        let label_selector = labels::selector(&self.instance, pod);
        let filter = Some(api::PodSandboxFilter { label_selector });
        let asked = api::ListPodSandboxRequest { filter };
        let listed = self.runtime.ask("ListPodSandbox", &asked, SOON).await;
        let listed: api::ListPodSandboxResponse =
            listed.map_err(|it| self.runtime.error("listing sandboxes", it))?;
        let found = listed.items.into_iter().filter_map(|it| {
            let mut spec = labels::sandbox_spec(&it.annotations)?;
            spec.resources = self.limits_since(&it.id).unwrap_or(spec.resources);
            Some(FoundPod {
                spec,
                is_ready: it.state == api::SANDBOX_READY,
                created: time(it.created_at),
                cri_id: it.id,
            })
        });
        Ok(found.collect())
    }

    pub async fn pod(&self, id: &SandboxId) -> Result<FoundPod, DriverError> {
        let found = self.pods(Some(id)).await?;
        found.into_iter().next().ok_or_else(|| DriverError::NoSandbox(id.clone()))
    }

    pub async fn containers(&self, wanted: Texts) -> Result<Vec<FoundContainer>, DriverError> {
        let found = self.every_container(wanted).await?.into_iter().filter_map(|it| {
            let mut spec = labels::container_spec(&it.annotations)?;
            spec.resources = self.limits_since(&it.id).unwrap_or(spec.resources);
            Some(FoundContainer {
                id: labels::container_id(&it.labels)?,
                spec,
                image: it.annotations.get(labels::IMAGE).cloned().unwrap_or(it.image_ref),
                state: it.state,
                cri_id: it.id,
            })
        });
        Ok(found.collect())
    }

    /// With these labels; without any, those of everybody.
    pub async fn every_container(
        &self,
        label_selector: Texts,
    ) -> Result<Vec<api::Container>, DriverError> {
        let filter = Some(api::ContainerFilter { label_selector });
        let asked = api::ListContainersRequest { filter };
        let listed = self.runtime.ask("ListContainers", &asked, SOON).await;
        let listed: api::ListContainersResponse =
            listed.map_err(|it| self.runtime.error("listing containers", it))?;
        Ok(listed.containers)
    }

    pub async fn find(&self, id: &ContainerId) -> Result<Option<FoundContainer>, DriverError> {
        let found = self.containers(labels::selector_of(&self.instance, id)).await?;
        Ok(found.into_iter().next())
    }

    pub async fn need(&self, id: &ContainerId) -> Result<FoundContainer, DriverError> {
        self.find(id).await?.ok_or_else(|| DriverError::NoContainer(id.clone()))
    }

    pub async fn need_running(&self, id: &ContainerId) -> Result<FoundContainer, DriverError> {
        let found = self.need(id).await?;
        match found.is_running() {
            true => Ok(found),
            false => Err(DriverError::WrongState {
                what: format!("container {id}"),
                state: "not running",
                wanted: "running",
            }),
        }
    }

    /// `None` if it went meanwhile.
    pub async fn state_of(&self, cri_id: &str) -> Result<Option<ContainerState>, DriverError> {
        Ok(self.status_of(cri_id).await?.map(|(_, state, _)| state))
    }

    async fn status_of(
        &self,
        cri_id: &str,
    ) -> Result<Option<(Timestamp, ContainerState, Option<ContainerUser>)>, DriverError> {
        let asked = api::StatusOf { id: cri_id.to_owned(), verbose: true };
        let answer = self.runtime.ask("ContainerStatus", &asked, SOON).await;
        let answer: api::ContainerStatusResponse = match answer {
            Err(error) if error.is(Code::NOT_FOUND) => return Ok(None),
            other => other.map_err(|it| self.runtime.error("looking at a container", it))?,
        };
        let status = answer.status.unwrap_or_default();
        Ok(Some((time(status.created_at), state(&status, pid(&answer.info)), user(&status))))
    }

    async fn described(&self, it: FoundContainer) -> Result<Option<ContainerStatus>, DriverError> {
        let Some((created, state, user)) = self.status_of(&it.cri_id).await? else {
            return Ok(None);
        };
        Ok(Some(ContainerStatus {
            spec: it.spec,
            external_id: format!("{}://{}", self.runtime.make.scheme(), it.cri_id),
            image_id: it.image,
            created,
            state,
            warnings: Vec::new(),
            user,
        }))
    }

    /// Its containers still missing.
    async fn sandbox(&self, it: FoundPod) -> Result<SandboxStatus, DriverError> {
        let wants_network = it.is_ready && it.spec.network == NetworkMode::Pod;
        let pid = match wants_network {
            true => self.pause_pid(&it.cri_id).await?,
            false => None,
        };
        let is_lost = !it.is_ready || (wants_network && pid.is_none());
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
        let asked = api::StatusOf { id: cri_id.to_owned(), verbose: true };
        let answer = self.runtime.ask("PodSandboxStatus", &asked, SOON).await;
        match answer {
            Err(error) if error.is(Code::NOT_FOUND) => Ok(None),
            Err(error) => Err(self.runtime.error("looking at a sandbox", error)),
            Ok(api::PodSandboxStatusResponse { info }) => Ok(pid(&info)),
        }
    }

    /// Sorted by id.
    pub async fn sandboxes(
        &self,
        pod: Option<&SandboxId>,
    ) -> Result<Vec<SandboxStatus>, DriverError> {
        let mut sandboxes = BTreeMap::new();
        for it in self.pods(pod).await? {
            sandboxes.insert(it.spec.id.clone(), self.sandbox(it).await?);
        }
        for it in self.containers(labels::selector(&self.instance, pod)).await? {
            if let Some(sandbox) = sandboxes.get_mut(&it.id.sandbox) {
                sandbox.containers.extend(self.described(it).await?);
            }
        }
        for sandbox in sandboxes.values_mut() {
            sandbox.containers.sort_by(|a, b| {
                (&a.spec.id.name, a.spec.id.attempt).cmp(&(&b.spec.id.name, b.spec.id.attempt))
            });
        }
        Ok(sandboxes.into_values().collect())
    }

    pub async fn one_sandbox(&self, id: &SandboxId) -> Result<SandboxStatus, DriverError> {
        let found = self.sandboxes(Some(id)).await?;
        found.into_iter().next().ok_or_else(|| DriverError::NoSandbox(id.clone()))
    }

    /// The cgroup that the runtime makes for a container within its pod's.
    pub fn container_group(&self, pod_group: &str, cri_id: &str) -> String {
        match self.runtime.make {
            Make::CriO => format!("{pod_group}/crio-{cri_id}"),
            Make::Containerd | Make::Other => format!("{pod_group}/{cri_id}"),
        }
    }
}

/// The process that the runtime's JSON names: for what the interface has no call for.
pub fn running_pid(state: &ContainerState) -> Option<i32> {
    match state {
        ContainerState::Running { pid, .. } => i32::try_from(*pid).ok().filter(|it| *it > 1),
        _ => None,
    }
}

fn user(status: &api::ContainerStatus) -> Option<ContainerUser> {
    let it = status.user.as_ref()?.linux.as_ref()?;
    let id = |it: &i64| u32::try_from(*it).ok();
    let groups = it.supplemental_groups.iter().map(id).collect::<Option<_>>()?;
    Some(ContainerUser { uid: id(&it.uid)?, gid: id(&it.gid)?, groups })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000_000;

    fn ended(exit_code: i32, reason: &str) -> api::ContainerStatus {
        api::ContainerStatus {
            state: container::EXITED,
            created_at: SECOND,
            started_at: 3 * SECOND,
            finished_at: 2 * SECOND,
            exit_code,
            reason: reason.to_owned(),
            message: "why".to_owned(),
            user: None,
        }
    }

    #[test]
    fn a_user_is_told_whole_or_not_at_all() {
        let of = |uid| {
            let linux = api::LinuxContainerUser { uid, gid: 2, supplemental_groups: vec![2, 3] };
            let told = Some(api::ContainerUser { linux: Some(linux) });
            user(&api::ContainerStatus { user: told, ..ended(0, "") })
        };
        assert_eq!(of(1), Some(ContainerUser { uid: 1, gid: 2, groups: vec![2, 3] }));
        assert_eq!((of(-1), user(&ended(0, ""))), (None, None));
    }

    #[test]
    fn ends_are_told_with_their_reasons_and_never_before_the_start() {
        for (code, said, wanted, message) in [
            (0, "Completed", ExitReason::Completed, ""),
            (7, "Error", ExitReason::Error, ""),
            (137, "OOMKilled", ExitReason::OomKilled, ""),
            (128, "StartError", ExitReason::StartFailed, "why"),
            (255, "Unknown", ExitReason::Unknown, ""),
        ] {
            let wanted = ContainerState::Exited {
                started: Some(Timestamp(3000)),
                finished: Timestamp(3000),
                exit_code: code,
                signal: None,
                reason: wanted,
                message: message.to_owned(),
            };
            assert_eq!(state(&ended(code, said), None), wanted);
        }
    }

    #[test]
    fn a_container_that_the_runtime_lost_track_of_ended_unseen() {
        let lost = api::ContainerStatus { state: 3, ..ended(0, "") };
        match state(&lost, None) {
            ContainerState::Exited { exit_code: 255, reason: ExitReason::Unknown, .. } => {}
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_first_process_stands_in_what_a_runtime_tells_beside_the_interface() {
        let info = |text: &str| Texts::from([("info".to_owned(), text.to_owned())]);
        assert_eq!(pid(&info(r#"{"pid":41,"sandboxID":"s"}"#)), Some(41));
        for without in [info(r#"{"pid":0}"#), info("odd"), Texts::new()] {
            assert_eq!(pid(&without), None);
        }
        let running = api::ContainerStatus { state: container::RUNNING, ..ended(0, "") };
        let running = state(&running, Some(41));
        assert_eq!(running_pid(&running), Some(41));
        assert_eq!(running_pid(&ContainerState::Created), None);
    }
}
