//! `imageID` identifies the running image by a digest that can be pulled.

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::port::ReservedPort;

use crate::containers::{container_cluster, pod_manifest, wait_pod_ready};

/// A registry on the host network that serves one image, built from the pod's own busybox. It logs the image's digest.
const REGISTRY: &str = r#"
apiVersion: v1
kind: ConfigMap
metadata: {name: image-id-registry}
data:
  start: |
    set -e
    mkdir -p /r/blobs /r/manifests; cd /r
    sum() { sha256sum "$1" | cut -d' ' -f1; }
    put() { mv "$1" "blobs/sha256:$(sum "$1")"; }
    tar -cf layer -C / bin
    L=$(sum layer); S=$(stat -c %s layer); put layer
    printf '{"architecture":"amd64","os":"linux","config":{"Cmd":["sleep","1d"]},"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' $L > config
    C=$(sum config); T=$(stat -c %s config); put config
    M=application/vnd.oci.image
    printf '{"schemaVersion":2,"mediaType":"%s.manifest.v1+json","config":{"mediaType":"%s.config.v1+json","digest":"sha256:%s","size":%s},"layers":[{"mediaType":"%s.layer.v1.tar","digest":"sha256:%s","size":%s}]}' $M $M $C $T $M $L $S > manifest
    cp manifest manifests/v1; cp manifest "manifests/sha256:$(sum manifest)"
    echo "localhost:PORT/fault/digest@sha256:$(sum manifest)"
    cp /start/respond respond; chmod +x respond; : > none
    exec nc -ll -p PORT -e /r/respond
  respond: |
    #!/bin/sh
    read -r method path rest; while read -r line && [ "${#line}" -gt 1 ]; do :; done
    file=/r/${path#/v2/*/*/}; type=application/octet-stream
    case $path in /v2/) file=/r/none;; */manifests/*) type=application/vnd.oci.image.manifest.v1+json;; esac
    [ -f "$file" ] || { printf 'HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n'; exit; }
    printf 'HTTP/1.1 200 OK\r\nContent-Type: %s\r\nContent-Length: %s\r\n' $type $(stat -c %s "$file")
    printf 'Docker-Content-Digest: sha256:%s\r\nConnection: close\r\n\r\n' $(sha256sum "$file" | cut -d' ' -f1)
    [ "$method" = HEAD ] || cat "$file"
---
apiVersion: v1
kind: Pod
metadata: {name: image-id-registry}
spec:
  hostNetwork: true
  containers:
  - name: c
    image: busybox:latest
    imagePullPolicy: IfNotPresent
    command: [sh, /start/start]
    readinessProbe: {tcpSocket: {port: PORT}, periodSeconds: 1}
    volumeMounts:
    - {name: start, mountPath: /start}
  volumes:
  - {name: start, configMap: {name: image-id-registry}}
"#;

#[test]
fn image_id_is_the_registry_digest() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let port = ReservedPort::reserve();
    kubectl.set_up(&REGISTRY.replace("PORT", &port.number.to_string()));
    wait_pod_ready(&kubectl, "image-id-registry");
    let repository = format!("localhost:{}/fault/digest", port.number);
    let tag = format!("{repository}:v1");
    let digest = kubectl.wait_for(&["logs", "image-id-registry"], |it| it.ends_with('\n'));
    let digest = digest.trim();
    assert!(digest.starts_with(&format!("{repository}@sha256:")), "{digest}");

    let pulled = pod_manifest("image-id", "exec sleep 100000", "", "");
    kubectl.set_up(&pulled.replace("busybox:latest", &tag).replace("Never", "IfNotPresent"));
    wait_pod_ready(&kubectl, "image-id");
    let image_id = |pod: &str| kubectl.field(pod, ".status.containerStatuses[0].imageID");
    assert_eq!(image_id("pod/image-id"), digest);
    let imported = image_id("pod/image-id-registry");
    assert!(
        imported.starts_with("sha256:"),
        "an imported image has no registry digest: {imported}"
    );

    // The digest takes precedence over the tag.
    let tag_and_digest = format!("{repository}:other@{}", digest.split_once('@').unwrap().1);
    let pinned = pod_manifest("pinned", "exec sleep 100000", "", "");
    kubectl.set_up(&pinned.replace("busybox:latest", &tag_and_digest).replace("Never", "Always"));
    wait_pod_ready(&kubectl, "pinned");
    assert_eq!(image_id("pod/pinned"), digest);

    let images = "jsonpath={.items[0].status.images[*].names}";
    kubectl
        .wait_for(&["get", "nodes", "-o", images], |it| it.contains(digest) && it.contains(&tag));
}
