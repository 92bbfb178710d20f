//! Workers: real containers on two of them reach each other and a Service, through whichever host kubectl is given; and pods
//! that are made while the control host of their node's session is killed run, once.

use std::collections::BTreeMap;

use kactor_tests::harness::{Call, Hosts, Kubectl, busybox, kubectl, skip, wait_until};
use serde_json::{Value, json};

use crate::cluster::recovery::ask;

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

const NAME: &str = "server.default.svc.cluster.local";

/// What the client's pod gets from there.
fn fetched(kubectl: &Kubectl, from: &str) -> Result<(), String> {
    let url = format!("http://{from}/");
    match kubectl.run(&["exec", "client", "--", "wget", "-q", "-O", "-", &url]) {
        it if it.is_ok() && it.stdout.trim() == "from-host-2" => Ok(()),
        other => Err(other.both()),
    }
}

#[test]
fn pods_of_two_workers_reach_each_other_and_a_service_also_after_the_kill_of_a_worker() {
    let (Some(program), true) = (kubectl::programs().pop(), busybox::is_available()) else {
        return skip("this needs kubectl and the package busybox-static");
    };
    let Some(mut hosts) = Hosts::new(3) else { return };
    hosts.host(0).run_on("none");
    hosts.host(0).start();
    for index in [1, 2] {
        hosts.host(index).run_on("embedded");
        hosts.join(index, "worker");
        let tarball = busybox::tarball(hosts.all()[index].folder());
        let imported = hosts.all()[index].kactor(&["image", "import", tarball.to_str().unwrap()]);
        assert!(imported.is_ok(), "{}", imported.both());
    }
    let kubectl = Kubectl::of_host(program, &hosts.all()[0], "default");
    kubectl.until(&["get", "serviceaccount", "default", "-o", "name"], |it| it.contains("default"));
    kubectl.give(PODS);
    kubectl.ok(&["wait", "--for=condition=Ready", "pod", "--all", "--timeout=120s"]);
    let address = kubectl.field("pod/server", ".status.podIP");
    let service = kubectl.field("service/server", ".spec.clusterIP");
    // The certificate that the control host shows names the workers too.
    let by_worker = kubectl.by(&hosts.all()[2].server());
    for to in [format!("{address}:8080"), service, NAME.to_owned()] {
        wait_until(&format!("the pod on host-3 reaches {to}"), || fetched(&by_worker, &to));
    }
    let uid = kubectl.field("pod/server", ".metadata.uid");
    hosts.host(1).kill();
    wait_until("pods outlive their host's kactor", || fetched(&kubectl, NAME));
    hosts.host(1).start();
    wait_until("its streams work again", || {
        match kubectl.run(&["exec", "server", "--", "cat", "/tmp/w/index.html"]) {
            it if it.is_ok() => Ok(()),
            other => Err(other.both()),
        }
    });
    assert_eq!(kubectl.field("pod/server", ".metadata.uid"), uid);
    assert_eq!(kubectl.field("pod/server", ".status.containerStatuses[0].restartCount"), "0");
    wait_until("and the service", || fetched(&kubectl, NAME));
}

#[test]
fn pods_of_two_hosts_of_a_dual_stack_cluster_reach_each_other_and_a_service_over_ipv6() {
    let (Some(program), true) = (kubectl::programs().pop(), busybox::is_available()) else {
        return skip("this needs kubectl and the package busybox-static");
    };
    let Some(mut hosts) = Hosts::new(2) else { return };
    let own = [0, 1].map(|index| hosts.all()[index].give_ipv6());
    (0..2).for_each(|index| hosts.host(index).run_on("embedded"));
    let (pods, services) = ("10.244.0.0/16,fd00:10:244::/56", "10.96.0.0/16,fd00:10:96::/112");
    hosts.host(0).spawn_with(&["--pod-cidr", pods, "--service-cidr", services]);
    hosts.host(0).wait_ready();
    hosts.join(1, "worker"); // It is told the networks at the door.
    for host in hosts.all() {
        let tarball = busybox::tarball(host.folder());
        let imported = host.kactor(&["image", "import", tarball.to_str().unwrap()]);
        assert!(imported.is_ok(), "{}", imported.both());
    }
    let kubectl = Kubectl::of_host(program, &hosts.all()[0], "default");
    kubectl.until(&["get", "serviceaccount", "default", "-o", "name"], |it| it.contains("default"));
    // The service, which stands last, has IPv6 alone: its name leads nowhere else.
    kubectl.give(&format!("{}  ipFamilies: [IPv6]\n", PODS.replace("host-3", "host-1")));
    kubectl.ok(&["wait", "--for=condition=Ready", "pod", "--all", "--timeout=120s"]);
    let addresses = kubectl.field("node/host-2", ".status.addresses[*].address");
    assert_eq!(addresses, format!("{} {} host-2", hosts.all()[1].address(), own[1]));
    let address = kubectl.field("pod/server", ".status.podIPs[1].ip");
    let service = kubectl.field("service/server", ".spec.clusterIP");
    assert!(address.starts_with("fd00:10:244:") && service.starts_with("fd00:10:96:"));
    let over_ipv4 = format!("{}:8080", kubectl.field("pod/server", ".status.podIP"));
    for to in [format!("[{address}]:8080"), format!("[{service}]"), NAME.to_owned(), over_ipv4] {
        wait_until(&format!("the pod on host-1 reaches {to}"), || fetched(&kubectl, &to));
    }
}

