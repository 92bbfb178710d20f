//! Which sheets lead to which rules.

use expect_test::{Expect, expect};
use serde_json::json;

use super::*;

/// A policy for `db`, whose address is 10.244.0.2, with these rules.
fn sheets(ingress: Value, egress: Value) -> Told {
    let mut told = Told::default();
    let policy = json!({"namespace": "default", "name": "db", "uid": "u", "ingress": ingress, "egress": egress});
    let port = json!({"name": "sql", "protocol": "TCP", "port": 5432});
    let subjects = json!({
        "uid-db": {"policies": ["default/db"], "ports": [port]},
        "uid-free": {"policies": [], "ports": [port]},
        "uid-elsewhere": {"policies": ["default/db"], "ports": []},
    });
    for (name, sheet) in [
        ("group web 10.244.1", json!({"Peers": {"group": "web", "addresses": ["10.244.1.2"]}})),
        ("group web 10.244.2", json!({"Peers": {"group": "web", "addresses": ["10.244.2.2"]}})),
        (
            "group TCP http 10.244.1",
            json!({"Sockets": {"group": "TCP http", "protocol": "TCP", "sockets": ["10.244.1.2:8080"]}}),
        ),
        ("policy default/db", json!({ "Policy": policy })),
        ("subjects", json!({ "Subjects": subjects })),
    ] {
        told.change(name, Some(&sheet)).unwrap();
    }
    told
}

fn addresses() -> BTreeMap<String, IpAddr> {
    let at = |uid: &str, last| (uid.to_owned(), IpAddr::from([10, 244, 0, last]));
    [at("uid-db", 2), at("uid-free", 3)].into()
}

fn check(ingress: Value, egress: Value, expected: Expect) {
    expected.assert_eq(&plan_in(Family::V4, &sheets(ingress, egress), &addresses()).to_string());
}

#[test]
fn a_policy_closes_its_pods_in_its_directions_and_opens_what_its_rules_say() {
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
            ingress by default/db: everybody, own TCP sql
            egress of 10.244.0.2 by default/db
            egress by default/db: nobody, TCP http
            egress by default/db: everybody, every port
            TCP http: 10.244.1.2:8080
            own TCP sql: 10.244.0.2:5432 10.244.0.3:5432
            web: {10.244.1.2, 10.244.2.2}
        "#]],
    );
}

#[test]
fn the_rules_of_ipv6_close_the_same_pods_and_know_blocks_of_their_own() {
    let block = |cidr: &str, except: &[&str]| json!({"Block": {"cidr": cidr, "except": except}});
    let mut told = sheets(
        json!([
            {"peers": [block("fd00::/8", &["fd00:1::/32"])], "ports": [{"Named": {"protocol": "TCP", "name": "sql"}}]},
            {"peers": [block("0.0.0.0/0", &[])]},
        ]),
        json!([{"peers": [{"Pods": "web"}]}]),
    );
    let both = json!({"Peers": {"group": "web", "addresses": ["10.244.1.2", "fd00:245::2"]}});
    told.change("group web 10.244.1", Some(&both)).unwrap();
    let addresses = [("uid-db".to_owned(), "fd00:244::2".parse().unwrap())].into();
    expect![[r#"
        ingress of fd00:244::2 by default/db
        ingress by default/db: fd00::/8 without fd00:1::/32, own TCP sql
        ingress by default/db: nobody, every port
        egress of fd00:244::2 by default/db
        egress by default/db: web, every port
        TCP http:
        own TCP sql: fd00:244::2:5432
        web: {fd00:245::2}
    "#]]
    .assert_eq(&plan_in(Family::V6, &told, &addresses).to_string());
}

#[test]
fn a_pod_is_known_once_it_was_named_and_everywhere_if_there_is_no_policy() {
    let mut told = Told::default();
    assert!(told.knows("uid-db"), "nobody tells of policies");
    told.begin();
    assert!(!told.knows("uid-db"));
    told.complete();
    assert!(told.knows("uid-db") && !told.closes("uid-db"));
    let mut told = sheets(json!([]), Value::Null);
    assert!(!told.knows("uid-db"), "no rule is written before all was named");
    told.complete();
    let seen = ["uid-db", "uid-free", "uid-late"].map(|it| (told.knows(it), told.closes(it)));
    assert_eq!(seen, [(true, true), (true, false), (false, false)]);
    told.begin();
    assert!(told.closes("uid-db"), "what holds stays until everything was named");
    told.complete();
    assert!(plan_in(Family::V4, &told, &addresses()).is_empty());
}

#[test]
fn a_sheet_that_cannot_be_read_is_absent_and_named() {
    let mut told = sheets(json!([]), Value::Null);
    let error = told.change("subjects", Some(&json!({"Riddle": 1}))).unwrap_err();
    assert!(error.starts_with("subjects: unknown variant `Riddle`"), "{error}");
    assert!(!told.closes("uid-db"));
}
