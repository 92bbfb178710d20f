//! Which names of the cluster have which answers.

use expect_test::{Expect, expect};
use kactor_protocol::node::Feed;
use serde_json::{Value, json};

use super::*;

fn view() -> View {
    let mut view = View::default();
    let mut put = |feed, name: &str, object: Value| {
        view.change(feed, ("default".to_owned(), name.to_owned()), Some(&object)).unwrap();
    };
    let ports = json!([{"name": "http", "port": 80, "protocol": "TCP"}]);
    put(Feed::Services, "web", json!({"spec": {"clusterIP": "10.96.0.7", "ports": ports}}));
    put(Feed::Services, "db", json!({"spec": {"clusterIP": "None", "ports": ports}}));
    put(Feed::Services, "none", json!({"spec": {"clusterIP": "None", "ports": ports}}));
    let unnamed = json!({"clusterIP": "10.96.0.20", "ports": [{"port": 80}, {"port": 81}]});
    put(Feed::Services, "unnamed", json!({ "spec": unnamed }));
    let external = json!({"type": "ExternalName", "externalName": "db.example.com"});
    put(Feed::Services, "away", json!({ "spec": external }));
    for (name, target) in [("digits", "192.0.2.1"), ("empty", "")] {
        let spec = json!({"type": "ExternalName", "externalName": target});
        put(Feed::Services, name, json!({ "spec": spec }));
    }
    let slice = json!({
        "metadata": {"labels": {"kubernetes.io/service-name": "web"}}, "addressType": "IPv4",
        "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}],
        "endpoints": [{"addresses": ["10.244.0.7"]}, {"addresses": ["10.244.0.2"]}],
    });
    put(Feed::EndpointSlices, "web-1", slice);
    for (name, target) in [
        ("alias", "web.default.svc.cluster.local"),
        ("second", "alias.default.svc.cluster.local."),
        ("headless", "db.default.svc.cluster.local"),
        ("round", "round.default.svc.cluster.local"),
        ("lost", "nope.default.svc.cluster.local"),
        ("far", "away.default.svc.cluster.local"),
    ] {
        let spec = json!({"type": "ExternalName", "externalName": target});
        put(Feed::Services, name, json!({ "spec": spec }));
    }
    let slice = json!({
        "metadata": {"labels": {"kubernetes.io/service-name": "db"}},
        "addressType": "IPv4",
        "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}],
        "endpoints": [
            {"addresses": ["10.244.0.2"], "hostname": "db-0"},
            {"addresses": ["10.244.0.3"]},
            {"addresses": ["10.244.0.4"], "conditions": {"ready": false}},
        ],
    });
    put(Feed::EndpointSlices, "db-1", slice);
    view
}

#[track_caller]
fn check(question: &str, expect: Expect) {
    let zone = Zone::new("cluster.local", "10.96.0.0/16".parse().unwrap()).unwrap();
    let (name, kind) = question.split_once(' ').unwrap();
    let name = Name::from_ascii(name).unwrap();
    let text = match zone.answer(&view(), &name, kind.parse().unwrap()) {
        Answer::Records { answers, additionals } => {
            let lines = answers.iter().chain(&additionals).map(ToString::to_string);
            lines.collect::<Vec<_>>().join("\n")
        }
        Answer::Alias { answers, target } => {
            let lines = answers.iter().map(|it| format!("{it}\n"));
            lines.collect::<String>() + &format!("then {target}")
        }
        other => format!("{other:?}"),
    };
    expect.assert_eq(&text);
}

#[test]
fn a_service_has_its_cluster_address_whatever_the_case() {
    check(
        "WEB.default.svc.Cluster.local. A",
        expect!["WEB.default.svc.Cluster.local. 5 IN A 10.96.0.7"],
    );
    check("web.default.svc.cluster.local. AAAA", expect!["NoData"]);
    check("nope.default.svc.cluster.local. A", expect!["NoSuchName"]);
    check("x.web.default.svc.cluster.local. A", expect!["NoSuchName"]);
}

