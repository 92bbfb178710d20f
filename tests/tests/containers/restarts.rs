//! Pods survive any exit of kactor, and nothing survives `down --purge`.

use std::net::TcpStream;
use std::path::Path;

use kactor_tests::harness::kubectl::{Kubectl, newest_kubectl};
use kactor_tests::harness::{TestCluster, leftovers, page, repetitions, wait_until};
use nix::sys::signal::Signal;

use super::services::{WEB, collect_three_responders, pod_names};
use super::{container_cluster, pod_manifest, wait_node_started, wait_pod_field, wait_pod_ready};

/// The iterations of the kill-and-restart loop in which a container exits while kactor is down.
const EXIT_ROUNDS: [usize; 4] = [2, 4, 6, 11];

/// Returns the fields that must not change: container start times, restart counts, IPs and Ready transition times.
fn pod_snapshot(kubectl: &Kubectl) -> String {
    let fields = "{.metadata.name} {.status.containerStatuses[0].state.running.startedAt} \
                  {.status.containerStatuses[0].restartCount} {.status.podIP} \
                  {.status.conditions[?(@.type==\"Ready\")].lastTransitionTime}";
    kubectl.ok(&[
        "get",
        "pods",
        "-l",
        "app in (web,steady)",
        "-o",
        &format!("jsonpath={{range .items[*]}}{fields}{{'\\n'}}{{end}}"),
    ])
}

/// Asserts that the lines are numbered without gaps, and returns the last number.
#[track_caller]
fn last_line_number(log: &str) -> usize {
    for (index, line) in log.lines().enumerate() {
        assert_eq!(line, format!("line {}", index + 1), "the log has a gap");
    }
    log.lines().count()
}

fn start_workloads(cluster: &TestCluster) -> Option<Kubectl> {
    let kubectl = newest_kubectl(cluster)?;
    kubectl.set_up(WEB);
    kubectl.set_up(&pod_manifest(
        "steady",
        "n=0; while true; do n=$((n + 1)); echo line $n; sleep 0.5; done",
        "",
        "",
    ));
    wait_pod_ready(&kubectl, "steady");
    kubectl.ok(&["rollout", "status", "deployment/web", "--timeout=100s"]);
    Some(kubectl)
}

/// Asserts that nothing was restarted and that everything still runs and is reachable.
#[track_caller]
fn assert_undisturbed(kubectl: &Kubectl, before: &str) {
    assert_eq!(pod_snapshot(kubectl), before);
    let web_pod = pod_names(kubectl).pop_first().unwrap();
    for name in ["steady", &web_pod] {
        let last_before = last_line_number(&kubectl.ok(&["logs", name]));
        kubectl.wait_for(&["logs", name], |it| last_line_number(it) > last_before);
    }
    assert_eq!(kubectl.ok(&["exec", "steady", "--", "hostname"]), "steady\n");
    let address = format!("{}:80", kubectl.field("service/web", ".spec.clusterIP"));
    assert_eq!(collect_three_responders(|| page::body(&address)), pod_names(kubectl));
}

#[test]
fn pods_survive_repeated_kills_and_purge_leaves_nothing() {
    let Some(mut cluster) = container_cluster() else { return };
    let Some(kubectl) = start_workloads(&cluster) else { return };
    let shared_dir = cluster.dir().join("shared");
    std::fs::create_dir(&shared_dir).unwrap();
    start_exiting_pods(&kubectl, &shared_dir);
    let before = pod_snapshot(&kubectl);
    for round in 1..=repetitions(12, 50) {
        cluster.kill();
        if EXIT_ROUNDS.contains(&round) {
            std::fs::write(shared_dir.join(format!("end-{round}")), "").unwrap();
            wait_until("the container exits while kactor is down", || {
                shared_dir
                    .join(format!("ended-{round}"))
                    .exists()
                    .then_some(())
                    .ok_or_else(String::new)
            });
        }
        cluster.spawn();
        // Kill kactor immediately, as soon as it listens, or once it is ready.
        match round % 3 {
            0 => cluster.wait_ready(),
            1 => wait_until("the API listens", || {
                TcpStream::connect(("127.0.0.1", cluster.port()))
                    .map(drop)
                    .map_err(|it| it.to_string())
            }),
            _ => {}
        }
    }
    cluster.kill();
    cluster.restart();
    wait_node_started(&cluster);
    for round in EXIT_ROUNDS {
        let name = format!("end-{round}");
        wait_pod_field(&kubectl, &name, ".status.phase", |it| it == "Failed");
        let exit_code = ".status.containerStatuses[0].state.terminated.exitCode";
        assert_eq!(kubectl.field(&format!("pod/{name}"), exit_code), round.to_string());
        assert_eq!(kubectl.ok(&["logs", &name]), "exiting\n");
    }
    wait_pod_field(&kubectl, "restarted", ".status.containerStatuses[0].restartCount", |it| {
        it == "1"
    });
    let last = ".status.containerStatuses[0].lastState.terminated.exitCode";
    assert_eq!(kubectl.field("pod/restarted", last), "9");
    assert_undisturbed(&kubectl, &before);

    let kinds = |resources: &[String]| -> std::collections::BTreeSet<String> {
        resources.iter().filter_map(|it| it.split([' ', ':']).next()).map(str::to_owned).collect()
    };
    let expected = ["link", "nftables", "mount", "cgroup", "process", "directory"];
    let resources = kinds(&leftovers::list(&cluster.data_dir()));
    assert_eq!(
        resources,
        expected.map(str::to_owned).into(),
        "the test finds every kind of resource"
    );
    // Five shims: three for `web`, and one each for `steady` and `restarted`. No shim of a finished pod is left over.
    wait_until("there is one shim for each running pod", || {
        let shims = leftovers::list(&cluster.data_dir())
            .into_iter()
            .filter(|it| it.contains(" shim --pod "));
        let shims: Vec<String> = shims.collect();
        if shims.len() == 5 { Ok(()) } else { Err(shims.join("\n")) }
    });
    cluster.stop_with(Signal::SIGTERM);
    let purged = cluster.kactor(&["down", "--purge"]);
    assert!(purged.is_ok(), "{}", purged.combined());
    // Nothing of kactor runs now, but init may still have to reap the killed processes.
    wait_until("all resources are removed after the purge", || {
        let left = leftovers::list(&cluster.data_dir());
        if left.is_empty() { Ok(()) } else { Err(left.join("\n")) }
    });
}

