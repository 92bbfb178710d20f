//! Tests for defaulting, dropping of the fields of disabled feature gates, and table output.

use kactor_json::{Value, json};

use super::pods::pod;
use super::{cells, kind, write_status};
use crate::writes::{self, CreateContext};

fn prepare_for_create(resource: &str, mut object: Value) -> Value {
    let kind = kind(resource);
    object["metadata"]["name"] = json!("a");
    let namespace = if kind.is_namespaced() { "default" } else { "" };
    let context = CreateContext {
        namespace,
        uid: "u".into(),
        now: kactor_protocol::Timestamp::EPOCH,
        suffix: "",
    };
    writes::prepare_create(kind, &mut object, &context).expect("prepared");
    object
}

/// The object after an update that sends it back unchanged.
fn after_unchanged_update(resource: &str, old: &Value) -> Value {
    let mut new = old.clone();
    writes::prepare_update(kind(resource), &mut new, old).expect("prepared");
    assert_eq!(super::format_errors(&writes::check_update(kind(resource), &new, old)), "");
    new
}

fn with_volume(mut source: Value) -> Value {
    source["name"] = json!("v");
    pod(json!({}), json!({"volumes": [source]}))
}

#[test]
fn applies_defaults() {
    let image = |it: &str| pod(json!({"image": it}), json!({}));
    let policy = "/spec/containers/0/imagePullPolicy";
    let rbd = with_volume(json!({"rbd": {"monitors": ["m"], "image": "i"}}));
    let external = json!({"spec": {"type": "ExternalName", "externalName": "a.example", "internalTrafficPolicy": "Local"}});
    for (resource, object, pointer, expected) in [
        ("pods", image("nginx"), policy, Some(json!("Always"))),
        ("pods", image("FILLED_IN_LATER"), policy, Some(json!("IfNotPresent"))),
        ("pods", rbd, "/spec/volumes/0/rbd/pool", Some(json!("rbd"))),
        ("services", external, "/spec/internalTrafficPolicy", None),
        (
            "statefulsets",
            json!({}),
            "/spec/updateStrategy/rollingUpdate",
            Some(json!({"maxUnavailable": 1, "partition": 0})),
        ),
    ] {
        assert_eq!(
            prepare_for_create(resource, object).pointer(pointer),
            expected.as_ref(),
            "{resource} {pointer}"
        );
    }
}

#[test]
fn update_does_not_add_defaults_missing_from_older_release() {
    let source = json!({"monitors": ["m"], "image": "i"});
    let mut old = prepare_for_create("pods", with_volume(json!({"rbd": source})));
    old["spec"]["volumes"][0]["rbd"] = source;
    assert_eq!(after_unchanged_update("pods", &old), old);
}

#[test]
fn new_default_does_not_increment_generation() {
    for (resource, path, default) in [
        ("statefulsets", "spec.updateStrategy.rollingUpdate.maxUnavailable", json!(1)),
        ("csidrivers", "spec.preventPodSchedulingIfMissing", json!(false)),
    ] {
        let mut old = prepare_for_create(resource, json!({}));
        old["metadata"]["generation"] = json!(3);
        assert_eq!(crate::json::remove(&mut old, path).as_ref(), Some(&default), "{resource}");
        let mut new = old.clone();
        writes::prepare_update(kind(resource), &mut new, &old).expect("prepared");
        assert_eq!(crate::json::get(&new, path), &default, "{resource}");
        assert_eq!(new["metadata"]["generation"], 3, "{resource}");
    }
}

#[test]
fn update_keeps_omitted_pod_level_resources() {
    let limited = pod(json!({}), json!({"resources": {"limits": {"cpu": "1"}}}));
    let old = prepare_for_create("pods", limited);
    let mut new = old.clone();
    crate::json::remove(&mut new, "spec.resources");
    writes::prepare_update(kind("pods"), &mut new, &old).expect("prepared");
    assert_eq!(new["spec"], old["spec"]);
}

