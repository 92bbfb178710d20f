//! A DNS response with a CNAME also contains the target's address.

use kactor_tests::harness::kubectl::newest_kubectl;

use crate::containers::{container_cluster, wait_pod_ready};

const MANIFESTS: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: externalname-web, labels: {app: externalname-web}}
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
metadata: {name: externalname-web}
spec: {selector: {app: externalname-web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: externalname-alias}
spec: {type: ExternalName, externalName: externalname-web.test.svc.cluster.local}
"#;

#[test]
fn external_name_service_resolves_to_its_target() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.set_up(MANIFESTS);
    wait_pod_ready(&kubectl, "externalname-web");
    let address = kubectl.field("service/externalname-web", ".spec.clusterIP");
    let exec = ["exec", "externalname-web", "--"];
    let page = ["wget", "-qO-", "http://externalname-alias"];
    kubectl.wait_for(&[&exec[..], &page].concat(), |it| it.trim() == "hello");
    let lookup = ["nslookup", "externalname-alias.test.svc.cluster.local"];
    kubectl.wait_for(&[&exec[..], &lookup].concat(), |it| {
        it.contains("canonical name = externalname-web.test.svc.cluster.local")
            && it.contains(&address)
    });
}