/// Starts containers that exit when a file appears, each with its own exit code, and one that is restarted.
fn start_exiting_pods(kubectl: &Kubectl, shared_dir: &Path) {
    let mount = "volumeMounts: [{name: v, mountPath: /v}]";
    let volume = format!("volumes: [{{name: v, hostPath: {{path: '{}'}}}}]", shared_dir.display());
    let wait = |file: &str| format!("until test -e /v/{file}; do sleep 0.3; done");
    for round in EXIT_ROUNDS {
        let script = format!(
            "{}; echo exiting; touch /v/ended-{round}; exit {round}",
            wait(&format!("end-{round}"))
        );
        kubectl.set_up(&pod_manifest(
            &format!("end-{round}"),
            &script,
            mount,
            &format!("restartPolicy: Never, {volume}"),
        ));
    }
    let first = EXIT_ROUNDS[0];
    let script = format!(
        "test -e /v/once && exec sleep 100000; {}; touch /v/once; exit 9",
        wait(&format!("end-{first}"))
    );
    kubectl.set_up(&pod_manifest("restarted", &script, mount, &volume));
    for round in EXIT_ROUNDS {
        wait_pod_ready(kubectl, &format!("end-{round}"));
    }
    wait_pod_ready(kubectl, "restarted");
}

#[test]
fn sigint_and_down_leave_pods_running() {
    let Some(mut cluster) = container_cluster() else { return };
    let Some(kubectl) = start_workloads(&cluster) else { return };
    let before = pod_snapshot(&kubectl);
    assert!(cluster.stop_with(Signal::SIGINT).success());
    cluster.restart();
    wait_node_started(&cluster);
    assert_undisturbed(&kubectl, &before);
    let down = cluster.kactor(&["down"]);
    assert!(down.is_ok(), "{}", down.combined());
    assert!(cluster.wait_exit().success());
    let address = format!("{}:80", pod_address(&before));
    wait_until("a pod responds while kactor is down", || {
        page::body(&address).ok_or_else(|| format!("no response from {address}"))
    });
    cluster.restart();
    wait_node_started(&cluster);
    assert_undisturbed(&kubectl, &before);
}

/// A purge with `--keep-data` leaves the same state as a reboot.
#[test]
fn log_before_reboot_is_the_previous_log() {
    let Some(mut cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    wait_until("kactor reports that the API listens only on loopback", || {
        let stdout = cluster.stdout();
        if stdout.contains("pods cannot reach the API") { Ok(()) } else { Err(stdout) }
    });
    // SELinux options have no effect on a host without SELinux.
    let labeled = "securityContext: {seLinuxOptions: {level: 's0:c1,c2'}}";
    kubectl.set_up(&pod_manifest(
        "prints-uuid",
        "cat /proc/sys/kernel/random/uuid; exec sleep 1d",
        labeled,
        "",
    ));
    wait_pod_ready(&kubectl, "prints-uuid");
    let first = kubectl.wait_for(&["logs", "prints-uuid"], |it| it.ends_with('\n'));
    cluster.kill();
    let purged = cluster.kactor(&["down", "--purge", "--keep-data"]);
    assert!(purged.is_ok(), "{}", purged.combined());
    cluster.restart();
    wait_pod_field(&kubectl, "prints-uuid", ".status.containerStatuses[0].restartCount", |it| {
        it == "1"
    });
    kubectl.wait_for(&["logs", "prints-uuid"], |it| it.ends_with('\n') && it != first);
    assert_eq!(kubectl.ok(&["logs", "--previous", "prints-uuid"]), first);
}

/// Extracts a web pod's IP from the output of `pod_snapshot`.
fn pod_address(snapshot: &str) -> &str {
    let web = snapshot.lines().find(|it| it.starts_with("web-")).unwrap();
    web.split(' ').nth(3).unwrap()
}
