//! What the shim needs from an OCI runtime. `builtin` is kactor's own, and `external` runs an installed one.

use std::io;
use std::os::fd::OwnedFd;

use rustix::process::Pid;
use serde::Deserialize;
use serde_json::Value;

use super::error_context::with_context;
use super::process;
use super::stdio::ProcessStdio;
use crate::layout::ContainerLayout;
use crate::oci_spec::OciSpec;
use crate::protocol::{ContainerLaunchConfig, KillScope, ProcessExit};

/// Starts and signals a pod's processes. Every PID here is a child of the shim, which reaps it.
pub trait OciRuntime {
    /// Starts a container. `before_command` is called once the container exists, and before its command runs.
    fn start(
        &mut self,
        bundle: &Bundle<'_>,
        stdio: ProcessStdio,
        before_command: &mut dyn FnMut(&StartedProcess),
    ) -> io::Result<StartedProcess>;

    /// Runs the bundle's process in the container for which `start` returned `init`.
    fn exec(
        &mut self,
        bundle: &Bundle<'_>,
        init: Pid,
        stdio: ProcessStdio,
    ) -> io::Result<StartedProcess>;

    /// Signals a process that `start` or `exec` returned and that has not been reaped, so its PID cannot have been
    /// reused. `KillScope::All` includes its process group.
    fn signal(&mut self, pid: Pid, signal: i32, scope: KillScope) -> io::Result<()> {
        if scope == KillScope::All {
            let _ = process::kill(-pid.as_raw_pid(), signal); // It may not lead a group yet.
        }
        process::kill(pid.as_raw_pid(), signal)
    }

    /// Is called for each child that the shim has reaped. Returns the exit of the process that the child stood for.
    fn on_reaped(&mut self, _pid: Pid, exit: ProcessExit) -> ProcessExit {
        exit
    }

    /// Whether the pod can start no more containers.
    fn is_lost(&self) -> bool {
        false
    }

    /// Releases what the runtime holds for a container that has exited or failed to start.
    fn delete(&mut self, bundle: &Bundle<'_>);
}

pub struct StartedProcess {
    pub pid: Pid,
    /// The master of the process's terminal.
    pub terminal: Option<OwnedFd>,
    pub warnings: Vec<String>,
}

/// A container's files. They are read for each operation, so that an idle shim does not keep them in memory.
pub struct Bundle<'a> {
    pub layout: &'a ContainerLayout,
    pub launch: &'a ContainerLaunchConfig,
    /// The offset of the pod's user namespace.
    pub userns_host_id_base: Option<u32>,
    pub json: Value,
    pub spec: OciSpec,
}

impl<'a> Bundle<'a> {
    pub fn read(
        layout: &'a ContainerLayout,
        launch: &'a ContainerLaunchConfig,
        userns_host_id_base: Option<u32>,
    ) -> io::Result<Self> {
        let read = || -> io::Result<Self> {
            let json: Value = serde_json::from_slice(&std::fs::read(layout.config_json())?)?;
            Ok(Self {
                layout,
                launch,
                userns_host_id_base,
                spec: OciSpec::deserialize(&json)?,
                json,
            })
        };
        read().map_err(with_context("config.json is missing or malformed"))
    }

    pub fn host_uid(&self) -> u32 {
        self.spec.process.user.uid.saturating_add(self.userns_host_id_base.unwrap_or_default())
    }
}
