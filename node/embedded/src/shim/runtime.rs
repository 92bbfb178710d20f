//! What the shim needs from an OCI runtime. `builtin` is kactor's own, and `external` runs an installed one.

use std::io;
use std::os::fd::OwnedFd;

use async_trait::async_trait;
use rustix::process::Pid;
use serde::Deserialize;
use serde_json::Value;

use super::child::Child;
use super::error_context::with_context;
use super::stdio::ProcessStdio;
use crate::layout::ContainerLayout;
use crate::oci_spec::OciSpec;
use crate::protocol::{ContainerLaunchConfig, KillScope, ProcessExit};

/// Is called once a container exists and before its command runs, with its PID and the warnings so far.
pub type BeforeCommand<'a> = dyn FnMut(Pid, &[String]) + 'a;

/// Starts and signals a pod's processes. Several calls can be under way at once, each in its own task.
#[async_trait(?Send)]
pub trait OciRuntime {
    async fn start(
        &self,
        bundle: &Bundle<'_>,
        stdio: ProcessStdio,
        before_command: &mut BeforeCommand<'_>,
    ) -> io::Result<StartedProcess>;

    /// Runs the bundle's process in the container for which `start` returned `init`.
    async fn exec(
        &self,
        bundle: &Bundle<'_>,
        init: &Child,
        stdio: ProcessStdio,
    ) -> io::Result<StartedProcess>;

    /// Whether dropping an unfinished `exec` leaves no process behind.
    fn can_cancel_exec(&self) -> bool {
        false
    }

    /// Signals a process that `start` or `exec` returned.
    fn signal(&self, child: &Child, signal: i32, scope: KillScope) -> io::Result<()> {
        child.signal(signal, scope)
    }

    /// Returns the exit of the process that `child` stands for, once it has been reaped. Only one call may return it.
    fn take_exit(&self, child: &Child) -> Option<ProcessExit> {
        child.exit()
    }

    /// Whether the pod can start no more containers.
    fn is_lost(&self) -> bool {
        false
    }

    /// Releases what the runtime holds for a container that has exited or failed to start.
    async fn delete(&self, bundle: &Bundle<'_>);
}

pub struct StartedProcess {
    pub child: Child,
    /// The master of the process's terminal.
    pub terminal: Option<OwnedFd>,
    pub warnings: Vec<String>,
}

/// Where a container's files are, and how to run it.
#[derive(Clone)]
pub struct ContainerFiles {
    pub layout: ContainerLayout,
    pub launch: ContainerLaunchConfig,
    /// The offset of the pod's user namespace.
    pub userns_host_id_base: Option<u32>,
}

/// A container's spec. It is read for each operation, so that an idle shim does not keep it in memory.
pub struct Bundle<'a> {
    pub layout: &'a ContainerLayout,
    pub launch: &'a ContainerLaunchConfig,
    /// The offset of the pod's user namespace.
    pub userns_host_id_base: Option<u32>,
    pub json: Value,
    pub spec: OciSpec,
}

impl ContainerFiles {
    pub fn read_bundle(&self) -> io::Result<Bundle<'_>> {
        let read = || -> io::Result<Bundle<'_>> {
            let json: Value = serde_json::from_slice(&std::fs::read(self.layout.config_json())?)?;
            Ok(Bundle {
                layout: &self.layout,
                launch: &self.launch,
                userns_host_id_base: self.userns_host_id_base,
                spec: OciSpec::deserialize(&json)?,
                json,
            })
        };
        read().map_err(with_context("config.json is missing or malformed"))
    }
}

impl Bundle<'_> {
    pub fn host_uid(&self) -> u32 {
        self.spec.process.user.uid.saturating_add(self.userns_host_id_base.unwrap_or_default())
    }
}
