//! An imported image is used even with the tag `latest`, which normally forces a pull on every start.

use kactor_tests::harness::busybox;
use kactor_tests::harness::kubectl::newest_kubectl;

use crate::containers::container_cluster;

/// No registry listens on this port.
const IMAGE: &str = "localhost:1/offline:latest";

#[test]
fn imported_image_runs_without_registry() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let tarball = busybox::tarball_named(cluster.dir(), IMAGE);
    let imported = cluster.kactor(&["image", "import", tarball.to_str().unwrap()]);
    assert!(imported.is_ok(), "{}", imported.combined());
    let image = format!("--image={IMAGE}");
    kubectl.ok(&["create", "deployment", "offline", &image, "--", "sleep", "1d"]);
    let wait = "--for=jsonpath={.status.readyReplicas}=1";
    kubectl.ok(&["wait", wait, "deployment/offline", "--timeout=120s"]);
    let pulled_events = ["get", "events", "--field-selector=reason=Pulled", "-o", "name"];
    kubectl.wait_for(&pulled_events, |it| !it.is_empty());
}
