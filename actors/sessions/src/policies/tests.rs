//! Tests of the NetworkPolicy data that each node receives. It is sent in chunks (`PolicyChunk`): a policy, a set of
//! peer addresses, or the node's own pods ("subjects") with the policies that select them.

use kactor_cache::fixture;

use super::*;

const CLUSTER: &str = r#"
ns/default
ns/shop      label=team:a
pod/db       ip=10.244.0.2 node=n1 port=sql:5432
pod/web      ip=10.244.1.2 node=n2 port=http:8080
pod/shop/cart app=web ip=10.244.1.3 node=n2 port=http:80
pod/shop/checkout ip=10.244.2.3 node=n3
pod/host     app=web ip=192.0.2.1 node=n2 .spec.hostNetwork=true
pod/succeeded    app=web ip=10.244.1.9 node=n2 phase=Succeeded
pod/creating   app=db node=n1
"#;
const CONTROL_HOST: &str =
    r#"node/n1 label=node-role.kubernetes.io/control-plane:true .spec.podCIDR="10.244.0.0/24""#;
const WORKER: &str = r#"node/n2 .spec.podCIDR="10.244.1.0/24""#;
const PROXY_IN_SHOP: &str = r#".metadata.annotations={"kactor.dev/ingress-namespace":"shop"}"#;

/// Returns a node's chunks, one line each, when `db` has a policy with this spec.
fn describe_chunks(spec: &str, node: &str) -> Vec<String> {
    let selector = r#""podSelector":{"matchLabels":{"app":"db"}}"#;
    let cluster = fixture::parse(&format!("{CLUSTER}netpol/db .spec={{{selector},{spec}}}"));
    let chunks = PolicyResolver::from_cache(cluster.cache()).snapshot().chunks_for(node);
    let describe = |chunk: &Bytes| match serde_json::from_slice(chunk).unwrap() {
        PolicyChunk::Subjects(subjects) => {
            let label =
                |(uid, it): (&String, &PolicySubject)| format!("{uid}({})", it.policies.join(" "));
            subjects.iter().map(label).collect::<Vec<_>>().join(" ")
        }
        PolicyChunk::Policy(it) => it.qualified_name(),
        PolicyChunk::OverLimit(it) => format!("{it} is over the limit"),
        PolicyChunk::Peers { addresses, .. } => joined(&addresses),
        PolicyChunk::Sockets { sockets, .. } => joined(&sockets),
        other => format!("{other:?}"),
    };
    chunks.values().map(describe).collect()
}

fn joined<T: ToString>(items: &BTreeSet<T>) -> String {
    items.iter().map(T::to_string).collect::<Vec<_>>().join(" ")
}

#[test]
fn node_gets_only_its_policies_and_their_peers() {
    let web = r#""podSelector":{"matchLabels":{"app":"web"}}"#;
    let team = r#""namespaceSelector":{"matchLabels":{"team":"a"}}"#;
    let subjects = "uid-pod-creating(default/db) uid-pod-db(default/db)";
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
        assert_eq!(describe_chunks(&spec, "n1"), expected, "{peer}");
        assert_eq!(describe_chunks(&spec, "n2"), ["uid-pod-cart() uid-pod-web()"], "{peer}");
    }
}

#[test]
fn named_egress_port_resolves_per_pod() {
    let egress = r#""egress":[{"ports":[{"port":"http","protocol":"TCP"}]}]"#;
    let chunks = describe_chunks(egress, "n1");
    assert_eq!(chunks[0], "10.244.1.2:8080 10.244.1.3:80");
    assert_eq!(chunks.len(), 3);
    let ingress = r#""ingress":[{"ports":[{"port":"sql","protocol":"TCP"}]}]"#;
    assert_eq!(
        describe_chunks(ingress, "n1").len(),
        2,
        "named ingress ports are sent with the pod itself and need no extra chunk"
    );
}

