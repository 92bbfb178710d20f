//! Tables: which node a Pod gets, and in which words it is refused.

use expect_test::{Expect, expect};
use kactor_view::Changed;
use kactor_view::fixture;
use proptest::prelude::*;

use super::*;

fn columns(world: &fixture::World) -> Columns {
    let mut columns = Columns::default();
    for object in world.view().objects() {
        columns.apply(&Changed::appeared(object.clone()));
    }
    columns
}

fn seeker(world: &fixture::World) -> Seeker {
    let pod = world.view().pods().get(world.subject()).unwrap();
    Seeker::new(pod, Vec::new())
}

fn chosen(cluster: &str, seed: u64) -> String {
    let world = fixture::parse(cluster);
    let (mut nodes, profile) = (columns(&world), Profile::default_scheduler());
    match choose(&profile, &seeker(&world), &mut nodes, &mut Evaluations::default(), seed) {
        Choice::Node { node, .. } => nodes.name(node).to_string(),
        Choice::Nowhere(refusals) => refusals.to_string(),
    }
}

#[track_caller]
fn check(cluster: &str, expect: Expect) {
    expect.assert_eq(&chosen(cluster, 7));
}

#[test]
fn refusals_are_told_as_kube_scheduler_tells_them() {
    check(
        "
pod/p   cpu=2 memory=9Gi selects=disk:ssd   <- subject
node/a  taint=dedicated=db:NoSchedule
node/b  label=disk:ssd cpu=1
node/c  unschedulable
node/d
node/e  label=disk:ssd pods=0 memory=32Gi
node/f  taint=gone:NoExecute
",
        expect![
            "0/6 nodes are available: 1 Insufficient cpu, 1 Insufficient memory, 1 Too many pods, 1 node(s) didn't match Pod's node affinity/selector, 1 node(s) were unschedulable, 2 node(s) had untolerated taint(s)."
        ],
    );
    check("pod/p <- subject", expect!["no nodes available to schedule pods"]);
}

