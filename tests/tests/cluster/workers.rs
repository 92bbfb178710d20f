//! Workers: real containers on two workers reach each other and a Service, whichever host kubectl uses. Pods that are
//! created while their node's control host is killed run exactly once.

use std::collections::BTreeMap;

use kactor_tests::harness::{
    Kubectl, RestRequest, TestHosts, busybox, kubectl, repetitions, skip, wait_until,
};
use serde_json::{Value, json};

use crate::cluster::recovery::request;

const PODS: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: server, labels: {app: server}}
spec:
  nodeName: host-2
  terminationGracePeriodSeconds: 1
  containers:
  - {name: main, image: busybox:latest, imagePullPolicy: Never, command: [sh, -c, "mkdir /tmp/w; echo from-host-2 > /tmp/w/index.html; exec httpd -f -p 8080 -h /tmp/w"]}
---
apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  nodeName: host-3
  terminationGracePeriodSeconds: 1
  containers:
  - {name: main, image: busybox:latest, imagePullPolicy: Never, command: [sleep, "3600"]}
---
apiVersion: v1
kind: Service
metadata: {name: server}
spec:
  selector: {app: server}
  ports: [{port: 80, targetPort: 8080}]
"#;

const SERVER_DNS_NAME: &str = "server.default.svc.cluster.local";

/// Fetches the server's page from the client pod.
fn fetch_from_client(kubectl: &Kubectl, target: &str) -> Result<(), String> {
    let url = format!("http://{target}/");
    // A connection that starts before its route or rule exists can hang for longer than the harness waits.
    let wget = ["exec", "client", "--", "busybox", "timeout", "15", "wget", "-q", "-O", "-", &url];
    match kubectl.run(&wget) {
        it if it.is_ok() && it.stdout.trim() == "from-host-2" => Ok(()),
        other => Err(other.combined()),
    }
}

#[test]
fn pods_on_two_workers_reach_each_other_also_after_worker_restart() {
    let (Some(binary), true) = (kubectl::kubectl_binaries().pop(), busybox::is_available()) else {
        return skip("this needs kubectl and the package busybox-static");
    };
    let Some(mut hosts) = TestHosts::new(3) else { return };
    hosts.host(0).set_runtime("none");
    hosts.host(0).start();
    for index in [1, 2] {
        hosts.host(index).set_runtime("embedded");
        hosts.join(index, "worker");
        let tarball = busybox::tarball(hosts.all()[index].dir());
        let imported = hosts.all()[index].kactor(&["image", "import", tarball.to_str().unwrap()]);
        assert!(imported.is_ok(), "{}", imported.combined());
    }
    let kubectl = Kubectl::for_host(binary, &hosts.all()[0], "default");
    kubectl
        .wait_for(&["get", "serviceaccount", "default", "-o", "name"], |it| it.contains("default"));
    kubectl.set_up(PODS);
    kubectl.ok(&["wait", "--for=condition=Ready", "pod", "--all", "--timeout=120s"]);
    let address = kubectl.field("pod/server", ".status.podIP");
    let service = kubectl.field("service/server", ".spec.clusterIP");
    // The control host's certificate also covers the workers' addresses.
    let via_worker = kubectl.with_server(&hosts.all()[2].server());
    for target in [format!("{address}:8080"), service, SERVER_DNS_NAME.to_owned()] {
        wait_until(&format!("the pod on host-3 reaches {target}"), || {
            fetch_from_client(&via_worker, &target)
        });
    }
    let uid = kubectl.field("pod/server", ".metadata.uid");
    hosts.host(1).kill();
    wait_until("pods keep running while their host's kactor is down", || {
        fetch_from_client(&kubectl, SERVER_DNS_NAME)
    });
    hosts.host(1).start();
    wait_until("exec on the restarted worker works again", || {
        match kubectl.run(&["exec", "server", "--", "cat", "/tmp/w/index.html"]) {
            it if it.is_ok() => Ok(()),
            other => Err(other.combined()),
        }
    });
    assert_eq!(kubectl.field("pod/server", ".metadata.uid"), uid);
    assert_eq!(kubectl.field("pod/server", ".status.containerStatuses[0].restartCount"), "0");
    wait_until("the Service is reachable again", || fetch_from_client(&kubectl, SERVER_DNS_NAME));
}

