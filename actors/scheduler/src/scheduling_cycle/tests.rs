//! Table tests of node selection and unschedulable messages.
//!
//! Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the pod to schedule. A node class
//! is a set of equivalent nodes, which the scheduler evaluates once.

use expect_test::{Expect, expect};
use kactor_cache::ObjectChange;
use kactor_cache::fixture;
use proptest::prelude::*;

use super::*;

fn build_node_cache(fixture: &fixture::ClusterFixture) -> NodeInfoCache {
    let mut nodes = NodeInfoCache::default();
    for object in fixture.cache().objects() {
        let change = ObjectChange::added(object.clone());
        nodes.apply(&change);
        nodes.storage.copy_side_tables(&change, fixture.cache());
    }
    nodes
}

fn pending_pod(fixture: &fixture::ClusterFixture) -> PendingPod {
    let pod = fixture.cache().pods().get(fixture.subject()).unwrap();
    PendingPod::new(pod, Vec::new())
}

fn schedule(fixture_text: &str, seed: u64) -> String {
    let fixture = fixture::parse(fixture_text);
    let (mut nodes, profile) = (build_node_cache(&fixture), Profile::default_scheduler());
    match schedule_pod(
        &profile,
        &pending_pod(&fixture),
        &mut nodes,
        &mut EvaluationState::default(),
        seed,
    ) {
        ScheduleResult::Node { node, .. } => nodes.name(node).to_string(),
        NoFeasibleNode(fit_error) => fit_error.to_string(),
    }
}

#[track_caller]
fn check(fixture_text: &str, expect: Expect) {
    expect.assert_eq(&schedule(fixture_text, 7));
}

#[test]
fn fit_error_matches_kube_scheduler_format() {
    check(
        "
pod/p   cpu=2 memory=9Gi node-selector=disk:ssd   <- subject
node/a  taint=dedicated=db:NoSchedule
node/b  label=disk:ssd cpu=1
node/c  unschedulable
node/d
node/e  label=disk:ssd pods=0 memory=32Gi
node/f  taint=failed:NoExecute
",
        expect![
            "0/6 nodes are available: 1 Insufficient cpu, 1 Insufficient memory, 1 Too many pods, 1 node(s) didn't match Pod's node affinity/selector, 1 node(s) were unschedulable, 2 node(s) had untolerated taint(s)."
        ],
    );
    check("pod/p <- subject", expect!["no nodes available to schedule pods"]);
}

#[test]
fn existing_pods_use_resources_and_host_ports() {
    check(
        "
pod/p   cpu=3 hostport=80   <- subject
node/a
node/b
pod/x   node=a cpu=2
pod/y   node=b hostport=80
pod/z   node=b cpu=4 phase=Succeeded
",
        expect![
            "0/2 nodes are available: 1 Insufficient cpu, 1 node(s) didn't have free ports for the requested pod ports."
        ],
    );
}

