//! Reads the status of pods and containers from the agent's and the shim's records on disk.
//!
//! A pod with a damaged record is reported as lost, so that the agent replaces its sandbox, or removes it if the pod is
//! gone. The exits of its containers are still reported, so that a finished container does not run again.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use kactor_drivers::{
    ContainerId, ContainerSpec, ContainerState, ContainerStatus, DriverError, ExitReason,
    NetworkMode, SandboxId, SandboxSpec, SandboxState, SandboxStatus,
};
use kactor_protocol::ErrorChain;
use kactor_protocol::Timestamp;

use super::unsaved_exits::UnsavedExits;
use super::{EmbeddedDriverInner, image_volume};
use crate::config_json::RUNTIME_NAME;
use crate::layout::{ContainerLayout, PodLayout, parse_container_dir_name};
use crate::protocol::{ShimConfig, ShimRecord};
use crate::records::{self, ContainerRecord, FORMAT_VERSION, SandboxRecord, StoredRecord};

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
        let (record, mut is_damaged) = match records::inspect(&pod.sandbox_json())? {
            // A shim runs only while its record exists. The second look excludes a sandbox that was created meanwhile.
            StoredRecord::Missing if is_shim_alive(&pod) && !pod.sandbox_json().exists() => {
                (placeholder_sandbox(id), true)
            }
            StoredRecord::Missing => return Ok(None),
            StoredRecord::Damaged => (placeholder_sandbox(id), true),
            StoredRecord::Intact(record) => (record, false),
        };
        let is_alive = is_shim_alive(&pod);
        // Containers get the pod's user IDs and runtime from `shim.json`, so none starts without it.
        is_damaged |= (record.spec.user_namespace || record.spec.runtime_handler.is_some())
            && matches!(
                records::inspect::<ShimConfig>(&pod.shim_json()),
                Ok(StoredRecord::Missing | StoredRecord::Damaged)
            );
        let mut containers = BTreeMap::new();
        for name in list_dir(&pod.containers())? {
            let Some(id) = parse_container_dir_name(id, &name) else { continue };
            let layout = pod.container(&id);
            let stored = records::inspect(&layout.container_json())?;
            is_damaged |= matches!(stored, StoredRecord::Damaged);
            let status = container_status(&id, stored, &layout, is_alive, &self.unsaved_exits)?;
            containers.extend(status.map(|it| (id, it)));
        }
        let has_pod_network = record.spec.network == NetworkMode::Pod;
        Ok(Some(SandboxStatus {
            netns: has_pod_network.then(|| crate::named_netns::locate(&pod)),
            spec: record.spec,
            state: if is_alive && !is_damaged { SandboxState::Ready } else { SandboxState::Lost },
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
        let layout = pod.container(id);
        let stored = records::inspect(&layout.container_json())?;
        container_status(id, stored, &layout, is_shim_alive(&pod), &self.unsaved_exits)
    }

    pub(super) fn stop_signal(&self, id: &ContainerId) -> Result<i32, DriverError> {
        let layout = self.layout.pod(&id.sandbox).container(id);
        let record = or_placeholder(id, records::inspect(&layout.container_json())?);
        record.map(|it| it.stop_signal).ok_or_else(|| DriverError::ContainerNotFound(id.clone()))
    }

    /// Removes the directories of pods without a record, which a crash left half created or half removed. No pod may be
    /// created meanwhile.
    pub(super) fn remove_unrecorded_pods(&self) -> Result<(), DriverError> {
        for id in list_dir(&self.layout.pods())?.into_iter().map(SandboxId) {
            let pod = self.layout.pod(&id);
            if matches!(pod.sandbox_json().try_exists(), Ok(false))
                && !is_shim_alive(&pod)
                && let Err(error) = self.remove_sandbox(&id)
            {
                tracing::warn!(pod = %id, error = %ErrorChain(&error), "failed to remove a leftover pod directory; will retry on the next start");
            }
        }
        if let Err(error) = super::remove::remove_stray_mounts(&self.layout, &self.node_id) {
            tracing::warn!(error = %ErrorChain(&error), "failed to remove the mounts of a deleted pod; will retry on the next start");
        }
        Ok(())
    }
}

/// Stands in for a damaged `sandbox.json`.
fn placeholder_sandbox(id: &SandboxId) -> SandboxRecord {
    let spec = SandboxSpec::new(id.0.clone(), "", "");
    SandboxRecord { format: FORMAT_VERSION, spec, created: Timestamp::EPOCH }
}

/// Returns the record, or a stand-in if it is damaged.
fn or_placeholder(
    id: &ContainerId,
    stored: StoredRecord<ContainerRecord>,
) -> Option<ContainerRecord> {
    match stored {
        StoredRecord::Missing => None,
        StoredRecord::Intact(record) => Some(record),
        StoredRecord::Damaged => Some(ContainerRecord {
            format: FORMAT_VERSION,
            spec: ContainerSpec::new(id.clone(), "", ""),
            image_id: String::new(),
            reported_image_id: String::new(),
            reported_container_id: None,
            created: Timestamp::EPOCH,
            stop_signal: libc::SIGTERM,
            warnings: Vec::new(),
            user: None,
        }),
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
    // If the lock is acquired, closing the file releases it.
    File::open(pod.lock_file()).is_ok_and(|lock| lock.try_lock_shared().is_err())
}

fn container_status(
    id: &ContainerId,
    stored: StoredRecord<ContainerRecord>,
    layout: &ContainerLayout,
    is_shim_running: bool,
    exits: &UnsavedExits,
) -> Result<Option<ContainerStatus>, DriverError> {
    let Some(record) = or_placeholder(id, stored) else { return Ok(None) };
    let shim_record = match exits.read_record(id, layout) {
        Some(it) => Some(it),
        // Only a container that was started has a `state.json`, so a damaged one means that its exit is unknown.
        None => match records::inspect::<ShimRecord>(&layout.state_json())? {
            StoredRecord::Missing => None,
            StoredRecord::Damaged => Some(ShimRecord::default()),
            StoredRecord::Intact(it) => Some(it),
        },
    };
    let mut state = container_state(shim_record.as_ref(), is_shim_running);
    if let ContainerState::Exited { finished, .. } = &mut state
        && *finished == Timestamp::EPOCH
    {
        // A damaged record has no times, but its file was last written while the container existed.
        let modified = fs::metadata(layout.state_json()).map_or(0, |it| it.mtime());
        *finished = Timestamp(u64::try_from(modified).unwrap_or(0).saturating_mul(1000));
    }
    let mut warnings = record.warnings;
    warnings.extend(shim_record.iter().flat_map(|it| it.warnings.clone()));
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
        state,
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
    fn damaged_records_never_make_a_started_container_look_new() {
        let temp = tempfile::tempdir().unwrap();
        let layout = ContainerLayout::new(temp.path().to_owned());
        let id = ContainerId { sandbox: SandboxId("u".into()), name: "app".into(), attempt: 1 };
        let completed = serde_json::to_string(&started_record(exit(0, false))).unwrap();
        for (state_json, expected) in [
            (None, None),
            (Some(""), Some(ExitReason::Unknown)),
            (Some(completed.as_str()), Some(ExitReason::Completed)),
        ] {
            if let Some(text) = state_json {
                fs::write(layout.state_json(), text).unwrap();
            }
            let exits = UnsavedExits::default();
            let status = container_status(&id, StoredRecord::Damaged, &layout, false, &exits);
            let reason = match status.unwrap().unwrap().state {
                ContainerState::Exited { reason, .. } => Some(reason),
                _ => None,
            };
            assert_eq!(reason, expected, "{state_json:?}");
        }
    }

    #[test]
    fn unreadable_state_is_an_error() {
        let temp = tempfile::tempdir().unwrap();
        let layout = ContainerLayout::new(temp.path().to_owned());
        let id = ContainerId { sandbox: SandboxId("u".into()), name: "app".into(), attempt: 1 };
        fs::create_dir(layout.state_json()).unwrap();
        let exits = UnsavedExits::default();
        assert!(container_status(&id, StoredRecord::Damaged, &layout, true, &exits).is_err());
    }

    #[test]
    fn unobserved_exit_is_unknown() {
        assert_eq!(reason(&started_record(None), false), ExitReason::Unknown);
        assert_eq!(reason(&ShimRecord::default(), true), ExitReason::Unknown);
        // A recorded exit is valid even without the shim.
        assert_eq!(reason(&started_record(exit(0, false)), false), ExitReason::Completed);
    }
}
