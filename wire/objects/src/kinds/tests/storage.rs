//! Validation tests for PVs, PVCs, StorageClasses and the CSI kinds.

use kactor_json::{Value, json};

use super::{cells, create_errors, kind, update_errors};

#[test]
fn validates_pvcs() {
    let mut out = create_errors("persistentvolumeclaims", json!({"spec": {}}));
    out += &create_errors(
        "persistentvolumeclaims",
        json!({"spec": {
            "accessModes": ["ReadWriteOncePod", "ReadOnlyMany", "Bogus"], "volumeMode": "Bogus",
            "resources": {"requests": {"storage": "0"}}, "dataSourceRef": {"kind": "Pod", "name": "p"},
        }}),
    );
    expect_test::expect![[r#"
        spec.accessModes: Required value: at least 1 access mode is required
        spec.resources[storage]: Required value
        spec.accessModes: Unsupported value: "Bogus": supported values: "ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod"
        spec.accessModes: Forbidden: may not use ReadWriteOncePod with other access modes
        spec.volumeMode: Unsupported value: "Bogus": supported values: "Block", "Filesystem"
        spec.resources[storage]: Invalid value: "0": must be greater than zero
        spec.dataSource: Invalid value: "Pod": must be 'PersistentVolumeClaim' when referencing the default apiGroup
        spec.dataSourceRef: Invalid value: "Pod": must be 'PersistentVolumeClaim' when referencing the default apiGroup
    "#]]
    .assert_eq(&out);
}

fn bound_claim(storage: &str, volume: &str) -> Value {
    json!({
        "spec": {
            "accessModes": ["ReadWriteOnce"], "storageClassName": "fast", "volumeName": volume,
            "resources": {"requests": {"storage": storage}},
        },
        "status": {"phase": "Bound", "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}},
    })
}

#[test]
fn bound_pvc_may_resize_but_not_change_volume() {
    let old = bound_claim("2Gi", "v");
    let errors_for_update = |new: Value| update_errors("persistentvolumeclaims", &old, &new);
    assert_eq!(errors_for_update(bound_claim("3Gi", "v")), "");
    assert_eq!(
        errors_for_update(bound_claim("1500Mi", "v")),
        "",
        "recovery from a failed expansion"
    );
    expect_test::expect![[r#"
        spec.resources.requests.storage: Forbidden: field can not be less than status.capacity
        spec: Forbidden: spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims
    "#]]
    .assert_eq(&(errors_for_update(bound_claim("1Gi", "v")) + &errors_for_update(bound_claim("2Gi", "w"))));
    assert_eq!(
        cells("persistentvolumeclaims", &old),
        "|Bound|v|1Gi|RWO|fast|<unset>|<unset>|",
        "all cells except the age"
    );
}

#[test]
fn data_source_and_data_source_ref_stay_in_sync() {
    let snapshot =
        json!({"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": "s"});
    let unknown = json!({"apiGroup": "example.com", "kind": "Image", "name": "i"});
    let cross_namespace =
        json!({"kind": "PersistentVolumeClaim", "name": "c", "namespace": "other"});
    for (spec_fields, data_source, data_source_ref) in [
        (json!({"dataSource": snapshot}), &snapshot, &snapshot),
        (json!({"dataSourceRef": unknown}), &unknown, &unknown),
        (json!({"dataSource": unknown}), &Value::Null, &Value::Null),
        (json!({"dataSourceRef": cross_namespace}), &Value::Null, &Value::Null),
    ] {
        let mut claim = json!({"spec": spec_fields});
        (kind("persistentvolumeclaims").strategy.prepare_create)(&mut claim);
        assert_eq!(
            (&claim["spec"]["dataSource"], &claim["spec"]["dataSourceRef"]),
            (data_source, data_source_ref)
        );
    }
}

#[test]
fn validates_pvs() {
    let volume = |source: Value| {
        let mut spec = source;
        spec["accessModes"] = json!(["ReadWriteOnce"]);
        spec["capacity"] = json!({"storage": "1Gi"});
        json!({"spec": spec})
    };
    let mut out = create_errors("persistentvolumes", json!({"spec": {}}));
    for source in [
        json!({"persistentVolumeReclaimPolicy": "Recycle", "hostPath": {"path": "/"}, "local": {"path": "/a"}}),
        json!({"csi": {"driver": "d", "volumeHandle": "", "nodeStageSecretRef": {"name": "s"}}}),
        json!({"nfs": {"server": "s", "path": "a"}, "nodeAffinity": {}, "volumeAttributesClassName": "c"}),
    ] {
        out += &create_errors("persistentvolumes", volume(source));
    }
    let host_path_volume = |path: &str| volume(json!({"hostPath": {"path": path}}));
    out += &update_errors("persistentvolumes", &host_path_volume("/a"), &host_path_volume("/b"));
    expect_test::expect![[r#"
        spec.accessModes: Required value
        spec.capacity: Required value
        spec.capacity: Unsupported value: null: supported values: "storage"
        spec: Required value: must specify a volume type
        spec.local: Forbidden: may not specify more than 1 volume type
        spec.persistentVolumeReclaimPolicy: Forbidden: may not be 'recycle' for a hostPath mount of '/'
        spec.csi.volumeHandle: Required value
        spec.nodeAffinity.required: Required value: must specify required node constraints
        spec.nfs.path: Invalid value: "a": must be an absolute path
        spec.csi: Required value: has to be specified when using volumeAttributesClassName
        spec.persistentvolumesource: Forbidden: spec.persistentvolumesource is immutable after creation
    "#]]
    .assert_eq(&out);
    let deprecated = volume(json!({"persistentVolumeReclaimPolicy": "Recycle", "rbd": {}}));
    assert_eq!(
        (kind("persistentvolumes").strategy.warnings)(&deprecated, None),
        [
            "spec.persistentVolumeReclaimPolicy: The Recycle reclaim policy is deprecated. Instead, the recommended approach is to use dynamic provisioning.",
            "spec.rbd: deprecated in v1.28, non-functional in v1.31+",
        ]
    );
}

#[test]
fn validates_storage_classes_and_csi_drivers() {
    let mut out = create_errors("storageclasses", json!({}));
    out += &create_errors(
        "storageclasses",
        json!({"provisioner": "example.com/a", "reclaimPolicy": "Recycle", "allowedTopologies": [
            {"matchLabelExpressions": [{"key": "zone", "values": []}, {"key": "zone", "values": ["a", "a"]}]},
        ]}),
    );
    let class = |provisioner: &str, mode: &str| json!({"provisioner": provisioner, "volumeBindingMode": mode});
    let (old, new) = (class("a", "Immediate"), class("b", "WaitForFirstConsumer"));
    out += &update_errors("storageclasses", &old, &new);
    out += &create_errors(
        "csidrivers",
        json!({"spec": {
            "fsGroupPolicy": "Bogus", "nodeAllocatableUpdatePeriodSeconds": 5,
            "tokenRequests": [{"audience": "a"}, {"audience": "a", "expirationSeconds": 1}],
        }}),
    );
    let driver = |attach: bool| json!({"spec": {"attachRequired": attach}});
    out += &update_errors("csidrivers", &driver(true), &driver(false));
    let tolerations = json!([{"key": "a"}, {"key": "a"}]);
    out += &create_errors(
        "runtimeclasses",
        json!({"handler": "runc", "scheduling": {"tolerations": tolerations}}),
    );
    out += &update_errors("runtimeclasses", &json!({"handler": "a"}), &json!({"handler": "b"}));
    expect_test::expect![[r#"
        provisioner: Required value
        reclaimPolicy: Unsupported value: "Recycle": supported values: "Delete", "Retain"
        allowedTopologies[0].matchLabelExpressions[0].values: Required value
        allowedTopologies[0].matchLabelExpressions[1].values[1]: Duplicate value: "a"
        allowedTopologies[0].matchLabelExpressions[1].key: Duplicate value: "zone"
        provisioner: Invalid value: "b": field is immutable
        volumeBindingMode: Invalid value: "WaitForFirstConsumer": field is immutable
        spec.fsGroupPolicy: Unsupported value: "Bogus": supported values: "File", "None", "ReadWriteOnceWithFSType"
        spec.tokenRequests[1].audience: Duplicate value: "a"
        spec.tokenRequests[1].expirationSeconds: Invalid value: 1: may not specify a duration less than 10 minutes
        spec.nodeAllocatableUpdatePeriodSeconds: Invalid value: 5: must be greater than or equal to 10 seconds
        spec.attachedRequired: Invalid value: false: field is immutable
        scheduling.tolerations[1]: Duplicate value: {"key":"a"}
        handler: Invalid value: "b": field is immutable
    "#]]
    .assert_eq(&out);
}

#[test]
fn validates_attachments_csi_nodes_and_capacities() {
    let mut out =
        create_errors("volumeattachments", json!({"spec": {"attacher": "d", "nodeName": "n"}}));
    let attachment = |volume: &str| {
        let source = json!({"persistentVolumeName": volume});
        json!({"spec": {"attacher": "d", "nodeName": "n", "source": source}})
    };
    let errors = update_errors("volumeattachments", &attachment("v"), &attachment("w"));
    assert!(errors.ends_with(": field is immutable\n"), "{errors}");
    out += &create_errors(
        "csinodes",
        json!({"spec": {"drivers": [
            {"name": "d", "nodeID": "a"}, {"name": "d", "allocatable": {"count": -1}, "topologyKeys": ["a", "a"]},
        ]}}),
    );
    let node = |id: &str| json!({"spec": {"drivers": [{"name": "d", "nodeID": id}]}});
    out += &update_errors("csinodes", &node("a"), &node("b"));
    assert_eq!(
        update_errors("csinodes", &node("a"), &json!({"spec": {}})),
        "",
        "a driver may be removed"
    );
    let capacity =
        |class: &str, amount: &str| json!({"storageClassName": class, "capacity": amount});
    out += &update_errors("csistoragecapacities", &capacity("a", "1"), &capacity("b", "-1"));
    out += &create_errors("volumeattributesclasses", json!({"driverName": "d"}));
    let class = |speed: &str| json!({"driverName": "d", "parameters": {"speed": speed}});
    out += &update_errors("volumeattributesclasses", &class("low"), &class("high"));
    expect_test::expect![[r#"
        spec.source: Required value: must specify exactly one of inlineVolumeSpec and persistentVolumeName
        spec.drivers[1].name: Duplicate value: "d"
        spec.drivers[1].nodeID: Required value
        spec.drivers[1].allocatable.count: Invalid value: -1: must be greater than or equal to 0
        spec.drivers[1]: Duplicate value: "a"
        spec.drivers: Invalid value: {"name":"d","nodeID":"b"}: field is immutable
        capacity: Invalid value: "-1": must be greater than or equal to 0
        storageClassName: Invalid value: "b": field is immutable
        parameters: Required value: must contain at least one key/value pair
        parameters: Forbidden: updates to parameters are forbidden.
    "#]]
    .assert_eq(&out);
}
