//! Table tests of single steps, and complete rollouts together with the ReplicaSet controller.
//!
//! Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.

use expect_test::{Expect, expect};
use kactor_cache::fixture::key_of;
use serde_json::{Value, json};

use super::DeploymentController;
use crate::plan::Plan;
use crate::replicaset::ReplicaSetController;
use crate::testing::{self, FakeCluster};

/// Formats the plan without status updates, which contain timestamps.
fn format_steps(plan: &Plan) -> String {
    let mut plan = plan.clone();
    plan.requests.retain(|it| !it.to_string().starts_with("status"));
    plan.requeue_at = None;
    plan.to_string()
}

#[track_caller]
fn check(cluster: &str, expect: Expect) {
    expect.assert_eq(&format_steps(&testing::plan(&DeploymentController, cluster, 1000)));
}

#[test]
fn creates_replica_set_within_max_surge() {
    check(
        "
deploy/web  replicas=4 image=v2 surge=25% unavailable=25% revision=1   <- subject
rs/web-1    owner=deploy/web app=web hash=1 image=v1 replicas=4 status-replicas=4 available-replicas=4 desired-replicas=4 max-replicas=5 revision=1
",
        expect![[r#"
            create rs/web-788bfcb97b
        "#]],
    );
}

#[test]
fn empty_new_replica_set_has_no_scaling_event() {
    for (replicas, has_event) in [(0, false), (1, true)] {
        let cluster = format!("deploy/web replicas={replicas} image=v1 <- subject");
        let plan = testing::plan(&DeploymentController, &cluster, 1000);
        let create = plan.requests.iter().find(|it| it.to_string().starts_with("create")).unwrap();
        assert_eq!(create.success_event.is_some(), has_event, "{replicas} replicas");
    }
}

#[test]
fn reports_terminating_replicas_once_all_sets_do() {
    for (new_set_status, expected) in
        [(".status.terminatingReplicas=1", json!(3)), ("", Value::Null)]
    {
        let cluster = format!(
            "
deploy/web  replicas=4 image=v2 surge=25% unavailable=25% revision=2   <- subject
rs/web-1    owner=deploy/web app=web hash=1 image=v1 replicas=0 desired-replicas=4 max-replicas=5 revision=1 .status.terminatingReplicas=2
rs/web-2    owner=deploy/web app=web hash=2 image=v2 replicas=4 status-replicas=4 created=5 desired-replicas=4 max-replicas=5 revision=2 {new_set_status}
"
        );
        let plan = testing::plan(&DeploymentController, &cluster, 1000).to_string();
        let status = plan.lines().find(|it| it.starts_with("status deploy/web")).unwrap();
        let is_reported = status.contains(&format!("\"terminatingReplicas\":{expected}"));
        assert!(is_reported || (expected.is_null() && !status.contains("terminating")), "{status}");
    }
}

#[test]
fn excludes_pods_about_to_be_deleted_from_available() {
    let cluster = "
deploy/web  replicas=4 image=v2 surge=25% unavailable=25% revision=2   <- subject
rs/web-1    owner=deploy/web app=web hash=1 image=v1 replicas=2 status-replicas=3 available-replicas=3 desired-replicas=4 max-replicas=5 revision=1
rs/web-2    owner=deploy/web app=web hash=2 image=v2 replicas=3 status-replicas=3 available-replicas=2 created=5 desired-replicas=4 max-replicas=5 revision=2
";
    let plan = testing::plan(&DeploymentController, cluster, 1000).to_string();
    assert!(plan.contains(r#""spec":{"replicas":1}"#), "three pods must stay available: {plan}");
}

#[test]
fn scales_down_old_sets_within_max_unavailable() {
    check(
        "
deploy/web  replicas=4 image=v2 surge=25% unavailable=25% revision=2   <- subject
rs/web-1    owner=deploy/web app=web hash=1 image=v1 replicas=4 status-replicas=4 available-replicas=4 desired-replicas=4 max-replicas=5 revision=1
rs/web-2    owner=deploy/web app=web hash=2 image=v2 replicas=1 status-replicas=1 created=5 desired-replicas=4 max-replicas=5 revision=2
",
        expect![[r#"
            patch rs/web-1 {"metadata":{"annotations":{"deployment.kubernetes.io/desired-replicas":"4","deployment.kubernetes.io/max-replicas":"5"}},"spec":{"replicas":3}}
        "#]],
    );
}

#[test]
fn removes_unhealthy_old_pods_first() {
    check(
        "
deploy/web  replicas=4 image=v3 surge=1 unavailable=0 revision=3   <- subject
rs/web-1    owner=deploy/web app=web hash=1 image=v1 replicas=3 status-replicas=3 available-replicas=3 desired-replicas=4 max-replicas=5 revision=1
rs/web-2    owner=deploy/web app=web hash=2 image=v2 replicas=2 status-replicas=2 created=5 desired-replicas=4 max-replicas=5 revision=2
rs/web-3    owner=deploy/web app=web hash=3 image=v3 replicas=0 created=6 desired-replicas=4 max-replicas=5 revision=3
",
        expect![[r#"
            patch rs/web-2 {"metadata":{"annotations":{"deployment.kubernetes.io/desired-replicas":"4","deployment.kubernetes.io/max-replicas":"5"}},"spec":{"replicas":1}}
        "#]],
    );
}

#[test]
fn scales_proportionally_during_rollout() {
    check(
        "
deploy/web  replicas=20 image=v2 surge=2 unavailable=2 revision=2   <- subject
rs/web-1    owner=deploy/web app=web hash=1 image=v1 replicas=8 status-replicas=8 available-replicas=8 desired-replicas=10 max-replicas=12 revision=1
rs/web-2    owner=deploy/web app=web hash=2 image=v2 replicas=4 status-replicas=4 created=5 desired-replicas=10 max-replicas=12 revision=2
",
        expect![[r#"
            patch rs/web-1 {"metadata":{"annotations":{"deployment.kubernetes.io/desired-replicas":"20","deployment.kubernetes.io/max-replicas":"22"}},"spec":{"replicas":15}}
            patch rs/web-2 {"metadata":{"annotations":{"deployment.kubernetes.io/desired-replicas":"20","deployment.kubernetes.io/max-replicas":"22"}},"spec":{"replicas":7}}
        "#]],
    );
}

#[test]
fn recreate_waits_for_last_old_pod() {
    let cluster = |pod: &str| {
        format!(
            "
deploy/web  replicas=2 image=v2 recreate revision=1   <- subject
rs/web-1    owner=deploy/web app=web hash=1 image=v1 replicas=0 desired-replicas=2 max-replicas=2 revision=1
{pod}
"
        )
    };
    check(&cluster("pod/a owner=rs/web-1 app=web deleting=5"), expect![""]);
    // The pod is gone, but the ReplicaSet's status still counts it.
    check(&cluster("").replace("replicas=0", "replicas=0 status-replicas=1"), expect![""]);
    check(
        &cluster("pod/a owner=rs/web-1 app=web phase=Failed"),
        expect![[r#"
            create rs/web-788bfcb97b
        "#]],
    );
}

#[test]
fn paused_deployment_does_not_roll_out() {
    check("deploy/web replicas=2 paused <- subject", expect![""]);
}

#[test]
fn new_surge_alone_does_not_change_the_set_of_a_paused_deployment() {
    check(
        "
deploy/web  replicas=4 image=v2 surge=50% unavailable=25% revision=1 paused   <- subject
rs/web-1    owner=deploy/web app=web hash=1 image=v1 replicas=4 status-replicas=4 desired-replicas=4 max-replicas=5 revision=1
",
        expect![""],
    );
}

#[test]
fn prunes_history_oldest_first() {
    check(
        "
deploy/web  replicas=1 image=v9 history=1 revision=3 surge=1 unavailable=0  <- subject
rs/web-1    owner=deploy/web app=web hash=1 image=v1 replicas=0 observed-generation=1 revision=1
rs/web-2    owner=deploy/web app=web hash=2 image=v2 replicas=0 observed-generation=1 revision=2
rs/web-3    owner=deploy/web app=web hash=3 image=v9 replicas=1 status-replicas=1 available-replicas=1 observed-generation=1 desired-replicas=1 max-replicas=2 revision=3
",
        expect![[r#"
            delete rs/web-1
        "#]],
    );
}

#[test]
fn name_collision_changes_hash() {
    let first = testing::plan(&DeploymentController, "deploy/web replicas=1 <- subject", 10);
    let name = first.requests[0].key.name().to_owned();
    let cluster = format!("deploy/web replicas=1 <- subject\nrs/{name} app=other");
    let second = testing::plan(&DeploymentController, &cluster, 10);
    assert!(second.to_string().contains(r#"status deploy/web {"collisionCount":1}"#), "{second}");
    let cluster = format!("{cluster}\n").replace("<-", ".status.collisionCount=1 <-");
    let third = testing::plan(&DeploymentController, &cluster, 10);
    assert_ne!(third.requests[0].key.name(), name);
}

/// Runs both controllers and marks pods ready until nothing changes. After every step, checks that the available and
/// total pod counts are within `bounds`.
fn settle(fake: &mut FakeCluster, bounds: std::ops::RangeInclusive<i64>) {
    for _ in 0..200 {
        let n_plans_before = fake.log.len();
        let deployments = fake.field("deployments", "/metadata/name");
        for (name, _) in deployments {
            fake.reconcile(&DeploymentController, &key_of(&format!("deploy/{name}")));
            assert_bounds(fake, &bounds);
        }
        for (name, _) in fake.field("replicasets", "/metadata/name") {
            fake.reconcile(&ReplicaSetController, &key_of(&format!("rs/{name}")));
        }
        // One pod becomes ready per round, so that intermediate states are checked.
        let ready = json!([{"type": "Ready", "status": "True", "lastTransitionTime": "1970-01-01T00:00:10Z"}]);
        let pending = fake.field("pods", "/status/phase").into_iter().find(|it| it.1 != "Running");
        if let Some((name, _)) = pending {
            let key = key_of(&format!("pod/{name}"));
            let mut body = fake.fixture.body(&key).unwrap().clone();
            body["status"] = json!({"phase": "Running", "conditions": ready});
            fake.fixture.put(&key, body);
        } else if fake.log.len() == n_plans_before {
            return;
        }
    }
    panic!("the rollout did not settle:\n{}", fake.log.join("--\n"));
}

fn assert_bounds(fake: &FakeCluster, bounds: &std::ops::RangeInclusive<i64>) {
    let sizes = fake.field("replicasets", "/spec/replicas");
    let total: i64 = sizes.iter().filter_map(|it| it.1.as_i64()).sum();
    assert!(total <= *bounds.end(), "{total} pods exceed replicas + maxSurge: {sizes:?}");
    let ready = fake.field("pods", "/status/phase").iter().filter(|it| it.1 == "Running").count();
    assert!(ready as i64 >= *bounds.start(), "only {ready} pods are available");
}

fn set_template(fake: &mut FakeCluster, image: &str) {
    let key = key_of("deploy/web");
    let mut body = fake.fixture.body(&key).unwrap().clone();
    body["spec"]["template"]["spec"]["containers"][0]["image"] = image.into();
    body["metadata"]["generation"] = (body["metadata"]["generation"].as_i64().unwrap() + 1).into();
    fake.fixture.put(&key, body);
}

fn condition(fake: &FakeCluster, kind: &str) -> Value {
    let conditions = fake.field("deployments", "/status/conditions").remove(0).1;
    conditions.as_array().unwrap().iter().find(|it| it["type"] == kind).unwrap().clone()
}

#[test]
fn rollout_without_surge_is_progressing_until_its_pod_is_available() {
    let mut fake = FakeCluster::new("deploy/web replicas=1 surge=0 unavailable=1 deadline=600");
    settle(&mut fake, 0..=1);
    set_template(&mut fake, "v2");
    for _ in 0..5 {
        // The ReplicaSets react before the Deployment can count both an old pod and a new ReplicaSet.
        fake.reconcile(&DeploymentController, &key_of("deploy/web"));
        fake.settle(&ReplicaSetController);
        assert_ne!(condition(&fake, "Progressing")["reason"], "NewReplicaSetAvailable");
    }
    assert_eq!(fake.field("pods", "/spec/containers/0/image")[0].1, "v2");
}

#[test]
fn rollout_and_undo_keep_bounds_and_number_revisions() {
    let mut fake =
        FakeCluster::new("deploy/web replicas=4 surge=1 unavailable=1 deadline=600 history=10");
    settle(&mut fake, 0..=5);
    assert_eq!(fake.field("pods", "/metadata/name").len(), 4);
    assert_eq!(condition(&fake, "Progressing")["reason"], "NewReplicaSetAvailable");
    assert_eq!(condition(&fake, "Available")["status"], "True");

    set_template(&mut fake, "v2");
    settle(&mut fake, 3..=5);
    let images = fake.field("pods", "/spec/containers/0/image");
    assert!(images.len() == 4 && images.iter().all(|it| it.1 == "v2"), "{images:?}");
    let revision = "/metadata/annotations/deployment.kubernetes.io~1revision";
    assert_eq!(fake.field("deployments", revision)[0].1, "2");

    // kubectl rollout undo patches the old template back.
    set_template(&mut fake, "v1");
    settle(&mut fake, 3..=5);
    assert_eq!(fake.field("deployments", revision)[0].1, "3");
    let sets = fake.field("replicasets", revision);
    assert_eq!(sets.len(), 2, "the old ReplicaSet is reused");
    let history = "/metadata/annotations/deployment.kubernetes.io~1revision-history";
    assert!(
        fake.field("replicasets", history).iter().any(|it| it.1 == "1"),
        "the history includes revision 1"
    );
}

#[test]
fn stalled_rollout_exceeds_progress_deadline() {
    let cluster = |time: &str| {
        format!(
            r#"
deploy/web  replicas=1 image=v1 deadline=10 revision=1 .status.replicas=1 .status.updatedReplicas=1 .status.conditions=[{{"type":"Progressing","status":"True","reason":"ReplicaSetUpdated","lastUpdateTime":"1970-01-01T00:{time}Z"}}] <- subject
rs/web-1    owner=deploy/web app=web hash=1 image=v1 replicas=1 status-replicas=1 desired-replicas=1 max-replicas=2 revision=1
"#
        )
    };
    let late = testing::plan(&DeploymentController, &cluster("00:10"), 100).to_string();
    assert!(
        late.contains("ProgressDeadlineExceeded") && late.contains("has timed out progressing"),
        "{late}"
    );
    let early = testing::plan(&DeploymentController, &cluster("01:35"), 100);
    assert!(!early.to_string().contains("ProgressDeadlineExceeded"));
    assert_eq!(early.requeue_at.unwrap().seconds(), 106);
}
