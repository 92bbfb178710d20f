//! Table tests of DaemonSet placement, pod management and rollout.
//!
//! Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.

use kactor_cache::fixture::{self, key_of};
use kactor_cache::{Labels, PodSpec};
use serde_json::json;

use super::*;
use crate::plan::{Observations, PlanOperation};
use crate::testing::{self, FakeCluster};

/// The planned requests except status updates: deletions by pod name, creations by node.
fn planned_requests(cluster: &str) -> Vec<String> {
    let plan = testing::plan(&DaemonSetController, cluster, 1000);
    let texts = plan.requests.iter().map(|it| match &it.operation {
        PlanOperation::Create { body } => {
            let pod = PodSpec::parse("default", &Labels::new(), body);
            format!("create on {}", pod.named_node().unwrap_or("nowhere"))
        }
        _ => it.to_string(),
    });
    texts.filter(|it| !it.starts_with("status ")).collect()
}

/// Like `planned_requests`, for a DaemonSet that already has its ControllerRevision.
fn planned_requests_with(objects: &str) -> Vec<String> {
    planned_requests(&format!("ds/agent <- subject\nrevision/agent-1 owner=ds/agent\n{objects}"))
}

#[test]
fn placement_matches_scheduler_rules() {
    use DaemonPlacement::{Forbidden, Required, Tolerated};
    let selector = r#".spec.template.spec.nodeSelector={"disk":"ssd"}"#;
    let affinity = r#".spec.template.spec.affinity={"nodeAffinity":{"requiredDuringSchedulingIgnoredDuringExecution":{"nodeSelectorTerms":[{"matchExpressions":[{"key":"disk","operator":"DoesNotExist"}]}]}}}"#;
    let no_network = "taint=node.kubernetes.io/network-unavailable:NoSchedule";
    for (set, node, expected) in [
        ("", "", Required),
        ("", "taint=x:PreferNoSchedule", Required),
        ("", "taint=x:NoSchedule", Tolerated),
        ("", "taint=x:NoExecute", Forbidden),
        ("", "unschedulable taint=node.kubernetes.io/unschedulable:NoSchedule", Required),
        ("", "taint=node.kubernetes.io/unreachable:NoExecute", Required),
        ("", no_network, Tolerated),
        (".spec.template.spec.hostNetwork=true", no_network, Required),
        (selector, "", Forbidden),
        (selector, "label=disk:ssd", Required),
        (affinity, "", Required),
        (affinity, "label=disk:ssd", Forbidden),
        (".spec.template.spec.nodeName=other", "", Forbidden),
    ] {
        let fixture = fixture::parse(&format!("ds/agent {set}\nnode/n {node}"));
        let set = fixture.cache().daemon_sets().get(&key_of("ds/agent")).unwrap();
        let node = fixture.cache().nodes().get(&key_of("node/n")).unwrap();
        assert_eq!(placement(set, node), expected, "{:?} {:?}", set.template, node.taints);
    }
}

#[test]
fn keeps_exactly_one_pod_per_node() {
    let pod = "pod/p owner=ds/agent node=n ready=1 created=1 revision-hash=agent-1";
    assert_eq!(planned_requests_with("node/m\nnode/n"), ["create on m", "create on n"]);
    assert_eq!(planned_requests_with(&format!("node/n\n{pod}")), [""; 0]);
    let second = "pod/a owner=ds/agent node=n ready=1 created=2 revision-hash=agent-1";
    assert_eq!(
        planned_requests_with(&format!("node/n\n{pod}\n{second}")),
        ["delete pod/a"],
        "the newer pod is deleted"
    );
    assert_eq!(
        planned_requests_with(&format!("node/n\n{pod} deleting=5")),
        [""; 0],
        "waits for the terminating pod"
    );
    assert_eq!(planned_requests_with(&format!("node/n taint=x:NoSchedule\n{pod}")), [""; 0]);
    assert_eq!(
        planned_requests_with(&format!("node/n taint=x:NoExecute\n{pod}")),
        ["delete pod/p"]
    );
    let foreign = "pod/s owner=rs/agent node=n ready=1";
    assert_eq!(planned_requests_with(&format!("node/n taint=x:NoExecute\n{foreign}")), [""; 0]);
    let unscheduled = r#"pod/p owner=ds/agent .spec.affinity={"nodeAffinity":{"requiredDuringSchedulingIgnoredDuringExecution":{"nodeSelectorTerms":[{"matchFields":[{"key":"metadata.name","operator":"In","values":["gone"]}]}]}}}"#;
    assert_eq!(
        planned_requests_with(unscheduled),
        ["delete pod/p"],
        "the pod's node does not exist"
    );
}

