//! Who is told what, by clusters in words.

use kactor_view::fixture;

use super::*;

const CLUSTER: &str = r#"
ns/default
ns/shop      label=team:a
pod/db       ip=10.244.0.2 node=n1 port=sql:5432
pod/web      ip=10.244.1.2 node=n2 port=http:8080
pod/shop/cart app=web ip=10.244.1.3 node=n2 port=http:80
pod/shop/till ip=10.244.2.3 node=n3
pod/host     app=web ip=192.0.2.1 node=n2 .spec.hostNetwork=true
pod/ended    app=web ip=10.244.1.9 node=n2 phase=Succeeded
pod/begins   app=db node=n1
"#;

/// What a node hears while there is this policy for `db`, a line for each sheet.
fn told(spec: &str, node: &str) -> Vec<String> {
    let selector = r#""podSelector":{"matchLabels":{"app":"db"}}"#;
    let world = fixture::parse(&format!("{CLUSTER}netpol/db .spec={{{selector},{spec}}}"));
    let sheets = Roster::of(world.view()).picture().sheets_for(node);
    let words = |sheet: &Bytes| match serde_json::from_slice(sheet).unwrap() {
        Sheet::Subjects(all) => {
            let word = |(uid, it): (&String, &Subject)| format!("{uid}({})", it.policies.join(" "));
            all.iter().map(word).collect::<Vec<_>>().join(" ")
        }
        Sheet::Policy(it) => it.title(),
        Sheet::Peers { addresses, .. } => joined(&addresses),
        Sheet::Sockets { sockets, .. } => joined(&sockets),
    };
    sheets.values().map(words).collect()
}

