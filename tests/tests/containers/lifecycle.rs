//! Pod startup, restarts and termination, and the errors that are reported when a pod cannot start.

use kactor_tests::harness::kubectl::newest_kubectl;

use super::{container_cluster, pod_manifest, wait_pod_field, wait_pod_ready, wait_state_reason};

const SIDECAR: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: order}
spec:
  terminationGracePeriodSeconds: 60
  restartPolicy: Never
  volumes: [{name: v, emptyDir: {}}]
  initContainers:
  - {name: one, image: busybox:latest, imagePullPolicy: Never, command: [sh, -c, "echo one >> /v/order"], volumeMounts: [{name: v, mountPath: /v}]}
  - name: side
    image: busybox:latest
    imagePullPolicy: Never
    restartPolicy: Always
    command: [sh, -c, "trap 'echo sidecar stopped; exit 0' TERM; echo side >> /v/order; touch /v/up; while true; do sleep 0.1; done"]
    startupProbe: {exec: {command: [test, -e, /v/up]}, periodSeconds: 2, timeoutSeconds: 60, failureThreshold: 600}
    volumeMounts: [{name: v, mountPath: /v}]
  - {name: two, image: busybox:latest, imagePullPolicy: Never, command: [sh, -c, "echo two >> /v/order"], volumeMounts: [{name: v, mountPath: /v}]}
  containers:
  - {name: main, image: busybox:latest, imagePullPolicy: Never, command: [sh, -c, "echo main >> /v/order; cat /v/order"], volumeMounts: [{name: v, mountPath: /v}]}
"#;

#[test]
fn init_containers_run_in_order_and_sidecar_stops_last() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.set_up(SIDECAR);
    wait_pod_field(&kubectl, "order", ".status.phase", |it| it == "Succeeded");
    assert_eq!(kubectl.ok(&["logs", "order", "-c", "main"]), "one\nside\ntwo\nmain\n");
    wait_pod_field(
        &kubectl,
        "order",
        ".status.initContainerStatuses[1].state.terminated.exitCode",
        |it| it == "0",
    );
    assert_eq!(kubectl.ok(&["logs", "order", "-c", "side"]), "sidecar stopped\n");
}

#[test]
fn restarts_containers_according_to_restart_policy() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let count = ".status.containerStatuses[0].restartCount";
    let waiting = ".status.containerStatuses[0].state.waiting";
    let last = ".status.containerStatuses[0].lastState.terminated";
    kubectl.set_up(&pod_manifest(
        "always",
        "echo fatal error >&2; exit 4",
        "terminationMessagePolicy: FallbackToLogsOnError",
        "",
    ));
    kubectl.set_up(&pod_manifest(
        "never",
        "echo crashed > /dev/termination-log; exit 5",
        "",
        "restartPolicy: Never",
    ));
    let fail_once = "test -e /v/done && exit 0; touch /v/done; exit 1";
    let volume = "restartPolicy: OnFailure, volumes: [{name: v, emptyDir: {}}]";
    kubectl.set_up(&pod_manifest(
        "onfailure",
        fail_once,
        "volumeMounts: [{name: v, mountPath: /v}]",
        volume,
    ));
    kubectl
        .set_up(&pod_manifest("missing-command", "", "", "").replace("[sh,", "[/no/such/program,"));

    // Read all fields at once, because the container may restart between two reads.
    let fields = format!("jsonpath={{{waiting}.reason}}|{{{count}}}|{{{waiting}.message}}");
    let status = kubectl.wait_for(&["get", "pod", "always", "-o", &fields], |it| {
        it.starts_with("CrashLoopBackOff|")
    });
    let n_restarts: u32 = status.split('|').nth(1).unwrap().parse().unwrap();
    let backoff_seconds = 5 << n_restarts;
    let expected =
        format!("back-off {backoff_seconds}s restarting failed container=main pod=always_");
    assert!(status.contains(&expected), "{status}");
    assert_eq!(kubectl.field("pod/always", &format!("{last}.exitCode")), "4");
    assert_eq!(kubectl.field("pod/always", &format!("{last}.message")).trim(), "fatal error");

    // A container that fails to start backs off too.
    wait_pod_field(&kubectl, "missing-command", &format!("{waiting}.reason"), |it| {
        it == "CrashLoopBackOff"
    });
    assert_eq!(kubectl.field("pod/missing-command", &format!("{last}.reason")), "StartError");

    wait_pod_field(&kubectl, "never", ".status.phase", |it| it == "Failed");
    let terminated = ".status.containerStatuses[0].state.terminated";
    assert_eq!(kubectl.field("pod/never", count), "0");
    assert_eq!(kubectl.field("pod/never", &format!("{terminated}.message")).trim(), "crashed");
    wait_pod_field(&kubectl, "onfailure", ".status.phase", |it| it == "Succeeded");
    assert_eq!(kubectl.field("pod/onfailure", count), "1");
}

