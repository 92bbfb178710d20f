//! One invalid object for each rule, with the error path and type that kube-apiserver returns for it.

use kactor_json::{Value, json};

use super::{create_errors, update_errors, write_status};

/// Asserts each case's errors, written as "path: type". An empty string expects no errors.
#[track_caller]
fn assert_errors<'a>(cases: impl IntoIterator<Item = (String, &'a str)>) {
    let failures: Vec<String> = cases
        .into_iter()
        .filter(|(errors, expected)| super::pods::error_paths(errors).join("; ") != *expected)
        .map(|(errors, expected)| format!("expected {expected:?}, got:\n{errors}"))
        .collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

fn with_stored_metadata(mut object: Value) -> Value {
    object["metadata"] = json!({"name": "a", "namespace": "default", "uid": "u"});
    object
}

#[test]
fn validates_pod_volume_sources() {
    let pod = |mut source: Value| {
        source["name"] = json!("v");
        create_errors("pods", super::pods::pod(json!({}), json!({"volumes": [source]})))
    };
    assert_errors([
        (pod(json!({"image": {"reference": "a:1"}})), ""),
        (pod(json!({"image": {}})), "spec.volumes[0].image.reference: Required value"),
        (
            pod(json!({"image": {"reference": "a:1", "pullPolicy": "Sometimes"}})),
            "spec.volumes[0].image.pullPolicy: Unsupported value",
        ),
        (
            pod(json!({"nfs": {"server": "s", "path": "x"}})),
            "spec.volumes[0].nfs.path: Invalid value",
        ),
        (
            pod(json!({"gcePersistentDisk": {"pdName": "d", "partition": 256}})),
            "spec.volumes[0].persistentDisk.partition: Invalid value",
        ),
        (
            pod(json!({"iscsi": {"targetPortal": "p", "iqn": "disk", "lun": 0}})),
            "spec.volumes[0].iscsi.iqn: Invalid value",
        ),
        (pod(json!({"rbd": {"image": "i"}})), "spec.volumes[0].rbd.monitors: Required value"),
    ]);
}

#[test]
fn validates_pod_annotations_and_os() {
    let annotated = |key: &str, value: &str| {
        let mut pod = super::pods::pod(json!({}), json!({}));
        pod["metadata"] = json!({"name": "a", "annotations": {key: value}});
        create_errors("pods", pod)
    };
    let pod = |spec: Value| create_errors("pods", super::pods::pod(json!({}), spec));
    let cost = "controller.kubernetes.io/pod-deletion-cost";
    assert_errors([
        (annotated(cost, "-7"), ""),
        (
            annotated(cost, "not-a-number"),
            "metadata.annotations[controller.kubernetes.io/pod-deletion-cost]: Invalid value",
        ),
        (
            pod(json!({"os": {"name": "windows"}, "securityContext": {"runAsUser": 1}})),
            "spec.securityContext.runAsUser: Forbidden",
        ),
        (
            pod(json!({"securityContext": {"windowsOptions": {"hostProcess": true}}})),
            "spec.hostNetwork: Invalid value",
        ),
    ]);
}

#[test]
fn rejects_ambiguous_ips_and_cidrs() {
    let block = |cidr: &str| {
        create_errors(
            "networkpolicies",
            json!({"spec": {"ingress": [{"from": [{"ipBlock": {"cidr": cidr}}]}]}}),
        )
    };
    let service = |ip: &str| {
        create_errors("services", json!({"spec": {"ports": [{"port": 1}], "externalIPs": [ip]}}))
    };
    let node = |ranges: Value| create_errors("nodes", json!({"spec": {"podCIDRs": ranges}}));
    let service_cidr =
        |cidr: &str| create_errors("servicecidrs", json!({"spec": {"cidrs": [cidr]}}));
    assert_errors([
        (block("198.51.100.0/24"), ""),
        (block("198.51.100.9/24"), "spec.ingress[0].from[0].ipBlock.cidr: Invalid value"),
        (service("198.51.100.9"), ""),
        (service("198.051.100.9"), "spec.externalIPs[0]: Invalid value"),
        (service("::ffff:198.51.100.9"), "spec.externalIPs[0]: Invalid value"),
        (node(json!(["10.1.0.0/24", "fd00::/64"])), ""),
        (node(json!(["10.1.0.0/24", "10.2.0.0/24"])), "spec.podCIDRs: Invalid value"),
        (service_cidr("fd00::/112"), ""),
        (service_cidr("FD00:0::/112"), "spec.cidrs[0]: Invalid value"),
    ]);
}

#[test]
fn validates_specs_of_other_kinds() {
    let autoscaler = |scale_up: Value| {
        let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"});
        let spec =
            json!({"scaleTargetRef": target, "maxReplicas": 2, "behavior": {"scaleUp": scale_up}});
        create_errors("horizontalpodautoscalers", json!({"spec": spec}))
    };
    let claim = |toleration: Value| {
        let request =
            json!({"name": "r", "exactly": {"deviceClassName": "c", "tolerations": [toleration]}});
        create_errors("resourceclaims", json!({"spec": {"devices": {"requests": [request]}}}))
    };
    let event = |name: &str| {
        let involved_object = json!({"kind": "Role", "name": "r", "namespace": "default"});
        create_errors(
            "events",
            json!({"metadata": {"name": name}, "involvedObject": involved_object}),
        )
    };
    let inline = json!({"inlineVolumeSpec": {"csi": {"driver": "d", "volumeHandle": "h"}}});
    assert_errors([
        (autoscaler(json!({})), ""),
        (autoscaler(json!({"policies": []})), "spec.behavior.scaleUp.policies: Required value"),
        (claim(json!({"key": "k", "operator": "Exists"})), ""),
        (
            claim(json!({"key": "k", "operator": "Near"})),
            "spec.devices.requests[0].exactly.tolerations[0].operator: Unsupported value",
        ),
        (event("system:Viewer.18f"), ""),
        (event("a/b"), "metadata.name: Invalid value"),
        (
            create_errors("csidrivers", json!({"spec": {"serviceAccountTokenInSecrets": true}})),
            "spec.serviceAccountTokenInSecrets: Invalid value",
        ),
        (
            create_errors(
                "volumeattachments",
                json!({"spec": {"attacher": "d", "nodeName": "n", "source": inline}}),
            ),
            "spec.source.inlineVolumeSpec.accessModes: Required value",
        ),
    ]);
}

#[test]
fn validates_pod_status() {
    let terminated = json!([{"name": "c", "state": {"terminated": {"exitCode": 1}}}]);
    let running = || json!({"containerStatuses": [{"name": "c", "state": {"running": {}}}]});
    let write = |policy: &str, status: Value| {
        let mut old = with_stored_metadata(super::pods::pod(
            json!({}),
            json!({"restartPolicy": policy, "nodeName": "n"}),
        ));
        old["status"] = json!({"qosClass": "BestEffort", "containerStatuses": terminated});
        write_status("pods", "status", &old, status).1
    };
    let ips = |list: [&str; 2]| json!({"podIPs": list.map(|it| json!({"ip": it}))});
    assert_errors([
        (write("Never", json!({})), ""),
        (write("Never", json!({"qosClass": "Guaranteed"})), "status.qosClass: Invalid value"),
        (write("Never", json!({"podIP": "not-an-ip"})), "status.podIPs[0]: Invalid value"),
        (write("Never", ips(["10.0.0.1", "fd00::1"])), ""),
        (write("Never", ips(["10.0.0.1", "10.0.0.2"])), "status.podIPs: Invalid value"),
        (
            write("Never", json!({"observedGeneration": -1})),
            "status.observedGeneration: Invalid value",
        ),
        (write("Never", json!({"nominatedNodeName": "m"})), "status.nominatedNodeName: Forbidden"),
        (
            write("Never", json!({"resourceClaimStatuses": [{"name": "x"}]})),
            "status.resourceClaimStatuses[0].name: Invalid value",
        ),
        (write("Never", running()), "status.containerStatuses[0].state: Forbidden"),
        (write("OnFailure", running()), ""),
    ]);
}

#[test]
fn validates_status_of_other_kinds() {
    let write = |resource: &str, status: Value| {
        write_status(resource, "status", &with_stored_metadata(json!({"spec": {}})), status).1
    };
    let address = json!({"type": "InternalIP", "address": "10.0.0.1"});
    let condition = json!({"type": "A", "status": "Maybe", "reason": "R", "lastTransitionTime": "2020-01-01T00:00:00Z"});
    assert_errors([
        (
            write("nodes", json!({"addresses": [address, address]})),
            "status.addresses[1]: Duplicate value",
        ),
        (
            write("nodes", json!({"declaredFeatures": ["B", "A"]})),
            "status.declaredFeatures[1]: Invalid value",
        ),
        (
            write("poddisruptionbudgets", json!({"conditions": [condition]})),
            "status.conditions[0].status: Unsupported value",
        ),
        (
            write(
                "persistentvolumeclaims",
                json!({"allocatedResourceStatuses": {"storage": "Growing"}}),
            ),
            "status.allocatedResourceStatuses: Unsupported value",
        ),
        (
            write("volumeattachments", json!({"attachError": {"errorCode": -1}})),
            "status.attachError.errorCode: Invalid value",
        ),
        (
            write("replicasets", json!({"observedGeneration": -1})),
            "status.observedGeneration: Invalid value",
        ),
    ]);
}

#[test]
fn update_rejects_only_new_errors() {
    let policy = |ranges: &[&str]| {
        let from: Vec<Value> = ranges.iter().map(|it| json!({"ipBlock": {"cidr": it}})).collect();
        json!({"spec": {"ingress": [{"from": from}]}})
    };
    let update = |ranges: &[&str]| {
        update_errors("networkpolicies", &policy(&["10.0.0.1/8"]), &policy(ranges))
    };
    assert_errors([
        (update(&["10.0.0.1/8"]), ""),
        (update(&["192.0.2.0/24", "10.0.0.1/8"]), ""),
        (
            update(&["10.0.0.1/8", "10.0.0.2/8"]),
            "spec.ingress[0].from[1].ipBlock.cidr: Invalid value",
        ),
    ]);
}

#[test]
fn validates_pod_level_resize() {
    let amounts = |cpu: &str| json!({"cpu": cpu, "memory": "1Gi"});
    let sized = |request: &str, limit: &str| json!({"requests": amounts(request), "limits": amounts(limit)});
    let container = json!({"resources": {"requests": {"cpu": "1"}}});
    let mut old =
        with_stored_metadata(super::pods::pod(container, json!({"resources": sized("2", "4")})));
    let kind = super::kind("pods");
    (kind.strategy.apply_defaults)(&mut old);
    let resize = |resources: Value| {
        let mut new = old.clone();
        new["spec"]["resources"] = resources.clone();
        crate::writes::prepare_subresource(kind, "resize", &mut new, &old).expect("prepared");
        let errors =
            super::format_errors(&crate::writes::check_subresource(kind, "resize", &new, &old));
        let expected = if resources.is_null() { sized("2", "4") } else { resources };
        assert!(!errors.is_empty() || new["spec"]["resources"] == expected, "{new}");
        errors
    };
    assert_errors([
        (resize(sized("3", "8")), ""),
        (resize(sized("500m", "4")), "spec.resources.requests[cpu]: Invalid value"),
        (resize(sized("4", "4")), "spec: Invalid value"),
        (resize(json!({"requests": amounts("2")})), "spec.resources.limits: Forbidden"),
        (resize(Value::Null), ""),
    ]);
}