#[test]
fn replaces_failed_pods_with_backoff() {
    let fixture = fixture::parse(
        "ds/agent <- subject
revision/agent-1 owner=ds/agent
node/n
pod/p owner=ds/agent node=n phase=Failed revision-hash=agent-1",
    );
    let mut backoff = FailedPodBackoff::default();
    let mut reconcile_at = |seconds| {
        let (observations, now) = (Observations::default(), Timestamp::from_seconds(seconds));
        let ctx = ReconcileContext {
            cache: fixture.cache(),
            key: fixture.subject(),
            observations: &observations,
            now,
        };
        DaemonSetController.reconcile(&ctx, &mut backoff)
    };
    let first = reconcile_at(100);
    assert_eq!(first.requests[0].to_string(), "delete pod/p");
    assert_eq!(
        first.events[0].message,
        "Found failed daemon pod default/p on node n, will try to kill it"
    );
    assert_eq!(reconcile_at(100).requeue_at, Some(Timestamp::from_seconds(101)));
    assert_eq!(reconcile_at(101).requests[0].to_string(), "delete pod/p");
}

#[test]
fn rolling_update_respects_max_unavailable_and_max_surge() {
    let updates = |set: &str, pods: &str| {
        planned_requests(&format!(
            "ds/agent image=v2 {set} <- subject
revision/agent-1 owner=ds/agent image=v1
revision/agent-2 owner=ds/agent image=v2 number=2
node/a
node/b
node/c
{pods}"
        ))
    };
    let old = "pod/a owner=ds/agent node=a ready=1 revision-hash=agent-1
pod/b owner=ds/agent node=b ready=1 revision-hash=agent-1
pod/c owner=ds/agent node=c ready=1 revision-hash=agent-1";
    assert_eq!(updates("", old), ["delete pod/a"]);
    assert_eq!(updates("unavailable=50%", old), ["delete pod/a", "delete pod/b"]);
    assert_eq!(updates("ondelete", old), [""; 0]);
    let broken = old.replace("node=c ready=1", "node=c phase=Running");
    assert_eq!(updates("", &broken), ["delete pod/c"], "unavailable pods are deleted first");

    let surge = "surge=1 unavailable=0";
    assert_eq!(updates(surge, old), ["create on a"]);
    let with_new_pod =
        |new: &str| format!("{old}\npod/a2 owner=ds/agent node=a revision-hash=agent-2 {new}");
    assert_eq!(updates(surge, &with_new_pod("")), [""; 0], "the new pod is not available yet");
    assert_eq!(updates(surge, &with_new_pod("ready=1")), ["delete pod/a"]);
}

#[test]
fn covers_nodes_and_rolls_out_template() {
    let mut fake =
        FakeCluster::new("ds/agent <- subject\nnode/a\nnode/b\nnode/c taint=x:NoSchedule");
    fake.settle_with_ready_pods(&DaemonSetController);
    let status = json!({
        "observedGeneration": 1,
        "desiredNumberScheduled": 2, "currentNumberScheduled": 2, "numberMisscheduled": 0,
        "numberReady": 2, "updatedNumberScheduled": 2, "numberAvailable": 2,
    });
    assert_eq!(fake.field("daemonsets", "/status")[0].1, status);
    fake.set_field(&key_of("ds/agent"), "/spec/template/spec/containers/0/image", "v2".into());
    fake.settle_with_ready_pods(&DaemonSetController);
    assert_eq!(fake.field("daemonsets", "/status")[0].1, status);
    let images = fake.field("pods", "/spec/containers/0/image");
    assert!(images.len() == 2 && images.iter().all(|it| it.1 == "v2"), "{images:?}");
    assert_eq!(fake.field("controllerrevisions", "/revision").len(), 2);
}

#[test]
fn node_change_requeues_only_affected_daemon_sets() {
    let mut fixture = fixture::parse("ds/agent\nds/other .spec.template.spec.nodeName=m\nnode/n");
    let heartbeat = fixture.apply_line("node/n ready=True@5");
    assert!(
        crate::testing::affected_keys(&DaemonSetController, &heartbeat, fixture.cache()).is_empty()
    );
    let tainted = fixture.apply_line("node/n taint=x:NoExecute");
    assert_eq!(
        crate::testing::affected_keys(&DaemonSetController, &tainted, fixture.cache()),
        [key_of("ds/agent")]
    );
}
