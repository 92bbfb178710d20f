//! The server parses a YAML body the same way as kubectl.

use http::Method;
use kactor_tests::harness::ClientAccess;
use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::rest::{RestConnection, RestRequest};

use crate::containers::container_cluster;

const OCTAL_MODE_POD: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: yaml-octal}
spec:
  restartPolicy: Never
  containers:
  - name: c
    image: busybox:latest
    imagePullPolicy: IfNotPresent
    command: [sh, -c, 'stat -L -c %a /v/name']
    volumeMounts: [{name: v, mountPath: /v}]
  volumes:
  - name: v
    downwardAPI:
      defaultMode: 0640
      items: [{path: name, fieldRef: {fieldPath: metadata.name}}]
"#;

/// A pod with other notations for the file mode 0640 (416 in decimal), and with YAML 1.1 booleans.
const OTHER_NOTATIONS_POD: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: applied}
spec:
  hostNetwork: no
  enableServiceLinks: off
  containers: [{name: c, image: "busybox:latest", command: [sleep, 1d], stdin: yes, tty: on}]
  volumes:
  - {name: a, secret: {secretName: s, optional: yes, defaultMode: 0o640}}
  - {name: b, secret: {secretName: s, optional: yes, defaultMode: 0x1a0}}
"#;

/// kubectl converts YAML to JSON itself, so this test calls the server directly.
#[tokio::test]
async fn yaml_body_is_parsed_like_kubectl() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let mut connection = RestConnection::open(&ClientAccess::admin(&cluster)).await.unwrap();
    let pods = "/api/v1/namespaces/test/pods";
    let create = RestRequest::new(Method::POST, pods, OCTAL_MODE_POD.into())
        .with_content_type("application/yaml");
    let pod = connection.send(&create).await.unwrap().object();
    assert_eq!(pod["spec"]["volumes"][0]["downwardAPI"]["defaultMode"], 416);
    kubectl.wait_for(&["logs", "yaml-octal"], |it| it.trim() == "640");

    let path = format!("{pods}/applied?fieldManager=test&dryRun=All");
    let apply = RestRequest::new(Method::PATCH, &path, OTHER_NOTATIONS_POD.into());
    let apply = apply.with_content_type("application/apply-patch+yaml");
    let pod = connection.send(&apply).await.unwrap().object();
    let spec = &pod["spec"];
    for index in [0, 1] {
        assert_eq!(spec["volumes"][index]["secret"]["defaultMode"], 416, "{spec}");
        assert_eq!(spec["volumes"][index]["secret"]["optional"], true, "{spec}");
    }
    assert_eq!(
        (&spec["containers"][0]["stdin"], &spec["containers"][0]["tty"]),
        (&true.into(), &true.into())
    );
    assert_eq!(spec["enableServiceLinks"], false, "{spec}");
}
