//! Finds out whether this host can run containers by running one.
//!
//! A child process does that in namespaces of its own, so that it leaves no pod, image or mount behind. The binary
//! implements the child, because it has a program for the container.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use kactor_runtime::env::{Env, Executor, ProcessSpec};
use kactor_runtime::task::{Next, TaskSpec};

use super::EmbeddedDriver;

/// `kactor container-check INSTANCE` runs a container below that instance's cgroup, or prints why it cannot.
pub const COMMAND: &str = "container-check";
/// The start of the reason for which such a node is not Ready.
pub const PROBLEM_PREFIX: &str = "this host cannot start containers";

const TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
const OUTPUT_BYTES_MAX: usize = 2048;
const TASK: TaskSpec =
    TaskSpec::new("container-check", Executor::Node, "starts test containers until one runs")
        .with_start_delay(RETRY_INTERVAL);

/// Returns why no container starts, or `None` if one has run.
async fn find_problem(env: &Env, node_id: &str) -> Option<String> {
    // Below the node's cgroup, `down --purge` finds what an interrupted check has left.
    let args = vec![COMMAND.to_owned(), format!("{node_id}/check")];
    let spec = ProcessSpec { program: "/proc/self/exe".into(), args, env: Vec::new(), dir: None };
    let cause = futures::select_biased! {
        result = env.processes.run(&spec, Vec::new(), OUTPUT_BYTES_MAX).fuse() => match result {
            Ok(output) if output.code == Some(0) => return None,
            Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            Err(error) => error.to_string(),
        },
        () = env.sleep(TIMEOUT).fuse() => "a test container did not finish in time".to_owned(),
    };
    Some(format!("{PROBLEM_PREFIX}: {cause}; run `kactor doctor` on it"))
}

impl EmbeddedDriver {
    /// Keeps the node from being Ready until a container has run. A node with pods is not checked, because being
    /// NotReady would take them out of their Services.
    pub async fn check_that_containers_start(&self) {
        let inner = &self.inner;
        if inner.layout.pods().read_dir().is_ok_and(|mut it| it.next().is_some()) {
            return;
        }
        let Some(problem) = find_problem(&inner.env, &inner.node_id).await else { return };
        tracing::warn!("{problem}");
        *inner.start_problem.lock() = Some(problem);
        let weak = Arc::downgrade(inner);
        inner.env.start_task_fn(TASK, async move || {
            let Some(inner) = weak.upgrade() else { return Ok(Next::Stop) };
            let problem = find_problem(&inner.env, &inner.node_id).await;
            let next = if problem.is_some() { Next::After(RETRY_INTERVAL) } else { Next::Stop };
            *inner.start_problem.lock() = problem;
            Ok(next)
        });
    }
}
