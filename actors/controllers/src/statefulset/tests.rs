//! Table tests of the StatefulSet controller, and complete rollouts.
//!
//! Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.

use kactor_cache::fixture::key_of;
use serde_json::{Value, json};

use super::StatefulSetController;
use crate::plan::{Plan, PlanOperation};
use crate::testing::{self, FakeCluster};

fn plan(cluster: &str) -> Plan {
    testing::plan(&StatefulSetController, cluster, 1000)
}

/// The planned requests, except status updates.
fn planned_requests(cluster: &str) -> Vec<String> {
    let texts = plan(cluster).requests.into_iter().map(|it| it.to_string());
    texts.filter(|it| !it.starts_with("status ")).collect()
}

/// Like `planned_requests`, for a StatefulSet that already has its ControllerRevision.
fn planned_requests_with(set: &str, objects: &str) -> Vec<String> {
    planned_requests(&format!("sts/web {set} <- subject\nrevision/web-1 owner=sts/web\n{objects}"))
}

/// Like `planned_requests`, during an update from revision `web-1` to `web-2`.
fn planned_update_requests(set: &str, pods: &str) -> Vec<String> {
    planned_requests(&format!(
        "sts/web image=v2 current=web-1 {set} <- subject
revision/web-1 owner=sts/web image=v1
revision/web-2 owner=sts/web image=v2 number=2
{pods}"
    ))
}

fn created_body(plan: &Plan) -> &Value {
    match &plan.requests[0].operation {
        PlanOperation::Create { body } => body,
        other => panic!("{other:?}"),
    }
}

#[test]
fn creates_pods_in_order_or_in_parallel() {
    let none: [&str; 0] = [];
    assert_eq!(planned_requests_with("replicas=3", ""), ["create pod/web-0"]);
    assert_eq!(
        planned_requests_with("replicas=3", "pod/web-0 owner=sts/web"),
        none,
        "web-0 is not ready"
    );
    let ready = "pod/web-0 owner=sts/web ready=990";
    assert_eq!(planned_requests_with("replicas=3", ready), ["create pod/web-1"]);
    assert_eq!(
        planned_requests_with("replicas=3 min-ready=30", ready),
        none,
        "web-0 has not been ready for minReadySeconds"
    );
    assert_eq!(planned_requests_with("replicas=2 start=5", ""), ["create pod/web-5"]);
    let all = ["create pod/web-0", "create pod/web-1", "create pod/web-2"];
    assert_eq!(planned_requests_with("replicas=3 parallel", ""), all);
}

#[test]
fn scales_down_from_highest_ordinal_and_waits_for_unavailable() {
    let pods = |one: &str, two: &str| {
        format!(
            "pod/web-0 owner=sts/web ready=1 revision-hash=web-1
pod/web-1 owner=sts/web revision-hash=web-1 {one}
pod/web-2 owner=sts/web revision-hash=web-1 {two}"
        )
    };
    let none: [&str; 0] = [];
    assert_eq!(
        planned_requests_with("replicas=1", &pods("ready=1", "ready=1")),
        ["delete pod/web-2"]
    );
    assert_eq!(
        planned_requests_with("replicas=1", &pods("ready=1", "phase=Running")),
        ["delete pod/web-2"]
    );
    assert_eq!(planned_requests_with("replicas=1", &pods("phase=Running", "phase=Running")), none);
    assert_eq!(planned_requests_with("replicas=1", &pods("ready=1", "ready=1 deleting=5")), none);
    let both = ["delete pod/web-2", "delete pod/web-1"];
    assert_eq!(
        planned_requests_with("replicas=1 parallel", &pods("ready=1", "phase=Running")),
        both
    );
}

#[test]
fn deletes_terminal_pod_before_recreating() {
    let failed = "pod/web-0 owner=sts/web phase=Failed";
    assert_eq!(planned_requests_with("", failed), ["delete pod/web-0"]);
    assert_eq!(planned_requests_with("", &format!("{failed} deleting=5")), [""; 0]);
}

#[test]
fn ignores_pods_of_other_owners() {
    assert_eq!(
        planned_requests_with("", "pod/web-0 owner=rs/web"),
        [""; 0],
        "the StatefulSet waits until the pod name is free"
    );
    assert_eq!(
        planned_requests_with("replicas=0", "pod/web-0 owner=rs/web\npod/web-a app=web"),
        [""; 0]
    );
    let adopted = planned_requests_with("replicas=0", "pod/web-0 app=web");
    assert!(adopted.len() == 1 && adopted[0].starts_with("patch pod/web-0 "), "{adopted:?}");
}