#[test]
fn a_headless_service_is_its_ready_endpoints() {
    check(
        "db.default.svc.cluster.local. A",
        expect![[r#"
            db.default.svc.cluster.local. 5 IN A 10.244.0.2
            db.default.svc.cluster.local. 5 IN A 10.244.0.3"#]],
    );
    check(
        "db-0.db.default.svc.cluster.local. A",
        expect!["db-0.db.default.svc.cluster.local. 5 IN A 10.244.0.2"],
    );
    check(
        "10-244-0-3.db.default.svc.cluster.local. A",
        expect!["10-244-0-3.db.default.svc.cluster.local. 5 IN A 10.244.0.3"],
    );
    check("10-244-0-4.db.default.svc.cluster.local. A", expect!["NoSuchName"]);
    check("none.default.svc.cluster.local. A", expect!["NoSuchName"]);
}

#[test]
fn named_ports_have_srv_records_with_their_targets_addresses() {
    check(
        "_http._tcp.web.default.svc.cluster.local. SRV",
        expect![[r#"
            _http._tcp.web.default.svc.cluster.local. 5 IN SRV 0 100 80 web.default.svc.cluster.local.
            web.default.svc.cluster.local. 5 IN A 10.96.0.7"#]],
    );
    check(
        "_http._tcp.db.default.svc.cluster.local. SRV",
        expect![[r#"
            _http._tcp.db.default.svc.cluster.local. 5 IN SRV 0 50 8080 10-244-0-3.db.default.svc.cluster.local.
            _http._tcp.db.default.svc.cluster.local. 5 IN SRV 0 50 8080 db-0.db.default.svc.cluster.local.
            10-244-0-3.db.default.svc.cluster.local. 5 IN A 10.244.0.3
            db-0.db.default.svc.cluster.local. 5 IN A 10.244.0.2"#]],
    );
    check("_http._udp.web.default.svc.cluster.local. SRV", expect!["NoSuchName"]);
    check("_http._tcp.web.default.svc.cluster.local. A", expect!["NoData"]);
}

#[test]
fn a_services_own_name_has_srv_records_of_all_ports_and_an_unnamed_port_no_other() {
    check(
        "db.default.svc.cluster.local. SRV",
        expect![[r#"
            db.default.svc.cluster.local. 5 IN SRV 0 50 8080 10-244-0-3.db.default.svc.cluster.local.
            db.default.svc.cluster.local. 5 IN SRV 0 50 8080 db-0.db.default.svc.cluster.local.
            10-244-0-3.db.default.svc.cluster.local. 5 IN A 10.244.0.3
            db-0.db.default.svc.cluster.local. 5 IN A 10.244.0.2"#]],
    );
    check(
        "unnamed.default.svc.cluster.local. SRV",
        expect![[r#"
            unnamed.default.svc.cluster.local. 5 IN SRV 0 50 80 unnamed.default.svc.cluster.local.
            unnamed.default.svc.cluster.local. 5 IN SRV 0 50 81 unnamed.default.svc.cluster.local.
            unnamed.default.svc.cluster.local. 5 IN A 10.96.0.20"#]],
    );
    check("_._tcp.unnamed.default.svc.cluster.local. SRV", expect!["NoSuchName"]);
    check("none.default.svc.cluster.local. SRV", expect!["NoSuchName"]);
}

#[test]
fn the_zone_names_its_server() {
    check("cluster.local. NS", expect!["cluster.local. 5 IN NS ns.dns.cluster.local."]);
    check("ns.dns.cluster.local. A", expect!["ns.dns.cluster.local. 5 IN A 10.96.0.10"]);
}

#[test]
fn pods_external_names_and_the_zone_itself_answer() {
    check(
        "10-244-0-9.default.pod.cluster.local. A",
        expect!["10-244-0-9.default.pod.cluster.local. 5 IN A 10.244.0.9"],
    );
    check("web.default.pod.cluster.local. A", expect!["NoSuchName"]);
    check(
        "away.default.svc.cluster.local. A",
        expect![[r#"
            away.default.svc.cluster.local. 5 IN CNAME db.example.com.
            then db.example.com."#]],
    );
    check("x.away.default.svc.cluster.local. A", expect!["NoSuchName"]);
    check("digits.default.svc.cluster.local. A", expect!["NoSuchName"]);
    check("empty.default.svc.cluster.local. A", expect!["NoSuchName"]);
    check("default.svc.cluster.local. A", expect!["NoData"]);
    check("other.svc.cluster.local. A", expect!["NoSuchName"]);
    check("cluster.local. A", expect!["NoData"]);
    check("dns-version.cluster.local. TXT", expect!["dns-version.cluster.local. 5 IN TXT 1.1.0"]);
}

#[test]
fn external_names_are_followed_through_the_zone() {
    check(
        "second.default.svc.cluster.local. A",
        expect![[r#"
            second.default.svc.cluster.local. 5 IN CNAME alias.default.svc.cluster.local.
            alias.default.svc.cluster.local. 5 IN CNAME web.default.svc.cluster.local.
            web.default.svc.cluster.local. 5 IN A 10.96.0.7"#]],
    );
    check(
        "headless.default.svc.cluster.local. A",
        expect![[r#"
            headless.default.svc.cluster.local. 5 IN CNAME db.default.svc.cluster.local.
            db.default.svc.cluster.local. 5 IN A 10.244.0.2
            db.default.svc.cluster.local. 5 IN A 10.244.0.3"#]],
    );
    check(
        "far.default.svc.cluster.local. AAAA",
        expect![[r#"
            far.default.svc.cluster.local. 5 IN CNAME away.default.svc.cluster.local.
            away.default.svc.cluster.local. 5 IN CNAME db.example.com.
            then db.example.com."#]],
    );
    for name in ["alias", "lost"] {
        let asked = format!("{name}.default.svc.cluster.local.");
        let kind = if name == "alias" { "CNAME" } else { "A" };
        let zone = Zone::new("cluster.local", "10.96.0.0/16".parse().unwrap()).unwrap();
        let answer =
            zone.answer(&view(), &Name::from_ascii(&asked).unwrap(), kind.parse().unwrap());
        assert!(matches!(answer, Answer::Records { answers, .. } if answers.len() == 1), "{name}");
    }
    let zone = Zone::new("cluster.local", "10.96.0.0/16".parse().unwrap()).unwrap();
    let round = Name::from_ascii("round.default.svc.cluster.local.").unwrap();
    let answer = zone.answer(&view(), &round, RecordType::A);
    assert!(matches!(answer, Answer::Records { answers, .. } if answers.len() == ALIASES_MAX));
}

#[test]
fn addresses_lead_back_to_names_and_what_is_not_ours_goes_elsewhere() {
    check(
        "7.0.96.10.in-addr.arpa. PTR",
        expect!["7.0.96.10.in-addr.arpa. 5 IN PTR web.default.svc.cluster.local."],
    );
    check(
        "2.0.244.10.in-addr.arpa. PTR",
        expect![[r#"
            2.0.244.10.in-addr.arpa. 5 IN PTR 10-244-0-2.web.default.svc.cluster.local.
            2.0.244.10.in-addr.arpa. 5 IN PTR db-0.db.default.svc.cluster.local."#]],
    );
    check(
        "7.0.244.10.in-addr.arpa. PTR",
        expect!["7.0.244.10.in-addr.arpa. 5 IN PTR 10-244-0-7.web.default.svc.cluster.local."],
    );
    check("4.0.244.10.in-addr.arpa. PTR", expect!["Elsewhere"]);
    check("3.0.244.10.in-addr.arpa. A", expect!["NoData"]);
    check(
        "3.0.244.10.in-addr.arpa. PTR",
        expect!["3.0.244.10.in-addr.arpa. 5 IN PTR 10-244-0-3.db.default.svc.cluster.local."],
    );
    check("8.0.96.10.in-addr.arpa. PTR", expect!["NoSuchName"]);
    check("1.2.0.192.in-addr.arpa. PTR", expect!["Elsewhere"]);
    check("www.example.com. A", expect!["Elsewhere"]);
    check("xcluster.local. A", expect!["Elsewhere"]);
}

#[test]
fn a_domain_that_is_none_is_refused() {
    let cidr = "10.96.0.0/16".parse().unwrap();
    assert!(Zone::new(".", cidr).is_err() && Zone::new(&"a".repeat(64), cidr).is_err());
}

/// `web` has both families, `six` IPv6 alone, and `db` is headless with endpoints of both.
fn dual_stack() -> View {
    let mut view = View::dual_stack();
    let mut put = |feed, name: &str, object: Value| {
        view.change(feed, ("default".to_owned(), name.to_owned()), Some(&object)).unwrap();
    };
    let ports = json!([{"name": "http", "port": 80}]);
    for (name, all) in
        [("web", &["fd00:96::7", "10.96.0.7"][..]), ("six", &["fd00:96::6"]), ("db", &["None"])]
    {
        put(Feed::Services, name, json!({"spec": {"clusterIPs": all, "ports": ports}}));
    }
    for (family, named, other) in
        [("IPv4", "10.244.0.2", "10.244.0.3"), ("IPv6", "fd00:244::2", "fd00:244:1::")]
    {
        let slice = json!({
            "metadata": {"labels": {"kubernetes.io/service-name": "db"}}, "addressType": family, "ports": ports,
            "endpoints": [{"addresses": [named], "hostname": "db-0"}, {"addresses": [other]}],
        });
        put(Feed::EndpointSlices, family, slice);
    }
    view
}

#[test]
fn names_have_the_addresses_of_both_families_and_these_their_names() {
    let services = "10.96.0.0/16".parse().unwrap();
    let zone =
        Zone::new("cluster.local", services).unwrap().with_ipv6("fd00:96::/112".parse().ok());
    let back = |it: &str| Name::from(it.parse::<IpAddr>().unwrap()).to_string();
    let under = |it: &str| format!("{it}.default.svc.cluster.local.");
    for (name, kind, expected) in [
        (under("web"), "A", "10.96.0.7"),
        (under("web"), "AAAA", "fd00:96::7"),
        (under("web"), "ANY", "10.96.0.7, fd00:96::7"),
        (under("six"), "A", "NoData"),
        (under("_http._tcp.web"), "SRV", "0 100 80 web, 10.96.0.7, fd00:96::7"),
        (under("db"), "AAAA", "fd00:244::2, fd00:244:1::"),
        (under("db-0.db"), "AAAA", "fd00:244::2"),
        (under("fd00-244-1--0.db"), "AAAA", "fd00:244:1::"),
        (under("10-244-0-3.db"), "AAAA", "NoData"),
        (
            under("_http._tcp.db"),
            "SRV",
            "0 33 80 10-244-0-3.db, 0 33 80 db-0.db, 0 33 80 fd00-244-1--0.db, 10.244.0.3, 10.244.0.2, fd00:244::2, fd00:244:1::",
        ),
        ("fd00-244--9.default.pod.cluster.local.".to_owned(), "AAAA", "fd00:244::9"),
        ("fd00-244--9.default.pod.cluster.local.".to_owned(), "A", "NoData"),
        (back("fd00:96::7"), "PTR", "web"),
        (back("fd00:244::2"), "PTR", "db-0.db"),
        (back("fd00:96::8"), "PTR", "NoSuchName"),
        (back("2001:db8::1"), "PTR", "Elsewhere"),
        (back("fd00:96::7")[2..].to_owned(), "PTR", "Elsewhere"),
    ] {
        let asked = Name::from_ascii(&name).unwrap();
        let told = match zone.answer(&dual_stack(), &asked, kind.parse().unwrap()) {
            Answer::Records { answers, additionals } => {
                let all = answers.iter().chain(&additionals).map(|it| it.data.to_string());
                all.collect::<Vec<_>>().join(", ").replace(&under(""), "")
            }
            other => format!("{other:?}"),
        };
        assert_eq!(told, expected, "{name} {kind}");
    }
}
