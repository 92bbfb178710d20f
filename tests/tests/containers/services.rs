//! Reaching pods through a Service's ClusterIP, DNS name and NodePort, and only while they are ready.

use std::collections::BTreeSet;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use kactor_tests::harness::kubectl::{Kubectl, newest_kubectl};
use kactor_tests::harness::wait::{PollTimeout, WAIT_TIMEOUT};
use kactor_tests::harness::{page, wait_until};

use super::{container_cluster, pod_manifest, wait_pod_ready};

pub const WEB: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 3
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: busybox:latest
        imagePullPolicy: IfNotPresent
        command: [sh, -c, "mkdir /w; hostname > /w/index.html; httpd -p 80 -h /w; n=0; while true; do n=$((n + 1)); echo line $n; sleep 0.5; done"]
        readinessProbe: {httpGet: {path: /, port: 80}, periodSeconds: 1, timeoutSeconds: 30}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80}]}
"#;

#[track_caller]
pub fn collect_three_responders(mut fetch: impl FnMut() -> Option<String>) -> BTreeSet<String> {
    let timeout = PollTimeout::new(WAIT_TIMEOUT);
    let mut responders = BTreeSet::new();
    while responders.len() < 3 {
        match fetch().filter(|it| !it.is_empty()) {
            Some(name) => responders.extend([name]),
            None => timeout.pause(),
        }
        assert!(!timeout.is_expired(), "only {responders:?} responded");
    }
    responders
}

pub fn pod_names(kubectl: &Kubectl) -> BTreeSet<String> {
    let names =
        kubectl.ok(&["get", "pods", "-l", "app=web", "-o", "jsonpath={.items[*].metadata.name}"]);
    names.split(' ').map(str::to_owned).collect()
}

#[test]
fn service_reaches_all_pods_by_cluster_ip_name_and_node_port() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.set_up(WEB);
    kubectl.ok(&["rollout", "status", "deployment/web", "--timeout=100s"]);
    let pods = pod_names(&kubectl);
    let address = format!("{}:80", kubectl.field("service/web", ".spec.clusterIP"));
    assert_eq!(collect_three_responders(|| page::body(&address)), pods, "from the host");
    let node =
        kubectl.ok(&["get", "nodes", "-o", "jsonpath={.items[0].status.addresses[0].address}"]);
    let port = kubectl.field("service/web", ".spec.ports[0].nodePort");
    let node_address = format!("{node}:{port}");
    assert_eq!(
        collect_three_responders(|| page::body(&node_address)),
        pods,
        "through the NodePort"
    );
    let client_pod = pods.iter().next().unwrap();
    let name = format!("web.{}.svc.cluster.local", kubectl.namespace);
    for target in [name.as_str(), address.as_str()] {
        let url = format!("http://{target}/");
        let args = ["exec", client_pod, "--", "wget", "-q", "-O", "-", &url];
        let responders =
            collect_three_responders(|| Some(kubectl.run(&args).stdout.trim().to_owned()));
        assert_eq!(responders, pods, "from a pod, including hairpin traffic, to {target}");
    }
    kubectl.ok(&["delete", "deployment,service", "web"]);
    kubectl.wait_for(&["get", "pods", "-o", "name"], str::is_empty);
}

#[test]
fn only_ready_pods_are_endpoints() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let probe = "readinessProbe: {exec: {command: [test, -e, /tmp/ready]}, periodSeconds: 2, \
                 timeoutSeconds: 60, failureThreshold: 1}";
    kubectl.set_up(&pod_manifest("probed", "exec sleep 100000", probe, ""));
    kubectl.ok(&["expose", "pod", "probed", "--port=80"]);
    let endpoints = ["get", "endpoints", "probed", "-o", "jsonpath={.subsets[0].addresses[*].ip}"];
    let conditions =
        ["get", "endpointslices", "-o", "jsonpath={.items[*].endpoints[*].conditions.ready}"];
    kubectl.wait_for(&["get", "pod", "probed", "-o", "jsonpath={.status.phase}"], |it| {
        it == "Running"
    });
    kubectl.wait_for(&conditions, |it| it.contains("false"));
    assert_eq!(kubectl.ok(&endpoints), "");
    kubectl.wait_for(&["get", "events"], |it| it.contains("Readiness probe failed"));
    kubectl.ok(&["exec", "probed", "--", "touch", "/tmp/ready"]);
    wait_pod_ready(&kubectl, "probed");
    let address = kubectl.field("pod/probed", ".status.podIP");
    kubectl.wait_for(&endpoints, |it| it == address);
    kubectl.ok(&["exec", "probed", "--", "rm", "/tmp/ready"]);
    kubectl.wait_for(&endpoints, str::is_empty);
    kubectl.ok(&["delete", "pod", "probed"]);
}

