//! Changes the limits of a running pod or container: first in its cgroup, then in its on-disk record, so that the
//! driver never reports limits that have not been applied.

use kactor_drivers::{CgroupLimits, ContainerId, CpuSet, DriverError, SandboxId};

use super::EmbeddedDriverInner;
use crate::layout::write_record;
use crate::records::{self, ContainerRecord, SandboxRecord};

impl EmbeddedDriverInner {
    pub(super) fn resize_sandbox(
        &self,
        id: &SandboxId,
        limits: &CgroupLimits,
    ) -> Result<(), DriverError> {
        // A pod's containers are resized concurrently, and each of them resizes the pod. Two writers would share the
        // record's temporary file, so one could empty what the other has just published, and the pod would look lost.
        let _guard = self.resize_lock.lock();
        let file = self.layout.pod(id).sandbox_json();
        let record: Option<SandboxRecord> = records::read(&file)?;
        let mut record = record.ok_or_else(|| DriverError::SandboxNotFound(id.clone()))?;
        let io_error = |it| DriverError::io(format!("changing the limits of pod {id}"), it);
        let cgroup = self.cgroup(&record.spec);
        self.hierarchy.update(&cgroup, limits).map_err(io_error)?;
        if record.spec.resources == *limits {
            return Ok(()); // Spares the other resizes from waiting for a sync.
        }
        let previous = std::mem::replace(&mut record.spec.resources, limits.clone());
        write_record(&file, &record)
            .inspect_err(|_| self.restore_limits(&cgroup, &previous))
            .map_err(io_error)
    }

    /// Takes back limits that could not be recorded. The agent compares the spec with the record, so they would stay in
    /// effect unnoticed if the resize were reverted.
    fn restore_limits(&self, cgroup: &str, recorded: &CgroupLimits) {
        if let Err(error) = self.hierarchy.update(cgroup, recorded) {
            tracing::warn!(cgroup, %error, "failed to restore the limits of a cgroup after a failed resize");
        }
    }

    /// Pins a container to `cpus`. The record is not updated: the agent tracks CPU assignments and reapplies them after
    /// a restart.
    pub(super) fn set_cpuset(&self, id: &ContainerId, cpus: &CpuSet) -> Result<(), DriverError> {
        let sandbox: Option<SandboxRecord> =
            records::read(&self.layout.pod(&id.sandbox).sandbox_json())?;
        let sandbox = sandbox.ok_or_else(|| DriverError::SandboxNotFound(id.sandbox.clone()))?;
        let cgroup = self.container_cgroup(&self.cgroup(&sandbox.spec), id);
        let io_error = |it| DriverError::io(format!("pinning {id} to CPUs {cpus}"), it);
        self.hierarchy.set_cpuset(&cgroup, cpus).map_err(io_error)
    }

    pub(super) fn resize_container(
        &self,
        id: &ContainerId,
        limits: &CgroupLimits,
    ) -> Result<(), DriverError> {
        // The blocking work of a canceled resize may still be writing this record.
        let _guard = self.resize_lock.lock();
        let pod = self.layout.pod(&id.sandbox);
        let sandbox: Option<SandboxRecord> = records::read(&pod.sandbox_json())?;
        let sandbox = sandbox.ok_or_else(|| DriverError::SandboxNotFound(id.sandbox.clone()))?;
        let file = pod.container(id).container_json();
        let record: Option<ContainerRecord> = records::read(&file)?;
        let mut record = record.ok_or_else(|| DriverError::ContainerNotFound(id.clone()))?;
        let cgroup = self.container_cgroup(&self.cgroup(&sandbox.spec), id);
        let io_error = |it| DriverError::io(format!("changing the limits of {id}"), it);
        self.hierarchy.update_container(&cgroup, limits).map_err(io_error)?;
        let previous = std::mem::replace(&mut record.spec.resources, limits.clone());
        write_record(&file, &record)
            .inspect_err(|_| self.restore_limits(&cgroup, &previous))
            .map_err(io_error)
    }
}