#[test]
fn pod_has_identity_pvcs_and_revision() {
    let plan = plan(
        "sts/web start=3 claim=data <- subject
revision/web-1 owner=sts/web
pvc/data-web-3",
    );
    let pod = created_body(&plan);
    assert_eq!(
        pod["metadata"]["labels"],
        json!({
            "app": "web",
            "apps.kubernetes.io/pod-index": "3",
            "controller-revision-hash": "web-1",
            "statefulset.kubernetes.io/pod-name": "web-3",
        })
    );
    assert_eq!(
        (&pod["spec"]["hostname"], &pod["spec"]["subdomain"]),
        (&json!("web-3"), &json!("web"))
    );
    let claim = json!({"name": "data", "persistentVolumeClaim": {"claimName": "data-web-3"}});
    assert_eq!(pod["spec"]["volumes"], json!([claim]));
    let event = plan.requests[0].success_event.as_ref().unwrap();
    assert_eq!(event.message, "Create Pod web-3 in StatefulSet web successful");
}

#[test]
fn retain_protects_the_pvc_of_a_pending_pod() {
    let rest =
        "pod/web-0 owner=sts/web phase=Pending revision-hash=web-1\npvc/data-web-0 owner=sts/web";
    assert_eq!(
        planned_requests_with("claim=data", rest),
        [r#"patch pvc/data-web-0 {"metadata":{"ownerReferences":[]}}"#]
    );
}

#[test]
fn creates_pvcs_first_and_applies_retention_policy() {
    assert_eq!(planned_requests_with("claim=data", ""), ["create pvc/data-web-0"]);
    assert_eq!(planned_requests_with("claim=data", "pvc/data-web-0 deleting=5"), [""; 0]);
    let previous_pods_pvc = "pvc/data-web-0 owner=pod/web-0";
    assert_eq!(
        planned_requests_with("claim=data when-scaled=Delete", previous_pods_pvc),
        [""; 0],
        "the previous pod's PVC still exists"
    );

    let after_scale_down = |claim: &str| {
        let rest = format!("pod/web-0 owner=sts/web ready=1\npvc/data-web-0 {claim}");
        planned_requests_with("replicas=0 claim=data when-scaled=Delete", &rest)
    };
    let owned_by = |owner: &str| {
        format!(r#"patch pvc/data-web-0 {{"metadata":{{"ownerReferences":[{{{owner}}}]}}}}"#)
    };
    let pod = r#""apiVersion":"v1","blockOwnerDeletion":true,"controller":true,"kind":"Pod","name":"web-0","uid":"uid-pod-web-0""#;
    assert_eq!(after_scale_down(""), [owned_by(pod)]);
    assert_eq!(after_scale_down("owner=pod/web-0"), ["delete pod/web-0"]);
    assert_eq!(
        after_scale_down("owner=widget/w"),
        ["delete pod/web-0"],
        "the PVC has another controller"
    );
    assert_eq!(after_scale_down("owner=pod/web-0@former"), ["delete pod/web-0"]);

    let set = r#""apiVersion":"apps/v1","blockOwnerDeletion":true,"controller":true,"kind":"StatefulSet","name":"web","uid":"uid-sts-web""#;
    let retained_pod =
        "pod/web-0 owner=sts/web ready=1 revision-hash=web-1\npvc/data-web-0 owner=pod/web-0";
    assert_eq!(
        planned_requests_with("claim=data when-deleted=Delete", retained_pod),
        [owned_by(set)]
    );
}

#[test]
fn rolling_update_goes_from_highest_ordinal() {
    let old = "pod/web-0 owner=sts/web ready=1 revision-hash=web-1
pod/web-1 owner=sts/web ready=1 revision-hash=web-1
pod/web-2 owner=sts/web ready=1 revision-hash=web-1";
    assert_eq!(planned_update_requests("replicas=3", old), ["delete pod/web-2"]);
    let two = ["delete pod/web-2", "delete pod/web-1"];
    assert_eq!(planned_update_requests("replicas=3 unavailable=2", old), two);
    assert_eq!(
        planned_update_requests("replicas=3 unavailable=2 partition=2", old),
        ["delete pod/web-2"]
    );
    assert_eq!(
        planned_update_requests("replicas=3 unavailable=50%", old),
        ["delete pod/web-2"],
        "rounded down"
    );
    assert_eq!(
        planned_update_requests("replicas=3 unavailable=1%", old),
        ["delete pod/web-2"],
        "maxUnavailable is at least 1"
    );
    assert_eq!(planned_update_requests("replicas=3 ondelete", old), [""; 0]);
    let broken = old.replacen("ready=1", "phase=Running", 1);
    assert_eq!(
        planned_update_requests("replicas=3", &broken),
        [""; 0],
        "OrderedReady waits for the unavailable pod"
    );
    assert_eq!(
        planned_update_requests("replicas=3 parallel", &broken),
        ["delete pod/web-0"],
        "the update may fix the pod"
    );
}

#[test]
fn recreates_pods_below_partition_at_current_revision() {
    let revisions = "revision/web-1 owner=sts/web image=v1
revision/web-2 owner=sts/web image=v2 number=2";
    let created_with = |set: &str| {
        let plan = plan(&format!("sts/web image=v2 current=web-1 {set} <- subject\n{revisions}"));
        let pod = created_body(&plan);
        let label = pod["metadata"]["labels"]["controller-revision-hash"].clone();
        (label, pod["spec"]["containers"][0]["image"].clone())
    };
    assert_eq!(created_with("partition=1"), (json!("web-1"), json!("v1")));
    assert_eq!(created_with("partition=0"), (json!("web-2"), json!("v2")));
}

#[test]
fn scales_up_updates_and_rolls_back() {
    let mut fake = FakeCluster::new("sts/web replicas=3 history=1 claim=data <- subject");
    let set = key_of("sts/web");
    fake.settle_with_ready_pods(&StatefulSetController);
    let names = |fake: &FakeCluster, resource: &str| -> Vec<String> {
        fake.field(resource, "/metadata/name").into_iter().map(|it| it.0).collect()
    };
    assert_eq!(names(&fake, "pods"), ["web-0", "web-1", "web-2"]);
    assert_eq!(names(&fake, "persistentvolumeclaims"), ["data-web-0", "data-web-1", "data-web-2"]);
    let revision = names(&fake, "controllerrevisions").remove(0);
    assert_eq!(
        fake.field("statefulsets", "/status")[0].1,
        json!({
            "observedGeneration": 1, "collisionCount": 0,
            "replicas": 3, "readyReplicas": 3, "availableReplicas": 3,
            "currentReplicas": 3, "updatedReplicas": 3,
            "currentRevision": revision, "updateRevision": revision,
        })
    );

    let image = "/spec/template/spec/containers/0/image";
    let numbers = |fake: &FakeCluster| {
        let mut numbers: Vec<Value> =
            fake.field("controllerrevisions", "/revision").into_iter().map(|it| it.1).collect();
        numbers.sort_by_key(Value::as_i64);
        numbers
    };
    for (version, expected) in [("v2", [1, 2]), ("v1", [2, 3]), ("v3", [3, 4])] {
        fake.set_field(&set, image, version.into());
        fake.settle_with_ready_pods(&StatefulSetController);
        let images = fake.field("pods", "/spec/containers/0/image");
        assert!(images.len() == 3 && images.iter().all(|it| it.1 == version), "{images:?}");
        assert_eq!(numbers(&fake), expected, "{version}: one old revision is kept");
        let status = &fake.field("statefulsets", "/status")[0].1;
        assert_eq!(status["currentRevision"], status["updateRevision"]);
    }
}

#[test]
fn revision_name_collision_changes_hash() {
    let first = planned_requests("sts/web <- subject").remove(0);
    let revision = first.strip_prefix("create ").unwrap();
    let after_collision = plan(&format!("sts/web <- subject\n{revision} owner=ds/web"));
    assert_eq!(after_collision.requests[0].to_string(), r#"status sts/web {"collisionCount":1}"#);
    let with_collision_count =
        planned_requests("sts/web .status.collisionCount=1 <- subject").remove(0);
    assert!(
        with_collision_count.starts_with("create revision/web-") && with_collision_count != first,
        "{with_collision_count}"
    );
}
