//! Lets a container join the PID namespace of another container (`kubectl debug --target`).

use std::path::PathBuf;

use kactor_drivers::{ContainerSpec, ContainerState, DriverError, PidMode, SandboxSpec};

use super::EmbeddedDriverInner;
use crate::config_json::NamespacePaths;
use crate::layout::PodLayout;

/// The target container's PID namespace, with a copy of the sandbox spec that is set to share it.
#[derive(Debug)]
pub struct PidTarget<'a> {
    pub sandbox: SandboxSpec,
    pod: &'a PodLayout,
    /// The target's init process, whose namespace is joined.
    pid: u32,
}

impl NamespacePaths for PidTarget<'_> {
    fn path(&self, kind: &str) -> PathBuf {
        match kind {
            "pid" => PathBuf::from(format!("/proc/{}/ns/pid", self.pid)),
            other => self.pod.path(other),
        }
    }
}

impl EmbeddedDriverInner {
    /// Returns `None` if the pod's own namespaces apply: no target is named, or the PID namespace is already shared.
    pub(super) fn pid_target<'a>(
        &self,
        spec: &ContainerSpec,
        sandbox: &SandboxSpec,
        pod: &'a PodLayout,
    ) -> Result<Option<PidTarget<'a>>, DriverError> {
        let target = spec.pid_target.as_ref().filter(|_| sandbox.pid == PidMode::Container);
        let Some(id) = target else { return Ok(None) };
        match self.container(id)?.map(|it| it.state) {
            Some(ContainerState::Running { pid, .. }) => {
                let sandbox = SandboxSpec { pid: PidMode::Pod, ..sandbox.clone() };
                Ok(Some(PidTarget { sandbox, pod, pid }))
            }
            Some(_) => {
                let what = format!("target container {id}");
                Err(DriverError::WrongState { what, state: "not running", wanted: "running" })
            }
            None => Err(DriverError::ContainerNotFound(id.clone())),
        }
    }
}
