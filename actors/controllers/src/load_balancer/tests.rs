//! Who gets which address, who announces it, and what is given back, by lives of small clusters.

use kactor_protocol::Timestamp;
use kactor_view::fixture::{self, key_of};
use serde_json::json;

use super::*;
use crate::testing::Life;

const NODES: &str = r#"
node/n1 ready=True .status.addresses=[{"type":"InternalIP","address":"192.0.2.1"}]
node/n2 ready=True .status.addresses=[{"type":"InternalIP","address":"192.0.2.2"}]
node/n3 ready=False .status.addresses=[{"type":"InternalIP","address":"192.0.2.3"}]
"#;

fn life(pool: &str, services: &str) -> Life {
    let annotations = json!({POOL_ANNOTATION: pool});
    let mut life = Life::new(&format!(
        "{NODES}\nns/kube-system .metadata.annotations={annotations}\n{services}"
    ));
    life.settle(&LoadBalancers);
    life
}

/// `a 192.0.2.65 by n1, b -`
fn places(life: &Life) -> String {
    let places = life.world.view().services().iter().map(|it| {
        let ips: Vec<&str> = it.ingress.iter().filter_map(|it| it["ip"].as_str()).collect();
        let ips = if ips.is_empty() { "-".to_owned() } else { ips.join("+") };
        let by = it.meta.annotation(ANNOUNCED_BY_ANNOTATION);
        let by = by.map(|it| format!(" by {it}")).unwrap_or_default();
        format!("{} {ips}{by}", it.meta.name())
    });
    places.collect::<Vec<_>>().join(", ")
}

#[test]
fn a_pool_gives_each_service_one_address_and_one_announcer() {
    for (services, expected) in [
        (
            "svc/a .spec.type=LoadBalancer\nsvc/b .spec.type=LoadBalancer\nsvc/c",
            "a 192.0.2.65 by n1, b 192.0.2.66 by n2, c -",
        ),
        // Who asks for an address comes first.
        (
            "svc/a .spec.type=LoadBalancer\nsvc/b .spec.type=LoadBalancer .spec.loadBalancerIP=192.0.2.65",
            "a 192.0.2.66 by n2, b 192.0.2.65 by n1",
        ),
        ("svc/a .spec.type=LoadBalancer .spec.loadBalancerIP=192.0.2.99", "a -"),
        ("svc/a .spec.type=LoadBalancer .spec.loadBalancerClass=example.com/lb", "a -"),
    ] {
        assert_eq!(places(&life("192.0.2.64/30", services)), expected, "{services}");
    }
}

#[test]
fn what_cannot_be_given_is_said_once() {
    let services = "svc/a .spec.type=LoadBalancer\nsvc/b .spec.type=LoadBalancer";
    let life = life("192.0.2.65", services);
    assert_eq!(places(&life), "a 192.0.2.65 by n1, b -");
    let facts = crate::plan::Facts::default();
    let key = everything();
    assert!(life.world.view().meta(&key).is_some(), "or what was told would be forgotten");
    let pass = Pass { view: life.world.view(), key: &key, facts: &facts, now: Timestamp::EPOCH };
    let mut told = Troubles::new();
    assert_eq!(
        LoadBalancers.reconcile(&pass, &mut told).to_string(),
        "warning svc/b SyncLoadBalancerFailed: Error syncing load balancer: failed to ensure load balancer: \
         no address is free in the pool 192.0.2.65-192.0.2.65\n"
    );
    assert_eq!(LoadBalancers.reconcile(&pass, &mut told).to_string(), "");
}

#[test]
fn a_lost_node_hands_over_and_a_returned_one_takes_nothing_back() {
    let mut life = life("192.0.2.64/30", "svc/a .spec.type=LoadBalancer");
    assert_eq!(places(&life), "a 192.0.2.65 by n1");
    let condition = |status: &str| json!([{"type": "Ready", "status": status}]);
    life.change(&key_of("node/n1"), "/status/conditions", condition("Unknown"));
    life.settle(&LoadBalancers);
    assert_eq!(places(&life), "a 192.0.2.65 by n2");
    assert!(life.log.last().unwrap().contains("status svc/a"), "{:?}", life.log);
    life.change(&key_of("node/n1"), "/status/conditions", condition("True"));
    life.settle(&LoadBalancers);
    assert_eq!(places(&life), "a 192.0.2.65 by n2");
    life.change(&key_of("node/n1"), "/status/conditions", condition("Unknown"));
    life.change(&key_of("node/n2"), "/status/conditions", condition("Unknown"));
    life.settle(&LoadBalancers);
    assert_eq!(places(&life), "a 192.0.2.65 by n2", "nobody is better");
}

