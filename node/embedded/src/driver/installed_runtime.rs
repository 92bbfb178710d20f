//! The driver's part in running a pod under an installed OCI runtime. The shim does the rest (`shim/external.rs`).

use std::path::Path;
use std::time::Duration;

use futures::FutureExt;
use kactor_drivers::{
    ContainerSpec, ContainerStats, DriverError, IpcMode, NetworkMode, PidMode, SandboxSpec, Seccomp,
};
use kactor_runtime::env::ProcessSpec;
use serde_json::Value;

use super::EmbeddedDriver;
use crate::config_json::RUNTIME_NAME;
use crate::layout::PodLayout;
use crate::protocol::{InstalledRuntime, RuntimeFlavor};

const QUERY_TIMEOUT: Duration = Duration::from_secs(30);
const OUTPUT_BYTES_MAX: usize = 64 << 10;

impl EmbeddedDriver {
    /// Returns `None` if the pod uses the built-in runtime.
    pub(super) async fn find_runtime(
        &self,
        spec: &SandboxSpec,
    ) -> Result<Option<InstalledRuntime>, DriverError> {
        let Some(handler) = spec.runtime_handler.clone() else { return Ok(None) };
        let found = self.blocking(move |inner| inner.runtime_handlers.find(&handler)).await?;
        let Some(program) = found else { return Ok(None) };
        // The name says nothing if the program is a script that adds flags.
        if !self.query(&program, &["--version"]).await?.starts_with(b"runsc ") {
            return Ok(Some(InstalledRuntime { program, flavor: RuntimeFlavor::Runc }));
        }
        reject_under_gvisor(&[
            ("spec.hostNetwork", spec.network == NetworkMode::Host),
            ("spec.hostPID", spec.pid == PidMode::Host),
            ("spec.hostIPC", spec.ipc == IpcMode::Host),
            ("spec.hostUsers", spec.user_namespace),
        ])?;
        Ok(Some(InstalledRuntime { program, flavor: RuntimeFlavor::Gvisor }))
    }

    /// The host's cgroups count a gVisor sandbox only as a whole.
    pub(super) async fn gvisor_stats(
        &self,
        runsc: &Path,
        pod: &PodLayout,
        id: &str,
    ) -> Result<ContainerStats, DriverError> {
        let root = pod.installed_runtime_state().display().to_string();
        let output = self.query(runsc, &["--root", &root, "events", "--stats", id]).await?;
        let event: Value = serde_json::from_slice(&output)
            .map_err(|it| DriverError::io("reading the output of runsc events", it.into()))?;
        let number = |pointer| event.pointer(pointer).and_then(Value::as_u64).unwrap_or_default();
        Ok(ContainerStats {
            cpu_usage_ns: number("/data/cpu/usage/total"),
            memory_usage_bytes: number("/data/memory/usage/usage"),
            memory_working_set_bytes: number("/data/memory/usage/usage"),
            n_processes: number("/data/pids/current"),
            ..ContainerStats::default()
        })
    }

    async fn query(&self, program: &Path, args: &[&str]) -> Result<Vec<u8>, DriverError> {
        let operation = format!("running {} {}", program.display(), args.join(" "));
        let args = args.iter().map(|it| (*it).to_owned()).collect();
        let command = ProcessSpec { program: program.to_owned(), args, env: Vec::new(), dir: None };
        let env = &self.inner.env;
        let output = futures::select_biased! {
            output = env.processes.run(&command, Vec::new(), OUTPUT_BYTES_MAX).fuse() => output,
            () = env.sleep(QUERY_TIMEOUT).fuse() => Err(std::io::ErrorKind::TimedOut.into()),
        };
        match output.map_err(|it| DriverError::io(operation.clone(), it))? {
            output if output.code == Some(0) => Ok(output.stdout),
            output => {
                let reason =
                    format!("it failed: {}", String::from_utf8_lossy(&output.stderr).trim());
                Err(DriverError::Runtime { operation, reason })
            }
        }
    }
}

pub(super) fn check_gvisor_container(spec: &ContainerSpec) -> Result<(), DriverError> {
    reject_under_gvisor(&[
        ("ephemeralContainers[].targetContainerName", spec.pid_target.is_some()),
        ("securityContext.seccompProfile", matches!(spec.security.seccomp, Seccomp::Localhost(_))),
    ])
}

/// Fails for the first field that is set, because runsc would ignore it.
fn reject_under_gvisor(fields: &[(&'static str, bool)]) -> Result<(), DriverError> {
    let Some((field, _)) = fields.iter().find(|it| it.1) else { return Ok(()) };
    let reason = "gVisor has its own kernel, to which it does not apply; remove it".to_owned();
    Err(DriverError::Unsupported { driver: RUNTIME_NAME, field, reason })
}
