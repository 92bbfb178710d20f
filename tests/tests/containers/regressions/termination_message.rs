//! A truncated termination message keeps its end, which explains why the process exited.

use kactor_tests::harness::kubectl::newest_kubectl;

use crate::containers::{container_cluster, wait_pod_field};

/// One container writes a 6,000-byte termination message; another writes none but logs 200 lines.
const POD: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: termination-message}
spec:
  restartPolicy: Never
  containers:
  - name: file
    image: busybox:latest
    imagePullPolicy: IfNotPresent
    command: [sh, -c, 'i=1000; while [ $i -lt 2200 ]; do echo $i; i=$((i+1)); done > /dev/termination-log']
  - name: log
    image: busybox:latest
    imagePullPolicy: IfNotPresent
    terminationMessagePolicy: FallbackToLogsOnError
    command: [sh, -c, 'i=1000; while [ $i -lt 1200 ]; do echo line $i; i=$((i+1)); done; exit 1']
  - name: no-newline
    image: busybox:latest
    imagePullPolicy: IfNotPresent
    command: [sh, -c, 'printf "no end"']
"#;

fn numbered(from: u32, to: u32, prefix: &str) -> String {
    (from..=to).map(|it| format!("{prefix}{it}\n")).collect()
}

#[test]
fn termination_message_keeps_the_end() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.set_up(POD);
    wait_pod_field(&kubectl, "termination-message", ".status.phase", |it| it == "Failed");
    let pod = kubectl.json(&["get", "pod", "termination-message"]);
    let message = |name: &str| {
        let statuses = pod["status"]["containerStatuses"].as_array().unwrap();
        let it = statuses.iter().find(|it| it["name"] == name).unwrap();
        it["state"]["terminated"]["message"].as_str().unwrap_or_default().to_owned()
    };
    let full = numbered(1000, 2199, "");
    assert_eq!(message("file"), full[full.len() - 4096..]);
    assert!(message("file").starts_with("\n1381\n"));
    assert_eq!(message("log"), numbered(1120, 1199, "line "));
    assert_eq!(message("no-newline"), "");
    assert_eq!(
        kubectl.ok(&["logs", "termination-message", "-c", "no-newline"]),
        "no end",
        "no newline is appended"
    );
}