#[test]
fn affinity_matches_namespaces_by_name_and_selector() {
    let anti_affinity = |extra_fields: &str| {
        format!(
            r#".spec.affinity={{"podAntiAffinity":{{"requiredDuringSchedulingIgnoredDuringExecution":[{{"topologyKey":"kubernetes.io/hostname","labelSelector":{{"matchLabels":{{"app":"db"}}}}{extra_fields}}}]}}}}"#
        )
    };
    let others = "node/a\nns/default\nns/shop label=tier:a\npod/shop/db app=db node=a";
    let rejected = "0/1 nodes are available: 1 node(s) didn't match pod anti-affinity rules.";
    for (extra_fields, expected) in [
        (r#","namespaceSelector":{"matchLabels":{"tier":"a"}}"#, rejected),
        (r#","namespaceSelector":{"matchLabels":{"tier":"b"}}"#, "a"),
        (r#","namespaceSelector":{"matchLabels":{"tier":"b"}},"namespaces":["shop"]"#, rejected),
        (r#","namespaceSelector":{}"#, rejected),
        (r#","namespaces":["shop"]"#, rejected),
        ("", "a"),
    ] {
        let cluster = format!("pod/p {} <- subject\n{others}", anti_affinity(extra_fields));
        assert_eq!(schedule(&cluster, 7), expected, "{extra_fields}");
    }
    // The reverse: an existing pod's anti-affinity rejects the incoming pod.
    let existing_rule = anti_affinity(r#","namespaceSelector":{"matchLabels":{"tier":"a"}}"#);
    let cluster = format!(
        "pod/shop/db app=db <- subject\nnode/a\nns/shop label=tier:a\npod/p node=a {existing_rule}"
    );
    let rejected =
        "0/1 nodes are available: 1 node(s) didn't satisfy existing pods anti-affinity rules.";
    assert_eq!(schedule(&cluster, 7), rejected);
}

#[test]
fn requires_declared_node_features() {
    let pod = r#"pod/p .spec.containers=[{"restartPolicyRules":[{"action":"RestartAllContainers"}]}] <- subject"#;
    let new = r#"node/new .status.declaredFeatures=["A","RestartAllContainersOnContainerExits"]"#;
    check(&format!("{pod}\nnode/old\n{new}\npod/x cpu=1 node=new"), expect!["new"]);
    check(
        &format!("{pod}\nnode/old"),
        expect!["0/1 nodes are available: 1 node(s) didn't match Pod's required features."],
    );
}

#[test]
fn certificate_volumes_require_a_node_that_declares_them() {
    for (source, feature) in [
        ("clusterTrustBundle", "ClusterTrustBundleProjection"),
        ("podCertificate", "PodCertificateRequest"),
    ] {
        let volumes = serde_json::json!([{"name": "v", "projected": {"sources": [{source: {}}]}}]);
        let old = format!("pod/p .spec.volumes={volumes} <- subject\nnode/old");
        assert!(schedule(&old, 7).contains("required features"), "{source}");
        let new = format!("{old}\nnode/new .status.declaredFeatures=[{feature:?}]");
        assert_eq!(schedule(&new, 7), "new");
    }
}

#[test]
fn inline_disk_has_one_writer_per_node() {
    let iscsi = |iqn: &str, is_read_only: bool| {
        format!(r#""iscsi":{{"iqn":"{iqn}","readOnly":{is_read_only}}}"#)
    };
    let rbd = |monitors: &str| format!(r#""rbd":{{"monitors":[{monitors}],"image":"i"}}"#);
    let ebs = || r#""awsElasticBlockStore":{"volumeID":"v","readOnly":true}"#.to_owned();
    for (incoming, existing, fits) in [
        (iscsi("a", false), iscsi("a", true), false),
        (iscsi("a", true), iscsi("a", false), false),
        (iscsi("a", true), iscsi("a", true), true),
        (iscsi("a", false), iscsi("b", false), true),
        (rbd(r#""m","n""#), rbd(r#""n""#), false),
        (rbd(r#""m""#), rbd(r#""n""#), true),
        (ebs(), ebs(), false),
    ] {
        let cluster = format!(
            "pod/p .spec.volumes=[{{{incoming}}}] <- subject\nnode/a\npod/x node=a .spec.volumes=[{{{existing}}}]"
        );
        let rejected = "0/1 nodes are available: 1 node(s) had no available disk.";
        assert_eq!(schedule(&cluster, 1), if fits { "a" } else { rejected }, "{cluster}");
    }
}

#[test]
fn prefers_least_allocated_node() {
    check(
        "pod/p cpu=1 memory=1Gi <- subject\nnode/a\nnode/b\npod/x node=a cpu=2 memory=4Gi",
        expect!["b"],
    );
}

#[test]
fn scores_soft_taints_and_preferred_affinity() {
    check("pod/p tolerates=x <- subject\nnode/a taint=y:PreferNoSchedule\nnode/b", expect!["b"]);
    check(
        r#"
pod/p   .spec.affinity.nodeAffinity.preferredDuringSchedulingIgnoredDuringExecution=[{"weight":1,"preference":{"matchExpressions":[{"key":"disk","operator":"In","values":["ssd"]}]}}] <- subject
node/a
node/b  label=disk:ssd
"#,
        expect!["b"],
    );
}

#[test]
fn hard_spread_enforces_max_skew() {
    check(
        "
pod/p   app=web spread=topology.kubernetes.io/zone:1   <- subject
node/a  zone=z1
node/b  zone=z2 taint=x:NoSchedule
pod/x   app=web node=a
",
        expect![
            "0/2 nodes are available: 1 node(s) didn't match pod topology spread constraints, 1 node(s) had untolerated taint(s)."
        ],
    );
    check(
        "
pod/p   app=web spread=topology.kubernetes.io/zone:1   <- subject
node/a  zone=z1
node/b  zone=z2
node/c
pod/x   app=web node=a
",
        expect!["b"],
    );
}

#[test]
fn soft_spread_prefers_fewer_matching_pods() {
    check(
        "
pod/p   app=web spread=kubernetes.io/hostname:1:soft   <- subject
node/a
node/b
pod/x   app=web node=a
pod/y   app=db  node=b cpu=1
",
        expect!["b"],
    );
}

#[test]
fn enforces_pod_affinity_and_anti_affinity() {
    let affinity = r#".spec.affinity.podAffinity.requiredDuringSchedulingIgnoredDuringExecution=[{"topologyKey":"topology.kubernetes.io/zone","labelSelector":{"matchLabels":{"app":"db"}}}]"#;
    let nodes = "node/a zone=z1\nnode/b zone=z2\nnode/c zone=z2";
    check(&format!("pod/p {affinity} <- subject\n{nodes}\npod/x app=db node=a"), expect!["a"]);
    check(
        &format!("pod/p {affinity} <- subject\n{nodes}"),
        expect!["0/3 nodes are available: 3 node(s) didn't match pod affinity rules."],
    );
    assert!(
        ["a", "b", "c"]
            .contains(&&*schedule(&format!("pod/p app=db {affinity} <- subject\n{nodes}"), 1)),
        "the first pod of a self-affine group may go anywhere"
    );
    let anti_affinity = affinity.replace("podAffinity", "podAntiAffinity");
    check(
        &format!(
            "pod/p {anti_affinity} <- subject\n{nodes}\npod/x app=db node=a\npod/y app=db node=b"
        ),
        expect!["0/3 nodes are available: 3 node(s) didn't match pod anti-affinity rules."],
    );
    check(
        &format!("pod/p app=db <- subject\n{nodes}\npod/x app=x {anti_affinity} node=b"),
        expect!["a"],
    );
}

#[test]
fn volumes_restrict_feasible_nodes() {
    let unschedulable = |reason: &str| format!("0/2 nodes are available: {reason}.");
    let static_class =
        "pvc/c class=s\nsc/s provisioner=kubernetes.io/no-provisioner wait-for-consumer";
    for (storage, expected) in [
        ("", unschedulable(r#"persistentvolumeclaim "c" not found"#)),
        ("pvc/c class=x", unschedulable("pod has unbound immediate PersistentVolumeClaims")),
        (
            "pvc/c bound=v deleting=5\npv/v",
            unschedulable(r#"persistentvolumeclaim "c" is being deleted"#),
        ),
        ("pvc/c bound=v\npv/v node=a", "a".to_owned()),
        (
            "pvc/c bound=v\npv/v node=x",
            unschedulable("2 node(s) didn't match PersistentVolume's node affinity"),
        ),
        (
            "pvc/c bound=v",
            unschedulable(
                "2 node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)",
            ),
        ),
        ("pvc/c bound=v\npv/v label=topology.kubernetes.io/zone:z2__z3", "b".to_owned()),
        (
            "pvc/c bound=v\npv/v label=topology.kubernetes.io/zone:z4",
            unschedulable("2 node(s) had no available volume zone"),
        ),
        (static_class, unschedulable("2 node(s) didn't find available persistent volumes to bind")),
        (&*format!("{static_class}\npv/v class=s node=b phase=Available"), "b".to_owned()),
        ("pvc/c class=s selected-node=b\nsc/s provisioner=x/y wait-for-consumer", "b".to_owned()),
        (
            "pvc/c bound=v mode=ReadWriteOncePod\npv/v\npod/q claim=c node=a",
            unschedulable(
                "2 node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already in-use by another pod",
            ),
        ),
    ] {
        let cluster =
            format!("pod/p claim=c <- subject\nnode/a zone=z1\nnode/b zone=z2\n{storage}");
        assert_eq!(schedule(&cluster, 7), expected, "{storage}");
    }
    let ephemeral = "pod/p ephemeral=c <- subject\nnode/a\nnode/b";
    let reason =
        r#"waiting for ephemeral volume controller to create the persistentvolumeclaim "p-c""#;
    assert_eq!(schedule(ephemeral, 7), unschedulable(reason));
}

#[test]
fn provisioning_respects_csi_storage_capacity() {
    let no_space = "0/2 nodes are available: 2 node(s) did not have enough free storage.";
    let zones = r#".nodeTopology={"matchExpressions":[{"key":"topology.kubernetes.io/zone","operator":"In","values":["z2"]}]}"#;
    for (storage, expected) in [
        ("", no_space),
        ("capacity/k class=s node=b size=2Gi", "b"),
        ("capacity/other/k class=s node=b size=2Gi", "b"),
        ("capacity/k class=s node=b size=1Gi\ncapacity/l class=s node=b size=1Gi", no_space),
        ("capacity/k class=t node=b size=9Gi", no_space),
        ("capacity/k class=s node=b", no_space),
        ("capacity/k class=s node=b size=9Gi .maximumVolumeSize=1Gi", no_space),
        ("capacity/k class=s node=b size=1Gi .maximumVolumeSize=2Gi", "b"),
        ("capacity/k class=s size=9Gi", no_space),
        ("capacity/k class=s size=9Gi .nodeTopology={}", "a"),
        (&*format!("capacity/k class=s size=9Gi {zones}"), "b"),
        ("csidriver/x.io", "a"),
        ("sc/s provisioner=y.io wait-for-consumer", "a"),
        ("pvc/c class=s", "a"),
        ("pv/v class=s size=2Gi node=b phase=Available", "b"),
        ("pvc/c class=s size=2Gi selected-node=b", "b"),
    ] {
        // Without constraints, the pod goes to the larger node.
        let cluster = format!(
            "pod/p claim=c <- subject\nnode/a zone=z1 cpu=64 memory=1Ti\nnode/b zone=z2\npvc/c class=s size=2Gi\n\
             sc/s provisioner=x.io wait-for-consumer\ncsidriver/x.io storage-capacity\n{storage}"
        );
        assert_eq!(schedule(&cluster, 7), expected, "{storage}");
    }
}

#[test]
fn prefers_node_with_more_free_storage() {
    let pools =
        |a: &str, b: &str| format!("capacity/k class=s node=a {a}\ncapacity/l class=s node=b {b}");
    let volumes = |a: &str, b: &str| {
        format!("pv/v class=s phase=Available node=a {a}\npv/w class=s phase=Available node=b {b}")
    };
    for (storage, expected) in [
        (pools("size=9Gi", "size=3Gi"), "a"),
        (pools("size=3Gi", "size=9Gi"), "b"),
        (pools("size=9Gi .maximumVolumeSize=2Gi", "size=3Gi"), "a"),
        (volumes("size=9Gi", "size=3Gi"), "a"),
        (volumes("size=3Gi", "size=9Gi"), "b"),
    ] {
        let cluster = format!(
            "pod/p claim=c <- subject\nnode/a\nnode/b\npvc/c class=s size=2Gi\n\
             sc/s provisioner=x.io wait-for-consumer\ncsidriver/x.io storage-capacity\n{storage}"
        );
        assert_eq!(schedule(&cluster, 7), expected, "{storage}");
    }
}

#[test]
fn required_csi_driver_must_be_installed() {
    let missing = "0/1 nodes are available: 1 x.io CSI driver is not installed on the node.";
    for (is_required, csi_node, expected) in [
        (false, "", "a"),
        (true, "", missing),
        (true, "csinode/a volume-limit=y.io:1", missing),
        (true, r#"csinode/a .spec.drivers=[{"name":"x.io"}]"#, "a"),
    ] {
        let cluster = format!(
            "pod/p claim=c <- subject\nnode/a\npvc/c bound=v\npv/v csi=x.io^1\n\
             csidriver/x.io .spec.preventPodSchedulingIfMissing={is_required}\n{csi_node}"
        );
        assert_eq!(schedule(&cluster, 7), expected, "{cluster}");
    }
}

#[test]
fn enforces_csi_volume_limits() {
    let over_limit = "0/1 nodes are available: 1 node(s) exceed max volume count.";
    let attached = |volume: &str, node: &str| {
        format!("attachment/t .spec.nodeName={node} .spec.source.persistentVolumeName={volume}")
    };
    let other = "pvc/d bound=w\npv/w csi=x.io^2";
    for (storage, expected) in [
        (format!("{other}\npod/q claim=d node=a\ncsinode/a volume-limit=x.io:1"), over_limit),
        (format!("{other}\npod/q claim=d node=a\ncsinode/a volume-limit=x.io:2"), "a"),
        (format!("{other}\npod/q claim=d node=a\ncsinode/a volume-limit=y.io:1"), "a"),
        (format!("{other}\npod/q claim=d node=a"), "a"),
        ("pod/q claim=c node=a\ncsinode/a volume-limit=x.io:1".to_owned(), "a"),
        ("csinode/a volume-limit=x.io:0".to_owned(), over_limit),
        ("pod/q claim=c node=a\ncsinode/a volume-limit=x.io:0".to_owned(), "a"),
        (format!("{other}\n{}\ncsinode/a volume-limit=x.io:1", attached("w", "a")), over_limit),
        (format!("{other}\n{}\ncsinode/a volume-limit=x.io:1", attached("w", "b")), "a"),
        (format!("{}\ncsinode/a volume-limit=x.io:1", attached("v", "a")), "a"),
    ] {
        let cluster =
            format!("pod/p claim=c <- subject\nnode/a\npvc/c bound=v\npv/v csi=x.io^1\n{storage}");
        assert_eq!(schedule(&cluster, 7), expected, "{storage}");
    }
}

#[test]
fn reserves_capacity_for_nominated_pods() {
    let nominated = "cpu=1 .spec.priority=5 .status.nominatedNodeName=a";
    let nodes = "node/a cpu=1";
    for (cluster, expected) in [
        (
            format!("pod/q cpu=1 <- subject\n{nodes}\npod/p {nominated}"),
            "0/1 nodes are available: 1 Insufficient cpu.",
        ),
        (format!("pod/q cpu=1 .spec.priority=9 <- subject\n{nodes}\npod/p {nominated}"), "a"),
        (format!("pod/p {nominated} <- subject\n{nodes}\nnode/b cpu=9"), "a"),
    ] {
        assert_eq!(schedule(&cluster, 7), expected, "{cluster}");
    }
}

#[test]
fn prefers_node_with_image() {
    let image = r#".status.images=[{"names":["v1:latest"],"sizeBytes":800000000}]"#;
    check(&format!("pod/p <- subject\nnode/a {image}\nnode/b"), expect!["a"]);
    check(&format!("pod/p <- subject\nnode/a\nnode/b {image}"), expect!["b"]);
}

#[test]
fn seed_breaks_ties() {
    let cluster = "pod/p <- subject\nnode/a\nnode/b\nnode/c\nnode/d";
    assert_eq!(schedule(cluster, 1), schedule(cluster, 1));
    let chosen_nodes: std::collections::BTreeSet<_> =
        (0..30).map(|seed| schedule(cluster, seed)).collect();
    assert!(chosen_nodes.len() > 1, "{chosen_nodes:?}");
}

/// Nodes in three zones; every fourth node has a disk label, and every other node runs a pod.
fn many_nodes(pod: &str, n_nodes: usize) -> String {
    let mut text = format!("pod/p {pod} <- subject\n");
    for n in 0..n_nodes {
        let disk = if n % 4 == 0 { "label=disk:ssd" } else { "" };
        text.push_str(&format!("node/n{n} zone=z{} {disk}\n", n % 3));
    }
    for n in (0..n_nodes).step_by(2) {
        let app = if n % 6 == 0 { "web" } else { "db" };
        text.push_str(&format!("pod/x{n} app={app} cpu={}00m node=n{n}\n", n % 5 + 1));
    }
    text
}

#[test]
fn class_evaluation_finds_the_best_node() {
    let affinity_to_self = |affinity_kind: &str, label: &str| {
        format!(
            r#"app=web .spec.affinity.{affinity_kind}.requiredDuringSchedulingIgnoredDuringExecution=[{{"topologyKey":"{label}","labelSelector":{{"matchLabels":{{"app":"web"}}}}}}]"#
        )
    };
    for pod in [
        "cpu=1".to_owned(),
        "cpu=1 node-selector=disk:ssd".to_owned(),
        "app=web spread=topology.kubernetes.io/zone:1".to_owned(),
        "app=web spread=topology.kubernetes.io/zone:1:soft".to_owned(),
        "app=web spread=kubernetes.io/hostname:1".to_owned(),
        "app=web spread=kubernetes.io/hostname:1:soft".to_owned(),
        affinity_to_self("podAntiAffinity", "kubernetes.io/hostname"),
        affinity_to_self("podAffinity", "topology.kubernetes.io/zone"),
    ] {
        let fixture = fixture::parse(&many_nodes(&pod, 150));
        let (mut nodes, profile, pending_pod) =
            (build_node_cache(&fixture), Profile::default_scheduler(), pending_pod(&fixture));
        nodes.refresh_node_classes(pending_pod.topology_labels());
        let mut state = EvaluationState::default();
        let result = choose_by_class(&profile, &pending_pod, &nodes, &mut state, 1);
        let Some(ScheduleResult::Node { node, score, .. }) = result else {
            panic!("{pod}: {result:?}")
        };
        let plugins = state.plugins.take(Some(node), &nodes);
        let total: i64 = plugins.scores.iter().map(|it| it.scores[0]).sum();
        assert_eq!((&*plugins.nodes[0], total), (&**nodes.name(node), score), "{pod}");
        let fits = |it: &usize| filter_node(&profile, &pending_pod, &nodes, *it) == Verdict::Fits;
        let feasible: Vec<usize> = nodes.nodes().filter(fits).collect();
        let scores =
            score_nodes(&profile, &pending_pod, &nodes, &feasible, &mut Default::default());
        let position = feasible.iter().position(|it| *it == node).expect("the chosen node fits");
        assert_eq!(Some(&scores[position]), scores.iter().max(), "{pod}");
    }
}

#[test]
fn evaluates_equivalent_nodes_once() {
    let mut text = String::from("pod/p cpu=100m <- subject\n");
    (0..150).for_each(|n| text.push_str(&format!("node/n{n}\n")));
    let fixture = fixture::parse(&text);
    let (mut nodes, profile) = (build_node_cache(&fixture), Profile::default_scheduler());
    let mut evaluations = EvaluationState::default();
    schedule_pod(&profile, &pending_pod(&fixture), &mut nodes, &mut evaluations, 1);
    assert_eq!((evaluations.n_evaluated(), evaluations.n_reused), (1, 149));
    nodes.assume(fixture.cache().pods().get(fixture.subject()).unwrap(), "n7");
    schedule_pod(&profile, &pending_pod(&fixture), &mut nodes, &mut evaluations, 1);
    assert_eq!(evaluations.n_evaluated(), 3, "the node with the assumed pod forms a second class");
}

#[test]
fn sampling_finds_single_preferred_node() {
    const PREFERS_CACHE: &str = r#".spec.affinity.podAffinity.preferredDuringSchedulingIgnoredDuringExecution=[{"weight":9,"podAffinityTerm":{"topologyKey":"kubernetes.io/hostname","labelSelector":{"matchLabels":{"app":"cache"}}}}]"#;
    let mut text = format!("pod/p {PREFERS_CACHE} <- subject\npod/c app=cache cpu=10m node=n777\n");
    (0..1000).for_each(|n| text.push_str(&format!("node/n{n}\n")));
    let fixture = fixture::parse(&text);
    let (mut nodes, profile) = (build_node_cache(&fixture), Profile::default_scheduler());
    for seed in 0..5 {
        let mut evaluations = EvaluationState::default();
        let result =
            schedule_pod(&profile, &pending_pod(&fixture), &mut nodes, &mut evaluations, seed);
        let ScheduleResult::Node { node, .. } = result else { panic!("{result:?}") };
        assert_eq!((&**nodes.name(node), evaluations.n_evaluated()), ("n777", 2 + 100));
    }
}

#[test]
fn hostname_spread_agrees_with_and_without_classes() {
    // With `step` 2, every second node has no matching pod; with `step` 1, every node has one.
    for step in [2, 1] {
        let mut text = String::from("pod/p app=web spread=kubernetes.io/hostname:1 <- subject\n");
        (0..120).for_each(|n| text.push_str(&format!("node/n{n}\n")));
        for n in (0..120).step_by(step).chain([0, 4]) {
            text.push_str(&format!("pod/x{} app=web node=n{n}\n", text.len()));
        }
        let fixture = fixture::parse(&text);
        let (mut nodes, profile, pod) =
            (build_node_cache(&fixture), Profile::default_scheduler(), pending_pod(&fixture));
        let verdicts = |nodes: &NodeInfoCache| -> Vec<Verdict> {
            nodes.nodes().map(|it| filter_node(&profile, &pod, nodes, it)).collect()
        };
        let without_classes = verdicts(&nodes);
        let n_fit = without_classes.iter().filter(|it| **it == Verdict::Fits).count();
        assert_eq!(n_fit, if step == 2 { 60 } else { 118 });
        nodes.refresh_node_classes(pod.topology_labels());
        assert_eq!(verdicts(&nodes), without_classes);
    }
}

#[test]
fn search_resumes_where_previous_one_stopped() {
    let fixture = fixture::parse(&many_nodes("app=web spread=kubernetes.io/hostname:1:soft", 300));
    let (mut nodes, mut profile) = (build_node_cache(&fixture), Profile::default_scheduler());
    profile.nodes_percent = 48;
    let mut evaluations = EvaluationState::default();
    for expected_start in [144, 288, 132] {
        schedule_pod(&profile, &pending_pod(&fixture), &mut nodes, &mut evaluations, 1);
        assert_eq!(evaluations.next_start_index, expected_start);
    }
    let sizes = [(50, 50), (100, 100), (101, 100), (1000, 420), (5000, 500), (20_000, 1000)];
    for (n_nodes, expected) in sizes {
        assert_eq!(feasible_nodes_to_find(n_nodes, 0), expected, "{n_nodes} nodes");
    }
}

/// A random cluster as text.
fn random_cluster() -> impl Strategy<Value = String> {
    let node = (1..5_u8, 0..3_u8, any::<bool>());
    let pod = (0..6_u8, 100..2500_u16, 0..3_u8);
    (prop::collection::vec(node, 1..6), prop::collection::vec(pod, 0..12)).prop_map(
        |(nodes, pods)| {
            let mut text = String::from(
                "pod/p app=a0 cpu=700m spread=topology.kubernetes.io/zone:2 <- subject\n",
            );
            for (n, (cpu, zone, tainted)) in nodes.iter().enumerate() {
                let taint = if *tainted { "taint=t:NoSchedule" } else { "" };
                text.push_str(&format!("node/n{n} cpu={cpu} zone=z{zone} {taint}\n"));
            }
            for (n, (node, cpu, app)) in pods.iter().enumerate() {
                text.push_str(&format!("pod/x{n} node=n{node} cpu={cpu}m app=a{app}\n"));
            }
            text
        },
    )
}

proptest! {
    #[test]
    fn chosen_node_is_feasible(text in random_cluster()) {
        let fixture = fixture::parse(&text);
        let (mut nodes, profile, pod) = (build_node_cache(&fixture), Profile::default_scheduler(), pending_pod(&fixture));
        let fits: Vec<usize> = nodes.nodes().filter(|it| filter_node(&profile, &pod, &nodes, *it) == Verdict::Fits).collect();
        match schedule_pod(&profile, &pod, &mut nodes, &mut EvaluationState::default(), 3) {
            ScheduleResult::Node { node, .. } => prop_assert!(fits.contains(&node)),
            NoFeasibleNode(fit_error) => {
                prop_assert!(fits.is_empty());
                prop_assert_eq!(fit_error.by_node.len(), nodes.n_nodes());
            }
        }
    }

    #[test]
    fn result_is_independent_of_object_order(text in random_cluster(), rotation in 0..20_usize) {
        let mut lines: Vec<&str> = text.lines().collect();
        let n = lines.len();
        let original = schedule(&text, 5);
        lines.rotate_left(rotation % n);
        prop_assert_eq!(original, schedule(&lines.join("\n"), 5));
    }
}