#[test]
fn liveness_probe_restarts_and_startup_probe_delays_it() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let count = ".status.containerStatuses[0].restartCount";
    let liveness = "livenessProbe: {tcpSocket: {port: 7000}, periodSeconds: 1, timeoutSeconds: 60, failureThreshold: 2}";
    // Succeeds once port 7000 (0x1B58), which the liveness probe checks, is open.
    let startup = "startupProbe: {exec: {command: [grep, -q, ':1B58 ', /proc/net/tcp, /proc/net/tcp6]}, \
                   periodSeconds: 2, timeoutSeconds: 60, failureThreshold: 600}";
    let http =
        "readinessProbe: {httpGet: {path: /state, port: 80}, periodSeconds: 1, timeoutSeconds: 60}";
    kubectl.set_up(&pod_manifest("unhealthy", "exec sleep 100000", liveness, ""));
    kubectl.set_up(&pod_manifest(
        "slow-start",
        "mkdir /w; httpd -p 80 -h /w; until test -e /tmp/up; do sleep 0.1; done; touch /w/state; exec nc -ll -p 7000 -e cat",
        &format!("{liveness}, {startup}, {http}"),
        "",
    ));
    wait_pod_field(&kubectl, "slow-start", ".status.phase", |it| it == "Running");
    // The pod `unhealthy` is restarted because nothing listens on its port. Nothing listens in `slow-start` either, but
    // its startup probe holds off the liveness probe.
    wait_pod_field(&kubectl, "unhealthy", count, |it| it >= "1");
    kubectl
        .wait_for(&["get", "events", "--field-selector", "involvedObject.name=unhealthy"], |it| {
            it.contains("Liveness probe failed") && it.contains("will be restarted")
        });
    assert_eq!(kubectl.field("pod/slow-start", ".status.containerStatuses[0].started"), "false");
    assert_eq!(kubectl.field("pod/slow-start", count), "0");
    kubectl.ok(&["exec", "slow-start", "--", "touch", "/tmp/up"]);
    wait_pod_ready(&kubectl, "slow-start");
    assert_eq!(kubectl.field("pod/slow-start", count), "0");
    kubectl.ok(&["delete", "pod", "unhealthy", "slow-start"]);
}

#[test]
fn termination_runs_hook_then_signal_within_grace_period() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let host_dir = cluster.dir().join("shared");
    std::fs::create_dir(&host_dir).unwrap();
    let mount = "volumeMounts: [{name: v, mountPath: /v}]";
    let volume = format!("volumes: [{{name: v, hostPath: {{path: '{}'}}}}]", host_dir.display());
    let read_file = |name: &str| std::fs::read_to_string(host_dir.join(name)).unwrap_or_default();
    let script = "trap 'echo signal >> /v/graceful; exit 0' TERM; touch /v/up; while true; do sleep 0.1; done";
    let hook = "lifecycle: {preStop: {exec: {command: [sh, -c, 'echo hook >> /v/graceful']}}}";
    let manifest_prefix = "apiVersion: v1\nkind: Pod\n";
    let graceful = pod_manifest("graceful", script, &format!("{hook}, {mount}"), &volume);
    kubectl.set_up(
        &graceful
            .replace("terminationGracePeriodSeconds: 1,", "terminationGracePeriodSeconds: 60,"),
    );
    assert!(graceful.starts_with(manifest_prefix));
    wait_pod_ready(&kubectl, "graceful");
    kubectl.wait_for(&["exec", "graceful", "--", "ls", "/v"], |it| it.contains("up"));
    kubectl.ok(&["delete", "pod", "graceful"]);
    assert_eq!(read_file("graceful"), "hook\nsignal\n");

    // A container that ignores SIGTERM is killed after the grace period, or immediately on a forced deletion.
    let ignore_term = "trap '' TERM; while true; do sleep 1; done";
    kubectl.set_up(&pod_manifest("ignores-sigterm", ignore_term, "", ""));
    wait_pod_ready(&kubectl, "ignores-sigterm");
    kubectl.ok(&["delete", "pod", "ignores-sigterm"]);
    let forced = pod_manifest("forced", ignore_term, "", "")
        .replace("terminationGracePeriodSeconds: 1,", "terminationGracePeriodSeconds: 3600,");
    kubectl.set_up(&forced);
    wait_pod_ready(&kubectl, "forced");
    let uid = kubectl.field("pod/forced", ".metadata.uid");
    kubectl.ok(&["delete", "pod", "forced", "--grace-period=0", "--force"]);
    kactor_tests::harness::wait_until(
        "the forced pod's processes are gone",
        || match count_cgroups(&uid) {
            0 => Ok(()),
            n => Err(format!("{n} cgroups are left")),
        },
    );
    kubectl.fails(&["get", "pod", "forced"]);
}

