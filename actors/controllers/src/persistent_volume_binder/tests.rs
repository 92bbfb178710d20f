//! Tests of the plans and Events for PVCs and PVs, and of complete bindings.
//!
//! Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.

use kactor_cache::fixture::{self, key_of};
use serde_json::{Value, json};

use super::*;
use crate::testing::{FakeCluster, plan};

#[track_caller]
fn check(cases: &[(&str, &str)]) {
    for (cluster, expected) in cases {
        let planned = plan(&PersistentVolumeBinder, cluster, 9).to_string();
        assert_eq!(planned.trim_end(), *expected, "{cluster}");
    }
}

#[test]
fn binds_one_of_two_pvcs_and_does_not_rebind() {
    let claim = "size=1Gi mode=ReadWriteOnce";
    let mut fake = FakeCluster::new(&format!(
        "pvc/c {claim}\npvc/d {claim}\npv/v size=2Gi mode=ReadWriteOnce phase=Pending"
    ));
    fake.settle(&PersistentVolumeBinder);
    let volumes = fake.field("persistentvolumeclaims", "/spec/volumeName");
    assert_eq!(volumes, [("c".to_owned(), Value::Null), ("d".to_owned(), json!("v"))]);
    let status =
        json!({"phase": "Bound", "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "2Gi"}});
    assert_eq!(fake.fixture.body(&key_of("pvc/d")).unwrap()["status"], status);
    let phase = |fake: &FakeCluster| fake.field("persistentvolumes", "/status/phase")[0].1.clone();
    assert_eq!(phase(&fake), "Bound");
    let deletion = fake.fixture.delete(&key_of("pvc/d"));
    let keys =
        crate::testing::affected_keys(&PersistentVolumeBinder, &deletion, fake.fixture.cache());
    assert!(keys.contains(&key_of("pv/v")), "{keys:?}");
    fake.settle(&PersistentVolumeBinder);
    assert_eq!(phase(&fake), "Released");
}

#[test]
fn sets_current_attributes_class_only_when_binding() {
    let attributes = "size=1Gi mode=ReadWriteOnce .spec.volumeAttributesClassName=silver";
    let mut fake =
        FakeCluster::new(&format!("pvc/c {attributes}\npv/v {attributes} phase=Pending"));
    let path = "/status/currentVolumeAttributesClassName";
    let settled = |fake: &mut FakeCluster| {
        fake.settle(&PersistentVolumeBinder);
        fake.field("persistentvolumeclaims", path).remove(0).1
    };
    assert_eq!(settled(&mut fake), "silver");
    fake.set_field(&key_of("pvc/c"), path, json!("gold"));
    assert_eq!(settled(&mut fake), "gold", "the resizer's value stays");
    fake.fixture.delete(&key_of("pv/v"));
    assert_eq!(settled(&mut fake), Value::Null, "a lost PVC has no class");
}

#[test]
fn reports_why_pvc_is_unbound() {
    check(&[
        (
            "pvc/c <- subject",
            "event pvc/c FailedBinding: no persistent volumes available for this claim and no storage class is set",
        ),
        (
            "pvc/c class=x <- subject",
            r#"warning pvc/c ProvisioningFailed: storageclass.storage.k8s.io "x" not found"#,
        ),
        (
            "pvc/c class=s <- subject\nsc/s provisioner=kubernetes.io/no-provisioner",
            "warning pvc/c ProvisioningFailed: no volume plugin matched name: kubernetes.io/no-provisioner",
        ),
        (
            "pvc/c class=s <- subject\nsc/s provisioner=a/b wait-for-consumer",
            "event pvc/c WaitForFirstConsumer: waiting for first consumer to be created before binding",
        ),
        (
            "pvc/c class=s <- subject\nsc/s provisioner=a/b wait-for-consumer\npod/p claim=c",
            "event pvc/c WaitForPodScheduled: waiting for pod p to be scheduled",
        ),
        (
            "pvc/c volume=v size=2Gi <- subject\npv/v size=1Gi",
            r#"warning pvc/c VolumeMismatch: Cannot bind to requested volume "v": requested PV is too small"#,
        ),
        (
            "pvc/c volume=v <- subject\npv/v claim=default/d@x",
            r#"warning pvc/c FailedBinding: volume "v" already bound to a different claim."#,
        ),
        (
            "pvc/c volume=v <- subject\npv/v claim=default/c deleting=5",
            "note pvc/c VolumeIsDeleted: PersistentVolume v is being deleted",
        ),
    ]);
}

#[test]
fn assigns_default_class_and_requests_provisioning() {
    check(&[
        (
            "pvc/c <- subject\nsc/s provisioner=a/b default",
            r#"patch pvc/c {"spec":{"storageClassName":"s"}}"#,
        ),
        (
            "pvc/c class=s selected-node=n <- subject\nsc/s provisioner=a/b wait-for-consumer",
            r#"patch pvc/c {"metadata":{"annotations":{"volume.beta.kubernetes.io/storage-provisioner":"a/b","volume.kubernetes.io/storage-provisioner":"a/b"}}}"#,
        ),
        (
            "pvc/c class=s .metadata.annotations={\"volume.kubernetes.io/storage-provisioner\":\"a/b\"} <- subject\nsc/s provisioner=a/b",
            "note pvc/c ExternalProvisioning: waiting for a volume from the provisioner a/b",
        ),
    ]);
}

#[test]
fn marks_pvc_lost_without_its_volume() {
    let lost = r#"status pvc/c {"accessModes":null,"capacity":null,"phase":"Lost"}"#;
    check(&[
        ("pvc/c bound=v <- subject", lost),
        ("pvc/c bound=v <- subject\npv/v claim=default/d@x", lost),
        ("pvc/c bound=v phase=Lost <- subject", ""),
        ("pvc/c bound=v <- subject\npv/v claim=default/c@uid-pvc-c", ""),
    ]);
}

#[test]
fn releases_volume_of_deleted_pvc() {
    let phase = |phase: &str, message: &str| {
        format!(
            r#"status pv/v {{"lastPhaseTransitionTime":"1970-01-01T00:00:09Z","message":{message},"phase":"{phase}"}}"#
        )
    };
    let released = phase("Released", "null");
    let no_plugin = r#""error getting deleter volume plugin for volume \"v\": no deletable volume plugin matched""#;
    check(&[
        ("pv/v <- subject", &phase("Available", "null")),
        ("pv/v claim=default/c phase=Available <- subject", ""),
        ("pv/v claim=default/c@u phase=Bound <- subject", &released),
        ("pv/v claim=default/c@u phase=Bound <- subject\npvc/c uid=another", &released),
        ("pv/v claim=default/c@u phase=Released <- subject", ""),
        ("pv/v claim=default/c@u phase=Released reclaim=Delete provisioner=a/b <- subject", ""),
        (
            "pv/v claim=default/c@u phase=Released reclaim=Delete <- subject",
            &phase("Failed", no_plugin),
        ),
        (
            "pv/v claim=default/c@uid-pvc-c phase=Bound <- subject\npvc/c bound=w",
            r#"patch pv/v {"spec":{"claimRef":{"uid":null}}}"#,
        ),
        (
            "pv/v claim=default/c@uid-pvc-c phase=Bound provisioner=a/b reclaim=Delete <- subject\npvc/c bound=w",
            &released,
        ),
        // The volume existed before it was bound, and may contain data.
        (
            r#"pv/v claim=default/c@uid-pvc-c .metadata.annotations={"pv.kubernetes.io/bound-by-controller":"yes"} provisioner=a/b reclaim=Delete <- subject
pvc/c bound=w"#,
            r#"patch pv/v {"metadata":{"annotations":{"pv.kubernetes.io/bound-by-controller":null}},"spec":{"claimRef":null}}"#,
        ),
    ]);
}

#[test]
fn binding_pvc_requeues_other_pre_bound_volumes() {
    let claim_ref = "claim=default/c@uid-pvc-c";
    let mut fixture = fixture::parse(&format!("pvc/c\npv/v {claim_ref}\npv/w {claim_ref}"));
    let change = fixture.apply_line("pvc/c bound=w");
    let keys = crate::testing::affected_keys(&PersistentVolumeBinder, &change, fixture.cache());
    assert!(keys.contains(&key_of("pv/v")), "{keys:?}");
}
