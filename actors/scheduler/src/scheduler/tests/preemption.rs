//! Tests of victim selection and nomination.

use super::*;

/// Returns `NODE: VICTIMS`, or the reason why no pod is preempted.
fn describe_preemption(cluster: &str) -> String {
    let mut step = Harness::new(cluster).step();
    if let Some(request) = step.preemptions.pop() {
        let victims: Vec<&str> = request.victims.iter().map(|it| it.0.name()).collect();
        return format!("{}: {}", request.node, victims.join(" "));
    }
    match &step.outcomes[..] {
        [SchedulingOutcome::Unschedulable { fit_error, nominated: None, .. }] => {
            fit_error.to_string()
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn picks_node_with_lowest_preemption_cost() {
    let two_nodes = "node/a cpu=1\nnode/b cpu=1";
    for (cluster, expected) in [
        ("node/a cpu=1\npod/x cpu=1 node=a".to_owned(), "a: x"),
        // As few victims as possible, lowest priority first.
        (
            "node/a cpu=3\npod/x cpu=1 node=a .spec.priority=1\npod/y cpu=1 node=a\npod/z cpu=1 node=a .spec.priority=1"
                .to_owned(),
            "a: y",
        ),
        // A PodDisruptionBudget is respected if another pod can be preempted, even one of higher priority.
        (
            "node/a cpu=2\npdb/g app=x\npod/x cpu=1 node=a\npod/y cpu=1 node=a .spec.priority=1".to_owned(),
            "a: y",
        ),
        (
            format!("{two_nodes}\npdb/g app=x\npod/x cpu=1 node=a\npod/y cpu=1 node=b .spec.priority=1"),
            "b: y",
        ),
        (
            format!("{two_nodes}\npod/x cpu=1 node=a .spec.priority=2\npod/y cpu=1 node=b .spec.priority=1"),
            "b: y",
        ),
        (format!("{two_nodes}\npod/x cpu=500m node=a\npod/z cpu=500m node=a\npod/y cpu=1 node=b"), "b: y"),
        (
            format!(
                "{two_nodes}\npod/x cpu=1 node=a .status.startTime=1970-01-01T00:00:05Z\npod/y cpu=1 node=b .status.startTime=1970-01-01T00:00:09Z"
            ),
            "b: y",
        ),
    ] {
        let cluster = format!("{cluster}\npod/p cpu=1 .spec.priority=5");
        assert_eq!(describe_preemption(&cluster), expected, "{cluster}");
    }
}

#[test]
fn reports_why_preemption_is_impossible() {
    let full_node = "node/a cpu=1\npod/x cpu=1 node=a";
    assert_eq!(
        describe_preemption(&format!(
            "{full_node}\npod/p cpu=1 .spec.priority=5 .spec.preemptionPolicy=Never"
        )),
        "0/1 nodes are available: 1 Insufficient cpu. preemption: not eligible due to preemptionPolicy=Never."
    );
    assert_eq!(
        describe_preemption(&format!(
            "{full_node} .spec.priority=5\nnode/b taint=t:NoSchedule\nnode/c cpu=500m\npod/y node=c\npod/p cpu=1 .spec.priority=5"
        )),
        "0/3 nodes are available: 1 node(s) had untolerated taint(s), 2 Insufficient cpu. \
         preemption: 0/3 nodes are available: 1 No preemption victims found for incoming pod, \
         2 Preemption is not helpful for scheduling."
    );
}

#[test]
fn waits_for_victims_before_preempting_again() {
    let mut harness =
        Harness::new("node/a cpu=1\npod/x cpu=1 node=a generation=4\npod/p cpu=1 .spec.priority=5");
    let step = harness.step();
    let [request] = &step.preemptions[..] else { panic!("{step:?}") };
    assert_eq!(request.victims[0].2, 4, "the generation for the victim's condition");
    assert!(
        matches!(&step.outcomes[..], [SchedulingOutcome::Unschedulable { nominated: Some(it), .. }] if &**it == "a")
    );
    assert!(harness.step().outcomes.is_empty(), "the pod waits for the request to finish");
    harness.apply_line(
        r#"pod/x cpu=1 node=a deleting=9 .status.conditions=[{"type":"DisruptionTarget","status":"True","reason":"PreemptionByScheduler"}]"#,
    );
    harness.scheduler.finish_preemption(request);
    let step = harness.step();
    assert!(step.preemptions.is_empty());
    let [SchedulingOutcome::Unschedulable { fit_error, .. }] = &step.outcomes[..] else {
        panic!("{step:?}")
    };
    let reason = "not eligible due to a terminating pod on the nominated node.";
    assert_eq!(fit_error.preemption.as_deref(), Some(reason));
    harness.delete("pod/x");
    harness.settle();
    assert_eq!(harness.node_of("pod/p").as_deref(), Some("a"));
}

#[test]
fn result_does_not_affect_pod_with_same_name() {
    let pod = "pod/p cpu=1 .spec.priority=5";
    let mut harness = Harness::new(&format!("node/a cpu=1\npod/x cpu=1 node=a\n{pod}"));
    let first = harness.step().preemptions;
    harness.delete("pod/p");
    harness.apply_line(&format!("{pod} uid=next"));
    assert_eq!(harness.step().preemptions.len(), 1);
    harness.scheduler.finish_preemption(&first[0]);
    assert_eq!(harness.step(), SchedulerStep::default(), "the new pod waits for its own request");
}

#[test]
fn does_not_wait_for_victims_on_infeasible_node() {
    let cluster = r#"node/a cpu=1 unschedulable
node/b cpu=1
pod/x cpu=1 node=a deleting=9 .status.conditions=[{"type":"DisruptionTarget","status":"True","reason":"PreemptionByScheduler"}]
pod/y cpu=1 node=b
pod/p cpu=1 .spec.priority=5 .status.nominatedNodeName=a"#;
    assert_eq!(describe_preemption(cluster), "b: y");
}

#[test]
fn skips_preemption_for_deleted_or_bound_pod() {
    let mutations: [fn(&mut Harness); 2] =
        [|it| it.delete("pod/high"), |it| it.apply_line("pod/high cpu=2 .spec.priority=9 node=b")];
    for mutate in mutations {
        let mut harness =
            Harness::new("node/a cpu=2\npod/low cpu=2 node=a\npod/high cpu=2 .spec.priority=9");
        let request = harness.step().preemptions.remove(0);
        assert!(request.is_still_needed(harness.fixture.cache()));
        mutate(&mut harness);
        assert!(!request.is_still_needed(harness.fixture.cache()));
    }
}
