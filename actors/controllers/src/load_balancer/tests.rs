//! Tests of address assignment, announcement and release.

use kactor_cache::fixture::{self, key_of};
use kactor_protocol::Timestamp;
use serde_json::json;

use super::*;
use crate::testing::FakeCluster;

mod metallb;
mod other_controllers;

const NODES: &str = r#"
node/n1 ready=True .metadata.annotations={} .status.addresses=[{"type":"InternalIP","address":"192.0.2.1"}]
node/n2 ready=True .status.addresses=[{"type":"InternalIP","address":"192.0.2.2"}]
node/n3 ready=False .status.addresses=[{"type":"InternalIP","address":"192.0.2.3"}]
"#;

fn settled_cluster(pool: &str, services: &str) -> FakeCluster {
    let annotations = json!({POOL_ANNOTATION: pool});
    let mut fake = FakeCluster::new(&format!(
        "{NODES}\nns/kube-system .metadata.annotations={annotations}\n{services}"
    ));
    fake.settle(&LoadBalancerController);
    fake
}

/// Formats each Service's addresses and announcer, such as `a 192.0.2.65 by n1, b -`.
fn assignments(fake: &FakeCluster) -> String {
    let assignments = fake.fixture.cache().services().iter().map(|it| {
        let ips: Vec<&str> = it.ingress.iter().filter_map(|it| it["ip"].as_str()).collect();
        let ips = if ips.is_empty() { "-".to_owned() } else { ips.join("+") };
        let announcer = it.meta.annotation(ANNOUNCED_BY_ANNOTATION);
        let announcer = announcer.map(|it| format!(" by {it}")).unwrap_or_default();
        format!("{} {ips}{announcer}", it.meta.name())
    });
    assignments.collect::<Vec<_>>().join(", ")
}

#[test]
fn pool_assigns_address_and_announcer() {
    for (services, expected) in [
        (
            "svc/a .spec.type=LoadBalancer\nsvc/b .spec.type=LoadBalancer\nsvc/c",
            "a 192.0.2.65 by n1, b 192.0.2.66 by n2, c -",
        ),
        // A Service that requests an address comes first.
        (
            "svc/a .spec.type=LoadBalancer\nsvc/b .spec.type=LoadBalancer .spec.loadBalancerIP=192.0.2.65",
            "a 192.0.2.66 by n2, b 192.0.2.65 by n1",
        ),
        ("svc/a .spec.type=LoadBalancer .spec.loadBalancerIP=192.0.2.99", "a -"),
        ("svc/a .spec.type=LoadBalancer .spec.loadBalancerClass=example.com/lb", "a -"),
    ] {
        assert_eq!(
            assignments(&settled_cluster("192.0.2.64/30", services)),
            expected,
            "{services}"
        );
    }
}

#[test]
fn reports_assignment_error_once() {
    let services = "svc/a .spec.type=LoadBalancer\nsvc/b .spec.type=LoadBalancer";
    let fake = settled_cluster("192.0.2.65", services);
    assert_eq!(assignments(&fake), "a 192.0.2.65 by n1, b -");
    let observations = crate::plan::Observations::default();
    let key = singleton_key();
    assert!(
        fake.fixture.cache().meta(&key).is_some(),
        "the key's object must exist, or its state would be dropped"
    );
    let ctx = ReconcileContext {
        cache: fake.fixture.cache(),
        key: &key,
        observations: &observations,
        now: Timestamp::EPOCH,
    };
    let mut reported = ReportedErrors::new();
    assert_eq!(
        LoadBalancerController.reconcile(&ctx, &mut reported).to_string(),
        "warning svc/b SyncLoadBalancerFailed: Error syncing load balancer: failed to ensure load balancer: \
         no address is free in the pool 192.0.2.65-192.0.2.65\n"
    );
    assert_eq!(LoadBalancerController.reconcile(&ctx, &mut reported).to_string(), "");
}

