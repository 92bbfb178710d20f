//! An additional ServiceCIDR from creation to deletion, with a real pod behind one of its addresses.

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::network::NetworkSlot;
use kactor_tests::harness::wait_until;

use crate::containers::{container_cluster, pod_manifest, wait_pod_ready};

fn service(name: &str, app: &str, address: &str) -> String {
    let spec =
        format!("{{clusterIP: '{address}', selector: {{app: {app}}}, ports: [{{port: 8080}}]}}");
    format!("{{apiVersion: v1, kind: Service, metadata: {{name: {name}}}, spec: {spec}}}\n---\n")
}

#[test]
fn additional_service_cidr_works_and_is_kept_while_in_use() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let slot = NetworkSlot::reserve();
    let range = slot.service_cidr();
    let (with_endpoints, without_endpoints) =
        (range.replace(".0/16", ".5"), range.replace(".0/16", ".6"));
    kubectl.set_up(&format!(
        "{{apiVersion: networking.k8s.io/v1, kind: ServiceCIDR, metadata: {{name: extra}}, spec: {{cidrs: \
             [{range}]}}}}"
    ));
    let reason = [
        "get",
        "servicecidr",
        "extra",
        "-o",
        "jsonpath={.status.conditions[0]['status','reason']}",
    ];
    kubectl.wait_for(&reason, |it| it.starts_with("True"));
    kubectl.set_up(&pod_manifest(
        "web",
        "mkdir /www; echo hello >/www/index.html; exec httpd -f -p 8080 -h /www",
        "",
        "",
    ));
    wait_pod_ready(&kubectl, "web");
    kubectl.set_up(
        &[
            service("in-extra-cidr", "web", &with_endpoints),
            service("empty", "none", &without_endpoints),
        ]
        .concat(),
    );
    let slices = ["get", "endpointslices", "-o", "jsonpath={.items[*].endpoints}"];
    kubectl.wait_for(&slices, |it| it.contains(r#""ready":true"#));

    // Once a later Service responds, the node has the rules of the earlier ones, so no packet leaves the host.
    kubectl.set_up(&service("later", "web", ""));
    let fetch = |host: &str| {
        let url = format!("http://{host}:8080/");
        // A connection that starts before its rule exists can hang for longer than the harness waits.
        let wget = ["exec", "web", "--", "busybox", "timeout", "15", "wget", "-q", "-O", "-", &url];
        kubectl.run(&wget).combined()
    };
    let later = kubectl.field("service/later", ".spec.clusterIP");
    let wait_for_response = |host: &str, expected: &str| {
        wait_until(&format!("a request to {host} prints {expected:?}"), || {
            let output = fetch(host);
            if output.contains(expected) { Ok(()) } else { Err(output) }
        });
    };
    wait_for_response(&later, "hello");
    wait_for_response("in-extra-cidr", "hello");
    wait_for_response(&without_endpoints, "refused");

    kubectl.ok(&["delete", "servicecidr", "extra", "--wait=false"]);
    kubectl.wait_for(&reason, |it| it.contains("Terminating"));
    kubectl.ok(&["delete", "service", "in-extra-cidr", "empty"]);
    kubectl.wait_for_failure(&["get", "servicecidr", "extra"], "not found");
}
