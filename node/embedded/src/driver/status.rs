//! Reads the status of pods and containers from the agent's and the shim's records on disk.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

use kactor_drivers::{
    ContainerId, ContainerState, ContainerStatus, DriverError, ExitReason, NetworkMode, SandboxId,
    SandboxState, SandboxStatus,
};
use kactor_protocol::ErrorChain;
use kactor_protocol::Timestamp;

use super::unsaved_exits::UnsavedExits;
use super::{EmbeddedDriverInner, image_volume};
use crate::config_json::RUNTIME_NAME;
use crate::layout::{ContainerLayout, PodLayout};
use crate::protocol::ShimRecord;
use crate::records::{self, ContainerRecord, SandboxRecord};

impl EmbeddedDriverInner {
    pub(super) fn list(&self) -> Result<Vec<SandboxStatus>, DriverError> {
        let mut sandboxes = Vec::new();
        for name in list_dir(&self.layout.pods())? {
            // One unreadable record must not hide the other pods. Querying that pod directly returns the error.
            match self.sandbox(&SandboxId(name)) {
                Ok(sandbox) => sandboxes.extend(sandbox),
                Err(error) => {
                    tracing::warn!(error = %ErrorChain(&error), "skipping a pod whose records cannot be read")
                }
            }
        }
        Ok(sandboxes)
    }

    pub(super) fn sandbox(&self, id: &SandboxId) -> Result<Option<SandboxStatus>, DriverError> {
        let pod = self.layout.pod(id);
        let Some(record) = records::read::<SandboxRecord>(&pod.sandbox_json())? else {
            return Ok(None);
        };
        let is_alive = is_shim_alive(&pod);
        let mut containers = BTreeMap::new();
        for name in list_dir(&pod.containers())? {
            let layout = ContainerLayout::new(pod.containers().join(name));
            if let Some(status) = container_status(&layout, is_alive, &self.unsaved_exits)? {
                containers.insert(status.spec.id.clone(), status);
            }
        }
        let has_pod_network = record.spec.network == NetworkMode::Pod;
        Ok(Some(SandboxStatus {
            netns: has_pod_network.then(|| crate::named_netns::locate(&pod)),
            spec: record.spec,
            state: if is_alive { SandboxState::Ready } else { SandboxState::Lost },
            created: record.created,
            addresses: Vec::new(),
            containers: containers.into_values().collect(),
        }))
    }

    /// Returns the image ID of every container and image volume.
    pub(super) fn used_image_ids(&self) -> Result<Vec<String>, DriverError> {
        let mut image_ids = Vec::new();
        for pod in list_dir(&self.layout.pods())? {
            let pod = self.layout.pod(&SandboxId(pod));
            image_ids.extend(image_volume::image_ids(&pod));
            let containers = pod.containers();
            for name in list_dir(&containers)? {
                let layout = ContainerLayout::new(containers.join(name));
                let record: Option<ContainerRecord> = records::read(&layout.container_json())?;
                image_ids.extend(record.map(|it| it.image_id));
            }
        }
        Ok(image_ids)
    }

    pub(super) fn container(
        &self,
        id: &ContainerId,
    ) -> Result<Option<ContainerStatus>, DriverError> {
        let pod = self.layout.pod(&id.sandbox);
        container_status(&pod.container(id), is_shim_alive(&pod), &self.unsaved_exits)
    }

    pub(super) fn stop_signal(&self, id: &ContainerId) -> Result<i32, DriverError> {
        let layout = self.layout.pod(&id.sandbox).container(id);
        let record: Option<ContainerRecord> = records::read(&layout.container_json())?;
        record.map(|it| it.stop_signal).ok_or_else(|| DriverError::ContainerNotFound(id.clone()))
    }
}

/// Returns the sorted entry names of a directory, or none if it does not exist.
fn list_dir(dir: &Path) -> Result<Vec<String>, DriverError> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(DriverError::io(format!("listing {}", dir.display()), error)),
    };
    let names = entries.flatten().filter_map(|it| it.file_name().into_string().ok());
    let mut sorted: Vec<String> = names.collect();
    sorted.sort();
    Ok(sorted)
}

/// Returns whether the pod's shim is running. The shim holds a lock, which the kernel releases when it exits.
pub fn is_shim_alive(pod: &PodLayout) -> bool {
    let Ok(lock) = File::open(pod.lock_file()) else {
        return false;
    };
    // SAFETY: the descriptor is open. If the lock is acquired, closing the descriptor releases it.
    unsafe { libc::flock(lock.as_raw_fd(), libc::LOCK_SH | libc::LOCK_NB) != 0 }
}

