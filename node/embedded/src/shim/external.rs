//! Hands a pod's containers to the installed OCI runtime that its RuntimeClass names.
//!
//! The shim still owns the namespaces, streams and logs. It is a subreaper, so a container becomes its child when the
//! runtime's command exits.

use std::io;
use std::rc::Rc;

use async_trait::async_trait;

use super::child::Child;
use super::runtime::{BeforeCommand, Bundle, OciRuntime, StartedProcess};
use super::stdio::ProcessStdio;
use crate::layout::PodLayout;
use crate::protocol::{InstalledRuntime, RuntimeFlavor, ShimConfig};
use command_line::RuntimeProgram;

mod command_line;
mod console;
mod gvisor;
mod scratch_file;
mod standard_spec;

pub fn new(runtime: &InstalledRuntime, pod: &PodLayout, config: &ShimConfig) -> Rc<dyn OciRuntime> {
    let program = RuntimeProgram::new(runtime.program.clone(), pod.clone());
    match runtime.flavor {
        RuntimeFlavor::Runc => Rc::new(RuncCompatible(program)),
        RuntimeFlavor::Gvisor => Rc::new(gvisor::Gvisor::new(program, config.clone())),
    }
}

/// A runtime whose containers are processes of the host, which the shim signals itself.
struct RuncCompatible(RuntimeProgram);

#[async_trait(?Send)]
impl OciRuntime for RuncCompatible {
    async fn start(
        &self,
        bundle: &Bundle<'_>,
        stdio: ProcessStdio,
        before_command: &mut BeforeCommand<'_>,
    ) -> io::Result<StartedProcess> {
        let (id, oom_score) = (bundle.spec.id(), bundle.launch.oom_score_adj);
        let create =
            self.0.create(&bundle.layout.runtime_bundle(), &standard_spec::derive(bundle)?)?;
        let started = self.0.launch(create, id, Some(stdio), oom_score).await?.adopt()?;
        before_command(started.child.pid(), &[]);
        self.0.run(self.0.command(&["start", id])).await?;
        Ok(started)
    }

    async fn exec(
        &self,
        bundle: &Bundle<'_>,
        _: &Child,
        stdio: ProcessStdio,
    ) -> io::Result<StartedProcess> {
        self.0.exec(bundle, stdio, &[]).await
    }

    async fn delete(&self, bundle: &Bundle<'_>) {
        // After a failure, the driver still removes the cgroup, and the runtime's state goes with the pod.
        let _ = self.0.run(self.0.command(&["delete", "--force", bundle.spec.id()])).await;
    }
}
