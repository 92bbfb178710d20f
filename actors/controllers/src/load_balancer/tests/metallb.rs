//! Tests of MetalLB's annotations for requesting and sharing load balancer IPs.
//!
//! `a 192.0.2.75 by n1` means that Service `a` has that IP and node n1 announces it; `a -` means that it has no IP.

use kactor_model::well_known::METALLB_IPS_ANNOTATION as REQUEST;

use super::*;

const POOL: &str = "192.0.2.70-192.0.2.79,fd00::/64";
const SHARED: (&str, &str) = ("metallb.io/allow-shared-ip", "names");

/// Returns the fixture line of a Service with one port, such as `53/UDP`.
fn service(name: &str, port: &str, annotations: &[(&str, &str)], fields: &str) -> String {
    let (port, protocol) = port.split_once('/').unwrap();
    let ports = json!([{"port": port.parse::<u16>().unwrap(), "protocol": protocol}]);
    let annotations = json!(annotations.iter().copied().collect::<BTreeMap<_, _>>());
    format!(
        "svc/{name} .spec.type=LoadBalancer .spec.ports={ports} .metadata.annotations={annotations} {fields}\n"
    )
}

#[track_caller]
fn check(pool: &str, services: &str, expected: &str, warning: &str) {
    let fake = settled_cluster(pool, services);
    assert_eq!(assignments(&fake), expected, "{services}");
    let (cache, key, observations) =
        (fake.fixture.cache(), singleton_key(), crate::plan::Observations::default());
    let ctx =
        ReconcileContext { cache, key: &key, observations: &observations, now: Timestamp::EPOCH };
    let plan = LoadBalancerController.reconcile(&ctx, &mut ReportedErrors::new()).to_string();
    assert!(plan.contains(warning) && plan.is_empty() == warning.is_empty(), "{services}: {plan}");
}

#[test]
fn annotation_requests_one_address_per_family() {
    let (dual_stack, field) =
        (r#".spec.ipFamilies=["IPv4","IPv6"]"#, ".spec.loadBalancerIP=192.0.2.75");
    for (annotation, fields, expected, warning) in [
        ((REQUEST, "192.0.2.75"), "", "a 192.0.2.75 by n1", ""),
        (("metallb.universe.tf/loadBalancerIPs", "192.0.2.75"), "", "a 192.0.2.75 by n1", ""),
        ((REQUEST, "fd00::9,192.0.2.75"), dual_stack, "a 192.0.2.75+fd00::9 by n1", ""),
        ((REQUEST, "192.0.2.75"), field, "a 192.0.2.75 by n1", ""),
        ((REQUEST, "192.0.2.76"), field, "a -", "both 192.0.2.76 and 192.0.2.75"),
        ((REQUEST, "192.0.2.99"), "", "a -", "not in the pool"),
        ((REQUEST, "nas"), "", "a -", "invalid requested IP \"nas\" in metallb.io/loadBalancerIPs"),
        (("metallb.io/address-pool", "lan"), "", "a 192.0.2.70 by n1", "metallb.io/address-pool"),
    ] {
        check(POOL, &service("a", "80/TCP", &[annotation], fields), expected, warning);
    }
    check("", &service("a", "80/TCP", &[(REQUEST, "192.0.2.2")], ""), "a 192.0.2.2", "");
}

#[test]
fn services_share_an_address_if_keys_match_and_ports_differ() {
    let request = ".spec.loadBalancerIP=192.0.2.70";
    let local = format!("{request} .spec.externalTrafficPolicy=Local");
    let (old_prefix, other_key) =
        (("metallb.universe.tf/allow-shared-ip", "names"), (SHARED.0, "other"));
    let shared = "192.0.2.70 by n1";
    for (port, annotations, fields, expected, warning) in [
        ("53/UDP", &[SHARED][..], request, shared, ""),
        ("53/UDP", &[old_prefix], request, shared, ""),
        ("53/UDP", &[SHARED], "", shared, ""),
        ("53/TCP", &[SHARED], "", "192.0.2.71 by n2", ""),
        ("53/TCP", &[SHARED], request, "-", "service default/a, which also uses port 53/TCP"),
        ("53/UDP", &[other_key], request, "-", "the same annotation metallb.io/allow-shared-ip"),
        ("53/UDP", &[], request, "-", "already allocated to service default/a"),
        ("53/UDP", &[SHARED], &local, "-", "only services with the same selector"),
    ] {
        let services =
            service("a", "53/TCP", &[SHARED], request) + &service("b", port, annotations, fields);
        check(POOL, &services, &format!("a {shared}, b {expected}"), warning);
    }
}

#[test]
fn one_node_announces_a_shared_address() {
    let selector = r#".spec.selector={"app":"names"}"#;
    let local = format!("{selector} .spec.externalTrafficPolicy=Local");
    let slice = r#"slice/b-1 label=kubernetes.io/service-name:b .endpoints=[{"addresses":["10.244.1.2"],"nodeName":"n2"}]"#;
    let services =
        service("a", "53/TCP", &[SHARED], selector) + &service("b", "53/UDP", &[SHARED], &local);
    check(POOL, &(services + slice), "a 192.0.2.70 by n2, b 192.0.2.70 by n2", "");

    // `a` and `b` have no address in common, but each shares one with `c`.
    let services = service("a", "1/TCP", &[SHARED], "")
        + &service("b", "2/TCP", &[SHARED], r#".spec.ipFamilies=["IPv6"] .spec.clusterIP=fd01::7"#)
        + &service("c", "3/TCP", &[SHARED], r#".spec.ipFamilies=["IPv4","IPv6"]"#);
    let mut fake = settled_cluster(POOL, &services);
    let expected = "a 192.0.2.70 by n1, b fd00::1 by n1, c 192.0.2.70+fd00::1 by n1";
    assert_eq!(assignments(&fake), expected);
    let unreachable = json!([{"type": "Ready", "status": "Unknown"}]);
    fake.set_field(&key_of("node/n1"), "/status/conditions", unreachable);
    fake.settle(&LoadBalancerController);
    assert_eq!(assignments(&fake), expected.replace("n1", "n2"));
}
