//! Who has to go for a Pod of higher priority, and how it gets the room.

use super::*;

/// `NODE: VICTIMS`, or why nobody goes.
fn decided(cluster: &str) -> String {
    let mut step = Play::new(cluster).step();
    if let Some(request) = step.preemptions.pop() {
        let victims: Vec<&str> = request.victims.iter().map(|it| it.0.name()).collect();
        return format!("{}: {}", request.node, victims.join(" "));
    }
    match &step.told[..] {
        [Told::Unschedulable { refusals, nominated: None, .. }] => refusals.to_string(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_node_that_loses_least_makes_room() {
    let two = "node/a cpu=1\nnode/b cpu=1";
    for (cluster, answer) in [
        ("node/a cpu=1\npod/x cpu=1 node=a".to_owned(), "a: x"),
        // No more than must, the least important first.
        (
            "node/a cpu=3\npod/x cpu=1 node=a .spec.priority=1\npod/y cpu=1 node=a\npod/z cpu=1 node=a .spec.priority=1"
                .to_owned(),
            "a: y",
        ),
        // A budget is kept where another Pod will do, though that one is more important.
        (
            "node/a cpu=2\npdb/g app=x\npod/x cpu=1 node=a\npod/y cpu=1 node=a .spec.priority=1".to_owned(),
            "a: y",
        ),
        (
            format!("{two}\npdb/g app=x\npod/x cpu=1 node=a\npod/y cpu=1 node=b .spec.priority=1"),
            "b: y",
        ),
        (
            format!("{two}\npod/x cpu=1 node=a .spec.priority=2\npod/y cpu=1 node=b .spec.priority=1"),
            "b: y",
        ),
        (format!("{two}\npod/x cpu=500m node=a\npod/z cpu=500m node=a\npod/y cpu=1 node=b"), "b: y"),
        (
            format!(
                "{two}\npod/x cpu=1 node=a .status.startTime=1970-01-01T00:00:05Z\npod/y cpu=1 node=b .status.startTime=1970-01-01T00:00:09Z"
            ),
            "b: y",
        ),
    ] {
        let cluster = format!("{cluster}\npod/p cpu=1 .spec.priority=5");
        assert_eq!(decided(&cluster), answer, "{cluster}");
    }
}

#[test]
fn why_nobody_makes_room_is_told() {
    let full = "node/a cpu=1\npod/x cpu=1 node=a";
    assert_eq!(
        decided(&format!("{full}\npod/p cpu=1 .spec.priority=5 .spec.preemptionPolicy=Never")),
        "0/1 nodes are available: 1 Insufficient cpu. preemption: not eligible due to preemptionPolicy=Never."
    );
    assert_eq!(
        decided(&format!(
            "{full} .spec.priority=5\nnode/b taint=t:NoSchedule\nnode/c cpu=500m\npod/y node=c\npod/p cpu=1 .spec.priority=5"
        )),
        "0/3 nodes are available: 1 node(s) had untolerated taint(s), 2 Insufficient cpu. \
         preemption: 0/3 nodes are available: 1 No preemption victims found for incoming pod, \
         2 Preemption is not helpful for scheduling."
    );
}

#[test]
fn victims_leave_before_anybody_else_has_to() {
    let mut play =
        Play::new("node/a cpu=1\npod/x cpu=1 node=a generation=4\npod/p cpu=1 .spec.priority=5");
    let step = play.step();
    let [request] = &step.preemptions[..] else { panic!("{step:?}") };
    assert_eq!(request.victims[0].2, 4, "what its condition speaks of");
    assert!(
        matches!(&step.told[..], [Told::Unschedulable { nominated: Some(it), .. }] if &**it == "a")
    );
    assert!(play.step().told.is_empty(), "it waits for the answer");
    play.line(
        r#"pod/x cpu=1 node=a deleting=9 .status.conditions=[{"type":"DisruptionTarget","status":"True","reason":"PreemptionByScheduler"}]"#,
    );
    play.scheduler.preemption_ended(request);
    let step = play.step();
    assert!(step.preemptions.is_empty());
    let [Told::Unschedulable { refusals, .. }] = &step.told[..] else { panic!("{step:?}") };
    let why = "not eligible due to a terminating pod on the nominated node.";
    assert_eq!(refusals.preemption.as_deref(), Some(why));
    play.delete("pod/x");
    play.settle();
    assert_eq!(play.node_of("pod/p").as_deref(), Some("a"));
}

#[test]
fn an_answer_is_for_the_pod_that_asked() {
    let pod = "pod/p cpu=1 .spec.priority=5";
    let mut play = Play::new(&format!("node/a cpu=1\npod/x cpu=1 node=a\n{pod}"));
    let first = play.step().preemptions;
    play.delete("pod/p");
    play.line(&format!("{pod} uid=next"));
    assert_eq!(play.step().preemptions.len(), 1);
    play.scheduler.preemption_ended(&first[0]);
    assert_eq!(play.step(), Step::default(), "the next one waits for its own answer");
}

#[test]
fn victims_are_not_waited_for_on_a_node_that_will_not_do_any_more() {
    let cluster = r#"node/a cpu=1 unschedulable
node/b cpu=1
pod/x cpu=1 node=a deleting=9 .status.conditions=[{"type":"DisruptionTarget","status":"True","reason":"PreemptionByScheduler"}]
pod/y cpu=1 node=b
pod/p cpu=1 .spec.priority=5 .status.nominatedNodeName=a"#;
    assert_eq!(decided(cluster), "b: y");
}

#[test]
fn nobody_goes_for_a_pod_that_went_or_got_a_node_meanwhile() {
    let ends: [fn(&mut Play); 2] =
        [|it| it.delete("pod/high"), |it| it.line("pod/high cpu=2 .spec.priority=9 node=b")];
    for end in ends {
        let mut play =
            Play::new("node/a cpu=2\npod/low cpu=2 node=a\npod/high cpu=2 .spec.priority=9");
        let request = play.step().preemptions.remove(0);
        assert!(request.is_wanted(play.world.view()));
        end(&mut play);
        assert!(!request.is_wanted(play.world.view()));
    }
}
