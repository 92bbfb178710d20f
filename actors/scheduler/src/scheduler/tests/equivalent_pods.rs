//! Tests that only one of several equivalent unschedulable pods is evaluated.

use super::*;

/// Builds 101 nodes, and gives all pods the same label. Equivalent pods share a result only in clusters with more than
/// 100 nodes.
fn cluster(pods: &str) -> Harness {
    let pods: String = pods.lines().map(|it| format!("{it} app=web\n")).collect();
    let nodes: String = (0..101).map(|index| format!("node/n{index} cpu=2\n")).collect();
    Harness::new(&(nodes + &pods))
}

fn evaluated_pods(step: &SchedulerStep) -> Vec<&str> {
    let unschedulable = step.outcomes.iter().filter_map(|it| match it {
        SchedulingOutcome::Unschedulable { pod, .. } => Some(pod.name()),
        SchedulingOutcome::Bound { .. } => None,
    });
    unschedulable.collect()
}

fn equivalent_pairs(step: &SchedulerStep) -> Vec<(&str, &str)> {
    let groups = step.equivalent_pods.iter();
    groups
        .flat_map(|(evaluated, others)| {
            others.iter().map(move |it| (it.0.name(), evaluated.name()))
        })
        .collect()
}

#[test]
fn equivalent_pods_share_result_and_requeue_together() {
    let mut harness = cluster("pod/a cpu=3\npod/b cpu=4\npod/c cpu=3\npod/d cpu=4\npod/e cpu=3");
    let step = harness.step();
    assert_eq!(evaluated_pods(&step), ["a", "b"]);
    assert_eq!(equivalent_pairs(&step), [("c", "a"), ("e", "a"), ("d", "b")]);
    assert_eq!(harness.scheduler.queue_counts(), [0, 0, 5, 0]);
    harness.apply_line("node/large cpu=17");
    harness.settle();
    for pod in ["pod/a", "pod/b", "pod/c", "pod/d", "pod/e"] {
        assert_eq!(harness.node_of(pod).as_deref(), Some("large"), "{pod}");
    }
}

#[test]
fn evaluates_pod_that_differs_or_follows_a_placement() {
    let claim = r#".spec.volumes=[{"name":"v","persistentVolumeClaim":{"claimName":"c"}}]"#;
    for pods in [
        "pod/a cpu=3\npod/c cpu=3 .metadata.labels.tier=other".to_owned(),
        "pod/a cpu=3\npod/other/c cpu=3".to_owned(),
        "pod/a cpu=3\npod/b cpu=1\npod/c cpu=3".to_owned(),
        format!("pod/a cpu=3 {claim}\npod/c cpu=3 {claim}"),
    ] {
        let step = cluster(&pods).step();
        assert_eq!(
            (evaluated_pods(&step), equivalent_pairs(&step)),
            (vec!["a", "c"], vec![]),
            "{pods}"
        );
    }
}

#[test]
fn each_equivalent_pod_preempts_separately() {
    let low_priority_pods: String =
        (0..101).map(|index| format!("pod/low{index} cpu=2 node=n{index}\n")).collect();
    let high_priority_pods = "pod/a cpu=2 .spec.priority=9\npod/b cpu=2 .spec.priority=9";
    let step = cluster(&(low_priority_pods + high_priority_pods)).step();
    assert_eq!((step.preemptions.len(), equivalent_pairs(&step)), (2, vec![]));
}
