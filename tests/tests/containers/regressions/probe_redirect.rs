//! An HTTP probe follows redirects to the same host.

use kactor_tests::harness::kubectl::newest_kubectl;

use crate::containers::{container_cluster, wait_pod_field};

/// `/cgi-bin/moved` redirects to `/cgi-bin/bad` on the same host, which returns 503. `/cgi-bin/away` redirects to
/// another host.
const SERVER: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: NAME}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: c
    image: busybox:latest
    imagePullPolicy: IfNotPresent
    command:
    - sh
    - -c
    - |
      mkdir -p /w/cgi-bin; cd /w/cgi-bin
      printf '#!/bin/sh\nprintf "Status: 302 Found\\r\\nLocation: /cgi-bin/bad\\r\\n\\r\\n"\n' > moved
      printf '#!/bin/sh\nprintf "Status: 302 Found\\r\\nLocation: http://192.0.2.1/\\r\\n\\r\\n"\n' > away
      printf '#!/bin/sh\nprintf "Status: 503 Service Unavailable\\r\\n\\r\\n"\n' > bad
      chmod +x moved away bad; exec httpd -f -p 8080 -h /w
    readinessProbe:
      httpGet: {path: PATH, port: 8080}
      periodSeconds: 1
      timeoutSeconds: 60
"#;

#[test]
fn probe_follows_local_redirects_only() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let apply = |name: &str, path: &str| {
        kubectl.set_up(&SERVER.replace("NAME", name).replace("PATH", path));
    };
    let wait_for_event = |pod: &str, message: &str| {
        let selector = format!("involvedObject.name={pod}");
        kubectl
            .wait_for(&["get", "events", "--field-selector", &selector], |it| it.contains(message));
    };
    apply("moved", "/cgi-bin/moved");
    wait_for_event("moved", "Readiness probe failed: HTTP probe failed with statuscode: 503");
    let ready = ".status.conditions[?(@.type==\"Ready\")].status";
    assert_eq!(kubectl.field("pod/moved", ready), "False");
    apply("away", "/cgi-bin/away");
    wait_pod_field(&kubectl, "away", ready, |it| it == "True");
    wait_for_event("away", "Readiness probe warning: Probe terminated redirects");
}