fn joined<T: ToString>(all: &BTreeSet<T>) -> String {
    all.iter().map(T::to_string).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_node_hears_of_policies_for_its_own_pods_and_of_the_addresses_that_they_name() {
    let web = r#""podSelector":{"matchLabels":{"app":"web"}}"#;
    let team = r#""namespaceSelector":{"matchLabels":{"team":"a"}}"#;
    let subjects = "uid-pod-begins(default/db) uid-pod-db(default/db)";
    for (peer, addresses) in [
        (web.to_owned(), vec!["10.244.1.2"]),
        (r#""podSelector":{}"#.to_owned(), vec!["10.244.0.2", "10.244.1.2"]),
        (team.to_owned(), vec!["10.244.1.3", "10.244.2.3"]),
        (format!("{team},{web}"), vec!["10.244.1.3"]),
        (
            r#""namespaceSelector":{}"#.to_owned(),
            vec!["10.244.0.2", "10.244.1.2 10.244.1.3", "10.244.2.3"],
        ),
        (r#""ipBlock":{"cidr":"10.0.0.0/8"}"#.to_owned(), vec![]),
    ] {
        let spec = format!(r#""ingress":[{{"from":[{{{peer}}}]}}]"#);
        let expected = [&addresses[..], &["default/db", subjects]].concat();
        assert_eq!(told(&spec, "n1"), expected, "{peer}");
        assert_eq!(told(&spec, "n2"), ["uid-pod-cart() uid-pod-web()"], "{peer}");
    }
}

#[test]
fn a_port_by_name_is_told_as_every_pod_has_it() {
    let out = r#""egress":[{"ports":[{"port":"http","protocol":"TCP"}]}]"#;
    let all = told(out, "n1");
    assert_eq!(all[0], "10.244.1.2:8080 10.244.1.3:80");
    assert_eq!(all.len(), 3);
    let own = r#""ingress":[{"ports":[{"port":"sql","protocol":"TCP"}]}]"#;
    assert_eq!(told(own, "n1").len(), 2, "a subject's own ports are with the subject");
}

#[test]
fn a_pod_of_both_families_is_told_with_both_in_sheets_of_one_family() {
    let pod =
        r#"pod/web node=n2 port=http:80 .status.podIPs=[{"ip":"10.244.1.2"},{"ip":"fd00::2"}]"#;
    let rules =
        r#""egress":[{"to":[{"podSelector":{}}]},{"ports":[{"port":"http","protocol":"TCP"}]}]"#;
    let world = fixture::parse(&format!(
        "ns/default\n{pod}\nnetpol/all .spec={{\"podSelector\":{{}},{rules}}}"
    ));
    let sheets = Roster::of(world.view()).picture().sheets_for("n2");
    let all: String = sheets.values().map(|it| String::from_utf8_lossy(it)).collect();
    for alone in ["10.244.1.2", "fd00::2", "10.244.1.2:80", "[fd00::2]:80"] {
        assert!(all.contains(&format!(r#"["{alone}"]"#)), "{alone}: {all}");
    }
}

#[test]
fn without_a_policy_nodes_are_told_nothing() {
    let world = fixture::parse(CLUSTER);
    assert_eq!(Roster::of(world.view()).picture().sheets_for("n1"), Sheets::new());
}

#[test]
fn a_picture_that_follows_changes_is_what_a_look_at_everything_gives() {
    let of = |pods: &str, peer: &str| {
        format!(r#".spec={{"podSelector":{pods},"ingress":[{{"from":[{{{peer}}}]}}]}}"#)
    };
    let web = r#"{"matchLabels":{"app":"web"}}"#;
    let team = r#""namespaceSelector":{"matchLabels":{"team":"a"}}"#;
    let mut world = fixture::parse(CLUSTER);
    let mut roster = Roster::of(world.view());
    for line in [
        format!("netpol/web {}", of(web, &format!(r#""podSelector":{web}"#))),
        format!("netpol/all {}", of("{}", team)),
        "pod/more app=web node=n3".to_owned(),
        r#"pod/more app=web node=n3 .status.podIPs=[{"ip":"10.244.2.4"},{"ip":"fd00::4"}]"#
            .to_owned(),
        "pod/more app=web node=n3 ip=10.244.2.4".to_owned(),
        "pod/shop/cart app=web ip=10.244.2.5 node=n3 port=http:80".to_owned(),
        "pod/more app=db node=n3 ip=10.244.2.4".to_owned(),
        "ns/shop label=team:b".to_owned(),
        "ns/default label=team:a".to_owned(),
        "pod/web app=web ip=10.244.1.2 node=n2 phase=Failed".to_owned(),
        r#"netpol/out .spec={"podSelector":{},"egress":[{"ports":[{"port":"http"}]}]}"#.to_owned(),
        format!("netpol/web {}", of("{}", r#""podSelector":{}"#)),
        "- netpol/all".to_owned(),
        "- pod/db".to_owned(),
        "- netpol/out".to_owned(),
        "- netpol/web".to_owned(),
    ] {
        let changed = match line.strip_prefix("- ") {
            Some(gone) => world.delete(&fixture::key_of(gone)),
            None => world.line(&line),
        };
        roster.follow(&[changed], world.view());
        assert_eq!(roster.picture(), Roster::of(world.view()).picture(), "{line}");
    }
}

#[test]
fn a_pod_elsewhere_that_nobody_names_is_no_news_for_a_node() {
    let policy = r#"netpol/db .spec={"podSelector":{"matchLabels":{"app":"db"}},"ingress":[{"from":[{"podSelector":{"matchLabels":{"app":"web"}}}]}]}"#;
    let mut world = fixture::parse(&format!("{CLUSTER}{policy}"));
    let mut roster = Roster::of(world.view());
    for (line, expected) in [
        ("pod/other ip=10.244.1.7 node=n2", [true, false]),
        ("pod/web-2 app=web ip=10.244.1.8 node=n2", [false, false]),
        ("pod/own node=n1", [false, true]),
    ] {
        let before = roster.picture().clone();
        roster.follow(&[world.line(line)], world.view());
        let is_same = ["n1", "n2"].map(|it| before.is_same_for(roster.picture(), it));
        assert_eq!(is_same, expected, "{line}");
    }
}

#[test]
fn only_what_may_change_an_answer_is_looked_at() {
    for (line, expected) in [
        ("pod/db ip=10.244.0.2 node=n1 ready=5", false),
        ("pod/db ip=10.244.0.3 node=n1", true),
        ("pod/db ip=10.244.0.2 node=n1 label=tier:back", true),
        ("pod/db ip=10.244.0.2 node=n1 phase=Failed", true),
        ("pod/more", true),
        ("ns/shop label=team:a phase=Terminating", false),
        ("ns/shop label=team:b", true),
        ("netpol/db", true),
        ("svc/db", false),
    ] {
        assert_eq!(matters(&fixture::parse(CLUSTER).line(line)), expected, "{line}");
    }
}
