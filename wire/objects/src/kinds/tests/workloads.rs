//! Tests for StatefulSet, DaemonSet, ControllerRevision and ReplicationController.

use kactor_json::{Value, json};

use super::{create_errors, kind, update_errors, workload};
use crate::meta;

fn web_workload() -> Value {
    workload(json!({"matchLabels": {"app": "web"}}), json!({"app": "web"}))
}

#[test]
fn validates_stateful_sets() {
    let claim =
        json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let mut set = web_workload();
    set["spec"]["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"}, "spec": claim}]);
    set["spec"]["template"]["spec"]["containers"][0]["volumeMounts"] =
        json!([{"name": "data", "mountPath": "/data"}]);
    assert_eq!(
        create_errors("statefulsets", set.clone()),
        "",
        "PVC templates can be mounted as volumes"
    );
    let mut invalid = workload(json!({}), json!({"app": "web"}));
    invalid["spec"]["replicas"] = json!(-1);
    invalid["spec"]["podManagementPolicy"] = json!("Bogus");
    invalid["spec"]["serviceName"] = json!("a.b");
    invalid["spec"]["updateStrategy"] = json!({"type": "RollingUpdate", "rollingUpdate": {"partition": -1, "maxUnavailable": "0%"}});
    invalid["spec"]["persistentVolumeClaimRetentionPolicy"] = json!({"whenScaled": "Bogus"});
    invalid["spec"]["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"}}]);
    let mut out = create_errors("statefulsets", invalid);
    let mut scaled = set.clone();
    scaled["spec"]["replicas"] = json!(5);
    assert_eq!(update_errors("statefulsets", &set, &scaled), "");
    scaled["spec"]["serviceName"] = json!("other");
    out += &update_errors("statefulsets", &set, &scaled);
    expect_test::expect![[r#"
        spec.podManagementPolicy: Invalid value: "Bogus": must be 'OrderedReady' or 'Parallel'
        spec.updateStrategy.rollingUpdate.partition: Invalid value: -1: must be greater than or equal to 0
        spec.updateStrategy.rollingUpdate.maxUnavailable: Invalid value: "0%": cannot be 0
        spec.persistentVolumeClaimRetentionPolicy.whenScaled: Unsupported value: "Bogus": supported values: "Delete", "Retain"
        spec.replicas: Invalid value: -1: must be greater than or equal to 0
        spec.selector: Invalid value: {}: empty selector is invalid for statefulset
        spec.serviceName: Invalid value: "a.b": must not contain dots
        spec.volumeClaimTemplates[0].spec.accessModes: Required value: at least 1 access mode is required
        spec.volumeClaimTemplates[0].spec.resources[storage]: Required value
        spec: Forbidden: updates to statefulset spec for fields other than 'replicas', 'ordinals', 'template', 'updateStrategy', 'revisionHistoryLimit', 'persistentVolumeClaimRetentionPolicy' and 'minReadySeconds' are forbidden
    "#]].assert_eq(&out);
}

#[test]
fn validates_daemon_sets() {
    assert_eq!(create_errors("daemonsets", web_workload()), "");
    let mut out = create_errors("daemonsets", workload(Value::Null, json!({"app": "web"})));
    out += &create_errors("daemonsets", workload(json!({}), json!({"app": "web"})));
    for strategy in [
        json!({"type": "Bogus"}),
        json!({"rollingUpdate": {"maxUnavailable": 0}}),
        json!({"rollingUpdate": {"maxSurge": "10%"}}),
    ] {
        let mut set = web_workload();
        set["spec"]["updateStrategy"] = strategy;
        out += &create_errors("daemonsets", set);
    }
    expect_test::expect![[r#"
        spec.template.metadata.labels: Invalid value: {"app":"web"}: `selector` does not match template `labels`
        spec.selector: Invalid value: {}: empty selector is invalid for daemonset
        spec.updateStrategy: Unsupported value: "Bogus": supported values: "OnDelete", "RollingUpdate"
        spec.updateStrategy.rollingUpdate.maxUnavailable: Required value: cannot be 0 when maxSurge is 0
        spec.updateStrategy.rollingUpdate.maxSurge: Invalid value: "10%": may not be set when maxUnavailable is non-zero
    "#]].assert_eq(&out);
}

#[test]
fn daemon_set_tracks_template_generation() {
    let (strategy, mut old) = (kind("daemonsets").strategy, web_workload());
    (strategy.prepare_create)(&mut old);
    let generations = |set: &Value| {
        let template_generation = meta::annotation(set, "deprecated.daemonset.template.generation");
        (meta::generation(set), template_generation.map(str::to_owned))
    };
    assert_eq!(generations(&old), (1, Some("1".to_owned())));
    let mut new = old.clone();
    new["spec"]["minReadySeconds"] = json!(5);
    (strategy.prepare_update)(&mut new, &old);
    assert_eq!(generations(&new), (2, Some("1".to_owned())));
    new["spec"]["template"]["spec"]["containers"][0]["image"] = json!("a:2");
    (strategy.prepare_update)(&mut new, &old);
    assert_eq!(generations(&new), (2, Some("2".to_owned())));
    let max_generation = i64::MAX.to_string();
    meta::set_annotation(&mut old, "deprecated.daemonset.template.generation", &max_generation);
    (strategy.prepare_update)(&mut new, &old);
    assert_eq!(generations(&new), (2, Some(max_generation)), "the generation saturates");
}

#[test]
fn validates_revisions_and_replication_controllers() {
    let mut out = create_errors("controllerrevisions", json!({"revision": -1}));
    let data = |it: i64| json!({"data": {"a": it}, "revision": 1});
    out += &update_errors("controllerrevisions", &data(1), &data(2));
    out += &create_errors("replicationcontrollers", json!({"spec": {}}));
    let mut other = web_workload();
    other["spec"]["selector"] = json!({"app": "other"});
    out += &create_errors("replicationcontrollers", other.clone());
    other["spec"]["selector"] = Value::Null;
    assert_eq!(
        create_errors("replicationcontrollers", other),
        "",
        "the selector defaults to the template's labels"
    );
    expect_test::expect![[r#"
        data: Required value: data is mandatory
        revision: Invalid value: -1: must be greater than or equal to 0
        data: Invalid value: {"a":2}: field is immutable
        spec.selector: Required value
        spec.template: Required value
        spec.template.metadata.labels: Invalid value: {"app":"web"}: `selector` does not match template `labels`
    "#]].assert_eq(&out);
}