#[test]
fn drops_feature_gated_fields_unless_kactor_supports_them() {
    let with_scheduling_group = pod(json!({}), json!({"schedulingGroup": {"podGroupName": "g"}}));
    let bundle = with_volume(
        json!({"projected": {"sources": [{"clusterTrustBundle": {"name": "b", "path": "p"}}]}}),
    );
    let cross_namespace_source = json!({"spec": {"dataSourceRef": {"apiGroup": "a.example", "kind": "K", "name": "n", "namespace": "other"}}});
    let signal = pod(json!({"lifecycle": {"stopSignal": "SIGINT"}}), json!({}));
    let parallel = json!({"spec": {"updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 2}}}});
    for (resource, object, pointer, is_kept) in [
        ("pods", with_scheduling_group.clone(), "/spec/schedulingGroup", false),
        (
            "deployments",
            json!({"spec": {"template": with_scheduling_group}}),
            "/spec/template/spec/schedulingGroup",
            false,
        ),
        ("pods", bundle, "/spec/volumes/0/projected/sources/0/clusterTrustBundle", true),
        ("persistentvolumeclaims", cross_namespace_source, "/spec/dataSourceRef", false),
        (
            "leases",
            json!({"spec": {"strategy": "OldestEmulationVersion"}}),
            "/spec/strategy",
            false,
        ),
        ("pods", signal, "/spec/containers/0/lifecycle/stopSignal", true),
        ("statefulsets", parallel, "/spec/updateStrategy/rollingUpdate/maxUnavailable", true),
    ] {
        assert_eq!(
            prepare_for_create(resource, object).pointer(pointer).is_some(),
            is_kept,
            "{resource} {pointer}"
        );
    }
}

#[test]
fn stored_disabled_field_survives_update() {
    let mut old = prepare_for_create("pods", pod(json!({}), json!({})));
    old["spec"]["schedulingGroup"] = json!({"podGroupName": "g"});
    assert_eq!(after_unchanged_update("pods", &old), old);
}

#[test]
fn controlled_replica_set_keeps_disabled_fields() {
    let template = pod(json!({}), json!({"schedulingGroup": {"podGroupName": "g"}}));
    let owners = json!([{"apiVersion": "apps/v1", "kind": "Deployment", "name": "d", "uid": "d", "controller": true}]);
    let set = json!({"metadata": {"ownerReferences": owners}, "spec": {"template": template}});
    assert!(
        prepare_for_create("replicasets", set)
            .pointer("/spec/template/spec/schedulingGroup")
            .is_some()
    );
}

#[test]
fn pod_ip_and_pod_ips_stay_in_sync() {
    let old = prepare_for_create("pods", pod(json!({}), json!({})));
    for status in [json!({"podIP": "10.0.0.1"}), json!({"podIPs": [{"ip": "10.0.0.1"}]})] {
        let status = &write_status("pods", "status", &old, status).0["status"];
        assert_eq!(
            (&status["podIP"], &status["podIPs"]),
            (&json!("10.0.0.1"), &json!([{"ip": "10.0.0.1"}]))
        );
    }
}

#[test]
fn pod_prints_completed_only_if_no_container_failed() {
    let terminated = |code: i64| {
        let reason = if code == 0 { "Completed" } else { "Error" };
        json!({"state": {"terminated": {"exitCode": code, "reason": reason}}})
    };
    for (codes, expected) in [([0, 0], "|Completed|"), ([0, 3], "|Error|"), ([3, 0], "|Error|")] {
        let row = cells("pods", &json!({"status": {"containerStatuses": codes.map(terminated)}}));
        assert!(row.contains(expected), "{codes:?}: {row}");
    }
}

#[test]
fn pv_records_phase_transition_time() {
    let (earlier, now) = ("2020-01-01T00:00:00Z", kactor_protocol::Timestamp::EPOCH);
    let old = json!({"status": {"phase": "Available", "lastPhaseTransitionTime": earlier}});
    for (phase, expected) in [("Available", earlier.to_owned()), ("Bound", now.rfc3339())] {
        let mut new = json!({"status": {"phase": phase}});
        writes::set_timestamps(kind("persistentvolumes"), &mut new, &old, now);
        assert_eq!(new["status"]["lastPhaseTransitionTime"], expected);
    }
}