#[test]
fn dual_stack_pod_gets_one_chunk_per_family() {
    let pod =
        r#"pod/web node=n2 port=http:80 .status.podIPs=[{"ip":"10.244.1.2"},{"ip":"fd00::2"}]"#;
    let rules =
        r#""egress":[{"to":[{"podSelector":{}}]},{"ports":[{"port":"http","protocol":"TCP"}]}]"#;
    let cluster = fixture::parse(&format!(
        "ns/default\n{pod}\nnetpol/all .spec={{\"podSelector\":{{}},{rules}}}"
    ));
    let chunks = PolicyResolver::from_cache(cluster.cache()).snapshot().chunks_for("n2");
    let json: String = chunks.values().map(|it| String::from_utf8_lossy(it)).collect();
    for address in ["10.244.1.2", "fd00::2", "10.244.1.2:80", "[fd00::2]:80"] {
        assert!(json.contains(&format!(r#"["{address}"]"#)), "{address}: {json}");
    }
}

#[test]
fn cluster_dns_is_selected_like_kube_system_pod() {
    let system = r#""namespaceSelector":{"matchLabels":{"team":"system"}}"#;
    let app = |name: &str| format!(r#""podSelector":{{"matchLabels":{{"k8s-app":"{name}"}}}}"#);
    let chunks = |policy: &str| {
        let cluster =
            fixture::parse(&format!("{CLUSTER}ns/kube-system label=team:system\n{policy}"));
        let chunks = PolicyResolver::from_cache(cluster.cache()).snapshot().chunks_for("n1");
        chunks.values().map(|it| String::from_utf8_lossy(it)).collect::<String>()
    };
    for (rule, is_member) in [
        (format!(r#""to":[{{{system}}}]"#), true),
        (format!(r#""to":[{{{system},{}}}]"#, app("kube-dns")), true),
        (format!(r#""to":[{{{system},{}}}]"#, app("other")), false),
        (format!(r#""to":[{{{}}}]"#, app("kube-dns")), false),
        (r#""ports":[{"port":"dns","protocol":"UDP"}]"#.to_owned(), true),
        (r#""ports":[{"port":"dns","protocol":"TCP"}]"#.to_owned(), false),
    ] {
        let json =
            chunks(&format!(r#"netpol/egress .spec={{"podSelector":{{}},"egress":[{{{rule}}}]}}"#));
        assert_eq!(json.contains(r#"["0.0.0.0"#), is_member, "{rule}: {json}");
    }
    let json = chunks(r#"netpol/kube-system/deny-all .spec={"podSelector":{}}"#);
    assert!(json.contains(r#""cluster-dns":{"policies":["kube-system/deny-all"]"#), "{json}");
    assert!(json.contains(r#""name":"deny-all""#), "every node gets the policy: {json}");
}

fn text_of(chunks: &EncodedChunks) -> String {
    chunks.values().map(|it| String::from_utf8_lossy(it)).collect()
}

#[test]
fn ingress_proxy_is_selected_by_its_settings() {
    let nginx =
        r#""namespaceSelector":{"matchLabels":{"kubernetes.io/metadata.name":"ingress-nginx"}}"#;
    let team = r#""namespaceSelector":{"matchLabels":{"team":"a"}}"#;
    let named = |name: &str| {
        format!(r#"{nginx},"podSelector":{{"matchLabels":{{"app.kubernetes.io/name":"{name}"}}}}"#)
    };
    for (settings, peer, is_member) in [
        ("", nginx, true),
        ("", named("ingress-nginx").as_str(), true),
        ("", named("traefik").as_str(), false),
        ("", team, false),
        ("", r#""podSelector":{}"#, false),
        (PROXY_IN_SHOP, team, true),
        (PROXY_IN_SHOP, nginx, false),
        (r#".metadata.annotations={"kactor.dev/ingress-labels":"?"}"#, nginx, false),
    ] {
        let spec = format!(r#"{{"podSelector":{{}},"ingress":[{{"from":[{{{peer}}}]}}]}}"#);
        let cluster =
            fixture::parse(&format!("{CLUSTER}ns/kube-system {settings}\nnetpol/p .spec={spec}"));
        let chunks = PolicyResolver::from_cache(cluster.cache()).snapshot().chunks_for("n1");
        assert_eq!(text_of(&chunks).contains("127.0.0.80"), is_member, "{settings} {peer}");
    }
}

#[test]
fn proxy_uses_its_address_only_toward_hosts_that_know_it() {
    let kubelet = r#"node/n3 kubelet .spec.podCIDR="10.244.2.0/24""#;
    let mut cluster = fixture::parse(&format!("{CLUSTER}{CONTROL_HOST}\n{WORKER}\n{kubelet}"));
    let mut resolver = PolicyResolver::from_cache(cluster.cache());
    assert_eq!(
        ["n1", "n2"].map(|it| text_of(&resolver.snapshot().chunks_for(it))),
        [r#"{"ProxyDestinations":["10.244.0.0/24","10.244.1.0/24"]}"#, ""]
    );
    resolver.apply_changes(&[cluster.apply_line("netpol/db")], cluster.cache());
    let proxies =
        r#"{"IngressProxies":[{"address":"10.244.0.0","host_addresses":["10.244.0.1"]}]}"#;
    assert!(text_of(&resolver.snapshot().chunks_for("n2")).contains(proxies));
    assert!(!text_of(&resolver.snapshot().chunks_for_0_2("n1")).contains("Prox"));
}

#[test]
fn sends_nothing_without_policies() {
    let cluster = fixture::parse(CLUSTER);
    assert_eq!(
        PolicyResolver::from_cache(cluster.cache()).snapshot().chunks_for("n1"),
        EncodedChunks::new()
    );
}

#[test]
fn incremental_snapshot_equals_full_recompute() {
    let policy_spec = |pods: &str, peer: &str| {
        format!(r#".spec={{"podSelector":{pods},"ingress":[{{"from":[{{{peer}}}]}}]}}"#)
    };
    let web = r#"{"matchLabels":{"app":"web"}}"#;
    let team = r#""namespaceSelector":{"matchLabels":{"team":"a"}}"#;
    let mut cluster = fixture::parse(CLUSTER);
    let mut resolver = PolicyResolver::from_cache(cluster.cache());
    for line in [
        format!("netpol/web {}", policy_spec(web, &format!(r#""podSelector":{web}"#))),
        format!("netpol/all {}", policy_spec("{}", team)),
        "pod/more app=web node=n3".to_owned(),
        r#"pod/more app=web node=n3 .status.podIPs=[{"ip":"10.244.2.4"},{"ip":"fd00::4"}]"#
            .to_owned(),
        "pod/more app=web node=n3 ip=10.244.2.4".to_owned(),
        "pod/shop/cart app=web ip=10.244.2.5 node=n3 port=http:80".to_owned(),
        "pod/more app=db node=n3 ip=10.244.2.4".to_owned(),
        "ns/shop label=team:b".to_owned(),
        "ns/default label=team:a".to_owned(),
        "pod/web app=web ip=10.244.1.2 node=n2 phase=Failed".to_owned(),
        r#"netpol/egress .spec={"podSelector":{},"egress":[{"ports":[{"port":"http"}]}]}"#
            .to_owned(),
        format!("netpol/web {}", policy_spec("{}", r#""podSelector":{}"#)),
        "ns/kube-system label=team:a".to_owned(),
        format!("netpol/kube-system/dns {}", policy_spec("{}", team)),
        "ns/kube-system label=team:b".to_owned(),
        "ns/ingress-nginx label=team:a".to_owned(),
        format!("ns/kube-system {PROXY_IN_SHOP}"),
        CONTROL_HOST.to_owned(),
        "node/n2".to_owned(),
        WORKER.to_owned(),
        "- node/n2".to_owned(),
        WORKER.to_owned(),
        "- netpol/kube-system/dns".to_owned(),
        "- netpol/all".to_owned(),
        "- pod/db".to_owned(),
        "- netpol/egress".to_owned(),
        "- netpol/web".to_owned(),
    ] {
        let change = match line.strip_prefix("- ") {
            Some(deleted) => cluster.delete(&fixture::key_of(deleted)),
            None => cluster.apply_line(&line),
        };
        resolver.apply_changes(&[change], cluster.cache());
        assert_eq!(
            resolver.snapshot(),
            PolicyResolver::from_cache(cluster.cache()).snapshot(),
            "{line}"
        );
    }
}

#[test]
fn unreferenced_pod_on_other_node_changes_nothing() {
    let policy = r#"netpol/db .spec={"podSelector":{"matchLabels":{"app":"db"}},"ingress":[{"from":[{"podSelector":{"matchLabels":{"app":"web"}}}]}]}"#;
    let mut cluster = fixture::parse(&format!("{CLUSTER}{policy}"));
    let mut resolver = PolicyResolver::from_cache(cluster.cache());
    for (line, expected) in [
        ("pod/other ip=10.244.1.7 node=n2", [true, false]),
        ("pod/web-2 app=web ip=10.244.1.8 node=n2", [false, false]),
        ("pod/local node=n1", [false, true]),
    ] {
        let before = resolver.snapshot().clone();
        resolver.apply_changes(&[cluster.apply_line(line)], cluster.cache());
        let is_same = ["n1", "n2"].map(|it| before.is_same_for(resolver.snapshot(), it));
        assert_eq!(is_same, expected, "{line}");
    }
}

#[test]
fn only_relevant_changes_affect_policies() {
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
        assert_eq!(affects_policies(&fixture::parse(CLUSTER).apply_line(line)), expected, "{line}");
    }
}