#[test]
fn an_address_that_fell_out_of_the_pool_is_replaced_or_taken_away() {
    let services = "svc/a .spec.type=LoadBalancer\nsvc/b .spec.type=LoadBalancer\n\
                    svc/c .spec.type=LoadBalancer port=22";
    let mut life = life("192.0.2.64/29", services);
    assert_eq!(places(&life), "a 192.0.2.65 by n1, b 192.0.2.66 by n2, c 192.0.2.67 by n1");
    let (b, c) = ("b 192.0.2.66 by n2", "c 192.0.2.67 by n1");
    for (pool, expected) in [
        ("192.0.2.66,192.0.2.67,192.0.2.80", format!("a 192.0.2.80 by n1, {b}, {c}")),
        ("192.0.2.66-192.0.2.67", format!("a -, {b}, {c}")),
        ("nonsense", format!("a -, {b}, {c}")),
        ("", "a 192.0.2.1+192.0.2.2, b 192.0.2.1+192.0.2.2, c -".to_owned()),
    ] {
        life.change(&everything(), "/metadata/annotations", json!({POOL_ANNOTATION: pool}));
        life.settle(&LoadBalancers);
        assert_eq!(places(&life), expected, "{pool:?}");
    }
}

#[test]
fn a_heartbeat_wakes_nobody() {
    let mut world = fixture::parse("node/n1 ready=True");
    let beat = world.line("node/n1 ready=True label=a:b");
    assert!(LoadBalancers.wakes(&beat, world.view()).is_empty());
    let lost = world.line("node/n1 ready=Unknown");
    assert_eq!(LoadBalancers.wakes(&lost, world.view()), [everything()]);
}

#[test]
fn a_local_service_is_announced_where_its_endpoints_are() {
    let service = "svc/a .spec.type=LoadBalancer .spec.externalTrafficPolicy=Local";
    let slice = r#"slice/a-1 label=kubernetes.io/service-name:a .endpoints=[{"addresses":["10.244.0.2"],"nodeName":"n1","conditions":{"ready":false}},{"addresses":["10.244.1.2"],"nodeName":"n2","conditions":{"ready":true}}]"#;
    let services = format!("{service}\n{slice}");
    assert_eq!(places(&life("192.0.2.64/30", &services)), "a 192.0.2.65 by n2");
    assert_eq!(places(&life("192.0.2.64/30", service)), "a 192.0.2.65");
    assert_eq!(places(&life("", &services)), "a 192.0.2.2");
}

#[test]
fn without_a_pool_ready_nodes_lend_their_addresses_and_each_port_once() {
    let services = "svc/a .spec.type=LoadBalancer port=80\nsvc/b .spec.type=LoadBalancer port=80\n\
                    svc/c .spec.type=LoadBalancer port=81\nsvc/d .spec.type=LoadBalancer port=22\n\
                    svc/e .spec.type=LoadBalancer port=8472";
    let lent = "192.0.2.1+192.0.2.2";
    assert_eq!(places(&life("", services)), format!("a {lent}, b -, c {lent}, d -, e -"));
}

#[test]
fn an_address_is_given_back_before_the_service_goes() {
    let mut life =
        life("192.0.2.64/30", "svc/a .spec.type=LoadBalancer\nsvc/b .spec.type=LoadBalancer");
    let finalizers = life.field("services", "/metadata/finalizers");
    assert_eq!(finalizers[0].1, json!([FINALIZER]));
    life.change(&key_of("svc/a"), "/spec/type", json!("ClusterIP"));
    life.delete(&key_of("svc/b"), &"uid-svc-b".into());
    life.settle(&LoadBalancers);
    assert_eq!(places(&life), "a -");
    assert_eq!(life.field("services", "/metadata/finalizers")[0].1, json!([]));
    assert!(life.log.last().unwrap().contains("DeletingLoadBalancer: Deleting load balancer"));
}

