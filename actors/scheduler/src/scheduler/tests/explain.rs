//! Tests of the explanation for a pending pod.

use super::*;

fn explain(cluster: &str) -> Vec<String> {
    let Harness { fixture, mut scheduler, .. } = Harness::new(cluster);
    scheduler.explain(&key_of("pod/p"), fixture.cache()).unwrap_or_default()
}

#[test]
fn explains_rejections_and_preemption() {
    let cases: [(&str, &[&str]); 5] = [
        ("pod/p", &["the cluster has no nodes"]),
        ("node/a\npod/p node=a", &[]),
        ("node/a\npod/p", &["it fits on a"]),
        (
            "node/a cpu=1\nnode/b cpu=1\nnode/c taint=t:NoSchedule\npod/x cpu=1 node=a\npod/y cpu=1 node=b .spec.priority=5\n\
             pod/p cpu=1 .spec.priority=5",
            &[
                "NodeResourcesFit rejects 2 of 3 nodes",
                "TaintToleration rejects 1 of 3 nodes",
                "on a it could preempt default/x",
                "on 1 of 3 nodes no pod has a lower priority",
                "on 1 of 3 nodes preemption would not help",
            ],
        ),
        (
            "node/a cpu=2\npod/x cpu=1 node=a\npod/y cpu=1 node=a .spec.priority=5\npod/p cpu=2 .spec.priority=5",
            &[
                "NodeResourcesFit rejects 1 of 1 nodes",
                "on a it would not fit even after preempting all lower-priority pods: Insufficient cpu",
            ],
        ),
    ];
    for (cluster, expected) in cases {
        assert_eq!(explain(cluster), expected, "{cluster}");
    }
}

#[test]
fn reports_top_scores_highest_first() {
    let nodes: String = (1..=7).map(|n| format!("node/n{n} cpu={n}\n")).collect();
    let step = Harness::new(&format!("{nodes}pod/p cpu=1")).step();
    let [scores] = &step.top_scores[..] else { panic!("{step:?}") };
    assert_eq!(scores.best.len(), 5);
    assert!(scores.best.is_sorted_by(|a, b| a.1 >= b.1), "{scores}");
    assert_eq!(*scores.best[0].0, *step.binds[0].node);
}
