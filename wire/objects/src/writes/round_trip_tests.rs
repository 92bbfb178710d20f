//! Tests that a client which reads an object and writes it back with all zero values serialized does not change it.

use kactor_schema::{NodeShape, Schema, SchemaNode, ZeroValue};
use proptest::prelude::*;

use super::*;
use crate::registry::registry;

const NOW: Timestamp = Timestamp::from_seconds(1_800_000_000);
const CA: &str = "\
-----BEGIN CERTIFICATE-----
MIHlMIGYoAMCAQICAQEwBQYDK2VwMBIxEDAOBgNVBAMMB3Rlc3QtY2EwHhcNMjYx
MjMwMDUyMDQ1WhcNMzYxMjI3MDUyMDQ1WjASMRAwDgYDVQQDDAd0ZXN0LWNhMCow
BQYDK2VwAyEAEBDOPaK9ZIFaUxekrHRXv8vjOXkdJPNqnEBn+4a6OXyjEzARMA8G
A1UdEwEB/wQFMAMBAf8wBQYDK2VwA0EAGRVJfWh0ZZ1hjspGBC38fhThO4kRppvt
b2XwWBR4LoE45v12lOFiWgJIbLs14uEgdkZ0pJA+WnjIVNzkS5yGCA==
-----END CERTIFICATE-----
";
const STUB_REQUEST: &str = "MH8wMwIBADAAMCowBQYDK2VwAyEA22d6TeTdpIzMp4B9Oo4Lgaj/kfWmSKwUHjyHN4Pa0oqgADAFBgMrZXADQQBpOe1JMVJZPYN2jVtlOX05e02sEdgne52A/sVW/8J8kORYsdYvorXKrUusag3kpYuwJ7EH+csaCbbvyqpF1ZwP";

/// How a client serializes unset fields.
#[derive(Debug, Clone, Copy)]
enum UnsetStyle {
    /// `ZeroValues` sends every field with its zero value, like client-go without `omitempty`. `Nulls` sends unset
    /// fields as null, like Java clients.
    ZeroValues,
    Nulls,
}

/// Adds every unset struct field to the value, except those for which `should_omit` returns true.
fn add_unset_fields(
    node: SchemaNode<'_>,
    value: &mut Value,
    style: UnsetStyle,
    should_omit: &mut impl FnMut() -> bool,
) {
    match (node.shape(), value) {
        (NodeShape::Struct(fields), Value::Object(object)) => {
            for field in fields.fields() {
                if !object.contains_key(field.name()) && !should_omit() {
                    object.insert(
                        field.name().to_owned(),
                        unset_value(field.zero_value(), field.node(), style),
                    );
                }
                let value = object.get_mut(field.name());
                if let Some(value) = value.filter(|it| !it.is_null()) {
                    add_unset_fields(field.node(), value, style, should_omit);
                }
            }
        }
        (NodeShape::Map(value_node), Value::Object(object)) => {
            object.values_mut().for_each(|it| add_unset_fields(value_node, it, style, should_omit));
        }
        (NodeShape::List(list), Value::Array(items)) => {
            items.iter_mut().for_each(|it| add_unset_fields(list.items, it, style, should_omit));
        }
        _ => {}
    }
}

fn unset_value(unset: ZeroValue, node: SchemaNode<'_>, style: UnsetStyle) -> Value {
    use kactor_schema::Scalar::{Boolean, Bytes, Double, Int32, Int64, Text};
    match (unset, style, node.shape()) {
        (ZeroValue::KeptIfSet, _, _) => Value::Null,
        (ZeroValue::AlwaysWritten, _, NodeShape::Struct(_)) => json!({}),
        (ZeroValue::Omitted, UnsetStyle::Nulls, _) => Value::Null,
        (_, _, NodeShape::Struct(_) | NodeShape::Map(_)) => json!({}),
        (_, _, NodeShape::List(_)) => json!([]),
        (_, _, NodeShape::Scalar(Text | Bytes)) => json!(""),
        (_, _, NodeShape::Scalar(Boolean)) => json!(false),
        (_, _, NodeShape::Scalar(Int32 | Int64 | Double)) => json!(0),
        (_, _, NodeShape::Scalar(_)) => Value::Null,
    }
}

/// A certificate request with a PEM header and dummy content.
const PEM: &str = "LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlJQgotLS0tLUVORCBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0K";