fn container_status(
    layout: &ContainerLayout,
    is_shim_running: bool,
    exits: &UnsavedExits,
) -> Result<Option<ContainerStatus>, DriverError> {
    let Some(record) = records::read::<ContainerRecord>(&layout.container_json())? else {
        return Ok(None);
    };
    let shim_record = exits.read_record(&record.spec.id, layout);
    let mut warnings = record.warnings;
    warnings.extend(shim_record.iter().flat_map(|it| it.warnings.clone()));
    let id = &record.spec.id;
    Ok(Some(ContainerStatus {
        runtime_id: match &record.reported_container_id {
            Some(it) => format!("{RUNTIME_NAME}://{it}"),
            None => format!("{RUNTIME_NAME}://{}-{}-{}", id.sandbox, id.name, id.attempt),
        },
        image_id: match record.reported_image_id.is_empty() {
            true => record.image_id,
            false => record.reported_image_id,
        },
        created: record.created,
        state: container_state(shim_record.as_ref(), is_shim_running),
        warnings,
        user: record.user,
        spec: record.spec,
    }))
}

/// Derives a container's state from the shim's record and from whether the shim is still running.
fn container_state(shim_record: Option<&ShimRecord>, is_shim_running: bool) -> ContainerState {
    let Some(shim_record) = shim_record else {
        return ContainerState::Created;
    };
    let started = shim_record.started_ms.map(Timestamp);
    if let Some(exit) = &shim_record.exit {
        let reason = match (&shim_record.start_error, exit.oom_killed, exit.code) {
            (Some(_), _, _) => ExitReason::StartFailed,
            (None, true, _) => ExitReason::OomKilled,
            (None, false, 0) => ExitReason::Completed,
            (None, false, _) => ExitReason::Error,
        };
        return ContainerState::Exited {
            started,
            finished: Timestamp(exit.finished_ms),
            exit_code: exit.code,
            signal: exit.signal,
            reason,
            message: shim_record.start_error.clone().unwrap_or_default(),
        };
    }
    match (started, shim_record.pid) {
        (Some(started), Some(pid)) if is_shim_running => ContainerState::Running { started, pid },
        _ => ContainerState::Exited {
            started,
            finished: started.unwrap_or(Timestamp::EPOCH),
            exit_code: 255,
            signal: None,
            reason: ExitReason::Unknown,
            message: "the exit status is unknown: the host or the pod's shim went down".to_owned(),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::ProcessExit;

    fn started_record(exit: Option<ProcessExit>) -> ShimRecord {
        ShimRecord { started_ms: Some(5), pid: Some(7), exit, ..ShimRecord::default() }
    }

    fn exit(code: i32, oom_killed: bool) -> Option<ProcessExit> {
        Some(ProcessExit { finished_ms: 9, code, oom_killed, ..ProcessExit::default() })
    }

    fn reason(record: &ShimRecord, is_alive: bool) -> ExitReason {
        match container_state(Some(record), is_alive) {
            ContainerState::Exited { reason, .. } => reason,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn state_follows_shim_record() {
        assert_eq!(container_state(None, true), ContainerState::Created);
        let running = ContainerState::Running { started: Timestamp(5), pid: 7 };
        assert_eq!(container_state(Some(&started_record(None)), true), running);
        assert_eq!(reason(&started_record(exit(0, false)), true), ExitReason::Completed);
        assert_eq!(reason(&started_record(exit(3, false)), true), ExitReason::Error);
        assert_eq!(reason(&started_record(exit(137, true)), false), ExitReason::OomKilled);
        let failed = ShimRecord {
            start_error: Some("exec failed".to_owned()),
            exit: exit(128, false),
            ..ShimRecord::default()
        };
        assert_eq!(reason(&failed, true), ExitReason::StartFailed);
    }

    #[test]
    fn unobserved_exit_is_unknown() {
        assert_eq!(reason(&started_record(None), false), ExitReason::Unknown);
        assert_eq!(reason(&ShimRecord::default(), true), ExitReason::Unknown);
        // A recorded exit is valid even without the shim.
        assert_eq!(reason(&started_record(exit(0, false)), false), ExitReason::Completed);
    }
}
