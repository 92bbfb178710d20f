//! Tests for the warnings of accepted objects.

use kactor_json::json;

use super::kind;
use crate::writes;

#[test]
fn warns_on_create() {
    let tokens = json!([{"audience": "a"}]);
    let old_label = "beta.kubernetes.io/os";
    let fraction = json!({"spec": {"resources": {"requests": {"storage": "1500m"}}}});
    let hard = |hard| json!({"spec": {"hard": hard}});
    let mut out = String::new();
    for (resource, object) in [
        ("mutatingwebhookconfigurations", json!({"metadata": {"name": "a.static.k8s.io"}})),
        ("validatingadmissionpolicybindings", json!({"metadata": {"name": "a.static.k8s.io"}})),
        ("validatingadmissionpolicies", json!({"metadata": {"name": "static.k8s.io"}})),
        ("resourcequotas", hard(json!({"cpu": "2", "limits.cpu": "1"}))),
        ("resourcequotas", hard(json!({"cpu": "2", "requests.cpu": "1", "limits.cpu": "1"}))),
        ("resourcequotas", hard(json!({"requests.memory": "2Gi", "limits.memory": "1Gi"}))),
        ("csidrivers", json!({"spec": {"tokenRequests": tokens}})),
        (
            "csidrivers",
            json!({"spec": {"tokenRequests": tokens, "serviceAccountTokenInSecrets": false}}),
        ),
        (
            "csistoragecapacities",
            json!({"nodeTopology": {
            "matchLabels": {old_label: "linux", "a": "b"}, "matchExpressions": [{"key": old_label}]}}),
        ),
        ("resourceslices", json!({"spec": {"driver": "GPU.example.com"}})),
        ("resourceslices", json!({"spec": {"driver": "gpu.example.com"}})),
        ("statefulsets", json!({"spec": {"volumeClaimTemplates": [fraction]}})),
    ] {
        for it in writes::warnings(kind(resource), &object, None) {
            out += &format!("{resource}: {it}\n");
        }
        if matches!(resource, "resourcequotas" | "csidrivers") {
            assert!(writes::warnings(kind(resource), &object, Some(&object)).is_empty());
        }
    }
    expect_test::expect![[r#"
        mutatingwebhookconfigurations: metadata.name: names ending with ".static.k8s.io" are reserved for static manifest-based configurations and cannot be managed via the API
        validatingadmissionpolicybindings: metadata.name: names ending with ".static.k8s.io" are reserved for static manifest-based configurations and cannot be managed via the API
        resourcequotas: ResourceQuota cpu (2) should be less than limits.cpu (1)
        resourcequotas: ResourceQuota requests.memory (2Gi) should be less than limits.memory (1Gi)
        csidrivers: spec.serviceAccountTokenInSecrets is unset; if supported by this CSI driver, set to true to prevent possible logging of tokens in volume attributes
        csistoragecapacities: nodeTopology.matchExpressions[0].key: beta.kubernetes.io/os is deprecated since v1.14; use "kubernetes.io/os" instead
        csistoragecapacities: nodeTopology.matchLabels.beta.kubernetes.io/os: deprecated since v1.14; use "kubernetes.io/os" instead
        resourceslices: spec.driver: driver names should be lowercase; "GPU.example.com" contains uppercase characters
        statefulsets: spec.volumeClaimTemplates[0].spec.resources.requests[storage]: fractional byte value "1500m" is invalid, must be an integer
    "#]]
    .assert_eq(&out);
}

#[test]
fn warns_about_non_canonical_ips_in_status() {
    let ips = json!([{"ip": "10.0.0.1"}, {"ip": "FD00::1"}]);
    let detail =
        r#"[1].ip: IPv6 address "FD00::1" should be in RFC 5952 canonical format ("fd00::1")"#;
    let with_ingress = json!({"status": {"loadBalancer": {"ingress": ips}}});
    for (resource, object, list) in [
        ("pods", &json!({"status": {"podIPs": ips}}), "podIPs"),
        ("pods", &json!({"status": {"hostIPs": ips}}), "hostIPs"),
        ("services", &with_ingress, "loadBalancer.ingress"),
        ("ingresses", &with_ingress, "loadBalancer.ingress"),
    ] {
        let warnings =
            |subresource| writes::subresource_warnings(kind(resource), subresource, object);
        assert_eq!(warnings("status"), [format!("status.{list}{detail}")]);
        assert!(warnings("resize").is_empty());
    }
}
