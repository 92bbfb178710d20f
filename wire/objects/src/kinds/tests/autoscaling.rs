//! Tests for HorizontalPodAutoscaler validation and lossless conversion to autoscaling/v1.

use kactor_json::{Value, json};

use super::create_errors;
use crate::registry::{Kind, registry};

#[test]
fn validates_hpa() {
    let cpu = json!({"name": "cpu", "target": {"type": "Bogus", "averageUtilization": 0}});
    let policy = json!({"type": "Bogus", "value": 0, "periodSeconds": 2000});
    let hpa = json!({"spec": {
        "minReplicas": 0,
        "scaleTargetRef": {"name": "a/b"},
        "metrics": [{"type": "Pods"}, {"type": "Resource", "resource": cpu}],
        "behavior": {"scaleDown": {"stabilizationWindowSeconds": 9999, "policies": [policy]}},
    }});
    expect_test::expect![[r#"
        spec.maxReplicas: Required value: must be set and greater than 0
        spec.scaleTargetRef.kind: Required value
        spec.scaleTargetRef.name: Invalid value: "a/b": may not contain '/'
        spec.scaleTargetRef.apiVersion: Invalid value: "": apiVersion must specify API group
        spec.metrics[0].pods: Required value: must populate information for the given metric source
        spec.metrics[1].resource.target.type: Invalid value: "Bogus": must be either Utilization, Value, or AverageValue
        spec.metrics[1].resource.target.averageUtilization: Invalid value: 0: must be greater than 0
        spec.metrics: Forbidden: must specify at least one Object or External metric to support scaling to zero replicas
        spec.behavior.scaleDown.stabilizationWindowSeconds: Invalid value: 9999: must be less than or equal to 3600
        spec.behavior.scaleDown.policies[0].type: Unsupported value: "Bogus": supported values: "Percent", "Pods"
        spec.behavior.scaleDown.policies[0].value: Invalid value: 0: must be greater than zero
        spec.behavior.scaleDown.policies[0].periodSeconds: Invalid value: 2000: must be less than or equal to 1800
    "#]].assert_eq(&create_errors("horizontalpodautoscalers", hpa));
}

fn v1_kind() -> &'static Kind {
    registry()
        .by_resource("autoscaling", "v1", "horizontalpodautoscalers")
        .expect("the kind is registered")
}

fn stored_hpa() -> Value {
    let hits = json!({"metric": {"name": "hits"}, "target": {"type": "AverageValue", "averageValue": "10"}});
    let cpu = json!({"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 50}});
    let current =
        json!({"name": "cpu", "current": {"averageUtilization": 40, "averageValue": "100m"}});
    let policy = json!({"type": "Pods", "value": 1, "periodSeconds": 60});
    json!({
        "apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler",
        "metadata": {"name": "a", "annotations": {"user-annotation": "x"}},
        "spec": {
            "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}, "minReplicas": 1, "maxReplicas": 3,
            "metrics": [{"type": "Pods", "pods": hits}, {"type": "Resource", "resource": cpu}],
            "behavior": {"scaleDown": {"policies": [policy], "selectPolicy": "Max"}},
        },
        "status": {
            "currentReplicas": 2, "desiredReplicas": 2,
            "currentMetrics": [{"type": "Resource", "resource": current}],
            "conditions": [{"type": "AbleToScale", "status": "True", "observedGeneration": 2}],
        },
    })
}

#[test]
fn v1_stores_missing_fields_in_annotations() {
    let storage = v1_kind().storage_info().expect("stored");
    let v1 = (storage.from_storage)(stored_hpa());
    expect_test::expect![[r#"
        {
          "apiVersion": "autoscaling/v1",
          "kind": "HorizontalPodAutoscaler",
          "metadata": {
            "annotations": {
              "autoscaling.alpha.kubernetes.io/behavior": "{\"ScaleDown\":{\"Policies\":[{\"PeriodSeconds\":60,\"Type\":\"Pods\",\"Value\":1}],\"SelectPolicy\":\"Max\"}}",
              "autoscaling.alpha.kubernetes.io/conditions": "[{\"observedGeneration\":2,\"status\":\"True\",\"type\":\"AbleToScale\"}]",
              "autoscaling.alpha.kubernetes.io/current-metrics": "[{\"resource\":{\"currentAverageUtilization\":40,\"currentAverageValue\":\"100m\",\"name\":\"cpu\"},\"type\":\"Resource\"}]",
              "autoscaling.alpha.kubernetes.io/metrics": "[{\"pods\":{\"metricName\":\"hits\",\"targetAverageValue\":\"10\"},\"type\":\"Pods\"}]",
              "user-annotation": "x"
            },
            "name": "a"
          },
          "spec": {
            "maxReplicas": 3,
            "minReplicas": 1,
            "scaleTargetRef": {
              "apiVersion": "apps/v1",
              "kind": "Deployment",
              "name": "web"
            },
            "targetCPUUtilizationPercentage": 50
          },
          "status": {
            "currentCPUUtilizationPercentage": 40,
            "currentReplicas": 2,
            "desiredReplicas": 2
          }
        }"#]]
    .assert_eq(&serde_json::to_string_pretty(&v1).expect("json"));
    assert_eq!((storage.to_storage)(v1), stored_hpa());
}

#[test]
fn v1_update_preserves_status() {
    let kind = v1_kind();
    let storage = kind.storage_info().expect("stored");
    let old = (storage.from_storage)(stored_hpa());
    let mut new = old.clone();
    new["metadata"]["annotations"] = json!({});
    new["status"] = json!({});
    (kind.strategy.prepare_update)(&mut new, &old);
    let new = (storage.to_storage)(new);
    assert_eq!(new["status"], stored_hpa()["status"]);
    assert_eq!(
        new["spec"]["metrics"].as_array().map(Vec::len),
        Some(1),
        "the annotated metrics were removed"
    );
}

#[test]
fn external_metric_allows_zero_min_replicas() {
    let target = json!({"type": "AverageValue", "averageValue": "10"});
    let metric =
        json!({"type": "External", "external": {"metric": {"name": "jobs"}, "target": target}});
    let errors = |min: i64| {
        let mut hpa = json!({"spec": stored_hpa()["spec"].clone()});
        hpa["spec"]["minReplicas"] = json!(min);
        hpa["spec"]["metrics"] = json!([metric.clone()]);
        create_errors("horizontalpodautoscalers", hpa)
    };
    assert_eq!(errors(0), "");
    assert_eq!(
        errors(-1),
        "spec.minReplicas: Invalid value: -1: must be greater than or equal to 0\n"
    );
}

#[test]
fn v1_generation_counts_annotations_that_hold_the_spec() {
    let kind = v1_kind();
    let mut old = (kind.storage_info().expect("stored").from_storage)(stored_hpa());
    old["metadata"]["generation"] = json!(1);
    for (annotation, generation) in
        [("user-annotation", 1), ("autoscaling.alpha.kubernetes.io/metrics", 2)]
    {
        let mut new = old.clone();
        new["metadata"]["annotations"][annotation] = json!("[]");
        (kind.strategy.prepare_update)(&mut new, &old);
        assert_eq!(crate::meta::generation(&new), generation, "{annotation}");
    }
}
