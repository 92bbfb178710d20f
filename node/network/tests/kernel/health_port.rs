//! Tests of port 10256, which cloud load balancers check.

use super::affinity::RunningNetwork;
use super::*;

const ADDRESS: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 10256);

fn status_code(path: &str) -> Option<String> {
    let mut stream = TcpStream::connect(ADDRESS).ok()?;
    stream.write_all(format!("GET {path} HTTP/1.1\r\n\r\n").as_bytes()).ok()?;
    let mut text = String::new();
    stream.read_to_string(&mut text).ok()?;
    text.get(9..12).map(str::to_owned)
}

#[test]
fn serves_once_the_port_is_free_despite_idle_clients() {
    if !is_root() {
        return;
    }
    in_new_namespace(|| {
        let other_proxy = TcpListener::bind(ADDRESS).unwrap();
        let data_dir = tempfile::tempdir().unwrap();
        let node = RunningNetwork::start(data_dir.path());
        let set_taints = |taints: Value| {
            let object = json!({"spec": {"taints": taints}});
            node.network.object_changed(NodeWatchKind::Nodes, "", "n1", Some(&object));
        };
        set_taints(json!([]));
        send_services(&node.network, &[]);
        drop(other_proxy);
        let is_healthy = || status_code("/healthz").as_deref() == Some("200");
        wait_until("the node is healthy", is_healthy);
        for actor in ["network/health-port", "network/health-ports"] {
            node.runtime.block_on(node.runtime.env().panic_actors(actor)).unwrap();
            wait_until("the port answers after a panic", is_healthy);
        }

        let idle: Vec<TcpStream> = (0..100).map(|_| TcpStream::connect(ADDRESS).unwrap()).collect();
        assert!(is_healthy());
        drop(idle);
        set_taints(json!([{"key": "ToBeDeletedByClusterAutoscaler", "effect": "NoSchedule"}]));
        assert_eq!(status_code("/healthz").as_deref(), Some("503"));
        assert_eq!(status_code("/livez").as_deref(), Some("200"));
    });
}
