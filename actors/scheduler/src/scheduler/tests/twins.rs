//! Of many alike Pods that fit nowhere, one is judged.

use super::*;

/// The Pods have one label.
fn cluster(pods: &str) -> Play {
    let pods: String = pods.lines().map(|it| format!("{it} app=web\n")).collect();
    let nodes: String = (0..101).map(|nth| format!("node/n{nth} cpu=2\n")).collect();
    Play::new(&(nodes + &pods))
}

fn judged(step: &Step) -> Vec<&str> {
    let refused = step.told.iter().filter_map(|it| match it {
        Told::Unschedulable { pod, .. } => Some(pod.name()),
        Told::Bound { .. } => None,
    });
    refused.collect()
}

fn twins(step: &Step) -> Vec<(&str, &str)> {
    let all = step.twins.iter();
    all.flat_map(|(first, its)| its.iter().map(move |it| (it.0.name(), first.name()))).collect()
}

#[test]
fn twins_are_refused_for_the_reasons_of_the_first_and_wake_with_it() {
    let mut play = cluster("pod/a cpu=3\npod/b cpu=4\npod/c cpu=3\npod/d cpu=4\npod/e cpu=3");
    let step = play.step();
    assert_eq!(judged(&step), ["a", "b"]);
    assert_eq!(twins(&step), [("c", "a"), ("e", "a"), ("d", "b")]);
    assert_eq!(play.scheduler.queued(), [0, 0, 5, 0]);
    play.line("node/large cpu=17");
    play.settle();
    for pod in ["pod/a", "pod/b", "pod/c", "pod/d", "pod/e"] {
        assert_eq!(play.node_of(pod).as_deref(), Some("large"), "{pod}");
    }
}

#[test]
fn a_pod_that_differs_or_comes_after_one_that_got_a_node_is_judged_itself() {
    let claim = r#".spec.volumes=[{"name":"v","persistentVolumeClaim":{"claimName":"c"}}]"#;
    for pods in [
        "pod/a cpu=3\npod/c cpu=3 .metadata.labels.tier=other".to_owned(),
        "pod/a cpu=3\npod/other/c cpu=3".to_owned(),
        "pod/a cpu=3\npod/b cpu=1\npod/c cpu=3".to_owned(),
        format!("pod/a cpu=3 {claim}\npod/c cpu=3 {claim}"),
    ] {
        let step = cluster(&pods).step();
        assert_eq!((judged(&step), twins(&step)), (vec!["a", "c"], vec![]), "{pods}");
    }
}

#[test]
fn each_of_alike_pods_has_room_made_for_it() {
    let full: String = (0..101).map(|nth| format!("pod/low{nth} cpu=2 node=n{nth}\n")).collect();
    let high = "pod/a cpu=2 .spec.priority=9\npod/b cpu=2 .spec.priority=9";
    let step = cluster(&(full + high)).step();
    assert_eq!((step.preemptions.len(), twins(&step)), (2, vec![]));
}
