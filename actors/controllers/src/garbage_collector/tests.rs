//! Table tests of owner classification and cascading deletion.
//!
//! Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.
//! In the expected output, a `note` line is an explanation recorded for `kactor why`.

use expect_test::{Expect, expect};
use kactor_cache::fixture::{self, key_of};
use kactor_protocol::{Timestamp, Uid};

use super::GarbageCollector;
use crate::controller::{Controller, ReconcileContext};
use crate::plan::{Observations, Plan, PlannedRequestOutcome, RequestFailure, RequestVerb};
use crate::testing;

#[track_caller]
fn check(cluster: &str, expect: Expect) {
    expect.assert_eq(&testing::plan(&GarbageCollector, cluster, 100).to_string());
}

/// Reconciles with the result of a live read of the owner.
fn plan_with(cluster: &str, owner: &str, result: Result<Option<Uid>, RequestFailure>) -> Plan {
    let fixture = fixture::parse(cluster);
    let outcome = PlannedRequestOutcome { key: key_of(owner), verb: RequestVerb::Get, result };
    let observations = Observations { outcomes: vec![outcome], ..Observations::default() };
    let ctx = ReconcileContext {
        cache: fixture.cache(),
        key: fixture.subject(),
        observations: &observations,
        now: Timestamp(0),
    };
    GarbageCollector.reconcile(&ctx, &mut ())
}

fn failure(code: u16, reason: &str) -> RequestFailure {
    RequestFailure { code, reason: reason.to_owned(), message: "test failure".to_owned() }
}

