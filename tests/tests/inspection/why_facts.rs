//! `kactor why` on real containers that print nothing, so that only their node's facts and the objects show the cause.
//! `why_facts.yaml` has the cases, in the form of `why.yaml`.

use std::time::Duration;

use kactor_tests::harness::kubectl::newest_kubectl;

use super::why::{BUSYBOX, wait_for_answers};
use crate::containers::container_cluster;

const CASES: &str = include_str!("why_facts.yaml");
/// Failures of a ready pod count only after its first minute.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(240);

#[test]
fn explains_silent_containers_by_what_their_node_saw() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let kubectl = kubectl.with_namespace("default");
    kubectl.wait_for(&["get", "serviceaccounts", "-o", "name"], |it| it.contains("default"));
    kubectl.wait_for(&["get", "storageclasses", "-o", "name"], |it| it.contains("local"));
    let quick = "terminationGracePeriodSeconds: 1";
    kubectl.apply(&CASES.replace("BUSYBOX", BUSYBOX).replace("QUICK", quick));
    let ready = ["get", "deployment/store", "-o", "jsonpath={.status.readyReplicas}"];
    kubectl.wait_for(&ready, |it| it == "1");
    kubectl.ok(&["set", "env", "deployment/store", "V=2"]);

    wait_for_answers(&cluster, CASES, 10, ANSWER_TIMEOUT);
    for (pod, verdict) in [("slow", "Waiting"), ("optional", "Healthy")] {
        let printed = cluster.kactor(&["why", &format!("pod/{pod}"), "-o", "json"]).stdout;
        let answer: serde_json::Value = serde_json::from_str(&printed).unwrap();
        assert_eq!(answer["Why"]["explanation"]["verdict"], verdict, "{printed}");
    }
}