#[test]
fn another_controller_has_the_services_to_itself() {
    let mut life = life("", "svc/a .spec.type=LoadBalancer port=80");
    assert_eq!(places(&life), "a 192.0.2.1+192.0.2.2");
    let annotations = json!({POOL_ANNOTATION: ELSEWHERE});
    life.change(&key_of("ns/kube-system"), "/metadata/annotations", annotations);
    life.settle(&LoadBalancers);
    assert_eq!(places(&life), "a -", "what was lent is given back");
    let theirs = json!({"loadBalancer": {"ingress": [{"ip": "198.51.100.7"}]}});
    life.change(&key_of("svc/a"), "/status", theirs);
    life.change(&key_of("svc/a"), "/metadata/finalizers", json!([FINALIZER]));
    life.settle(&LoadBalancers);
    assert_eq!(places(&life), "a 198.51.100.7");
    assert_eq!(life.field("services", "/metadata/finalizers")[0].1, json!([FINALIZER]));
}

const BOTH: &str = r#".spec.type=LoadBalancer .spec.ipFamilies=["IPv4","IPv6"]"#;
const SIX: &str = r#".spec.type=LoadBalancer .spec.ipFamilies=["IPv6"] .spec.clusterIP=fd01::7"#;

#[test]
fn a_pool_gives_an_address_of_each_family_or_says_which_it_lacks() {
    let pool = "192.0.2.64/30,fd00::/64";
    for (pool, services, expected, said) in [
        (
            pool,
            format!("svc/a {BOTH}\nsvc/b {SIX}"),
            "a 192.0.2.65+fd00::1 by n1, b fd00::2 by n2",
            "",
        ),
        (
            pool,
            format!("svc/a {BOTH} .spec.loadBalancerIP=fd00:0::9"),
            "a 192.0.2.65+fd00::9 by n1",
            "",
        ),
        (pool, format!("svc/a {SIX} .spec.loadBalancerIP=192.0.2.65"), "a -", "is no IPv6 address"),
        ("192.0.2.65", format!("svc/a {BOTH}"), "a 192.0.2.65 by n1", "no IPv6 address is free"),
        ("fd00::1", "svc/a .spec.type=LoadBalancer".to_owned(), "a -", "no IPv4 address is free"),
        ("", format!("svc/a {BOTH}"), "a 192.0.2.1+192.0.2.2", "no ready node has an IPv6 address"),
    ] {
        let life = life(pool, &services);
        assert_eq!(places(&life), expected, "{services}");
        let (view, key, facts) = (life.world.view(), everything(), crate::plan::Facts::default());
        let pass = Pass { view, key: &key, facts: &facts, now: Timestamp::EPOCH };
        let told = LoadBalancers.reconcile(&pass, &mut Troubles::new()).to_string();
        assert!(told.contains(said) && told.is_empty() == said.is_empty(), "{services}: {told}");
    }
}

#[test]
fn a_second_family_comes_and_goes_while_the_first_address_stays() {
    let mut life = life("fd00::/64,192.0.2.64/30", &format!("svc/a {SIX}\nsvc/b {SIX}"));
    for (families, expected) in [
        (json!(["IPv6", "IPv4"]), "a fd00::1 by n1, b fd00::2+192.0.2.65 by n2"),
        (json!(["IPv6"]), "a fd00::1 by n1, b fd00::2 by n2"),
    ] {
        life.change(&key_of("svc/b"), "/spec/ipFamilies", families);
        life.settle(&LoadBalancers);
        assert_eq!(places(&life), expected);
    }
}

#[test]
fn nodes_lend_the_addresses_of_a_services_families_and_each_family_has_its_ports() {
    let services =
        format!("svc/a .spec.type=LoadBalancer port=80\nsvc/b {SIX} port=80\nsvc/c {BOTH} port=81");
    let mut life = life("", &services);
    let addresses = ["192.0.2.1", "fd00::1"].map(|it| json!({"type": "InternalIP", "address": it}));
    life.change(&key_of("node/n1"), "/status/addresses", json!(addresses));
    life.settle(&LoadBalancers);
    assert_eq!(places(&life), "a 192.0.2.1+192.0.2.2, b fd00::1, c 192.0.2.1+192.0.2.2+fd00::1");
}

#[test]
fn a_service_that_an_early_release_stored_as_ipv6_keeps_the_family_of_its_address() {
    let service =
        r#"svc/a .spec.type=LoadBalancer .spec.ipFamilies=["IPv6"] .spec.clusterIP=10.96.0.7"#;
    assert_eq!(places(&life("192.0.2.65", service)), "a 192.0.2.65 by n1");
}
