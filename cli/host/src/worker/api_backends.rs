//! Keeps the API proxy's backends in sync with the connected control hosts.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use kactor_protocol::HostId;
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::task::{Next, Task, TaskResult, TaskSpec, Value, json};
use kactor_runtime::watch;
use kactor_transport::{HostTransport, PeerAddresses};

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
        addresses: connections.peer_addresses(),
        backends: backends.clone(),
    });
}

struct BackendSync {
    connected: watch::Receiver<Arc<BTreeSet<HostId>>>,
    addresses: watch::Receiver<PeerAddresses>,
    backends: watch::Sender<Vec<SocketAddr>>,
}

impl Task for BackendSync {
    async fn activate(&mut self) -> TaskResult {
        let current = proxy_backends(
            &self.addresses.borrow_and_update(),
            &self.connected.borrow_and_update(),
        );
        self.backends.send_if_modified(|it| std::mem::replace(it, current) != *it);
        Ok(Next::OnChange)
    }

    async fn changed(&mut self) {
        tokio::select! {
            biased;
            () = self.connected.next_change() => {}
            () = self.addresses.next_change() => {}
        }
    }

    fn state(&self) -> Value {
        json!({ "backends": self.backends.borrow().len() })
    }
}

/// Returns the addresses of the connected control hosts, or of all of them if none is connected, because a dial may
/// still succeed.
fn proxy_backends(control_hosts: &PeerAddresses, live: &BTreeSet<HostId>) -> Vec<SocketAddr> {
    let is_any_live = control_hosts.keys().any(|it| live.contains(it));
    control_hosts.iter().filter(|it| !is_any_live || live.contains(it.0)).map(|it| *it.1).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_prefers_connected_control_hosts_and_falls_back_to_all() {
        let host = |name: &str| HostId::new(name).unwrap();
        let [a, b] = [1, 2].map(|it: u8| SocketAddr::from(([192, 0, 2, it], 6443)));
        let control_hosts = PeerAddresses::from([(host("a"), a), (host("b"), b)]);
        assert_eq!(proxy_backends(&control_hosts, &[host("b"), host("w")].into()), [b]);
        assert_eq!(proxy_backends(&control_hosts, &[host("w")].into()), [a, b]);
    }
}