#[test]
fn announcer_fails_over_and_does_not_fail_back() {
    let mut fake = settled_cluster("192.0.2.64/30", "svc/a .spec.type=LoadBalancer");
    assert_eq!(assignments(&fake), "a 192.0.2.65 by n1");
    let condition = |status: &str| json!([{"type": "Ready", "status": status}]);
    fake.set_field(&key_of("node/n1"), "/status/conditions", condition("Unknown"));
    fake.settle(&LoadBalancerController);
    assert_eq!(assignments(&fake), "a 192.0.2.65 by n2");
    assert!(fake.log.last().unwrap().contains("status svc/a"), "{:?}", fake.log);
    fake.set_field(&key_of("node/n1"), "/status/conditions", condition("True"));
    fake.settle(&LoadBalancerController);
    assert_eq!(assignments(&fake), "a 192.0.2.65 by n2");
    fake.set_field(&key_of("node/n1"), "/status/conditions", condition("Unknown"));
    fake.set_field(&key_of("node/n2"), "/status/conditions", condition("Unknown"));
    fake.settle(&LoadBalancerController);
    assert_eq!(
        assignments(&fake),
        "a 192.0.2.65 by n2",
        "no node is eligible, so the announcer stays"
    );
}

#[test]
fn cordoned_node_hands_over_its_address_unless_no_other_can_take_it() {
    let mut fake = settled_cluster("192.0.2.64/30", "svc/a .spec.type=LoadBalancer");
    for (node, expected) in [("node/n1", "n2"), ("node/n2", "n2")] {
        fake.set_field(&key_of(node), "/spec", json!({"unschedulable": true}));
        fake.settle(&LoadBalancerController);
        assert_eq!(assignments(&fake), format!("a 192.0.2.65 by {expected}"));
    }
}

#[test]
fn node_in_another_subnet_gets_no_address_even_from_a_cordoned_node() {
    let services = "svc/a .spec.type=LoadBalancer\nsvc/b .spec.type=LoadBalancer";
    let mut fake = settled_cluster("192.0.2.64/29", services);
    let elsewhere = json!([{"type": "InternalIP", "address": "198.51.100.2"}]);
    fake.set_field(&key_of("node/n2"), "/status/addresses", elsewhere);
    fake.set_field(&key_of("node/n1"), "/spec", json!({"unschedulable": true}));
    fake.settle(&LoadBalancerController);
    assert_eq!(assignments(&fake), "a 192.0.2.65 by n1, b 192.0.2.66 by n1");
}

#[test]
fn node_behind_nat_serves_only_if_no_other_can() {
    for (pool, expected) in [
        ("192.0.2.65", ["a 192.0.2.65 by n2", "a 192.0.2.65 by n1"]),
        ("", ["a 192.0.2.2", "a 192.0.2.1"]),
    ] {
        let mut fake = settled_cluster(pool, "svc/a .spec.type=LoadBalancer");
        let outbound = json!({NAT_ANNOTATION: "outbound"});
        fake.set_field(&key_of("node/n1"), "/metadata/annotations", outbound);
        fake.settle(&LoadBalancerController);
        assert_eq!(assignments(&fake), expected[0]);
        let not_ready = json!([{"type": "Ready", "status": "False"}]);
        fake.set_field(&key_of("node/n2"), "/status/conditions", not_ready);
        fake.settle(&LoadBalancerController);
        assert_eq!(assignments(&fake), expected[1]);
    }
}

#[test]
fn replaces_or_withdraws_address_outside_pool() {
    let services = "svc/a .spec.type=LoadBalancer\nsvc/b .spec.type=LoadBalancer\n\
                    svc/c .spec.type=LoadBalancer port=22";
    let mut fake = settled_cluster("192.0.2.64/29", services);
    assert_eq!(assignments(&fake), "a 192.0.2.65 by n1, b 192.0.2.66 by n2, c 192.0.2.67 by n1");
    let (b, c) = ("b 192.0.2.66 by n2", "c 192.0.2.67 by n1");
    for (pool, expected) in [
        ("192.0.2.66,192.0.2.67,192.0.2.80", format!("a 192.0.2.80 by n1, {b}, {c}")),
        ("192.0.2.66-192.0.2.67", format!("a -, {b}, {c}")),
        ("invalid", format!("a -, {b}, {c}")),
        ("", "a 192.0.2.1+192.0.2.2, b 192.0.2.1+192.0.2.2, c -".to_owned()),
    ] {
        fake.set_field(&singleton_key(), "/metadata/annotations", json!({POOL_ANNOTATION: pool}));
        fake.settle(&LoadBalancerController);
        assert_eq!(assignments(&fake), expected, "{pool:?}");
    }
}

