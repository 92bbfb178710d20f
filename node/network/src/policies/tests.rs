//! Tests of the NetworkPolicy rules computed from the control plane's policy data, which arrives in chunks.
//!
//! `Subjects` lists the local pods with the policies that select them, `Peers` the addresses that a selector matches,
//! and `Sockets` what a named port resolves to. In the output, `own TCP sql` is the named port `sql` of local pods.

use expect_test::{Expect, expect};
use kactor_json::json;

use super::*;

/// Builds a cache with one policy that selects `db` (10.244.0.2) and has these rules.
fn cache_with_policy(ingress: Value, egress: Value) -> PolicyCache {
    let mut cache = PolicyCache::default();
    let policy = json!({"namespace": "default", "name": "db", "uid": "u", "ingress": ingress, "egress": egress});
    let port = json!({"name": "sql", "protocol": "TCP", "port": 5432});
    let subjects = json!({
        "uid-db": {"policies": ["default/db"], "ports": [port]},
        "uid-unselected": {"policies": [], "ports": [port]},
        "uid-remote": {"policies": ["default/db"], "ports": []},
    });
    for (name, chunk) in [
        ("group web 10.244.1", json!({"Peers": {"group": "web", "addresses": ["10.244.1.2"]}})),
        ("group web 10.244.2", json!({"Peers": {"group": "web", "addresses": ["10.244.2.2"]}})),
        (
            "group TCP http 10.244.1",
            json!({"Sockets": {"group": "TCP http", "protocol": "TCP", "sockets": ["10.244.1.2:8080"]}}),
        ),
        ("policy default/db", json!({ "Policy": policy })),
        ("subjects", json!({ "Subjects": subjects })),
    ] {
        cache.apply_change(name, Some(&chunk)).unwrap();
    }
    cache
}

fn addresses() -> BTreeMap<String, IpAddr> {
    let entry = |uid: &str, last| (uid.to_owned(), IpAddr::from([10, 244, 0, last]));
    [entry("uid-db", 2), entry("uid-unselected", 3)].into()
}

fn check(ingress: Value, egress: Value, expected: Expect) {
    expected.assert_eq(
        &plan_for_family(IpFamily::V4, &cache_with_policy(ingress, egress), &addresses())
            .to_string(),
    );
}

#[test]
fn policy_isolates_pods_and_allows_its_rules() {
    check(
        json!([]),
        Value::Null,
        expect![[r#"
            ingress of 10.244.0.2 by default/db
            TCP http: 10.244.1.2:8080
            web: {10.244.1.2, 10.244.2.2}
        "#]],
    );
    let numbers = |protocol: &str, first: u16, last: u16| json!({"Numbers": {"protocol": protocol, "first": first, "last": last}});
    let block =
        |cidr: &str| json!({"Block": {"cidr": cidr, "except": ["10.1.0.0/16", "fd00::/16"]}});
    check(
        json!([
            {"peers": [{"Pods": "web"}, block("10.0.0.0/8")], "ports": [numbers("UDP", 53, 53)]},
            {"peers": null, "ports": [{"Named": {"protocol": "TCP", "name": "sql"}}]},
        ]),
        json!([{"peers": [block("fd00::/8")], "ports": [{"Sockets": "TCP http"}]}, {}]),
        expect![[r#"
            ingress of 10.244.0.2 by default/db
            ingress by default/db: web or 10.0.0.0/8 without 10.1.0.0/16, 53-53/UDP
            ingress by default/db: any peer, own TCP sql
            egress of 10.244.0.2 by default/db
            egress by default/db: no peer, TCP http
            egress by default/db: any peer, every port
            TCP http: 10.244.1.2:8080
            own TCP sql: 10.244.0.2:5432 10.244.0.3:5432
            web: {10.244.1.2, 10.244.2.2}
        "#]],
    );
}

#[test]
fn ipv6_rules_isolate_same_pods_with_ipv6_blocks() {
    let block = |cidr: &str, except: &[&str]| json!({"Block": {"cidr": cidr, "except": except}});
    let mut cache = cache_with_policy(
        json!([
            {"peers": [block("fd00::/8", &["fd00:1::/32"])], "ports": [{"Named": {"protocol": "TCP", "name": "sql"}}]},
            {"peers": [block("0.0.0.0/0", &[])]},
        ]),
        json!([{"peers": [{"Pods": "web"}]}]),
    );
    let dual_stack_peers =
        json!({"Peers": {"group": "web", "addresses": ["10.244.1.2", "fd00:245::2"]}});
    cache.apply_change("group web 10.244.1", Some(&dual_stack_peers)).unwrap();
    let addresses = [("uid-db".to_owned(), "fd00:244::2".parse().unwrap())].into();
    expect![[r#"
        ingress of fd00:244::2 by default/db
        ingress by default/db: fd00::/8 without fd00:1::/32, own TCP sql
        ingress by default/db: no peer, every port
        egress of fd00:244::2 by default/db
        egress by default/db: web, every port
        TCP http:
        own TCP sql: fd00:244::2:5432
        web: {fd00:245::2}
    "#]]
    .assert_eq(&plan_for_family(IpFamily::V6, &cache, &addresses).to_string());
}

#[test]
fn pod_is_known_once_listed_or_without_policies() {
    let mut cache = PolicyCache::default();
    assert!(cache.knows_pod("uid-db"), "no policy watch was started");
    cache.begin_relist();
    assert!(!cache.knows_pod("uid-db"));
    cache.finish_relist();
    assert!(cache.knows_pod("uid-db") && !cache.isolates("uid-db"));
    let mut cache = cache_with_policy(json!([]), Value::Null);
    assert!(!cache.knows_pod("uid-db"), "the list is not complete yet");
    cache.finish_relist();
    let seen = ["uid-db", "uid-unselected", "uid-unknown"]
        .map(|it| (cache.knows_pod(it), cache.isolates(it)));
    assert_eq!(seen, [(true, true), (true, false), (false, false)]);
    cache.begin_relist();
    assert!(cache.isolates("uid-db"), "existing rules stay until the relist completes");
    cache.finish_relist();
    assert!(plan_for_family(IpFamily::V4, &cache, &addresses()).is_empty());
}

#[test]
fn invalid_chunk_is_removed_and_named_in_error() {
    let mut cache = cache_with_policy(json!([]), Value::Null);
    let error = cache.apply_change("subjects", Some(&json!({"Bogus": 1}))).unwrap_err().to_string();
    assert!(error.starts_with("subjects: unknown variant `Bogus`"), "{error}");
    assert!(!cache.isolates("uid-db"));
}

#[test]
fn reports_policy_whose_rules_were_left_out() {
    let mut cache = cache_with_policy(Value::Null, json!([]));
    assert_eq!(cache.problem(), None);
    cache.apply_change("over limit", Some(&json!({"OverLimit": "default/db"}))).unwrap();
    assert!(cache.problem().unwrap().contains("default/db"));
    assert_eq!(plan_for_family(IpFamily::V4, &cache, &addresses()).egress.pods.len(), 1);
}

#[test]
fn reports_policy_whose_rules_a_host_of_0_2_left_out() {
    for (group, is_reported) in [("web", false), ("over limit", true)] {
        let rules = json!([{"peers": [{"Pods": group}], "ports": null}]);
        let cache = cache_with_policy(Value::Null, rules);
        assert_eq!(cache.problem().is_some_and(|it| it.contains("default/db")), is_reported);
        let rules = plan_for_family(IpFamily::V4, &cache, &addresses());
        assert_eq!((rules.egress.pods.len(), rules.peers[group].is_empty()), (1, is_reported));
    }
}