/// A pod whose hooks call the sidecar, which records each request.
const HTTP_HOOKS: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: hooks}
spec:
  terminationGracePeriodSeconds: 60
  volumes: [{name: v, hostPath: {path: 'SHARED_DIR'}}]
  initContainers:
  - name: side
    image: busybox:latest
    imagePullPolicy: Never
    restartPolicy: Always
    command:
    - sh
    - -c
    - |
      mkdir -p /w/cgi-bin
      printf '#!/bin/sh\necho "$QUERY_STRING" >> /v/requests; printf "Content-Type: text/plain\\r\\n\\r\\n"\n' > /w/cgi-bin/note
      chmod +x /w/cgi-bin/note; trap 'exit 0' TERM; httpd -f -p 8080 -h /w & wait
    startupProbe: {tcpSocket: {port: 8080}, periodSeconds: 1, timeoutSeconds: 60, failureThreshold: 600}
    volumeMounts: [{name: v, mountPath: /v}]
  containers:
  - name: main
    image: busybox:latest
    imagePullPolicy: Never
    command: [sh, -c, "trap 'exit 0' TERM; while true; do sleep 0.1; done"]
    lifecycle:
      postStart: {httpGet: {port: 8080, path: '/cgi-bin/note?postStart'}}
      preStop: {httpGet: {port: 8080, path: '/cgi-bin/note?preStop'}}
"#;

#[test]
fn runs_http_lifecycle_hooks() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let dir = cluster.dir().join("requests");
    std::fs::create_dir(&dir).unwrap();
    kubectl.set_up(&HTTP_HOOKS.replace("SHARED_DIR", &dir.display().to_string()));
    wait_pod_ready(&kubectl, "hooks");
    kubectl.ok(&["delete", "pod", "hooks"]);
    assert_eq!(std::fs::read_to_string(dir.join("requests")).unwrap(), "postStart\npreStop\n");
}

/// Counts the cgroups whose name contains the pod's UID.
fn count_cgroups(uid: &str) -> usize {
    fn count(dir: &std::path::Path, uid: &str, depth: u32) -> usize {
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        let dirs = entries.filter(|it| it.file_type().is_ok_and(|it| it.is_dir()));
        dirs.map(|it| {
            let n_matching = usize::from(it.file_name().to_string_lossy().contains(uid));
            n_matching + if depth == 0 { 0 } else { count(&it.path(), uid, depth - 1) }
        })
        .sum()
    }
    count(std::path::Path::new("/sys/fs/cgroup"), uid, 5)
}

