//! `--embedded-registry`: an image that was imported on one host runs on another, in both directions between a control
//! host and a worker.

use kactor_tests::harness::{Kubectl, TestHosts, busybox, kubectl, skip};

/// An unreachable registry: nothing listens on this address in the hosts' network namespaces.
const REGISTRY: &str = "127.0.0.1:1";
const FLAG: &str = "--embedded-registry";

#[test]
fn imported_image_reaches_other_hosts() {
    let (Some(binary), true) = (kubectl::kubectl_binaries().pop(), busybox::is_available()) else {
        return skip("this needs kubectl and the package busybox-static");
    };
    let Some(mut hosts) = TestHosts::new(2) else { return };
    for index in 0..2 {
        let join_args = if index == 0 { Vec::new() } else { hosts.join_args("worker") };
        let host = hosts.host(index);
        host.set_runtime("embedded");
        host.spawn_with(&join_args.iter().map(String::as_str).collect::<Vec<_>>());
        host.wait_ready();
        let (name, tarball) = (host.name().to_owned(), host.dir().join("image.tar"));
        // The padding gives each image a layer of its own.
        let layer = [busybox::layer(), vec![0; 1024 * index]].concat();
        let config = serde_json::json!({ "Env": ["PATH=/bin"], "Cmd": ["echo", name] });
        busybox::write_image(&tarball, &format!("{REGISTRY}/{name}:1"), &config, &[layer]);
        let imported = host.kactor(&["image", "import", tarball.to_str().unwrap()]);
        assert!(imported.is_ok(), "{}", imported.combined());
        // A node reports its images when it starts, and then only every 30 seconds.
        host.stop();
        host.spawn_with(&[FLAG]);
        host.wait_ready();
    }
    let kubectl = Kubectl::for_host(binary, &hosts.all()[0], "default");
    kubectl.wait_for(&["get", "serviceaccount", "default"], |_| true);
    kubectl.wait_for(&["get", "nodes", "-o", "jsonpath={..names}"], |it| {
        it.matches(REGISTRY).count() == 2
    });
    let run = |name: &str, node: &str, image: &str, policy: &str| {
        kubectl.set_up(&format!(
            "{{apiVersion: v1, kind: Pod, metadata: {{name: {name}}}, spec: {{nodeName: {node}, restartPolicy: Never, \
             containers: [{{name: main, image: '{REGISTRY}/{image}:1', imagePullPolicy: {policy}}}]}}}}"
        ));
    };
    let wait_for_status = |name: &str, text: &str| {
        kubectl.wait_for(&["get", "pod", name, "-o", "jsonpath={.status}"], |it| it.contains(text))
    };
    run("never", "host-2", "host-1", "Never");
    wait_for_status("never", "ErrImageNeverPull");
    run("on-worker", "host-2", "host-1", "IfNotPresent");
    run("on-control", "host-1", "host-2", "Always");
    run("absent", "host-2", "absent", "IfNotPresent");
    for (name, source) in [("on-worker", "host-1"), ("on-control", "host-2")] {
        wait_for_status(name, "Succeeded");
        kubectl.wait_for(&["logs", name], |it| it.trim() == source);
    }
    wait_for_status("absent", "connection refused");
    // Only hosts may read the registry; even an administrator is denied.
    let path = format!("/kactor/v1/registry/imported/manifests/1?image={REGISTRY}/host-1:1");
    kubectl.wait_for_failure(&["get", "--raw", &path], "NotFound");
}