#[test]
fn heartbeat_does_not_requeue() {
    let mut fixture = fixture::parse("node/n1 ready=True");
    let heartbeat = fixture.apply_line("node/n1 ready=True label=a:b");
    assert!(
        crate::testing::affected_keys(&LoadBalancerController, &heartbeat, fixture.cache())
            .is_empty()
    );
    let unreachable = fixture.apply_line("node/n1 ready=Unknown");
    assert_eq!(
        crate::testing::affected_keys(&LoadBalancerController, &unreachable, fixture.cache()),
        [singleton_key()]
    );
}

#[test]
fn local_policy_uses_nodes_with_endpoints() {
    let service = "svc/a .spec.type=LoadBalancer .spec.externalTrafficPolicy=Local";
    let slice = r#"slice/a-1 label=kubernetes.io/service-name:a .endpoints=[{"addresses":["10.244.0.2"],"nodeName":"n1","conditions":{"ready":false}},{"addresses":["10.244.1.2"],"nodeName":"n2","conditions":{"ready":true}}]"#;
    let services = format!("{service}\n{slice}");
    assert_eq!(assignments(&settled_cluster("192.0.2.64/30", &services)), "a 192.0.2.65 by n2");
    assert_eq!(assignments(&settled_cluster("192.0.2.64/30", service)), "a 192.0.2.65");
    assert_eq!(assignments(&settled_cluster("", &services)), "a 192.0.2.2");
}

#[test]
fn without_pool_uses_node_addresses_once_per_port() {
    let services = "svc/a .spec.type=LoadBalancer port=80\nsvc/b .spec.type=LoadBalancer port=80\n\
                    svc/c .spec.type=LoadBalancer port=81\nsvc/d .spec.type=LoadBalancer port=22\n\
                    svc/e .spec.type=LoadBalancer port=8472";
    let node_ips = "192.0.2.1+192.0.2.2";
    assert_eq!(
        assignments(&settled_cluster("", services)),
        format!("a {node_ips}, b -, c {node_ips}, d -, e -")
    );
}

#[test]
fn releases_address_before_service_deletion() {
    let mut fake = settled_cluster(
        "192.0.2.64/30",
        "svc/a .spec.type=LoadBalancer\nsvc/b .spec.type=LoadBalancer",
    );
    let finalizers = fake.field("services", "/metadata/finalizers");
    assert_eq!(finalizers[0].1, json!([LOAD_BALANCER_FINALIZER]));
    fake.set_field(&key_of("svc/a"), "/spec/type", json!("ClusterIP"));
    fake.delete(&key_of("svc/b"), &"uid-svc-b".into());
    fake.settle(&LoadBalancerController);
    assert_eq!(assignments(&fake), "a -");
    assert_eq!(fake.field("services", "/metadata/finalizers")[0].1, json!([]));
    assert!(fake.log.last().unwrap().contains("DeletingLoadBalancer: Deleting load balancer"));
}

#[test]
fn defers_to_external_controller() {
    let mut fake = settled_cluster("", "svc/a .spec.type=LoadBalancer port=80");
    assert_eq!(assignments(&fake), "a 192.0.2.1+192.0.2.2");
    let annotations = json!({POOL_ANNOTATION: EXTERNAL_CONTROLLER});
    fake.set_field(&key_of("ns/kube-system"), "/metadata/annotations", annotations);
    fake.settle(&LoadBalancerController);
    assert_eq!(assignments(&fake), "a -", "the node addresses are released");
    let external_status = json!({"loadBalancer": {"ingress": [{"ip": "198.51.100.7"}]}});
    fake.set_field(&key_of("svc/a"), "/status", external_status);
    fake.set_field(&key_of("svc/a"), "/metadata/finalizers", json!([LOAD_BALANCER_FINALIZER]));
    fake.settle(&LoadBalancerController);
    assert_eq!(assignments(&fake), "a 198.51.100.7");
    assert_eq!(
        fake.field("services", "/metadata/finalizers")[0].1,
        json!([LOAD_BALANCER_FINALIZER])
    );
}

const DUAL_STACK: &str = r#".spec.type=LoadBalancer .spec.ipFamilies=["IPv4","IPv6"]"#;
const IPV6_ONLY: &str =
    r#".spec.type=LoadBalancer .spec.ipFamilies=["IPv6"] .spec.clusterIP=fd01::7"#;