#[test]
fn reports_start_failures_in_status_and_events() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let wait_for_waiting_reason = |pod: &str, reason: &str| {
        wait_state_reason(&kubectl, pod, ".status.containerStatuses[0].state.waiting", reason)
    };
    let pod_with_image = |name: &str, image: &str, policy: &str| {
        let manifest = pod_manifest(name, "true", "", "");
        manifest.replace("busybox:latest", image).replace("Never", policy)
    };
    kubectl.set_up(&pod_with_image("absent", "absent:1", "Never"));
    kubectl.set_up(&pod_with_image("unreachable", "127.0.0.1:1/nothing:1", "Always"));
    kubectl.set_up(&pod_with_image("malformed", "UPPER case", "Always"));
    let env = "env: [{name: A, valueFrom: {configMapKeyRef: {name: later, key: a}}}]";
    kubectl.set_up(&pod_manifest("unset", "echo $A; exec sleep 100000", env, ""));
    let volume = "volumes: [{name: v, configMap: {name: later}}]";
    kubectl.set_up(&pod_manifest(
        "unmounted",
        "exec sleep 100000",
        "volumeMounts: [{name: v, mountPath: /v}]",
        volume,
    ));
    let program = pod_manifest("program", "true", "", "restartPolicy: Never")
        .replace("[sh, -c, \"true\"]", "[/no-such-program]");
    kubectl.set_up(&program);

    let message = wait_for_waiting_reason("absent", "ErrImageNeverPull");
    assert_eq!(message, "Container image \"absent:1\" is not present with pull policy of Never");
    let message = wait_for_waiting_reason("unreachable", "ImagePullBackOff");
    assert!(message.contains("127.0.0.1:1/nothing:1"), "{message}");
    wait_for_waiting_reason("malformed", "InvalidImageName");
    let message = wait_for_waiting_reason("unset", "CreateContainerConfigError");
    assert_eq!(message, "configmap \"later\" not found");
    kubectl.wait_for(&["get", "events"], |it| {
        it.contains("MountVolume.SetUp failed for volume \"v\"")
            && it.contains("configmap \"later\" not found")
    });
    wait_pod_field(&kubectl, "program", ".status.phase", |it| it == "Failed");
    let terminated = ".status.containerStatuses[0].state.terminated";
    assert_eq!(kubectl.field("pod/program", &format!("{terminated}.reason")), "StartError");
    assert_eq!(kubectl.field("pod/program", &format!("{terminated}.exitCode")), "128");
    let message = kubectl.field("pod/program", &format!("{terminated}.message"));
    assert!(message.contains("/no-such-program"), "{message}");

    // Once the ConfigMap exists, both pods start by themselves.
    kubectl.ok(&["create", "configmap", "later", "--from-literal=a=now"]);
    wait_pod_ready(&kubectl, "unset");
    wait_pod_ready(&kubectl, "unmounted");
    kubectl.wait_for(&["logs", "unset"], |it| it == "now\n");

    let class = "{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: special}, handler: special}";
    let applied = kubectl.run_with_stdin(&["apply", "-f", "-"], class);
    assert!(applied.is_ok(), "{}", applied.stderr);
    kubectl.set_up(&pod_manifest("special", "true", "", "runtimeClassName: special"));
    kubectl
        .wait_for(&["get", "events"], |it| it.contains("no runtime for \"special\" is configured"));

    let apparmor_pod = pod_manifest(
        "apparmor",
        "true",
        "",
        "securityContext: {appArmorProfile: {type: RuntimeDefault}}",
    );
    kubectl.set_up(&apparmor_pod);
    if std::path::Path::new("/sys/kernel/security/apparmor").exists() {
        wait_pod_field(&kubectl, "apparmor", ".status.containerStatuses[0].containerID", |it| {
            !it.is_empty()
        });
    } else {
        let message = wait_pod_field(&kubectl, "apparmor", ".status.message", |it| !it.is_empty());
        assert!(message.contains("appArmorProfile"), "{message}");
        assert_eq!(kubectl.field("pod/apparmor", ".status.phase"), "Failed");
    }
}

#[test]
fn pod_is_ready_long_before_its_probes_period_and_without_a_warning() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let probe = "{tcpSocket: {port: 8080}, initialDelaySeconds: 1, periodSeconds: 3600, failureThreshold: 1}";
    let probes = format!("startupProbe: {probe}, livenessProbe: {probe}, readinessProbe: {probe}");
    kubectl.set_up(&pod_manifest("web", "sleep 2; exec httpd -f -p 8080", &probes, ""));
    wait_pod_ready(&kubectl, "web");
    let events = kubectl.ok(&["get", "events"]);
    assert!(!events.contains("Unhealthy"), "{events}");
}