#[test]
fn dual_stack_pods_reach_each_other_and_service_over_ipv6() {
    let (Some(binary), true) = (kubectl::kubectl_binaries().pop(), busybox::is_available()) else {
        return skip("this needs kubectl and the package busybox-static");
    };
    let Some(mut hosts) = TestHosts::new(2) else { return };
    let ipv6_addresses = [0, 1].map(|index| hosts.all()[index].add_ipv6());
    (0..2).for_each(|index| hosts.host(index).set_runtime("embedded"));
    let (pods, services) = ("10.244.0.0/16,fd00:10:244::/56", "10.96.0.0/16,fd00:10:96::/112");
    hosts.host(0).spawn_with(&["--pod-cidr", pods, "--service-cidr", services]);
    hosts.host(0).wait_ready();
    hosts.join(1, "worker"); // The worker receives the CIDRs when it joins.
    for host in hosts.all() {
        let tarball = busybox::tarball(host.dir());
        let imported = host.kactor(&["image", "import", tarball.to_str().unwrap()]);
        assert!(imported.is_ok(), "{}", imported.combined());
    }
    let kubectl = Kubectl::for_host(binary, &hosts.all()[0], "default");
    kubectl
        .wait_for(&["get", "serviceaccount", "default", "-o", "name"], |it| it.contains("default"));
    // The Service (the last object) is IPv6 only, so its name only resolves to IPv6.
    kubectl.set_up(&format!("{}  ipFamilies: [IPv6]\n", PODS.replace("host-3", "host-1")));
    kubectl.ok(&["wait", "--for=condition=Ready", "pod", "--all", "--timeout=120s"]);
    let addresses = kubectl.field("node/host-2", ".status.addresses[*].address");
    assert_eq!(addresses, format!("{} {} host-2", hosts.all()[1].address(), ipv6_addresses[1]));
    let address = kubectl.field("pod/server", ".status.podIPs[1].ip");
    let service = kubectl.field("service/server", ".spec.clusterIP");
    assert!(address.starts_with("fd00:10:244:") && service.starts_with("fd00:10:96:"));
    let over_ipv4 = format!("{}:8080", kubectl.field("pod/server", ".status.podIP"));
    for target in
        [format!("[{address}]:8080"), format!("[{service}]"), SERVER_DNS_NAME.to_owned(), over_ipv4]
    {
        wait_until(&format!("the pod on host-1 reaches {target}"), || {
            fetch_from_client(&kubectl, &target)
        });
    }
}

const ALL_PODS: &str = "/api/v1/namespaces/default/pods";
/// The number of pods created in each phase.
const PODS_PER_PHASE: usize = 10;

/// Creates pods through the control hosts in turn, skipping any that do not respond.
fn create_pods(hosts: &TestHosts, prefix: &str) {
    for nth in 0..PODS_PER_PHASE {
        let name = format!("{prefix}-{nth}");
        let spec = json!({"containers": [{"name": "c", "image": "c:1"}]});
        let create =
            RestRequest::post(ALL_PODS, &json!({"metadata": {"name": name}, "spec": spec}));
        let mut host_index = nth;
        wait_until(&format!("pod {name} is created"), || {
            host_index += 1;
            match request(&hosts.all()[host_index % 3].kubeconfig(), &create) {
                Err(error) if !error.contains("AlreadyExists") => Err(error),
                _ => Ok(()), // AlreadyExists comes from an earlier attempt whose response was lost.
            }
        });
    }
}