const ALL_PODS: &str = "/api/v1/namespaces/default/pods";
/// Pods that are made in each state of the cluster.
const PODS_AT_A_TIME: usize = 10;

/// Makes pods through the control hosts in turn; one that does not answer is passed over.
fn make_pods(hosts: &Hosts, round: &str) {
    for nth in 0..PODS_AT_A_TIME {
        let name = format!("{round}-{nth}");
        let spec = json!({"containers": [{"name": "c", "image": "c:1"}]});
        let call = Call::post(ALL_PODS, &json!({"metadata": {"name": name}, "spec": spec}));
        let mut at = nth;
        wait_until(&format!("pod {name} is made"), || {
            at += 1;
            match ask(&hosts.all()[at % 3].kubeconfig(), &call) {
                Err(why) if !why.contains("AlreadyExists") => Err(why),
                _ => Ok(()), // Of a try whose answer was lost.
            }
        });
    }
}

/// The control host that a worker's session is with.
fn session_of(hosts: &Hosts, worker: usize) -> usize {
    wait_until("the worker has a session", || {
        let status = hosts.status(worker)?;
        let name = status["session"].as_str().ok_or_else(|| status.to_string())?;
        hosts.all().iter().position(|it| it.name() == name).ok_or_else(|| name.to_owned())
    })
}

#[test]
fn pods_that_are_made_while_their_nodes_session_is_lost_all_run_and_none_is_started_twice() {
    let Some(mut hosts) = Hosts::new(5) else { return };
    (0..3).for_each(|index| hosts.host(index).run_on("none"));
    hosts.host(0).start();
    hosts.join(1, "any");
    hosts.join(2, "any");
    hosts.wait_voters(3);
    hosts.join(3, "worker");
    hosts.join(4, "worker");
    for round in 0..3 {
        make_pods(&hosts, &format!("before-{round}"));
        let host = session_of(&hosts, 3 + round % 2);
        hosts.host(host).kill();
        make_pods(&hosts, &format!("without-{round}"));
        hosts.host(host).start();
        make_pods(&hosts, &format!("after-{round}"));
        hosts.wait_voters(3);
    }
    let n_pods = 9 * PODS_AT_A_TIME;
    let admin = hosts.all()[0].kubeconfig();
    let pods = wait_until("all pods run", || {
        let list = ask(&admin, &Call::get(ALL_PODS))?;
        let pods = list["items"].as_array().cloned().unwrap_or_default();
        let away = pods.iter().filter(|it| it["status"]["phase"] != "Running");
        let away: Vec<String> = away
            .map(|it| {
                format!(
                    "{} on {}: {}",
                    it["metadata"]["name"], it["spec"]["nodeName"], it["status"]
                )
            })
            .collect();
        match pods.len() == n_pods && away.is_empty() {
            true => Ok(pods),
            false => Err(format!("{} of {n_pods}; not running: {}", pods.len(), away.join("\n"))),
        }
    });
    for pod in &pods {
        assert_eq!(pod["status"]["containerStatuses"][0]["restartCount"], 0, "{pod}");
    }
    let events = ask(&admin, &Call::get("/api/v1/namespaces/default/events")).unwrap();
    let mut starts: BTreeMap<&str, u64> = BTreeMap::new();
    let is_start = |it: &&Value| it["reason"] == "Started";
    for event in events["items"].as_array().unwrap().iter().filter(is_start) {
        let pod = event["involvedObject"]["name"].as_str().unwrap();
        *starts.entry(pod).or_default() += event["count"].as_u64().unwrap_or(1);
    }
    let twice: Vec<_> = starts.iter().filter(|(_, n)| **n > 1).collect();
    assert!(twice.is_empty(), "started more than once: {twice:?}");
}
