//! Jobs, CronJobs, autoscalers, quotas, priorities and node metrics through kubectl.

use kactor_tests::harness::cluster::NODE;
use kactor_tests::harness::kubectl::with_each_kubectl;
use kactor_tests::{harness::Kubectl, harness::NodeRuntime, harness::TestCluster};

use crate::kubectl::reading::pod;

#[test]
fn quota_priority_cronjob_autoscaler_and_top_work() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    with_each_kubectl(&cluster, |kubectl| {
        check_quota_and_priority(kubectl);
        check_job_from_cronjob(kubectl);
        check_autoscaler_minimum(kubectl);
        kubectl.wait_for(&["top", "nodes"], |it| it.contains(NODE));
        for version in ["v1", "v1beta1"] {
            let path = format!("/apis/metrics.k8s.io/{version}/nodes/{NODE}");
            let metrics = kubectl.ok(&["get", "--raw", &path]);
            assert!(metrics.contains(&format!("\"metrics.k8s.io/{version}\"")), "{metrics}");
        }
    });
}

fn check_quota_and_priority(kubectl: &Kubectl) {
    let class = format!("{}-high", kubectl.namespace);
    kubectl.ok(&["create", "priorityclass", &class, "--value=1000"]);
    kubectl.ok(&["create", "quota", "few", "--hard=pods=1"]);
    let used_pods = ["get", "quota", "few", "-o", "jsonpath={.status.used.pods}"];
    kubectl.wait_for(&used_pods, |it| it == "0");
    kubectl
        .apply(&pod("one").replace("spec:\n", &format!("spec:\n  priorityClassName: {class}\n")));
    assert_eq!(kubectl.field("pod/one", ".spec.priority"), "1000");
    assert_eq!(
        kubectl.fails(&["run", "two", "--image=demo:1"]).trim(),
        "Error from server (Forbidden): pods \"two\" is forbidden: exceeded quota: few, requested: pods=1, \
         used: pods=1, limited: pods=1"
    );
    kubectl.ok(&["delete", "pod", "one"]);
    kubectl.wait_for(&used_pods, |it| it == "0");
    kubectl.ok(&["delete", "quota/few", &format!("priorityclass/{class}")]);
}

fn check_job_from_cronjob(kubectl: &Kubectl) {
    // A schedule that practically never fires.
    let schedule = "--schedule=0 0 29 2 *";
    kubectl.ok(&["create", "cronjob", "rare", "--image=demo:1", schedule]);
    let row = kubectl.ok(&["get", "cronjob", "rare", "--no-headers"]);
    let row: Vec<&str> = row.split_whitespace().take(8).collect();
    assert_eq!(row, ["rare", "0", "0", "29", "2", "*", "<none>", "False"]);
    let output = kubectl.ok(&["create", "job", "now", "--from=cronjob/rare"]);
    assert_eq!(output.trim(), "job.batch/now created");
    assert_eq!(kubectl.field("job/now", ".metadata.ownerReferences[0].name"), "rare");
    kubectl.wait_for(&["get", "job", "now", "-o", "jsonpath={.status.ready}"], |it| it == "1");
    kubectl.wait_for(&["describe", "job", "now"], |it| {
        it.contains("1 Active") && it.contains("Created pod: now-")
    });
    kubectl.ok(&["delete", "cronjob", "rare"]);
    kubectl.wait_for(&["get", "jobs,pods", "-o", "name"], str::is_empty);
}

fn check_autoscaler_minimum(kubectl: &Kubectl) {
    kubectl.ok(&["create", "deployment", "web", "--image=demo:1"]);
    let args = ["autoscale", "deployment", "web", "--min=2", "--max=4", "--cpu-percent=80"];
    let output = kubectl.ok(&args);
    assert_eq!(output.trim(), "horizontalpodautoscaler.autoscaling/web autoscaled");
    kubectl
        .wait_for(&["get", "deployment", "web", "-o", "jsonpath={.spec.replicas}"], |it| it == "2");
    kubectl.wait_for(&["describe", "hpa", "web"], |it| {
        it.contains("New size: 2; reason: Current number of replicas below Spec.MinReplicas")
    });
    let row = kubectl.ok(&["get", "hpa", "web"]);
    assert!(row.contains("Deployment/web") && row.contains("<unknown>/80%"), "{row}");
    let v1_target_path = "jsonpath={.spec.targetCPUUtilizationPercentage}";
    assert_eq!(
        kubectl.ok(&[
            "get",
            "horizontalpodautoscalers.v1.autoscaling",
            "web",
            "-o",
            v1_target_path
        ]),
        "80"
    );
    kubectl.ok(&["delete", "hpa,deployment", "web"]);
}