/// Returns the control host through which a worker reaches the API (its session).
fn session_of(hosts: &TestHosts, worker: usize) -> usize {
    wait_until("the worker has a session", || {
        let status = hosts.status(worker)?;
        let name = status["session"].as_str().ok_or_else(|| status.to_string())?;
        hosts.all().iter().position(|it| it.name() == name).ok_or_else(|| name.to_owned())
    })
}

/// On such a host, the worker's Services would stay stale and its Node would become `NotReady`.
fn assert_worker_leaves_follower_without_quorum(hosts: &TestHosts) {
    // Unlike `kactor status`, this sends no request through the session. Failed requests would move the worker too.
    let wait_for_session_except = |excluded: usize| {
        wait_until("the worker has moved its session", || {
            let state = hosts.all()[3].kactor(&["inspect", "uplink"]).combined();
            let is_used =
                |it: usize| state.contains(&format!("\"session\": \"{}\"", hosts.all()[it].name()));
            let found = (0..3).find(|it| *it != excluded && is_used(*it));
            found.ok_or(state)
        })
    };
    let leader = hosts.leader();
    // Leave the worker only the followers.
    hosts.block_traffic(leader, 3);
    let cut_off = wait_for_session_except(leader);
    for other in (0..3).filter(|it| *it != cut_off) {
        hosts.block_traffic(other, cut_off);
        hosts.block_traffic(cut_off, other);
    }
    wait_for_session_except(cut_off);
}

#[test]
fn pods_created_during_session_loss_start_exactly_once() {
    let Some(mut hosts) = TestHosts::new(5) else { return };
    (0..3).for_each(|index| hosts.host(index).set_runtime("none"));
    hosts.host(0).start();
    hosts.join(1, "any");
    hosts.join(2, "any");
    hosts.wait_voters(3);
    hosts.join(3, "worker");
    hosts.join(4, "worker");
    let n_rounds = repetitions(2, 3);
    for round in 0..n_rounds {
        create_pods(&hosts, &format!("before-{round}"));
        let host = session_of(&hosts, 3 + round % 2);
        hosts.host(host).kill();
        create_pods(&hosts, &format!("without-{round}"));
        hosts.host(host).start();
        create_pods(&hosts, &format!("after-{round}"));
        hosts.wait_voters(3);
    }
    let n_pods = 3 * n_rounds * PODS_PER_PHASE;
    let admin = hosts.all()[0].kubeconfig();
    let pods = wait_until("all pods run", || {
        let list = request(&admin, &RestRequest::get(ALL_PODS))?;
        let pods = list["items"].as_array().cloned().unwrap_or_default();
        let not_running = pods.iter().filter(|it| it["status"]["phase"] != "Running");
        let not_running: Vec<String> = not_running
            .map(|it| {
                format!(
                    "{} on {}: {}",
                    it["metadata"]["name"], it["spec"]["nodeName"], it["status"]
                )
            })
            .collect();
        match pods.len() == n_pods && not_running.is_empty() {
            true => Ok(pods),
            false => {
                Err(format!("{} of {n_pods}; not running: {}", pods.len(), not_running.join("\n")))
            }
        }
    });
    for pod in &pods {
        assert_eq!(pod["status"]["containerStatuses"][0]["restartCount"], 0, "{pod}");
    }
    let list_events = RestRequest::get("/api/v1/namespaces/default/events");
    let events = wait_until("the Events are listed", || request(&admin, &list_events));
    let mut starts: BTreeMap<&str, u64> = BTreeMap::new();
    let is_start = |it: &&Value| it["reason"] == "Started";
    for event in events["items"].as_array().unwrap().iter().filter(is_start) {
        let pod = event["involvedObject"]["name"].as_str().unwrap();
        *starts.entry(pod).or_default() += event["count"].as_u64().unwrap_or(1);
    }
    let started_twice: Vec<_> = starts.iter().filter(|(_, n)| **n > 1).collect();
    assert!(started_twice.is_empty(), "started more than once: {started_twice:?}");
    assert_worker_leaves_follower_without_quorum(&hosts);
}