#[test]
fn assigns_address_per_family_or_reports_missing_one() {
    let pool = "192.0.2.64/30,fd00::/64";
    for (pool, services, expected, message) in [
        (
            pool,
            format!("svc/a {DUAL_STACK}\nsvc/b {IPV6_ONLY}"),
            "a 192.0.2.65+fd00::1 by n1, b fd00::2 by n2",
            "",
        ),
        (
            pool,
            format!("svc/a {DUAL_STACK} .spec.loadBalancerIP=fd00:0::9"),
            "a 192.0.2.65+fd00::9 by n1",
            "",
        ),
        (
            pool,
            format!("svc/a {IPV6_ONLY} .spec.loadBalancerIP=192.0.2.65"),
            "a -",
            "is not an IPv6 address",
        ),
        (
            "192.0.2.65",
            format!("svc/a {DUAL_STACK}"),
            "a 192.0.2.65 by n1",
            "no IPv6 address is free",
        ),
        ("fd00::1", "svc/a .spec.type=LoadBalancer".to_owned(), "a -", "no IPv4 address is free"),
        (
            "",
            format!("svc/a {DUAL_STACK}"),
            "a 192.0.2.1+192.0.2.2",
            "no ready node has an IPv6 address",
        ),
    ] {
        let fake = settled_cluster(pool, &services);
        assert_eq!(assignments(&fake), expected, "{services}");
        let (cache, key, observations) =
            (fake.fixture.cache(), singleton_key(), crate::plan::Observations::default());
        let ctx = ReconcileContext {
            cache,
            key: &key,
            observations: &observations,
            now: Timestamp::EPOCH,
        };
        let reported =
            LoadBalancerController.reconcile(&ctx, &mut ReportedErrors::new()).to_string();
        assert!(
            reported.contains(message) && reported.is_empty() == message.is_empty(),
            "{services}: {reported}"
        );
    }
}

#[test]
fn changing_second_family_keeps_first_address() {
    let mut fake = settled_cluster(
        "fd00::/64,192.0.2.64/30",
        &format!("svc/a {IPV6_ONLY}\nsvc/b {IPV6_ONLY}"),
    );
    for (families, expected) in [
        (json!(["IPv6", "IPv4"]), "a fd00::1 by n1, b fd00::2+192.0.2.65 by n2"),
        (json!(["IPv6"]), "a fd00::1 by n1, b fd00::2 by n2"),
    ] {
        fake.set_field(&key_of("svc/b"), "/spec/ipFamilies", families);
        fake.settle(&LoadBalancerController);
        assert_eq!(assignments(&fake), expected);
    }
}

#[test]
fn ipv6_address_moves_to_a_node_with_ipv6() {
    let mut fake = settled_cluster("192.0.2.65,fd00::64", &format!("svc/a {DUAL_STACK}"));
    assert_eq!(assignments(&fake), "a 192.0.2.65+fd00::64 by n1");
    let addresses = ["192.0.2.2", "fd00::2"].map(|it| json!({"type": "InternalIP", "address": it}));
    fake.set_field(&key_of("node/n2"), "/status/addresses", json!(addresses));
    fake.settle(&LoadBalancerController);
    assert_eq!(assignments(&fake), "a 192.0.2.65+fd00::64 by n2");
}

#[test]
fn node_addresses_and_ports_are_per_family() {
    let services = format!(
        "svc/a .spec.type=LoadBalancer port=80\nsvc/b {IPV6_ONLY} port=80\nsvc/c {DUAL_STACK} port=81"
    );
    let mut fake = settled_cluster("", &services);
    let addresses = ["192.0.2.1", "fd00::1"].map(|it| json!({"type": "InternalIP", "address": it}));
    fake.set_field(&key_of("node/n1"), "/status/addresses", json!(addresses));
    fake.settle(&LoadBalancerController);
    assert_eq!(
        assignments(&fake),
        "a 192.0.2.1+192.0.2.2, b fd00::1, c 192.0.2.1+192.0.2.2+fd00::1"
    );
}

#[test]
fn legacy_ipv6_service_keeps_family_of_cluster_ip() {
    let service =
        r#"svc/a .spec.type=LoadBalancer .spec.ipFamilies=["IPv6"] .spec.clusterIP=10.96.0.7"#;
    assert_eq!(assignments(&settled_cluster("192.0.2.65", service)), "a 192.0.2.65 by n1");
}
