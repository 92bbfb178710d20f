//! Keeps the API proxy's backends in sync with the connected control hosts.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use kactor_protocol::HostId;
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::task::{Next, Task, TaskResult, TaskSpec, Value, json};
use kactor_runtime::watch;
use kactor_transport::{DirectoryChanges, HostTransport};

use super::proxy_backends;

const TASK: TaskSpec = TaskSpec::new(
    "api-proxy/backends",
    Executor::Node,
    "chooses the control hosts for the API proxy",
);

pub(super) fn start(
    env: &Env,
    connections: Arc<HostTransport>,
    backends: watch::Sender<Vec<SocketAddr>>,
) {
    env.start_task(TASK, move || BackendSync {
        connected: connections.connected_hosts(),
        directory: connections.directory().subscribe(),
        connections: connections.clone(),
        backends: backends.clone(),
    });
}

struct BackendSync {
    connections: Arc<HostTransport>,
    connected: watch::Receiver<Arc<BTreeSet<HostId>>>,
    directory: DirectoryChanges,
    backends: watch::Sender<Vec<SocketAddr>>,
}

impl Task for BackendSync {
    async fn activate(&mut self) -> TaskResult {
        let current = proxy_backends(
            &self.connections.directory().snapshot(),
            &self.connected.borrow_and_update(),
        );
        self.backends.send_if_modified(|it| std::mem::replace(it, current) != *it);
        Ok(Next::OnChange)
    }

    async fn changed(&mut self) {
        tokio::select! {
            biased;
            () = self.connected.next_change() => {}
            true = self.directory.next() => {}
        }
    }

    fn state(&self) -> Value {
        json!({ "backends": self.backends.borrow().len() })
    }
}
