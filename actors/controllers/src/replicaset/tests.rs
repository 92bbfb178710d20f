//! Table tests of the ReplicaSet controller.
//!
//! Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.

use expect_test::{Expect, expect};
use kactor_cache::fixture::{self, key_of};
use kactor_protocol::Timestamp;

use super::ReplicaSetController;
use crate::controller::{Controller, ReconcileContext};
use crate::plan::Observations;
use crate::testing::{self, FakeCluster};

#[track_caller]
fn check(cluster: &str, expect: Expect) {
    expect.assert_eq(&testing::plan(&ReplicaSetController, cluster, 1000).to_string());
}

#[test]
fn scale_down_deletes_in_upstream_order() {
    check(
        "
rs/web  replicas=1 observed-generation=1 status-replicas=5          <- subject
pod/a   owner=rs/web node=n1 ready=10
pod/b   owner=rs/web phase=Pending
pod/c   owner=rs/web node=n1 phase=Pending
pod/d   owner=rs/web node=n2 phase=Running
pod/e   owner=rs/web node=n1 ready=10
pod/f   owner=rs/web node=n2 deleting=5
",
        expect![[r#"
            delete pod/b
            delete pod/c
            delete pod/d
            delete pod/a
            status rs/web {"availableReplicas":2,"fullyLabeledReplicas":5,"observedGeneration":1,"readyReplicas":2,"replicas":5,"terminatingReplicas":1}
        "#]],
    );
}

#[test]
fn ranks_ready_pods_by_cost_colocation_and_age() {
    let victims = |cluster: &str| {
        let plan = testing::plan(&ReplicaSetController, cluster, 1_000_000);
        plan.requests.iter().map(|it| it.key.name().to_owned()).collect::<Vec<_>>()[0].clone()
    };
    assert_eq!(
        victims(
            r#"
rs/web replicas=1 <- subject
pod/a  owner=rs/web node=n1 ready=10
pod/b  owner=rs/web node=n2 ready=10 .metadata.annotations={"controller.kubernetes.io/pod-deletion-cost":"-1"}
"#
        ),
        "b",
        "the pod with the lower deletion cost is deleted first"
    );
    assert_eq!(
        victims(
            "
rs/web replicas=2 <- subject
pod/a  owner=rs/web node=n1 ready=10
pod/b  owner=rs/web node=n2 ready=10
pod/c  owner=rs/web node=n2 ready=10
"
        ),
        "b",
        "a pod that shares its node is deleted first"
    );
    assert_eq!(
        victims(
            "
rs/web replicas=1 <- subject
pod/a  owner=rs/web node=n1 ready=10
pod/b  owner=rs/web node=n2 ready=999990
"
        ),
        "b",
        "the pod that has been ready for a shorter time is deleted first"
    );
}

#[test]
fn creates_missing_pods_from_template() {
    let plan = testing::plan(&ReplicaSetController, "rs/web replicas=2 hash=abc <- subject", 0);
    let [first, second] = &plan.requests[..2] else { panic!("expected two creations") };
    assert_ne!(first.key, second.key);
    let crate::plan::PlanOperation::Create { body } = &first.operation else { panic!("{plan}") };
    assert_eq!(body["metadata"]["generateName"], "web-");
    assert_eq!(body["metadata"]["labels"]["pod-template-hash"], "abc");
    assert_eq!(body["metadata"]["ownerReferences"][0]["uid"], "uid-rs-web");
    assert_eq!(body["spec"]["containers"][0]["image"], "v1");
    assert_eq!(first.success_event.as_ref().unwrap().reason, "SuccessfulCreate");
}

#[test]
fn creates_pods_and_settles() {
    let mut fake = FakeCluster::new("rs/web replicas=3 <- subject");
    fake.settle(&ReplicaSetController);
    assert_eq!(fake.field("pods", "/metadata/name").len(), 3);
    let status = &fake.field("replicasets", "/status/replicas")[0].1;
    assert_eq!(*status, 3);
}

#[test]
fn adopts_orphans_and_releases_non_matching_pods() {
    check(
        "
rs/web  replicas=1 observed-generation=1 status-replicas=1  <- subject
pod/a   app=web
pod/b   owner=rs/web app=web labels=app:other
pod/c   app=web owner=rs/other
",
        expect![[r#"
            patch pod/a {"metadata":{"ownerReferences":[{"apiVersion":"apps/v1","blockOwnerDeletion":true,"controller":true,"kind":"ReplicaSet","name":"web","uid":"uid-rs-web"}]}}
            patch pod/b {"metadata":{"ownerReferences":[]}}
            status rs/web {"availableReplicas":null,"fullyLabeledReplicas":1,"observedGeneration":1,"readyReplicas":null,"replicas":1,"terminatingReplicas":0}
            note pod/b Released: its labels no longer match web
        "#]],
    );
}

#[test]
fn deletes_a_surplus_pod_only_after_adopting_it() {
    for (owner, is_deleted) in [("", false), ("owner=rs/web", true)] {
        let cluster = format!("rs/web replicas=0 <- subject\npod/a app=web {owner}");
        let plan = testing::plan(&ReplicaSetController, &cluster, 100).to_string();
        assert_eq!(plan.contains("delete pod/a"), is_deleted, "{plan}");
        assert_eq!(plan.contains("patch pod/a"), !is_deleted, "{plan}");
    }
}

#[test]
fn terminating_replica_set_does_not_manage_pods() {
    check(
        "rs/web replicas=3 deleting=5 observed-generation=1 finalizer=foregroundDeletion <- subject\npod/a app=web",
        expect![[r#"
            status rs/web {"availableReplicas":null,"fullyLabeledReplicas":null,"observedGeneration":1,"readyReplicas":null,"replicas":0,"terminatingReplicas":0}
        "#]],
    );
}

#[test]
fn requeues_for_min_ready_seconds() {
    check(
        "
rs/web  replicas=1 min-ready=30 observed-generation=1 status-replicas=1 ready-replicas=1 .status.fullyLabeledReplicas=1 <- subject
pod/a   owner=rs/web node=n1 ready=990
",
        expect![[r#"
            status rs/web {"availableReplicas":null,"fullyLabeledReplicas":1,"observedGeneration":1,"readyReplicas":1,"replicas":1,"terminatingReplicas":0}
            requeue at 1020s
        "#]],
    );
}

#[test]
fn failed_create_sets_and_clears_replica_failure() {
    let fixture = fixture::parse("rs/web replicas=1 <- subject");
    let now = Timestamp::from_seconds(50);
    let reconcile = |observations: &Observations, fixture: &fixture::ClusterFixture| {
        let ctx =
            ReconcileContext { cache: fixture.cache(), key: &key_of("rs/web"), observations, now };
        ReplicaSetController.reconcile(&ctx, &mut Default::default())
    };
    let first = reconcile(&Observations::default(), &fixture);
    let message = "pods \"web-x\" is forbidden: exceeded quota";
    let outcomes = vec![testing::failed_outcome(&first.requests[0], 403, "Forbidden", message)];
    let second = reconcile(&Observations { outcomes, ..Observations::default() }, &fixture);
    let status = second.requests.last().unwrap().to_string();
    assert!(
        status.contains(r#""reason":"FailedCreate""#) && status.contains("exceeded quota"),
        "{status}"
    );
    assert!(second.to_string().contains("create pod/web-"), "the creation is retried");

    let failed = fixture::parse(
        r#"rs/web replicas=1 .status.conditions=[{"type":"ReplicaFailure","status":"True","reason":"FailedCreate"}] <- subject
pod/a owner=rs/web"#,
    );
    let third = reconcile(&Observations::default(), &failed).to_string();
    assert!(third.contains(r#""conditions":null"#), "{third}");
}

#[test]
fn pod_change_requeues_owner_or_potential_adopters() {
    let mut fixture = fixture::parse("rs/web\nrs/db");
    let owned = fixture.apply_line("pod/a owner=rs/web app=db");
    assert_eq!(
        crate::testing::affected_keys(&ReplicaSetController, &owned, fixture.cache()),
        [key_of("rs/web")]
    );
    let orphan = fixture.apply_line("pod/b app=db");
    assert_eq!(
        crate::testing::affected_keys(&ReplicaSetController, &orphan, fixture.cache()),
        [key_of("rs/db")]
    );
}

#[test]
fn only_relevant_pod_changes_requeue_owner() {
    for (attributes, requeues) in [
        ("owner=rs/web node=n1", false),
        ("owner=rs/web ip=10.0.0.1 restarts=2", false),
        ("owner=rs/web ready", true),
        ("owner=rs/web phase=Failed", true),
        ("owner=rs/web deleting=5", true),
        ("owner=rs/web label=a:b", true),
        ("owner=rs/web uid=next", true),
        ("app=web", true),
    ] {
        let mut fixture = kactor_cache::fixture::parse("rs/web\npod/a owner=rs/web");
        let change = fixture.apply_line(&format!("pod/a {attributes}"));
        let keys = crate::testing::affected_keys(&ReplicaSetController, &change, fixture.cache());
        assert_eq!(keys.len(), usize::from(requeues), "{attributes}");
    }
}
