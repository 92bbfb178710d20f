//! Validation tests for the networking kinds.

use kactor_json::json;

use super::{cells, create_errors, format_errors, kind, update_errors};

#[test]
fn validates_ingresses() {
    let mut out = create_errors("ingresses", json!({"spec": {}}));
    out += &create_errors(
        "ingresses",
        json!({"spec": {"rules": [{"host": "10.0.0.1", "http": {"paths": [
            {"path": "a//b", "pathType": "Prefix", "backend": {}},
            {"path": "/", "pathType": "Bogus", "backend": {"service": {"name": "s", "port": {}}}},
            {"path": "/", "backend": {}},
        ]}}]}}),
    );
    let backend = json!({"service": {"name": "s", "port": {"number": 80}}});
    let mut ingress = json!({
        "metadata": {"name": "a", "annotations": {"kubernetes.io/ingress.class": "x"}},
        "spec": {"defaultBackend": backend, "rules": [{"host": "*.example.com"}], "tls": [{"hosts": ["*.example.com"]}]},
    });
    let warnings = kind("ingresses").strategy.warnings;
    out += &(warnings(&ingress, None).join("\n") + "\n");
    ingress["spec"]["ingressClassName"] = json!("y");
    out += &create_errors("ingresses", ingress.clone());
    expect_test::expect![[r#"
        spec: Invalid value: null: either `defaultBackend` or `rules` must be specified
        spec.rules[0].host: Invalid value: "10.0.0.1": must be a DNS name, not an IP address
        spec.rules[0].http.paths[0].path: Invalid value: "a//b": must be an absolute path
        spec.rules[0].http.paths[0].path: Invalid value: "a//b": must not contain '//'
        spec.rules[0].http.paths[0].backend: Invalid value: "": resource or service backend is required
        spec.rules[0].http.paths[1].pathType: Unsupported value: "Bogus": supported values: "Exact", "ImplementationSpecific", "Prefix"
        spec.rules[0].http.paths[1].backend: Required value: port name or number is required
        spec.rules[0].http.paths[2].pathType: Required value: pathType must be specified
        annotation "kubernetes.io/ingress.class" is deprecated, please use 'spec.ingressClassName' instead
        annotations.kubernetes.io/ingress.class: Invalid value: "x": must match `ingressClassName` when both are specified
    "#]]
    .assert_eq(&out);
    ingress["status"] =
        json!({"loadBalancer": {"ingress": [{"ip": "10.0.0.2"}, {"hostname": "h"}]}});
    assert_eq!(cells("ingresses", &ingress), "a|y|*.example.com|10.0.0.2,h|80, 443|");
}

#[test]
fn validates_ingress_classes_and_network_policies() {
    let parameters = json!({"kind": "K", "name": "n", "scope": "Namespace"});
    let mut out = create_errors(
        "ingressclasses",
        json!({"spec": {"controller": "x", "parameters": parameters}}),
    );
    let class = |controller: &str| json!({"spec": {"controller": controller}});
    out += &update_errors("ingressclasses", &class("a.b/c"), &class("a.b/d"));
    let ip_block =
        json!({"cidr": "10.0.0.0/8", "except": ["10.0.0.0/8", "11.0.0.0/9", "10.1.0.0/16"]});
    out += &create_errors(
        "networkpolicies",
        json!({"spec": {"policyTypes": ["Bogus"], "ingress": [{
            "ports": [{"port": 80, "endPort": 79}, {"endPort": 1}, {"port": "http", "protocol": "X"}],
            "from": [{}, {"ipBlock": ip_block, "podSelector": {}}, {"ipBlock": {"cidr": "x"}}],
        }]}}),
    );
    expect_test::expect![[r#"
        spec.controller: Invalid value: "x": must be a domain-prefixed path (such as "acme.io/foo")
        spec.parameters.namespace: Required value: `parameters.scope` is set to 'Namespace'
        spec.controller: Invalid value: "a.b/d": field is immutable
        spec.ingress[0].ports[0].endPort: Invalid value: 80: must be greater than or equal to `port`
        spec.ingress[0].ports[1].endPort: Invalid value: 1: may not be specified when `port` is not specified
        spec.ingress[0].ports[2].protocol: Unsupported value: "X": supported values: "SCTP", "TCP", "UDP"
        spec.ingress[0].from[0]: Required value: must specify a peer
        spec.ingress[0].from[1].ipBlock.except[0]: Invalid value: "10.0.0.0/8": must be a strict subset of `cidr`
        spec.ingress[0].from[1].ipBlock.except[1]: Invalid value: "11.0.0.0/9": must be a strict subset of `cidr`
        spec.ingress[0].from[1]: Forbidden: may not specify both ipBlock and another peer
        spec.ingress[0].from[2].ipBlock.cidr: Invalid value: "x": must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)
        spec.policyTypes[0]: Unsupported value: "Bogus": supported values: "Egress", "Ingress"
    "#]]
    .assert_eq(&out);
}

#[test]
fn defaults_policy_types_from_rules() {
    for (spec, types) in [
        (json!({}), json!(["Ingress"])),
        (json!({"egress": [{}]}), json!(["Ingress", "Egress"])),
        (json!({"policyTypes": ["Egress"]}), json!(["Egress"])),
    ] {
        let mut policy = json!({"spec": spec});
        (kind("networkpolicies").strategy.apply_defaults)(&mut policy);
        assert_eq!(policy["spec"]["policyTypes"], types);
    }
}

#[test]
fn validates_service_cidrs_and_ip_addresses() {
    let service_cidr = |cidrs: &[&str]| json!({"spec": {"cidrs": cidrs}});
    let mut out = create_errors("servicecidrs", json!({"spec": {}}));
    out += &create_errors("servicecidrs", service_cidr(&["10.0.0.0/24", "10.1.0.0/24"]));
    out += &create_errors("servicecidrs", service_cidr(&["10.0.0.0/24", "x"]));
    let dual_stack = service_cidr(&["10.0.0.0/24", "fd00::/112"]);
    assert_eq!(update_errors("servicecidrs", &service_cidr(&["10.0.0.0/24"]), &dual_stack), "");
    out += &update_errors("servicecidrs", &service_cidr(&["10.1.0.0/24"]), &dual_stack);
    let address =
        |name: &str| json!({"metadata": {"name": name}, "spec": {"parentRef": {"name": "s"}}});
    out += &create_errors("ipaddresses", address("FD00::1"));
    out += &create_errors("ipaddresses", address("10.0.0.1"));
    expect_test::expect![[r#"
        spec.cidrs: Required value: at least one CIDR required
        spec.cidrs: Invalid value: ["10.0.0.0/24","10.1.0.0/24"]: may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64
        spec.cidrs[1]: Invalid value: "x": must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)
        spec.cidrs[0]: Invalid value: "10.0.0.0/24": field is immutable
        metadata.name: Invalid value: "FD00::1": must be in canonical form ("fd00::1")
        spec.parentRef.resource: Required value
        spec.parentRef.resource: Required value
    "#]]
    .assert_eq(&out);
    let parent = json!({"resource": "services", "namespace": "default", "name": "s"});
    let allocated = json!({"metadata": {"name": "10.0.0.1"}, "spec": {"parentRef": parent}});
    assert_eq!(cells("ipaddresses", &allocated), "10.0.0.1|services/default/s|");
}

#[test]
fn only_load_balancer_may_have_ingress_status() {
    for (service_type, ingress, expected) in [
        ("LoadBalancer", json!({"ip": "192.0.2.1", "ipMode": "VIP"}), ""),
        ("LoadBalancer", json!({"hostname": "lb.example"}), ""),
        (
            "ClusterIP",
            json!({"ip": "192.0.2.1"}),
            "status.loadBalancer.ingress: Forbidden: may only be used when `spec.type` is 'LoadBalancer'\n",
        ),
        (
            "LoadBalancer",
            json!({"hostname": "lb.example", "ipMode": "VIP"}),
            "status.loadBalancer.ingress[0].ipMode: Forbidden: may not be specified when `ip` is not set\n",
        ),
    ] {
        let service = json!({"spec": {"type": service_type}, "status": {"loadBalancer": {"ingress": [ingress]}}});
        let errors = (crate::kinds::service::STATUS.validate)(&service, &json!({}));
        assert_eq!(format_errors(&errors), expected);
    }
}
