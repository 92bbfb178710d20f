//! A host that has run pods refuses to start with a different container runtime or pod network. Running the commands
//! that the error message suggests must not lose the cluster's data.

use kactor_tests::harness::busybox;

use super::*;
use crate::cri::containerd::Containerd;

#[test]
fn host_with_changed_runtime_or_network_starts_by_following_the_advice() {
    let Some(containerd) = Containerd::start_or_skip() else { return };
    let mut host = TestCluster::new_stopped(NodeRuntime::Cri);
    host.spawn_with(&["--cri-endpoint", &format!("unix://{}", containerd.socket().display())]);
    host.wait_ready();
    write(&host, "marker");
    follow_advice(&mut host, "kactor down");

    let other_endpoint = format!("unix://{}", host.dir().join("other.sock").display());
    let endpoint_error = failed_up(&host, &["--cri-endpoint", &other_endpoint]);
    host.set_runtime(NodeRuntime::Embedded);
    let error = failed_up(&host, &[]);
    assert!(error.contains("use --runtime cri"), "{error}");
    let purge = suggested_command(&error, "kactor down");
    assert_eq!(suggested_command(&endpoint_error, "kactor down"), purge);
    let explanation = host.kactor(&["config", "cri-endpoint"]).stdout;
    assert!(explanation.contains(&format!("unset   `{purge}`")), "{explanation}");
    let saved_endpoint = host.data_dir().join("cri/socket");
    assert!(saved_endpoint.exists());
    follow_advice(&mut host, purge);
    assert!(!saved_endpoint.exists());
    host.restart();
    assert!(is_stored(&host, "marker"));

    let image = busybox::tarball(host.dir());
    follow_advice(&mut host, &format!("kactor image import {}", image.display()));
    let mut pod = pod_on(host.node(), "web");
    pod["spec"]["containers"] = json!([{
        "name": "main", "image": busybox::IMAGE, "imagePullPolicy": "Never", "command": ["sleep", "100000"],
    }]);
    create(&host, PODS, &pod);
    wait_running(&host, "web");
    follow_advice(&mut host, "kactor down");
    let error = failed_up(&host, &["--network", "cni"]);
    // `own` is kactor's built-in pod network.
    assert!(error.contains("use --network own"), "{error}");
    assert_eq!(suggested_command(&error, "kactor down"), purge);
    host.spawn_with(&["--network", "own"]);
    host.wait_ready();
    wait_running(&host, "web");
}