#[test]
fn what_runs_on_a_node_takes_its_room_and_ports() {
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
fn affinities_name_namespaces_and_select_them_by_labels() {
    let away = |more: &str| {
        format!(
            r#".spec.affinity={{"podAntiAffinity":{{"requiredDuringSchedulingIgnoredDuringExecution":[{{"topologyKey":"kubernetes.io/hostname","labelSelector":{{"matchLabels":{{"app":"db"}}}}{more}}}]}}}}"#
        )
    };
    let others = "node/a\nns/default\nns/shop label=tier:a\npod/shop/db app=db node=a";
    let refused = "0/1 nodes are available: 1 node(s) didn't match pod anti-affinity rules.";
    for (more, answer) in [
        (r#","namespaceSelector":{"matchLabels":{"tier":"a"}}"#, refused),
        (r#","namespaceSelector":{"matchLabels":{"tier":"b"}}"#, "a"),
        (r#","namespaceSelector":{"matchLabels":{"tier":"b"}},"namespaces":["shop"]"#, refused),
        (r#","namespaceSelector":{}"#, refused),
        (r#","namespaces":["shop"]"#, refused),
        ("", "a"),
    ] {
        let cluster = format!("pod/p {} <- subject\n{others}", away(more));
        assert_eq!(chosen(&cluster, 7), answer, "{more}");
    }
    // The other way round: who is placed keeps the newcomer away.
    let placed = away(r#","namespaceSelector":{"matchLabels":{"tier":"a"}}"#);
    let cluster = format!(
        "pod/shop/db app=db <- subject\nnode/a\nns/shop label=tier:a\npod/p node=a {placed}"
    );
    let refused =
        "0/1 nodes are available: 1 node(s) didn't satisfy existing pods anti-affinity rules.";
    assert_eq!(chosen(&cluster, 7), refused);
}

#[test]
fn a_pod_goes_to_a_node_that_declares_what_it_needs() {
    let pod = r#"pod/p .spec.containers=[{"restartPolicyRules":[{"action":"RestartAllContainers"}]}] <- subject"#;
    let new = r#"node/new .status.declaredFeatures=["A","RestartAllContainersOnContainerExits"]"#;
    check(&format!("{pod}\nnode/old\n{new}\npod/x cpu=1 node=new"), expect!["new"]);
    check(
        &format!("{pod}\nnode/old"),
        expect!["0/1 nodes are available: 1 node(s) didn't match Pod's required features."],
    );
}

#[test]
fn a_disk_that_pods_name_has_one_writer_on_a_node() {
    let iscsi = |iqn: &str, reads: bool| format!(r#""iscsi":{{"iqn":"{iqn}","readOnly":{reads}}}"#);
    let rbd = |monitors: &str| format!(r#""rbd":{{"monitors":[{monitors}],"image":"i"}}"#);
    let ebs = || r#""awsElasticBlockStore":{"volumeID":"v","readOnly":true}"#.to_owned();
    for (ours, theirs, fits) in [
        (iscsi("a", false), iscsi("a", true), false),
        (iscsi("a", true), iscsi("a", false), false),
        (iscsi("a", true), iscsi("a", true), true),
        (iscsi("a", false), iscsi("b", false), true),
        (rbd(r#""m","n""#), rbd(r#""n""#), false),
        (rbd(r#""m""#), rbd(r#""n""#), true),
        (ebs(), ebs(), false),
    ] {
        let cluster = format!(
            "pod/p .spec.volumes=[{{{ours}}}] <- subject\nnode/a\npod/x node=a .spec.volumes=[{{{theirs}}}]"
        );
        let refusal = "0/1 nodes are available: 1 node(s) had no available disk.";
        assert_eq!(chosen(&cluster, 1), if fits { "a" } else { refusal }, "{cluster}");
    }
}

#[test]
fn the_emptier_node_is_better() {
    check(
        "pod/p cpu=1 memory=1Gi <- subject\nnode/a\nnode/b\npod/x node=a cpu=2 memory=4Gi",
        expect!["b"],
    );
}

#[test]
fn preferred_taints_and_labels_weigh() {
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
fn hard_spreading_keeps_the_skew() {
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
fn soft_and_default_spreading_prefer_the_less_crowded() {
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
fn pods_attract_and_repel_by_topology() {
    let near = r#".spec.affinity.podAffinity.requiredDuringSchedulingIgnoredDuringExecution=[{"topologyKey":"topology.kubernetes.io/zone","labelSelector":{"matchLabels":{"app":"db"}}}]"#;
    let nodes = "node/a zone=z1\nnode/b zone=z2\nnode/c zone=z2";
    check(&format!("pod/p {near} <- subject\n{nodes}\npod/x app=db node=a"), expect!["a"]);
    check(
        &format!("pod/p {near} <- subject\n{nodes}"),
        expect!["0/3 nodes are available: 3 node(s) didn't match pod affinity rules."],
    );
    assert!(
        ["a", "b", "c"].contains(&&*chosen(&format!("pod/p app=db {near} <- subject\n{nodes}"), 1)),
        "the first of its group"
    );
    let away = near.replace("podAffinity", "podAntiAffinity");
    check(
        &format!("pod/p {away} <- subject\n{nodes}\npod/x app=db node=a\npod/y app=db node=b"),
        expect!["0/3 nodes are available: 3 node(s) didn't match pod anti-affinity rules."],
    );
    check(&format!("pod/p app=db <- subject\n{nodes}\npod/x app=x {away} node=b"), expect!["a"]);
}

#[test]
fn volumes_decide_where_a_pod_may_run() {
    let none = |why: &str| format!("0/2 nodes are available: {why}.");
    let static_class = "pvc/c class=s\nsc/s by=kubernetes.io/no-provisioner delayed";
    for (storage, expected) in [
        ("", none(r#"persistentvolumeclaim "c" not found"#)),
        ("pvc/c class=x", none("pod has unbound immediate PersistentVolumeClaims")),
        ("pvc/c bound=v deleting=5\npv/v", none(r#"persistentvolumeclaim "c" is being deleted"#)),
        ("pvc/c bound=v\npv/v on=a", "a".to_owned()),
        (
            "pvc/c bound=v\npv/v on=x",
            none("2 node(s) didn't match PersistentVolume's node affinity"),
        ),
        (
            "pvc/c bound=v",
            none("2 node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)"),
        ),
        ("pvc/c bound=v\npv/v label=topology.kubernetes.io/zone:z2__z3", "b".to_owned()),
        (
            "pvc/c bound=v\npv/v label=topology.kubernetes.io/zone:z4",
            none("2 node(s) had no available volume zone"),
        ),
        (static_class, none("2 node(s) didn't find available persistent volumes to bind")),
        (&*format!("{static_class}\npv/v class=s on=b phase=Available"), "b".to_owned()),
        ("pvc/c class=s at=b\nsc/s by=x/y delayed", "b".to_owned()),
        (
            "pvc/c bound=v mode=ReadWriteOncePod\npv/v\npod/q claim=c node=a",
            none(
                "2 node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already in-use by another pod",
            ),
        ),
    ] {
        let cluster =
            format!("pod/p claim=c <- subject\nnode/a zone=z1\nnode/b zone=z2\n{storage}");
        assert_eq!(chosen(&cluster, 7), expected, "{storage}");
    }
    let ephemeral = "pod/p ephemeral=c <- subject\nnode/a\nnode/b";
    let why =
        r#"waiting for ephemeral volume controller to create the persistentvolumeclaim "p-c""#;
    assert_eq!(chosen(ephemeral, 7), none(why));
}

#[test]
fn volumes_are_made_where_their_driver_tells_of_room() {
    let full = "0/2 nodes are available: 2 node(s) did not have enough free storage.";
    let zones = r#".nodeTopology={"matchExpressions":[{"key":"topology.kubernetes.io/zone","operator":"In","values":["z2"]}]}"#;
    for (storage, expected) in [
        ("", full),
        ("capacity/k class=s on=b size=2Gi", "b"),
        ("capacity/other/k class=s on=b size=2Gi", "b"),
        ("capacity/k class=s on=b size=1Gi\ncapacity/l class=s on=b size=1Gi", full),
        ("capacity/k class=t on=b size=9Gi", full),
        ("capacity/k class=s on=b", full),
        ("capacity/k class=s on=b size=9Gi .maximumVolumeSize=1Gi", full),
        ("capacity/k class=s on=b size=1Gi .maximumVolumeSize=2Gi", "b"),
        ("capacity/k class=s size=9Gi", full),
        ("capacity/k class=s size=9Gi .nodeTopology={}", "a"),
        (&*format!("capacity/k class=s size=9Gi {zones}"), "b"),
        ("csidriver/x.io", "a"),
        ("sc/s by=y.io delayed", "a"),
        ("pvc/c class=s", "a"),
        ("pv/v class=s size=2Gi on=b phase=Available", "b"),
        ("pvc/c class=s size=2Gi at=b", "b"),
    ] {
        // Left alone it goes to the larger node.
        let cluster = format!(
            "pod/p claim=c <- subject\nnode/a zone=z1 cpu=64 memory=1Ti\nnode/b zone=z2\npvc/c class=s size=2Gi\n\
             sc/s by=x.io delayed\ncsidriver/x.io measured\n{storage}"
        );
        assert_eq!(chosen(&cluster, 7), expected, "{storage}");
    }
}

#[test]
fn a_node_has_as_many_volumes_as_their_driver_allows() {
    let full = "0/1 nodes are available: 1 node(s) exceed max volume count.";
    let attached = |volume: &str, node: &str| {
        format!("attachment/t .spec.nodeName={node} .spec.source.persistentVolumeName={volume}")
    };
    let other = "pvc/d bound=w\npv/w csi=x.io^2";
    for (storage, expected) in [
        (format!("{other}\npod/q claim=d node=a\ncsinode/a most=x.io:1"), full),
        (format!("{other}\npod/q claim=d node=a\ncsinode/a most=x.io:2"), "a"),
        (format!("{other}\npod/q claim=d node=a\ncsinode/a most=y.io:1"), "a"),
        (format!("{other}\npod/q claim=d node=a"), "a"),
        ("pod/q claim=c node=a\ncsinode/a most=x.io:1".to_owned(), "a"),
        ("csinode/a most=x.io:0".to_owned(), full),
        ("pod/q claim=c node=a\ncsinode/a most=x.io:0".to_owned(), "a"),
        (format!("{other}\n{}\ncsinode/a most=x.io:1", attached("w", "a")), full),
        (format!("{other}\n{}\ncsinode/a most=x.io:1", attached("w", "b")), "a"),
        (format!("{}\ncsinode/a most=x.io:1", attached("v", "a")), "a"),
    ] {
        let cluster =
            format!("pod/p claim=c <- subject\nnode/a\npvc/c bound=v\npv/v csi=x.io^1\n{storage}");
        assert_eq!(chosen(&cluster, 7), expected, "{storage}");
    }
}

#[test]
fn promised_room_is_left_to_whom_it_was_promised() {
    let promised = "cpu=1 .spec.priority=5 .status.nominatedNodeName=a";
    let nodes = "node/a cpu=1";
    for (cluster, answer) in [
        (
            format!("pod/q cpu=1 <- subject\n{nodes}\npod/p {promised}"),
            "0/1 nodes are available: 1 Insufficient cpu.",
        ),
        (format!("pod/q cpu=1 .spec.priority=9 <- subject\n{nodes}\npod/p {promised}"), "a"),
        (format!("pod/p {promised} <- subject\n{nodes}\nnode/b cpu=9"), "a"),
    ] {
        assert_eq!(chosen(&cluster, 7), answer, "{cluster}");
    }
}

#[test]
fn a_node_that_has_the_image_is_better() {
    let image = r#".status.images=[{"names":["v1:latest"],"sizeBytes":800000000}]"#;
    check(&format!("pod/p <- subject\nnode/a {image}\nnode/b"), expect!["a"]);
    check(&format!("pod/p <- subject\nnode/a\nnode/b {image}"), expect!["b"]);
}

#[test]
fn equal_nodes_are_chosen_by_the_seed() {
    let cluster = "pod/p <- subject\nnode/a\nnode/b\nnode/c\nnode/d";
    assert_eq!(chosen(cluster, 1), chosen(cluster, 1));
    let seen: std::collections::BTreeSet<_> = (0..30).map(|seed| chosen(cluster, seed)).collect();
    assert!(seen.len() > 1, "{seen:?}");
}

/// Nodes in three zones, every fourth with a disk, half of them with a Pod.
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
fn the_best_of_alike_nodes_is_the_best_of_all() {
    let kin = |which: &str, label: &str| {
        format!(
            r#"app=web .spec.affinity.{which}.requiredDuringSchedulingIgnoredDuringExecution=[{{"topologyKey":"{label}","labelSelector":{{"matchLabels":{{"app":"web"}}}}}}]"#
        )
    };
    for pod in [
        "cpu=1".to_owned(),
        "cpu=1 selects=disk:ssd".to_owned(),
        "app=web spread=topology.kubernetes.io/zone:1".to_owned(),
        "app=web spread=topology.kubernetes.io/zone:1:soft".to_owned(),
        "app=web spread=kubernetes.io/hostname:1".to_owned(),
        "app=web spread=kubernetes.io/hostname:1:soft".to_owned(),
        kin("podAntiAffinity", "kubernetes.io/hostname"),
        kin("podAffinity", "topology.kubernetes.io/zone"),
    ] {
        let world = fixture::parse(&many_nodes(&pod, 150));
        let (mut nodes, profile, seeker) =
            (columns(&world), Profile::default_scheduler(), seeker(&world));
        nodes.look(seeker.topology_labels());
        let choice = by_looks(&profile, &seeker, &nodes, &mut Evaluations::default(), 1);
        let Some(Choice::Node { node, .. }) = choice else { panic!("{pod}: {choice:?}") };
        let fits = |it: &usize| verdict_on(&profile, &seeker, &nodes, *it) == Verdict::Fits;
        let fitting: Vec<usize> = nodes.nodes().filter(fits).collect();
        let scores = score(&profile, &seeker, &nodes, &fitting);
        let place = fitting.iter().position(|it| *it == node).expect("the chosen node fits");
        assert_eq!(Some(&scores[place]), scores.iter().max(), "{pod}");
    }
}

#[test]
fn alike_nodes_are_judged_once() {
    let mut text = String::from("pod/p cpu=100m <- subject\n");
    (0..150).for_each(|n| text.push_str(&format!("node/n{n}\n")));
    let world = fixture::parse(&text);
    let (mut nodes, profile) = (columns(&world), Profile::default_scheduler());
    let mut evaluations = Evaluations::default();
    choose(&profile, &seeker(&world), &mut nodes, &mut evaluations, 1);
    assert_eq!((evaluations.n_found, evaluations.n_reused), (1, 149));
    nodes.assume(world.view().pods().get(world.subject()).unwrap(), "n7");
    choose(&profile, &seeker(&world), &mut nodes, &mut evaluations, 1);
    assert_eq!(evaluations.n_found, 3, "one more looks otherwise");
}

#[test]
fn the_one_liked_node_among_many_is_found_by_looking_at_a_hundred() {
    const LIKES: &str = r#".spec.affinity.podAffinity.preferredDuringSchedulingIgnoredDuringExecution=[{"weight":9,"podAffinityTerm":{"topologyKey":"kubernetes.io/hostname","labelSelector":{"matchLabels":{"app":"cache"}}}}]"#;
    let mut text = format!("pod/p {LIKES} <- subject\npod/c app=cache cpu=10m node=n777\n");
    (0..1000).for_each(|n| text.push_str(&format!("node/n{n}\n")));
    let world = fixture::parse(&text);
    let (mut nodes, profile) = (columns(&world), Profile::default_scheduler());
    for seed in 0..5 {
        let mut evaluations = Evaluations::default();
        let choice = choose(&profile, &seeker(&world), &mut nodes, &mut evaluations, seed);
        let Choice::Node { node, .. } = choice else { panic!("{choice:?}") };
        assert_eq!((&**nodes.name(node), evaluations.n_found), ("n777", 2 + 100));
    }
}

#[test]
fn hard_spreading_over_hosts_says_the_same_with_looks_as_by_counting_all() {
    // With a host that has no kin, and without one.
    for step in [2, 1] {
        let mut text = String::from("pod/p app=web spread=kubernetes.io/hostname:1 <- subject\n");
        (0..120).for_each(|n| text.push_str(&format!("node/n{n}\n")));
        for n in (0..120).step_by(step).chain([0, 4]) {
            text.push_str(&format!("pod/x{} app=web node=n{n}\n", text.len()));
        }
        let world = fixture::parse(&text);
        let (mut nodes, profile, pod) =
            (columns(&world), Profile::default_scheduler(), seeker(&world));
        let verdicts = |nodes: &Columns| -> Vec<Verdict> {
            nodes.nodes().map(|it| verdict_on(&profile, &pod, nodes, it)).collect()
        };
        let counted = verdicts(&nodes);
        let n_fit = counted.iter().filter(|it| **it == Verdict::Fits).count();
        assert_eq!(n_fit, if step == 2 { 60 } else { 118 });
        nodes.look(pod.topology_labels());
        assert_eq!(verdicts(&nodes), counted);
    }
}

#[test]
fn where_a_profile_says_how_many_nodes_each_search_begins_where_the_last_one_ended() {
    let world = fixture::parse(&many_nodes("app=web spread=kubernetes.io/hostname:1:soft", 300));
    let (mut nodes, mut profile) = (columns(&world), Profile::default_scheduler());
    profile.nodes_percent = 48;
    let mut evaluations = Evaluations::default();
    for begin in [144, 288, 132] {
        choose(&profile, &seeker(&world), &mut nodes, &mut evaluations, 1);
        assert_eq!(evaluations.begin, begin);
    }
    let sizes = [(50, 50), (100, 100), (101, 100), (1000, 420), (5000, 500), (20_000, 1000)];
    for (n_nodes, n_enough) in sizes {
        assert_eq!(enough(n_nodes, 0), n_enough, "{n_nodes} nodes");
    }
}

/// A random cluster as text.
fn cluster() -> impl Strategy<Value = String> {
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
    fn the_chosen_node_is_one_that_fits(text in cluster()) {
        let world = fixture::parse(&text);
        let (mut nodes, profile, pod) = (columns(&world), Profile::default_scheduler(), seeker(&world));
        let fits: Vec<usize> = nodes.nodes().filter(|it| verdict_on(&profile, &pod, &nodes, *it) == Verdict::Fits).collect();
        match choose(&profile, &pod, &mut nodes, &mut Evaluations::default(), 3) {
            Choice::Node { node, .. } => prop_assert!(fits.contains(&node)),
            Choice::Nowhere(refusals) => {
                prop_assert!(fits.is_empty());
                prop_assert_eq!(refusals.by_node.len(), nodes.n_nodes());
            }
        }
    }

    #[test]
    fn the_choice_does_not_depend_on_the_order_in_which_things_came(text in cluster(), turn in 0..20_usize) {
        let mut lines: Vec<&str> = text.lines().collect();
        let n = lines.len();
        let one = chosen(&text, 5);
        lines.rotate_left(turn % n);
        prop_assert_eq!(one, chosen(&lines.join("\n"), 5));
    }
}
