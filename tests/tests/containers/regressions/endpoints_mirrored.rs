//! Manually created Endpoints are mirrored to an EndpointSlice, and the Service routes to them.

use kactor_tests::harness::kubectl::newest_kubectl;

use crate::containers::{container_cluster, wait_pod_ready};

const MANIFESTS: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: by-hand-web}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: c
    image: busybox:latest
    imagePullPolicy: IfNotPresent
    command: [sh, -c, 'mkdir /w; echo hello > /w/index.html; exec httpd -f -p 8080 -h /w']
---
apiVersion: v1
kind: Service
metadata: {name: by-hand}
spec: {ports: [{port: 80}]}
"#;

#[test]
fn service_routes_to_manual_endpoints() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.set_up(MANIFESTS);
    wait_pod_ready(&kubectl, "by-hand-web");
    let ip = kubectl.field("pod/by-hand-web", ".status.podIP");
    kubectl.set_up(&format!(
        "apiVersion: v1
kind: Endpoints
metadata: {{name: by-hand, labels: {{team: a}}}}
subsets:
- addresses: [{{ip: {ip}}}]
  notReadyAddresses: [{{ip: 192.0.2.12}}]
  ports: [{{port: 8080}}]
"
    ));
    let get = ["get", "endpointslices", "-l", "kubernetes.io/service-name=by-hand,team=a"];
    let ready = format!("[\"{ip}\"]=true ");
    let path = "{range .items[*].endpoints[*]}{.addresses}={.conditions.ready} {end}";
    let path = format!("jsonpath={path}");
    let args = [&get[..], &["-o", &path]].concat();
    kubectl.wait_for(&args, |it| it.contains(&ready) && it.contains("[\"192.0.2.12\"]=false"));
    kubectl.wait_for(&["exec", "by-hand-web", "--", "wget", "-qO-", "http://by-hand"], |it| {
        it.trim() == "hello"
    });
    kubectl.ok(&["delete", "endpoints", "by-hand"]);
    kubectl.wait_for(&[&get[..], &["-o", "name"]].concat(), str::is_empty);
}