/// A minimal handwritten manifest for every stored kind that can be created.
fn manifests() -> Vec<(&'static Kind, Value)> {
    let containers = json!([{
        "name": "c", "image": "busybox", "env": [{"name": "A"}], "ports": [{"containerPort": 80}],
        "livenessProbe": {"httpGet": {"port": 80}}, "volumeMounts": [{"name": "v", "mountPath": "/v"}],
    }]);
    let volumes = json!([{"name": "v", "configMap": {"name": "m"}}, {"name": "e"}]);
    let affinity = json!({"podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [
        {"weight": 1, "podAffinityTerm": {"topologyKey": "a", "labelSelector": {}}},
    ]}});
    let pod = json!({"containers": containers, "volumes": volumes, "affinity": affinity});
    let workload = json!({"spec": {
        "selector": {"matchLabels": {"a": "b"}},
        "template": {"metadata": {"labels": {"a": "b"}}, "spec": pod},
    }});
    let mut job_pod = pod.clone();
    job_pod["restartPolicy"] = json!("Never");
    let job = json!({"spec": {"template": {"spec": job_pod}}});
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"});
    let mut hpa = json!({"spec": {"scaleTargetRef": target, "maxReplicas": 3}});
    let role = json!({"rules": [{"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}]});
    let binding = json!({"roleRef": {"kind": "ClusterRole", "name": "r"}, "subjects": [{"kind": "User", "name": "u"}]});
    let involved_object = json!({"kind": "Pod", "namespace": "default", "name": "a"});
    let devices =
        json!({"devices": {"requests": [{"name": "r", "exactly": {"deviceClassName": "c"}}]}});
    let api_service = json!({"metadata": {"name": "v1.example.com"}, "spec": {
        "group": "example.com", "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1,
        "service": {"namespace": "default", "name": "a"}, "insecureSkipTLSVerify": true,
    }});
    let webhooks = json!({"webhooks": [{
        "name": "a.example.com", "clientConfig": {"url": "https://example.com/a"},
        "sideEffects": "None", "admissionReviewVersions": ["v1"],
    }]});
    let match_resources = json!({"resourceRules": [
        {"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]},
    ]});
    let bodies = [
        ("", "configmaps", json!({"data": {"a": ""}})),
        (
            "",
            "endpoints",
            json!({"subsets": [{"addresses": [{"ip": "10.0.0.1"}], "ports": [{"port": 1}]}]}),
        ),
        ("", "events", json!({"involvedObject": involved_object, "reason": "R", "type": "Normal"})),
        (
            "",
            "limitranges",
            json!({"spec": {"limits": [{"type": "Container", "max": {"cpu": "1"}}]}}),
        ),
        ("", "namespaces", json!({})),
        ("", "nodes", json!({"status": {"capacity": {"cpu": "1"}}})),
        ("", "pods", json!({"spec": pod})),
        ("", "podtemplates", json!({"template": workload["spec"]["template"]})),
        ("", "replicationcontrollers", json!({"spec": {"template": workload["spec"]["template"]}})),
        ("", "resourcequotas", json!({"spec": {"hard": {"pods": "5"}}})),
        ("", "secrets", json!({"stringData": {"a": "b"}})),
        ("", "serviceaccounts", json!({})),
        ("", "services", json!({"spec": {"selector": {"a": "b"}, "ports": [{"port": 80}]}})),
        ("apps", "controllerrevisions", json!({"data": {"a": 1}, "revision": 1})),
        ("apps", "daemonsets", workload.clone()),
        (
            "apiextensions.k8s.io",
            "customresourcedefinitions",
            json!({"metadata": {"name": "widgets.example.com"}, "spec": {
                "group": "example.com", "scope": "Namespaced", "names": {"kind": "Widget", "plural": "widgets"},
                "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {
                    "type": "object", "properties": {"spec": {"type": "object", "additionalProperties": {"type": "string"}}},
                }}}],
            }}),
        ),
        ("apps", "deployments", workload.clone()),
        ("apps", "replicasets", workload.clone()),
        ("apps", "statefulsets", workload),
        ("autoscaling", "horizontalpodautoscalers", hpa.clone()),
        ("batch", "cronjobs", json!({"spec": {"schedule": "@daily", "jobTemplate": job}})),
        ("batch", "jobs", job),
        ("coordination.k8s.io", "leases", json!({"spec": {"holderIdentity": "h"}})),
        (
            "discovery.k8s.io",
            "endpointslices",
            json!({"addressType": "IPv4", "endpoints": [{"addresses": ["10.0.0.1"]}]}),
        ),
        (
            "events.k8s.io",
            "events",
            json!({
                "regarding": involved_object, "reason": "R", "type": "Normal", "action": "A", "eventTime": "2027-01-15T08:00:00.000000Z",
                "reportingController": "k8s.io/x", "reportingInstance": "x",
            }),
        ),
        ("policy", "poddisruptionbudgets", json!({"spec": {"minAvailable": 1}})),
        ("rbac.authorization.k8s.io", "clusterrolebindings", binding.clone()),
        ("rbac.authorization.k8s.io", "clusterroles", role.clone()),
        ("rbac.authorization.k8s.io", "rolebindings", binding),
        ("rbac.authorization.k8s.io", "roles", role),
        (
            "",
            "persistentvolumes",
            json!({"spec": {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/v"}}}),
        ),
        (
            "",
            "persistentvolumeclaims",
            json!({"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}),
        ),
        (
            "networking.k8s.io",
            "ingresses",
            json!({"spec": {"defaultBackend": {"service": {"name": "a", "port": {"number": 80}}}}}),
        ),
        (
            "networking.k8s.io",
            "ingressclasses",
            json!({"spec": {"controller": "example.com/a", "parameters": {"kind": "K", "name": "n"}}}),
        ),
        (
            "networking.k8s.io",
            "networkpolicies",
            json!({"spec": {"ingress": [{"from": [{"podSelector": {}}], "ports": [{"port": 80}]}]}}),
        ),
        ("node.k8s.io", "runtimeclasses", json!({"handler": "runc"})),
        ("storage.k8s.io", "csidrivers", json!({"spec": {"tokenRequests": [{"audience": "a"}]}})),
        ("storage.k8s.io", "storageclasses", json!({"provisioner": "example.com/a"})),
        (
            "storage.k8s.io",
            "volumeattachments",
            json!({"spec": {"attacher": "d", "nodeName": "n", "source": {"persistentVolumeName": "v"}}}),
        ),
        (
            "storage.k8s.io",
            "csinodes",
            json!({"spec": {"drivers": [{"name": "d", "nodeID": "n"}]}}),
        ),
        (
            "storage.k8s.io",
            "csistoragecapacities",
            json!({"storageClassName": "c", "capacity": "1Gi"}),
        ),
        (
            "storage.k8s.io",
            "volumeattributesclasses",
            json!({"driverName": "d", "parameters": {"speed": "high"}}),
        ),
        (
            "storagemigration.k8s.io",
            "storageversionmigrations",
            json!({"spec": {"resource": {"resource": "secrets"}}}),
        ),
        ("networking.k8s.io", "servicecidrs", json!({"spec": {"cidrs": ["10.0.0.0/24"]}})),
        (
            "certificates.k8s.io",
            "certificatesigningrequests",
            json!({"spec": {"request": PEM, "signerName": "example.com/a", "usages": ["client auth"]}}),
        ),
        ("certificates.k8s.io", "clustertrustbundles", json!({"spec": {"trustBundle": CA}})),
        (
            "certificates.k8s.io",
            "podcertificaterequests",
            json!({"spec": {
                "signerName": "example.com/a", "podName": "p", "podUID": "1", "nodeName": "n", "nodeUID": "2",
                "serviceAccountName": "s", "serviceAccountUID": "3", "stubPKCS10Request": STUB_REQUEST,
            }}),
        ),
        (
            "flowcontrol.apiserver.k8s.io",
            "flowschemas",
            json!({"spec": {"priorityLevelConfiguration": {"name": "l"}}}),
        ),
        (
            "flowcontrol.apiserver.k8s.io",
            "prioritylevelconfigurations",
            json!({"spec": {"type": "Limited", "limited": {"limitResponse": {"type": "Queue", "queuing": {}}}}}),
        ),
        (
            "resource.k8s.io",
            "deviceclasses",
            json!({"spec": {"selectors": [{"cel": {"expression": "true"}}]}}),
        ),
        (
            "resource.k8s.io",
            "devicetaintrules",
            json!({"spec": {"taint": {"key": "k", "effect": "NoSchedule"}}}),
        ),
        ("resource.k8s.io", "resourceclaims", json!({"spec": devices})),
        ("resource.k8s.io", "resourceclaimtemplates", json!({"spec": {"spec": devices}})),
        (
            "resource.k8s.io",
            "resourceslices",
            json!({"spec": {"driver": "d", "nodeName": "n", "pool": {"name": "p", "resourceSliceCount": 1}}}),
        ),
        (
            "networking.k8s.io",
            "ipaddresses",
            json!({
                "metadata": {"name": "10.0.0.1"},
                "spec": {"parentRef": {"resource": "services", "namespace": "default", "name": "s"}},
            }),
        ),
        ("scheduling.k8s.io", "priorityclasses", json!({"value": 5})),
        ("apiregistration.k8s.io", "apiservices", api_service),
        ("admissionregistration.k8s.io", "mutatingwebhookconfigurations", webhooks.clone()),
        ("admissionregistration.k8s.io", "validatingwebhookconfigurations", webhooks),
        (
            "admissionregistration.k8s.io",
            "mutatingadmissionpolicies",
            json!({"spec": {
                "matchConstraints": match_resources, "reinvocationPolicy": "Never",
                "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": "[]"}}],
            }}),
        ),
        (
            "admissionregistration.k8s.io",
            "validatingadmissionpolicies",
            json!({"spec": {"matchConstraints": match_resources, "validations": [{"expression": "true"}]}}),
        ),
        (
            "admissionregistration.k8s.io",
            "mutatingadmissionpolicybindings",
            json!({"spec": {"policyName": "a", "matchResources": match_resources}}),
        ),
        (
            "admissionregistration.k8s.io",
            "validatingadmissionpolicybindings",
            json!({"spec": {"policyName": "a", "validationActions": ["Deny"]}}),
        ),
    ];
    let with_kind = |(group, resource, mut body): (&str, &str, Value)| {
        json::default_if_empty(&mut body, "metadata.name", "a");
        let kind: &'static Kind = registry().by_group_resource(group, resource).expect(resource);
        (kind, body)
    };
    // autoscaling/v1 serves the same stored kind.
    let hpa_v1 = registry().by_resource("autoscaling", "v1", "horizontalpodautoscalers");
    json::set(&mut hpa, "metadata.name", "a");
    let hpa_v1 = (&**hpa_v1.expect("autoscaling/v1"), hpa);
    bodies.into_iter().map(with_kind).chain([hpa_v1]).collect()
}

fn create(kind: &Kind, mut object: Value) -> Value {
    let namespace = if kind.is_namespaced() { "default" } else { "" };
    let context = CreateContext { namespace, uid: Uid::from("uid-1"), now: NOW, suffix: "abcde" };
    prepare_create(kind, &mut object, &context).expect("prepared");
    let errors = check_create(kind, &object);
    assert!(errors.is_empty(), "{}: {errors:?}", kind.kind);
    object
}

#[test]
fn every_stored_kind_has_a_manifest() {
    let all_manifests = manifests();
    for it in registry().iter().filter(|it| it.storage_info().is_some()) {
        let is_creatable = it.allows(crate::registry::Verb::Create);
        assert_eq!(
            all_manifests.iter().any(|(kind, _)| std::ptr::eq(*kind, &**it)),
            is_creatable,
            "{}",
            it.kind
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// `choices` omits some fields, because clients differ in which ones they send.
    #[test]
    fn round_trip_changes_nothing(choices in prop::collection::vec(any::<bool>(), 1..64)) {
        for (kind, manifest) in manifests() {
            let schema = Schema::of(kind.group, kind.version, kind.kind).expect(kind.kind);
            let stored = create(kind, manifest.clone());
            for style in [UnsetStyle::ZeroValues, UnsetStyle::Nulls] {
                let mut choice_iter = choices.iter().cycle();
                let mut should_omit = || *choice_iter.next().unwrap_or(&false);
                let mut sent = stored.clone();
                add_unset_fields(schema.root(), &mut sent, style, &mut should_omit);
                prepare_update(kind, &mut sent, &stored).expect("prepared");
                prop_assert_eq!(&sent, &stored, "{} {:?}", kind.kind, style);
                prop_assert!(check_update(kind, &sent, &stored).is_empty(), "{}", kind.kind);

                let mut sent = manifest.clone();
                add_unset_fields(schema.root(), &mut sent, style, &mut should_omit);
                prop_assert_eq!(&create(kind, sent), &stored, "{} created {:?}", kind.kind, style);
            }
        }
    }
}

/// Older releases stored zero values. A no-op update of such an object must not increment its generation.
#[test]
fn no_op_update_of_object_with_stored_zero_values_changes_nothing() {
    for (kind, manifest) in manifests() {
        let schema = Schema::of(kind.group, kind.version, kind.kind).expect(kind.kind);
        let stored = create(kind, manifest);
        let mut older = stored.clone();
        add_unset_fields(schema.root(), &mut older, UnsetStyle::ZeroValues, &mut || false);
        json::prune_nulls(&mut older);
        let mut sent = older.clone();
        prepare_update(kind, &mut sent, &older).expect("prepared");
        assert_eq!(meta::generation(&sent), meta::generation(&stored), "{}", kind.kind);
        assert_eq!(sent["spec"], stored["spec"], "{}", kind.kind);
        assert!(check_update(kind, &sent, &older).is_empty(), "{}", kind.kind);
    }
}
