//! Tests for pod and template warnings.

use super::*;
use kactor_json::json;

fn warnings_for(pod: &Value) -> String {
    for_template(pod, &FieldPath::ROOT).iter().map(|it| format!("{it}\n")).collect()
}

#[test]
fn ordinary_pod_has_no_warnings() {
    let pod = json!({"metadata": {"name": "web"}, "spec": {
        "nodeSelector": {"kubernetes.io/os": "linux"},
        "imagePullSecrets": [{"name": "a"}, {"name": "b"}],
        "containers": [{
            "name": "c", "resources": {"limits": {"memory": "100Mi", "cpu": "100m"}},
            "env": [{"name": "A", "value": "1"}, {"name": "A", "value": "$(A)2"}],
            "ports": [{"containerPort": 53, "protocol": "TCP"}, {"containerPort": 53, "protocol": "UDP"}],
        }],
        "volumes": [{"name": "v", "configMap": {"name": "m", "items": [{"path": "a"}, {"path": "ab"}]}}],
    }});
    assert_eq!(for_pod(&pod, None), Vec::<String>::new());
}

#[test]
fn number_of_warnings_is_bounded() {
    let ports = vec![json!({"containerPort": 1}); 5000];
    let items = vec![json!({"key": "a", "path": "a"}); 5000];
    let volume = json!({"name": "v", "configMap": {"name": "m", "items": items}});
    let pod = json!({"spec": {"containers": [{"name": "c", "ports": ports}], "volumes": [volume]}});
    let n_warnings = for_template(&pod, &FieldPath::ROOT).len();
    assert!((2 * WARNINGS_MAX..3 * WARNINGS_MAX).contains(&n_warnings), "{n_warnings}");
}

#[test]
fn warns_about_deprecated_and_misleading_fields() {
    let pod = json!({
        "metadata": {"name": "a.b", "annotations": {
            "scheduler.alpha.kubernetes.io/critical-pod": "",
            "seccomp.security.alpha.kubernetes.io/pod": "x",
            "container.apparmor.security.beta.kubernetes.io/c": "x",
        }},
        "spec": {
            "nodeSelector": {"beta.kubernetes.io/os": "linux"},
            "terminationGracePeriodSeconds": -5,
            "imagePullSecrets": [{"name": "a"}, {"name": "a"}, {}],
            "hostAliases": [{"ip": "FD00::1"}, {"ip": "FD00::1"}],
            "topologySpreadConstraints": [{"topologyKey": "failure-domain.beta.kubernetes.io/zone"}],
            "affinity": {
                "podAffinity": {REQUIRED: [{"topologyKey": "a"}]},
                "nodeAffinity": {PREFERRED: [{"preference": {
                    "matchExpressions": [{"key": "node-role.kubernetes.io/master", "values": ["-"]}],
                }}]},
            },
            "containers": [{
                "name": "c", "resources": {"limits": {"memory": "100500m"}},
                "env": [{"name": "A", "value": "1"}, {"name": "A", "value": "2"}],
                "ports": [
                    {"containerPort": 80, "protocol": "TCP", "name": "a"},
                    {"containerPort": 80, "protocol": "TCP", "name": "b"},
                    {"containerPort": 80, "protocol": "TCP", "hostPort": 8, "name": "a"},
                    {"containerPort": 81, "protocol": "TCP", "hostIP": "10.0.0.1"},
                ],
            }],
            "volumes": [
                {"name": "g", "gitRepo": {}},
                {"name": "m", "configMap": {"name": "m", "items": [{"path": "a"}, {"path": "a/b"}]}},
                {"name": "p", "projected": {"sources": [
                    {}, {"serviceAccountToken": {"path": "t"}}, {"secret": {"name": "s", "items": [{"path": "t"}]}},
                ]}},
            ],
        },
    });
    expect_test::expect![[r#"
        spec.nodeSelector[beta.kubernetes.io/os]: deprecated since v1.14; use "kubernetes.io/os" instead
        spec.affinity.nodeAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].preference.matchExpressions[0].key: node-role.kubernetes.io/master is use "node-role.kubernetes.io/control-plane" instead
        spec.affinity.nodeAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].preference.matchExpressions[0].values[0]: - is invalid, a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyValue',  or 'my_value',  or '12345', regex used for validation is '(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?')
        spec.topologySpreadConstraints[0].topologyKey: failure-domain.beta.kubernetes.io/zone is deprecated since v1.17; use "topology.kubernetes.io/zone" instead
        spec.topologySpreadConstraints[0].labelSelector: a null labelSelector results in matching no pod
        metadata.annotations[scheduler.alpha.kubernetes.io/critical-pod]: non-functional in v1.16+; use the "priorityClassName" field instead
        metadata.annotations[seccomp.security.alpha.kubernetes.io/pod]: non-functional in v1.27+; use the "seccompProfile" field instead
        metadata.annotations[container.apparmor.security.beta.kubernetes.io/c]: deprecated since v1.30; use the "appArmorProfile" field instead
        spec.volumes[0].gitRepo: deprecated in v1.11, and disabled by default in v1.33+
        volume "m" (ConfigMap "m"): overlapping paths: "a/b" with "a"
        volume "p" (Projected) has no sources provided
        volume "p" (Projected): overlapping paths: "t" (Secret "s") with "t" (ServiceAccountToken)
        spec.hostAliases[1].ip: duplicate ip "FD00::1"
        spec.imagePullSecrets[1].name: duplicate name "a"
        spec.imagePullSecrets[2].name: invalid empty name ""
        spec.containers[0].resources.limits[memory]: fractional byte value "100500m" is invalid, must be an integer
        spec.containers[0].env[1]: hides previous definition of "A", which may be dropped when using apply
        spec.containers[0].ports[1]: duplicate port definition with spec.containers[0].ports[0]
        spec.containers[0].ports[2]: overlapping port definition with spec.containers[0].ports[0]
        spec.containers[0].ports[2]: overlapping port definition with spec.containers[0].ports[1]
        spec.containers[0].ports[3]: hostIP set without hostPort: {Name: HostPort:0 ContainerPort:81 Protocol:TCP HostIP:10.0.0.1}
        spec.containers[0].ports[2]: duplicate port name "a" with spec.containers[0].ports[0], services and probes that select ports by name will use spec.containers[0].ports[0]
        spec.terminationGracePeriodSeconds: must be >= 0; negative values are invalid and will be treated as 1
        spec.affinity.podAffinity.requiredDuringSchedulingIgnoredDuringExecution[0].labelSelector: a null labelSelector results in matching no pod
        spec.hostAliases[0].ip: IPv6 address "FD00::1" should be in RFC 5952 canonical format ("fd00::1")
        spec.hostAliases[1].ip: IPv6 address "FD00::1" should be in RFC 5952 canonical format ("fd00::1")
    "#]].assert_eq(&warnings_for(&pod));
    assert!(
        for_pod(&pod, None)[0].starts_with("metadata.name: this is used in the Pod's hostname")
    );
    assert_eq!(for_pod(&pod, Some(&pod)), Vec::<String>::new(), "updates get no warnings");
    let template = for_template(&pod, &FieldPath::new("spec.template"));
    assert!(template[0].starts_with("spec.template.spec.nodeSelector[beta.kubernetes.io/os]: "));
}