#[test]
fn confirms_missing_owner_before_deleting() {
    let cluster = "pod/a owner=rs/gone <- subject";
    check(
        cluster,
        expect![[r#"
        get rs/gone
    "#]],
    );
    let planned = |result| plan_with(cluster, "rs/gone", result).to_string();
    assert_eq!(planned(Err(failure(404, "NotFound"))), "delete pod/a Background\n");
    assert_eq!(planned(Ok(Some("recreated-uid".into()))), "delete pod/a Background\n");
    assert_eq!(planned(Ok(Some("uid-rs-gone".into()))), "", "the owner exists after all");
    let on_error = planned(Err(failure(503, "ServiceUnavailable")));
    assert!(on_error.starts_with("note") && !on_error.contains("delete"), "{on_error}");
}

#[test]
fn warns_about_owner_in_other_namespace() {
    let cluster = "rs/other/web\npod/a owner=rs/web <- subject";
    let plan = plan_with(cluster, "rs/web", Err(failure(404, "NotFound")));
    assert!(plan.to_string().contains("delete pod/a Background"), "{plan}");
    assert_eq!(plan.events[0].reason, "OwnerRefInvalidNamespace");
    assert!(plan.events[0].message.ends_with(r#"does not exist in namespace "default""#), "{plan}");
}

#[test]
fn keeps_object_with_live_owner_and_drops_dangling_refs() {
    let plan = plan_with(
        "rs/alive\npod/a owner=rs/alive ref=rs/gone <- subject",
        "rs/gone",
        Err(failure(404, "NotFound")),
    );
    expect![[r#"
        patch pod/a {"metadata":{"ownerReferences":[{"apiVersion":"apps/v1","controller":true,"kind":"ReplicaSet","name":"alive","uid":"uid-rs-alive"}]}}
    "#]]
    .assert_eq(&plan.to_string());
}

#[test]
fn foreground_deletion_cascades_then_removes_finalizer() {
    let deploy = "deploy/web deleting=5 finalizer=foregroundDeletion";
    check(
        &format!("{deploy} <- subject\nrs/web-1 owner=deploy/web block-owner-deletion"),
        expect![[r#"
            note deploy/web WaitingForDependents: 1 dependents block its deletion
        "#]],
    );
    check(
        &format!(
            "{deploy}\nrs/web-1 owner=deploy/web block-owner-deletion <- subject\npod/a owner=rs/web-1 block-owner-deletion"
        ),
        expect![[r#"
            delete rs/web-1 Foreground
        "#]],
    );
    check(
        &format!("{deploy}\nrs/web-1 owner=deploy/web block-owner-deletion <- subject"),
        expect![[r#"
            delete rs/web-1 Background
        "#]],
    );
    // A dependent in another namespace does not block the deletion.
    check(
        &format!("{deploy} <- subject\nrs/other/web-1 owner=deploy/web block-owner-deletion"),
        expect![[r#"
        patch deploy/web {"metadata":{"finalizers":[]}}
    "#]],
    );
}

#[test]
fn foreground_deletion_also_deletes_dependents_that_do_not_block_it() {
    let cluster =
        "deploy/web deleting=5 finalizer=foregroundDeletion\nrs/web-1 owner=deploy/web <- subject";
    for (pod, expected) in [
        ("", "delete rs/web-1 Background\n"),
        ("pod/a owner=rs/web-1", "delete rs/web-1 Foreground\n"),
        (
            "pod/a owner=rs/web-1 deleting=5 finalizer=foregroundDeletion",
            "delete rs/web-1 Foreground\n",
        ),
    ] {
        let plan = testing::plan(&GarbageCollector, &format!("{cluster}\n{pod}"), 100);
        assert_eq!(plan.to_string(), expected, "{pod}");
    }
}

#[test]
fn breaks_ownership_cycle() {
    check(
        "
pod/a owner=pod/c block-owner-deletion deleting=5 finalizer=foregroundDeletion
pod/b owner=pod/a block-owner-deletion deleting=5 finalizer=foregroundDeletion
pod/c owner=pod/b block-owner-deletion <- subject
",
        expect![[r#"
            patch pod/c {"metadata":{"ownerReferences":[{"apiVersion":"v1","controller":true,"kind":"Pod","name":"b","uid":"uid-pod-b"}]}}
        "#]],
    );
}

#[test]
fn orphans_dependents_before_deleting_owner() {
    let rs = "rs/web deleting=5 finalizer=orphan finalizer=example.com/x <- subject";
    check(
        &format!("{rs}\npod/a owner=rs/web"),
        expect![[r#"
        patch pod/a {"metadata":{"ownerReferences":[]}}
    "#]],
    );
    check(
        rs,
        expect![[r#"
        patch rs/web {"metadata":{"finalizers":["example.com/x"]}}
    "#]],
    );
}

#[test]
fn unresolvable_owners_cause_no_deletion() {
    // An owner in another namespace does not count; its name is read live in this namespace.
    check(
        "rs/other/web\npod/a owner=rs/web <- subject",
        expect![[r#"
            get rs/web
        "#]],
    );
    check(
        "rs/other/web\nnode/a owner=rs/web <- subject",
        expect![[r#"
            note node/a OwnerUnknown: cannot resolve owner kind ReplicaSet in apps/v1 for this object
        "#]],
    );
    check(
        "pod/a owner=widget/w <- subject",
        expect![[r#"
            note pod/a OwnerUnknown: cannot resolve owner kind Widget in example.com/v1 for this object
        "#]],
    );
}

#[test]
fn deletion_requeues_dependents_and_waiting_owner() {
    let mut fixture = fixture::parse("rs/web\npod/a owner=rs/web\npod/b");
    let deletion = fixture.delete(&key_of("rs/web"));
    assert_eq!(
        crate::testing::affected_keys(&GarbageCollector, &deletion, fixture.cache()),
        [key_of("pod/a")]
    );
    let waiting = fixture.apply_line("rs/web deleting=5 finalizer=foregroundDeletion");
    assert!(
        crate::testing::affected_keys(&GarbageCollector, &waiting, fixture.cache())
            .contains(&key_of("rs/web"))
    );
    let deletion = fixture.delete(&key_of("pod/a"));
    assert!(
        crate::testing::affected_keys(&GarbageCollector, &deletion, fixture.cache())
            .contains(&key_of("rs/web"))
    );
}

#[test]
fn requeues_dependents_only_when_owner_starts_waiting() {
    let mut fixture =
        kactor_cache::fixture::parse("rs/web\npod/a owner=rs/web block-owner-deletion");
    for (attributes, requeues) in [
        ("status-replicas=1", false),
        ("deleting=5 finalizer=x", true),
        ("deleting=5 finalizer=x finalizer=foregroundDeletion", true),
        ("deleting=5 finalizer=x finalizer=foregroundDeletion status-replicas=1", false),
    ] {
        let change = fixture.apply_line(&format!("rs/web {attributes}"));
        let keys = crate::testing::affected_keys(&GarbageCollector, &change, fixture.cache());
        assert_eq!(keys.iter().any(|it| it.name() == "a"), requeues, "{attributes}");
    }
}
