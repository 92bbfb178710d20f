//! The node's gRPC sockets, called by a real gRPC library.

use std::process::Command;

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::process;
use kactor_tests::harness::skip::skip;

use super::kubelet_dir;
use crate::containers::{container_cluster, start_idle_pod};

/// Debian's interpreter, which sees the package python3-grpcio.
const PYTHON: &str = "/usr/bin/python3";
/// Calls each method three times on one connection, so that later calls use the HPACK dynamic table.
const CLIENT: &str = r#"
import grpc, sys
register = b'\x0a\x07v1beta1\x12\x09none.sock\x1a\x11example.com/thing'
for socket, method, request in [
    ('device-plugins', '/v1beta1.Registration/Register', register),
    ('pod-resources', '/v1.PodResourcesLister/GetAllocatableResources', b''),
]:
    path = f'{sys.argv[1]}/{socket}/kubelet.sock'
    for authority in ['localhost', path, path.replace('/', '%2F')]:
        with grpc.insecure_channel('unix://' + path, [('grpc.default_authority', authority)]) as channel:
            for _ in range(3):
                channel.unary_unary(method)(request, timeout=60, wait_for_ready=True)
with grpc.insecure_channel(f'unix://{sys.argv[1]}/pods-api/pods-api.sock') as channel:
    name = b'\x0a\x06listed'
    assert name in channel.unary_unary('/v1alpha1.Pods/ListPods')(b'', timeout=60, wait_for_ready=True)
    events = channel.unary_stream('/v1alpha1.Pods/WatchPods')(b'', timeout=60)
    assert any(name in it for it in iter(lambda: next(events), b'\x08\x04'))
"#;

#[test]
fn kubelet_sockets_accept_a_path_as_authority() {
    let imported = Command::new(PYTHON).args(["-c", "import grpc"]).output();
    if !imported.is_ok_and(|it| it.status.success()) {
        return skip("this needs the package python3-grpcio");
    }
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    start_idle_pod(&kubectl, "listed");
    let result =
        process::run(Command::new(PYTHON).args(["-c", CLIENT]).arg(kubelet_dir(&cluster)), "");
    assert!(result.is_ok(), "{}", result.combined());
}
