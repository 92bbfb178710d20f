//! Hands a pod's containers to the installed OCI runtime that its RuntimeClass names.
//!
//! The shim still owns the namespaces, streams and logs. It is a subreaper, so a container becomes its child when the
//! runtime's command exits.

use std::io;

use rustix::process::Pid;

use super::runtime::{Bundle, OciRuntime, StartedProcess};
use super::stdio::ProcessStdio;
use crate::layout::PodLayout;
use crate::protocol::{InstalledRuntime, RuntimeFlavor, ShimConfig};
use command_line::RuntimeProgram;

mod command_line;
mod console;
mod gvisor;
mod standard_spec;

pub fn new(
    runtime: &InstalledRuntime,
    pod: &PodLayout,
    config: &ShimConfig,
) -> Box<dyn OciRuntime> {
    let program = RuntimeProgram { path: runtime.program.clone(), pod: pod.clone() };
    match runtime.flavor {
        RuntimeFlavor::Runc => Box::new(RuncCompatible(program)),
        RuntimeFlavor::Gvisor => Box::new(gvisor::Gvisor::new(program, config.clone())),
    }
}

/// A runtime whose containers are processes of the host, which the shim signals itself.
struct RuncCompatible(RuntimeProgram);

impl OciRuntime for RuncCompatible {
    fn start(
        &mut self,
        bundle: &Bundle<'_>,
        stdio: ProcessStdio,
        before_command: &mut dyn FnMut(&StartedProcess),
    ) -> io::Result<StartedProcess> {
        let create =
            self.0.create(&bundle.layout.runtime_bundle(), &standard_spec::derive(bundle)?)?;
        let started =
            self.0.launch(create, bundle.spec.id(), Some(stdio), bundle.launch.oom_score_adj)?;
        before_command(&started);
        self.0.run(self.0.command(&["start", bundle.spec.id()]))?;
        Ok(started)
    }

    fn exec(
        &mut self,
        bundle: &Bundle<'_>,
        _: Pid,
        stdio: ProcessStdio,
    ) -> io::Result<StartedProcess> {
        self.0.exec(bundle, stdio, &[])
    }

    fn delete(&mut self, bundle: &Bundle<'_>) {
        // After a failure, the driver still removes the cgroup, and the runtime's state goes with the pod.
        let _ = self.0.run(self.0.command(&["delete", "--force", bundle.spec.id()]));
    }
}
