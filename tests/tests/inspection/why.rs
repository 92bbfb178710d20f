//! `kactor why` on ordinary failures, with real controllers and containers. `why.yaml` has the cases, as comments of
//! the form `# why ARGUMENTS | TEXT IN THE FIRST LINE | OTHER EXPECTED TEXT`.

use std::time::Duration;

use kactor_tests::harness::kubectl::{Kubectl, newest_kubectl};
use kactor_tests::harness::port::ReservedPort;
use kactor_tests::harness::wait::{WAIT_TIMEOUT, wait_up_to};
use kactor_tests::harness::{TestCluster, wait_until};
use serde_json::Value;

use crate::containers::container_cluster_with;

const CASES: &str = include_str!("why.yaml");
pub(super) const BUSYBOX: &str = r#"name: main, image: "busybox:latest", imagePullPolicy: Never"#;
const WIDGET: &str = "{apiVersion: example.com/v1, kind: Widget, metadata: {name: broken}, \
    status: {conditions: [{type: Ready, status: 'False', reason: NoPaint, message: out of paint}]}}";
const WEBHOOK_TARGET: &str =
    "{apiVersion: v1, kind: ConfigMap, metadata: {name: hooked, labels: {hooked: 'true'}}}";

#[test]
fn names_the_cause_of_ordinary_failures() {
    let ports = [ReservedPort::reserve(), ReservedPort::reserve()];
    let [http, https] = ports.each_ref().map(|it| it.number.to_string());
    let flags = ["--ingress-http-port", &http, "--ingress-https-port", &https];
    let Some(cluster) = container_cluster_with(&flags, |_| ()) else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let kubectl = kubectl.with_namespace("default");
    create_failures(&kubectl);

    wait_for_answers(&cluster, CASES, 30, WAIT_TIMEOUT);
    check_history_and_json(&cluster);
    check_traffic_verdicts_against_connections(&cluster, &kubectl);
}

/// Waits until each `# why` line of the text has had its answer.
pub(super) fn wait_for_answers(
    cluster: &TestCluster,
    text: &str,
    count_min: usize,
    limit: Duration,
) {
    let mut cases: Vec<&str> = text.lines().filter_map(|it| it.strip_prefix("# why ")).collect();
    assert!(cases.len() >= count_min, "only {} cases were found", cases.len());
    wait_up_to(limit, "every case has its answer", || {
        let mut wrong = String::new();
        cases.retain(|case| {
            let parts: Vec<&str> = case.split(" | ").collect();
            let args: Vec<&str> = ["why"].into_iter().chain(parts[0].split(' ')).collect();
            let printed = cluster.kactor(&args).combined();
            let has_cause = printed.lines().next().is_some_and(|it| it.contains(parts[1]));
            let is_right = has_cause && parts[2..].iter().all(|it| printed.contains(it));
            if !is_right {
                wrong.push_str(&format!("\n# why {case}\n{printed}"));
            }
            !is_right
        });
        if cases.is_empty() { Ok(()) } else { Err(wrong) }
    });
}

fn create_failures(kubectl: &Kubectl) {
    let manifest = kubectl.write_file("why.yaml", &CASES.replace("BUSYBOX", BUSYBOX));
    kubectl.wait_for(&["get", "serviceaccounts", "-o", "name"], |it| it.contains("default"));
    kubectl.wait_for(&["get", "ingressclasses", "-o", "name"], |it| it.contains("kactor"));
    kubectl.wait_for(&["get", "storageclasses", "-o", "name"], |it| it.contains("local"));
    kubectl.ok(&["apply", "-f", &manifest]);
    kubectl.ok(&["delete", "configmaps,namespaces", "-l", "delete=now", "--wait=false"]);

    let limited = kubectl.with_namespace("limited");
    limited.wait_for(&["get", "quota/none", "-o", "jsonpath={.status.used.pods}"], |it| it == "0");
    limited.ok(&["scale", "deployment/app", "--replicas=1"]);

    let widget = kubectl.write_file("widget.yaml", WIDGET);
    kubectl.wait_for(&["apply", "-f", &widget], |it| it.contains("broken"));
    let hooked = kubectl.write_file("hooked.yaml", WEBHOOK_TARGET);
    kubectl.wait_for_failure(&["create", "--dry-run=server", "-f", &hooked], "hook.example.com");
    kubectl.fails(&["create", "-f", &hooked]);
}

fn check_history_and_json(cluster: &TestCluster) {
    let short = cluster.kactor(&["why", "configmap/held"]).stdout;
    assert!(short.contains("configmaps/default/held was "), "expected the last change:\n{short}");
    let verbose = cluster.kactor(&["why", "configmap/held", "-v"]).stdout;
    assert!(verbose.starts_with(&short) && verbose.contains("delete configmaps by"), "{verbose}");

    let printed = cluster.kactor(&["why", "pod/claimant", "-o", "json"]).stdout;
    let why = &serde_json::from_str::<Value>(&printed).unwrap()["Why"];
    assert_eq!(why["explanation"]["verdict"], "Problem", "{printed}");
    assert_eq!(why["explanation"]["chain"][2]["object"], "storageclass/fast", "{printed}");
    // `now` is the object's current state, and `notes` are its trace events.
    assert!(why["now"]["state"].is_string() && why["notes"].is_array(), "{printed}");
}

fn check_traffic_verdicts_against_connections(cluster: &TestCluster, kubectl: &Kubectl) {
    for (service, passes) in [("web", true), ("walled", false)] {
        let why = cluster.kactor(&["why", "pod/client", "--to", &format!("service/{service}:80")]);
        assert_eq!(why.is_ok(), passes, "{}", why.combined());
        let fetch = format!("timeout 2 wget -qO- http://{service}");
        wait_until(&format!("a connection to {service} agrees with the verdict"), || {
            let result = kubectl.run(&["exec", "client", "--", "sh", "-c", &fetch]);
            if result.stdout.contains("hello") == passes { Ok(()) } else { Err(result.combined()) }
        });
    }
}
