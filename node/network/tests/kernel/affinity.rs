//! Tests of `sessionAffinity: ClientIP` across endpoint changes, restarts and timeouts.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::*;

const SERVICE: (Ipv4Addr, u16) = (Ipv4Addr::new(10, 96, 0, 7), 80);
const NODE_PORT: (Ipv4Addr, u16) = (Ipv4Addr::new(10, 244, 0, 1), 30080);
/// The names of the servers. All run in one pod, each on its own port.
const SERVER_NAMES: [&str; 4] = ["a", "b", "c", "d"];
const N_CLIENTS: usize = 12;

/// A running node network.
pub(super) struct RunningNetwork {
    pub(super) runtime: HostRuntime,
    pub(super) network: Arc<NodeNetwork>,
}

impl RunningNetwork {
    pub(super) fn start(data_dir: &Path) -> Self {
        let runtime = HostRuntime::start();
        let network = NodeNetwork::new(runtime.env().clone(), config(data_dir)).unwrap();
        network.configure("10.244.0.0/24").unwrap();
        Self { runtime, network }
    }

    pub(super) fn attach(&self, uid: &str, pod: &PodNamespace) -> IpAddr {
        let attached = self.runtime.block_on(self.network.attach(uid, &pod.netns, &[]));
        attached.unwrap().unwrap()[0]
    }

    /// Marks Services as synced and waits until the kernel has the rules.
    pub(super) fn sync_and_wait(&self) {
        self.network.complete_relist(NodeWatchKind::Services);
        self.network.complete_relist(NodeWatchKind::EndpointSlices);
        self.runtime.block_on(self.network.wait_until_applied()).unwrap();
        assert_eq!(crate::hosts::problem_once_ports_are_free(&self.network), None);
    }

    fn set_service(&self, server: IpAddr, seconds: u32, serving: &[&str]) {
        let service = json!({"spec": {
            "clusterIP": SERVICE.0, "ports": [{"port": 80, "nodePort": NODE_PORT.1}],
            "sessionAffinity": "ClientIP",
            "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": seconds}},
        }});
        self.network.object_changed(NodeWatchKind::Services, "default", "web", Some(&service));
        for (name, port) in SERVER_NAMES.iter().zip(8080..) {
            let slice = json!({
                "metadata": {"labels": {"kubernetes.io/service-name": "web"}},
                "addressType": "IPv4", "ports": [{"port": port}],
                "endpoints": [{"addresses": [server], "conditions": {"ready": serving.contains(name)}}],
            });
            self.network.object_changed(
                NodeWatchKind::EndpointSlices,
                "default",
                name,
                Some(&slice),
            );
        }
        self.sync_and_wait();
    }
}

fn start_servers(node: &RunningNetwork) -> (PodNamespace, IpAddr) {
    let server = new_namespace();
    SERVER_NAMES.iter().zip(8080..).for_each(|(name, port)| serve(&server, port, name));
    let address = node.attach("server", &server);
    (server, address)
}

/// Returns each client's endpoint, asserting that it is stable across the cluster IP and the node port.
#[track_caller]
fn endpoints_of(clients: &[PodNamespace]) -> Vec<String> {
    let reached_endpoints = |client: &PodNamespace| {
        netns::run_in(&client.netns, || &responders(SERVICE) | &responders(NODE_PORT))
    };
    let endpoints: Vec<BTreeSet<String>> =
        clients.iter().map(|it| reached_endpoints(it).unwrap()).collect();
    assert!(endpoints.iter().all(|it| it.len() == 1), "{endpoints:?}");
    endpoints.into_iter().flatten().collect()
}

#[test]
fn client_keeps_endpoint_across_changes_and_restart() {
    if !is_root() {
        return;
    }
    in_new_namespace(|| {
        let data_dir = tempfile::tempdir().unwrap();
        let node = RunningNetwork::start(data_dir.path());
        let (_server, address) = start_servers(&node);
        let clients: Vec<PodNamespace> = (0..N_CLIENTS).map(|_| new_namespace()).collect();
        for (index, client) in clients.iter().enumerate() {
            node.attach(&format!("client-{index}"), client);
        }
        node.set_service(address, 600, &["b"]);
        assert_eq!(endpoints_of(&clients), ["b"; N_CLIENTS]);
        node.set_service(address, 600, &SERVER_NAMES);
        assert_eq!(endpoints_of(&clients), ["b"; N_CLIENTS], "after adding endpoints");
        node.set_service(address, 900, &["b", "d"]);
        assert_eq!(
            endpoints_of(&clients),
            ["b"; N_CLIENTS],
            "after removing endpoints and changing the timeout"
        );
        node.set_service(address, 900, &["a", "c", "d"]);
        let moved = endpoints_of(&clients);
        assert!(!moved.contains(&"b".to_owned()), "{moved:?}");
        node.set_service(address, 900, &SERVER_NAMES);
        assert_eq!(endpoints_of(&clients), moved, "after the original endpoint returns");
        node.runtime.stop();
        let node = RunningNetwork::start(data_dir.path());
        node.set_service(address, 900, &["a", "c", "d"]);
        assert_eq!(endpoints_of(&clients), moved, "after a restart");
        let sets = affinity_set_sizes();
        assert_eq!((sets.len(), sets.values().sum::<usize>()), (3, N_CLIENTS), "{sets:?}");
        node.runtime.stop();
        purge(NODE_ID).unwrap();
    });
}

/// Returns the number of clients in each endpoint's affinity set, as listed by `nft`.
fn affinity_set_sizes() -> BTreeMap<String, usize> {
    let listed = incremental::list_table(&format!("kactor_{NODE_ID}"));
    let sets = listed.iter().filter(|it| it.starts_with("set clients-"));
    sets.map(|it| (it.lines().next().unwrap().to_owned(), it.matches("expires").count())).collect()
}

#[test]
fn idle_client_is_reassigned_after_timeout() {
    if !is_root() {
        return;
    }
    in_new_namespace(|| {
        let data_dir = tempfile::tempdir().unwrap();
        let node = RunningNetwork::start(data_dir.path());
        let (_server, address) = start_servers(&node);
        node.set_service(address, 1, &SERVER_NAMES);
        let first = fetch(SERVICE).unwrap();
        // Each attempt picks another endpoint with probability 3/4.
        let has_moved = (0..20).any(|_| {
            let has_expired = (0..300).any(|_| {
                std::thread::sleep(Duration::from_millis(100));
                affinity_set_sizes().values().all(|it| *it == 0)
            });
            assert!(has_expired, "{:?}", affinity_set_sizes());
            fetch(SERVICE).unwrap() != first
        });
        assert!(has_moved);
        node.runtime.stop();
        purge(NODE_ID).unwrap();
    });
}
