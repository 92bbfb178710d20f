//! Follows docs/upgrade.md on three hosts, while a client outside writes to their volumes. It uses no test hook, so
//! `KACTOR_BIN` can be a release build.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;

use kactor_state::FEATURE_LEVEL_MAX;
use kactor_tests::harness::wait::WAIT_TIMEOUT;
use kactor_tests::harness::{Kubectl, TestHosts, page, wait_until};

use super::{N_HOSTS, copy_of_this_build, pod_names, start_released_cluster};
use crate::cluster::upgrade_command::{install, is_same_file, upgrade, write_checksums};

const PORTS: [u16; 2] = [30_080, 80];
const INTERVAL: Duration = Duration::from_millis(50);
const REQUESTS_BETWEEN_STEPS: u64 = 60;
/// One pod on each host appends the query of each request to its volume.
const OBJECTS: &str = r#"
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: store}
spec:
  replicas: 3
  selector: {matchLabels: {app: store}}
  volumeClaimTemplates:
  - {metadata: {name: v}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}}
  template:
    metadata: {labels: {app: store}}
    spec:
      terminationGracePeriodSeconds: 1
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: store}}}
      containers:
      - name: main
        image: busybox:latest
        imagePullPolicy: Never
        volumeMounts: [{name: v, mountPath: /v}]
        readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 1, timeoutSeconds: 10}
        command:
        - sh
        - -ec
        - |
          mkdir -p /w/cgi-bin
          cat >/w/cgi-bin/add <<'END'
          #!/bin/sh
          echo "$QUERY_STRING" >>/v/rows && printf 'Content-Type: text/plain\r\n\r\nstored\n'
          END
          chmod +x /w/cgi-bin/add
          exec httpd -f -h /w
---
apiVersion: v1
kind: Service
metadata: {name: store}
spec: {type: NodePort, selector: {app: store}, ports: [{port: 80, nodePort: 30080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: store}
spec:
  ingressClassName: kactor
  rules:
  - host: store.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: store, port: {number: 80}}}}]}
"#;

fn store(address: SocketAddr, row: u64) -> Result<(), String> {
    match page::get(address, "store.test", &format!("/cgi-bin/add?{row}"), WAIT_TIMEOUT) {
        Ok(it) if it.ends_with("stored\n") => Ok(()),
        other => Err(format!("row {row} at {address}: {other:?}")),
    }
}

/// Stores the rows from 1 up until `stop` is closed, through each address in turn. Returns the failures.
fn run_client(addresses: &[SocketAddr], n_sent: &AtomicU64, stop: &Receiver<()>) -> Vec<String> {
    let mut failures = Vec::new();
    for address in addresses.iter().cycle() {
        if stop.recv_timeout(INTERVAL) != Err(RecvTimeoutError::Timeout) {
            break;
        }
        failures.extend(store(*address, n_sent.fetch_add(1, Ordering::Relaxed) + 1).err());
    }
    failures
}

/// Waits until all pods are ready, and returns the IDs of their containers.
fn containers(kubectl: &Kubectl) -> String {
    let fields = "jsonpath={range .items[*]}{..containerID} ready={..ready}{'\\n'}{end}";
    kubectl
        .wait_for(&["get", "pods", "-o", fields], |it| it.matches("ready=true").count() == N_HOSTS)
}

fn wait_for_level(hosts: &TestHosts, expected: &serde_json::Value) {
    wait_until(&format!("the feature level is {expected}"), || {
        let level = hosts.status(0)?["featureLevel"].take();
        if level["cluster"] == *expected { Ok(()) } else { Err(level.to_string()) }
    });
}

#[test]
#[ignore = "needs the binary of a released version; run tests/upgrade"]
fn upgrade_and_rollback_fail_no_request_and_lose_no_row() {
    let Some((hosts, kubectl)) = start_released_cluster() else { return };
    kubectl.apply(OBJECTS);
    let before = containers(&kubectl);
    let released_level = hosts.status(0).unwrap()["featureLevel"]["cluster"].take();
    let entrances = hosts.all().iter().flat_map(|host| PORTS.map(|it| (host.address(), it)));
    let addresses = Vec::from_iter(entrances.map(SocketAddr::from));
    for address in &addresses {
        wait_until("the Service answers", || (0..30).try_for_each(|_| store(*address, 0)));
    }

    let n_sent = AtomicU64::new(0);
    let step = |binary: &Path, names: &str| {
        let result = upgrade(&hosts.all()[0], binary, &["--host", names, "--min-ready", "3"]);
        let summary = format!("upgraded {} host(s)", names.split(',').count());
        assert!(result.stdout.contains(&summary), "{}", result.combined());
        for host in hosts.all().iter().filter(|it| names.contains(it.name())) {
            let program = PathBuf::from(format!("/proc/{}/exe", host.pid()));
            assert!(is_same_file(&program, binary), "{} does not run {binary:?}", host.name());
        }
        let goal = n_sent.load(Ordering::Relaxed) + REQUESTS_BETWEEN_STEPS;
        wait_until("the client goes on", || match n_sent.load(Ordering::Relaxed) {
            n if n < goal => Err(format!("{n} of {goal} requests")),
            _ => Ok(()),
        });
        assert_eq!(containers(&kubectl), before, "after {binary:?} on {names}");
    };
    let failures = std::thread::scope(|scope| {
        // A panic drops the sender too, so that the scope can end.
        let (running, stop) = sync_channel(0);
        let (addresses, n_sent) = (&addresses, &n_sent);
        let client = scope.spawn(move || run_client(addresses, n_sent, &stop));
        let new = copy_of_this_build(&hosts.all()[0], "new");
        step(&new, "host-2,host-3");
        let previous = hosts.all()[0].dir().join("previous/kactor");
        install(&hosts.all()[1].data_dir().join("previous-binary"), &previous);
        write_checksums(&previous);
        step(&previous, "host-2,host-3");
        wait_for_level(&hosts, &released_level);
        step(&new, "host-1,host-2,host-3");
        wait_for_level(&hosts, &FEATURE_LEVEL_MAX.into());
        step(&copy_of_this_build(&hosts.all()[0], "next"), "host-1");
        drop(running);
        client.join().unwrap()
    });
    let n_sent = n_sent.into_inner();
    assert!(failures.is_empty(), "of {n_sent} requests, these failed: {failures:#?}");

    kubectl.ok(&["delete", "pods", "--all"]);
    assert_ne!(containers(&kubectl), before);
    let read = |pod: &String| kubectl.ok(&["exec", pod, "--", "cat", "/v/rows"]);
    let rows = String::from_iter(pod_names(&kubectl).iter().map(read));
    let stored = BTreeSet::from_iter(rows.lines().map(|it| it.parse::<u64>().unwrap()));
    assert_eq!(stored, BTreeSet::from_iter(0..=n_sent));
    println!("{n_sent} requests succeeded, and new pods find their rows");
}
