//! `kactor why` after a bad edit of a ConfigMap or Secret: following its advice brings the application back.

use kactor_tests::harness::kubectl::{Kubectl, newest_kubectl};
use kactor_tests::harness::{TestCluster, wait_until};

use super::why::BUSYBOX;
use crate::containers::container_cluster;

const CONFIG_MAP: &str = r#"volumes: [{name: conf, configMap: {name: site}}]"#;
const SECRET: &str = r#"volumes: [{name: conf, secret: {secretName: site}}]"#;
const DEPLOYMENT: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: site}
spec:
  strategy: {type: STRATEGY}
  selector: {matchLabels: {app: site}}
  template:
    metadata: {labels: {app: site}}
    spec:
      terminationGracePeriodSeconds: 1
      VOLUMES
      containers:
      - {BUSYBOX, command: [sh, -c, 'exec httpd -f -p $(cat /conf/port) 2>/dev/null'],
         readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}, volumeMounts: [{name: conf, mountPath: /conf}]}
"#;

fn run(kubectl: &Kubectl, line: &str) {
    kubectl.ok(&Vec::from_iter(line.split(' ')));
}

/// Returns once the pod has been ready for a whole second, because its start is known only to the second.
fn deploy(cluster: &TestCluster, create: &str, volumes: &str, strategy: &str) -> Option<Kubectl> {
    let kubectl = newest_kubectl(cluster)?.with_namespace("default");
    run(&kubectl, &format!("create {create} site --from-literal port=8080"));
    let text = DEPLOYMENT.replace("BUSYBOX", BUSYBOX).replace("VOLUMES", volumes);
    kubectl.apply(&text.replace("STRATEGY", strategy));
    run(&kubectl, "rollout status deploy/site");
    run(&kubectl, "exec deploy/site -- sleep 1");
    Some(kubectl)
}

fn why(cluster: &TestCluster, expected: &str) -> String {
    wait_until(&format!("why says {expected}"), || {
        let printed = cluster.kactor(&["why", "deploy/site"]).combined();
        if printed.contains(expected) { Ok(printed) } else { Err(printed) }
    })
}

fn follow_undo(cluster: &TestCluster, printed: &str) {
    assert!(
        !printed.contains("rollout") && printed.matches("kactor undo").count() == 1,
        "{printed}"
    );
    let undo = printed.split('`').find_map(|it| it.strip_prefix("kactor undo ")).unwrap();
    let result =
        cluster.kactor(&Vec::from_iter(["undo", "--yes"].into_iter().chain(undo.split(' '))));
    assert!(result.is_ok(), "{}", result.combined());
}

#[test]
fn blames_the_edit_and_not_the_restart_even_after_a_rollback() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = deploy(&cluster, "configmap", CONFIG_MAP, "RollingUpdate") else { return };
    run(&kubectl, r#"patch configmap site -p {"data":{"port":"808o"}}"#);
    run(&kubectl, "rollout restart deploy/site");
    let printed = why(&cluster, "has changed: ConfigMap site.");
    assert!(printed.contains("(data.port)") && !printed.contains("rollout"), "{printed}");

    kubectl.wait_for(&["get", "events"], |it| it.contains("BackOff"));
    run(&kubectl, "rollout undo deploy/site");
    // Nothing fails any more, so no cause is proved and no command is printed.
    assert!(!why(&cluster, "may fail at its next start").contains('`'));
    follow_undo(&cluster, &printed);
    let printed = why(&cluster, "has 1 of 1 pods ready");
    assert!(!printed.contains("ConfigMap"), "{printed}");
    assert_eq!(kubectl.field("configmap/site", ".data.port"), "8080");

    // The rollback has deleted the pod that crashed.
    why(&cluster, "crashed earlier");
    run(&kubectl, "delete deploy/site");
    assert!(why(&cluster, "does not exist").contains("of the deleted Pod site-"));
}

#[test]
fn compares_with_a_pod_that_is_gone_and_shows_no_secret() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = deploy(&cluster, "secret generic", SECRET, "Recreate") else { return };
    run(&kubectl, "delete secret site");
    run(&kubectl, "create secret generic site --from-literal port=canary");
    run(&kubectl, "rollout restart deploy/site");
    let printed = why(&cluster, "has changed: Secret site.");
    assert!(printed.contains("the former Pod site-"), "{printed}");
    let json = cluster.kactor(&["why", "deploy/site", "-v", "-o", "json"]).combined();
    assert!(["canary", "Y2FuYXJ5"].iter().all(|it| !json.contains(it)), "{json}");
    follow_undo(&cluster, &printed);
    run(&kubectl, "delete pods --all");
    run(&kubectl, "rollout status deploy/site");
}