/// A loopback socket acts as the stub domain's nameserver.
#[test]
fn forwards_stub_domain_to_its_nameserver() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let stub = udp_socket("127.0.0.1:0");
    let stub_address = stub.local_addr().unwrap();
    let system = kubectl.with_namespace("kube-system");
    let domains = format!(r#"--from-literal=stubDomains={{"corp.example": ["{stub_address}"]}}"#);
    let hosts = "--from-literal=hosts=192.0.2.8 nas.example";
    let rewrites = r#"--from-literal=rewrites={"*.files.example": "nas.example"}"#;
    system.ok(&["create", "configmap", "kube-dns", &domains, hosts, rewrites]);
    system
        .wait_for(&["get", "services", "-o", "yaml"], |it| it.contains(&stub_address.to_string()));
    // Nodes receive Service changes in order, so a node that resolves this Service also has the stub domain.
    kubectl.ok(&["create", "service", "clusterip", "later", "--tcp=80"]);
    let nameserver = system.field("service/kube-dns", ".spec.clusterIP");
    // Each query has its own socket, so that a late response is not taken for the next one.
    let send_query = |name: &str| -> io::Result<UdpSocket> {
        let client = udp_socket("0.0.0.0:0");
        client.connect((nameserver.as_str(), 53))?;
        client.send(&dns_query(name))?;
        Ok(client)
    };
    let marker = format!("later.{}.svc.cluster.local", kubectl.namespace);
    wait_until("the node resolves the Service", || {
        let response = send_query(&marker).and_then(|it| receive(&it));
        let (response, _) = response.map_err(|it| it.to_string())?;
        if response[7] == 1 { Ok(()) } else { Err(format!("{response:?}")) }
    });
    wait_until("the node resolves a rewrite to a static record", || {
        let response = send_query("a.files.example").and_then(|it| receive(&it));
        let (response, _) = response.map_err(|it| it.to_string())?;
        if response.ends_with(&[192, 0, 2, 8]) { Ok(()) } else { Err(format!("{response:?}")) }
    });
    let resolve_through_stub = || -> io::Result<Vec<u8>> {
        // Discard the queries that the node has given up on.
        stub.set_nonblocking(true)?;
        while receive(&stub).is_ok() {}
        stub.set_nonblocking(false)?;
        let client = send_query("db.corp.example")?;
        let (mut message, from) = receive(&stub)?;
        // A response with one record: the query's name, type A, class IN, TTL 60 s.
        message[2] |= 0x80;
        message[7] = 1;
        message.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, 192, 0, 2, 7]);
        stub.send_to(&message, from)?;
        Ok(receive(&client)?.0)
    };
    // The node waits only 1.5 s for a nameserver, so ask again as a resolver does.
    wait_until("the node returns the nameserver's answer", || {
        let response = resolve_through_stub().map_err(|it| it.to_string())?;
        if response.ends_with(&[192, 0, 2, 7]) { Ok(()) } else { Err(format!("{response:?}")) }
    });
}

fn receive(socket: &UdpSocket) -> io::Result<(Vec<u8>, SocketAddr)> {
    let mut buffer = [0; 512];
    let (len, from) = socket.recv_from(&mut buffer)?;
    Ok((buffer[..len].to_vec(), from))
}

fn udp_socket(address: &str) -> UdpSocket {
    let socket = UdpSocket::bind(address).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    socket
}

/// Builds a DNS query for the name's A record.
fn dns_query(name: &str) -> Vec<u8> {
    let mut out = vec![0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        out.push(u8::try_from(label.len()).unwrap());
        out.extend(label.bytes());
    }
    out.extend([0, 0, 1, 0, 1]);
    out
}
