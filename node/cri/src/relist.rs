//! Polls the runtime once a second, like the kubelet's PLEG: publishes events for exited containers and lost sandboxes,
//! and rotates logs, which runtimes do not do.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kactor_drivers::{DriverError, DriverEvent};
use kactor_protocol::ErrorChain;
use kactor_runtime::env::Executor;
use kactor_runtime::report;
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec, Value, json};

use crate::api::container;
use crate::driver::CriDriverInner;
use crate::labels;
use crate::status::{CriContainer, CriSandbox};

const TASK: TaskSpec =
    TaskSpec::new("cri/relist", Executor::Node, "finds exited containers and rotates logs")
        .with_backoff(RELIST_INTERVAL, RELIST_INTERVAL);
const RELIST_INTERVAL: Duration = Duration::from_secs(1);

/// Whether each sandbox or container has terminated, by CRI ID.
type TerminatedById = BTreeMap<String, bool>;

pub fn start(inner: Arc<CriDriverInner>) {
    inner.env.clone().start_task(TASK, move || Relister { inner: inner.clone(), previous: None });
}

struct Relister {
    inner: Arc<CriDriverInner>,
    previous: Option<TerminatedById>,
}

impl Task for Relister {
    async fn activate(&mut self) -> TaskResult {
        let (inner, previous) = (&self.inner, self.previous.take());
        let (pods, containers) =
            relist(inner).await.map_err(TaskError::context("CRI runtime is not responding"))?;
        let (events, current) = diff_events(previous.as_ref(), &pods, &containers);
        events.into_iter().for_each(|it| inner.events.publish(it));
        self.previous = Some(current);
        maintain_logs(inner, &containers).await;
        Ok(Next::After(RELIST_INTERVAL))
    }

    fn state(&self) -> Value {
        json!({ "sandboxesAndContainers": self.previous.as_ref().map(BTreeMap::len) })
    }
}

async fn relist(
    inner: &CriDriverInner,
) -> Result<(Vec<CriSandbox>, Vec<CriContainer>), DriverError> {
    let pods = inner.list_pods(None).await?;
    Ok((pods, inner.list_containers(labels::selector(&inner.node_id, None)).await?))
}

/// Events for everything that terminated since the previous relist, including containers that started and exited in
/// between. Without a previous relist, the only event is `Resync`.
fn diff_events(
    previous: Option<&TerminatedById>,
    pods: &[CriSandbox],
    containers: &[CriContainer],
) -> (Vec<DriverEvent>, TerminatedById) {
    let lost = pods.iter().map(|it| {
        let event = DriverEvent::SandboxLost(it.spec.id.clone());
        (&it.cri_id, !it.is_ready, event)
    });
    let exited = containers.iter().map(|it| {
        let has_terminated = !matches!(it.state, container::CREATED | container::RUNNING);
        (&it.cri_id, has_terminated, DriverEvent::ContainerExited(it.id.clone()))
    });
    let (mut events, mut current) = (Vec::new(), TerminatedById::new());
    for (id, has_terminated, event) in lost.chain(exited) {
        current.insert(id.clone(), has_terminated);
        if has_terminated && previous.is_some_and(|it| it.get(id) != Some(&true)) {
            events.push(event);
        }
    }
    if previous.is_none() {
        events.push(DriverEvent::Resync);
    }
    (events, current)
}

/// Rotates the logs that are full, and brings back those that someone has deleted.
async fn maintain_logs(inner: &CriDriverInner, containers: &[CriContainer]) {
    for it in containers.iter().filter(|it| it.is_running()) {
        let result = match std::fs::metadata(&it.spec.log_path) {
            Ok(file) if file.len() > it.spec.log_bytes_max => inner.rotate_log(it).await,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                inner.reopen_log(it).await
            }
            _ => Ok(()),
        };
        if let Err(error) = result {
            report::warn("failed to rotate or reopen a container's log", ErrorChain(&error));
        }
    }
}

#[cfg(test)]
mod tests {
    use kactor_drivers::{ContainerId, ContainerSpec, SandboxId};

    use super::*;

    fn cri_container(name: &str, state: i32) -> CriContainer {
        let sandbox = SandboxId("u".to_owned());
        let id = ContainerId { sandbox, name: name.to_owned(), attempt: 0 };
        CriContainer::new(name, ContainerSpec::new(id, "app", "/log"), state)
    }

    #[test]
    fn reports_each_exit_once_even_if_never_seen_running() {
        let listed =
            [cri_container("old", container::EXITED), cri_container("long", container::RUNNING)];
        let (events, before) = diff_events(None, &[], &listed);
        assert_eq!(events, [DriverEvent::Resync]);
        let listed = [
            cri_container("old", container::EXITED),
            cri_container("long", container::EXITED),
            cri_container("quick", container::EXITED),
            cri_container("fresh", container::CREATED),
        ];
        let (events, before) = diff_events(Some(&before), &[], &listed);
        let expected: Vec<_> = [&listed[1], &listed[2]]
            .into_iter()
            .map(|it| DriverEvent::ContainerExited(it.id.clone()))
            .collect();
        assert_eq!(events, expected);
        assert_eq!(diff_events(Some(&before), &[], &listed).0, []);
    }
}
