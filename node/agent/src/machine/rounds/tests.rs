//! Tables from what a driver has to what is done and said, for an agent that sees it first and for one that has watched.

use kactor_drivers::spec::{ContainerId, ContainerSpec, SandboxId, SandboxSpec};
use kactor_drivers::status::{
    ContainerState, ContainerStatus, ExitReason, SandboxState, SandboxStatus,
};
use serde_json::{Value, json};

use super::*;
use crate::machine::tests::text;
use crate::machine::{Progress, Sandbox, next};
use crate::observe::merge;
use crate::recall::recall;
use crate::status::{HostFacts, status};

const NOW: Timestamp = Timestamp(1_000_000);

/// `i` prepares, `s` is a sidecar, `a` and `b` work, `d` debugs. Only by rules do `i`, `a` and `b` run again.
fn pod() -> Pod {
    let rule = |action: &str, operator: &str, values: &[i32]| json!({ "action": action, "exitCodes": { "operator": operator, "values": values } });
    let all = |operator: &str, values: &[i32]| rule("RestartAllContainers", operator, values);
    let ruled = |name: &str, policy: &str, rules: Value| json!({ "name": name, "image": "x", "restartPolicy": policy, "restartPolicyRules": rules });
    let spec = json!({
        "restartPolicy": "Never",
        "initContainers": [
            ruled("i", "Never", json!([all("In", &[42])])),
            ruled("s", "Always", json!([all("NotIn", &[0])])),
        ],
        "containers": [
            ruled("a", "Never", json!([rule("Restart", "In", &[7]), all("In", &[7, 42])])),
            { "name": "b", "image": "x" },
        ],
        "ephemeralContainers": [{ "name": "d", "image": "x" }],
    });
    crate::spec::parse(json!({ "metadata": { "uid": "u" }, "spec": spec }).to_string().as_bytes())
        .unwrap()
}

/// `a2` runs in round 2, as its attempt 2; `a2=42@5` has ended with 42 at second 5.
fn sandbox(runs: &str) -> SandboxStatus {
    let run = |word: &str| {
        let (name, round) = (word[..1].to_owned(), &word[1..2]);
        let id = ContainerId {
            sandbox: SandboxId("u".to_owned()),
            name,
            attempt: round.parse().unwrap(),
        };
        let mut spec = ContainerSpec::new(id, "x", "/l");
        spec.resources.cpu_shares = Some(2); // As for one that asks for nothing.
        if round != "0" {
            spec.annotations.insert(ROUND.to_owned(), round.to_owned());
        }
        let state = match word.split_once('=').and_then(|it| it.1.split_once('@')) {
            None => ContainerState::Running { started: Timestamp(1000), pid: 1 },
            Some((code, at)) => ContainerState::Exited {
                started: Some(Timestamp(1000)),
                finished: Timestamp(at.parse::<u64>().unwrap() * 1000),
                exit_code: code.parse().unwrap(),
                signal: None,
                reason: ExitReason::Error,
                message: String::new(),
            },
        };
        let (external_id, image_id) = (format!("x://{}", &word[..2]), String::new());
        ContainerStatus {
            spec,
            external_id,
            image_id,
            created: NOW,
            state,
            warnings: vec![],
            user: None,
        }
    };
    SandboxStatus {
        spec: SandboxSpec::new("u", "default", "web"),
        state: SandboxState::Ready,
        created: Timestamp(500),
        netns: None,
        addresses: vec![],
        containers: format!("{runs} d0").split_whitespace().map(run).collect(),
    }
}

fn look(seen: &mut Observed, runs: &str) {
    merge(&pod(), seen, Some(&sandbox(runs)));
    seen.volumes = Progress::Ready;
    seen.containers.values_mut().for_each(|it| it.image = Progress::Ready);
}

fn first_seen(runs: &str) -> Observed {
    let mut seen = Observed::default();
    look(&mut seen, runs);
    seen
}

fn done(seen: &Observed) -> String {
    text(&next(&pod(), seen, NOW))
}

fn said(seen: &Observed, previous: &Value) -> Value {
    status(&pod(), seen, previous, &HostFacts { addresses: vec![], driver: "x".to_owned() }, NOW)
}

fn condition(status: &Value, kind: &str) -> Value {
    status["conditions"].as_array().unwrap().iter().find(|it| it["type"] == kind).unwrap().clone()
}

#[test]
fn a_pod_begins_anew_in_order_wherever_its_agent_does() {
    let (mut watched, mut published) = (Observed::default(), json!({}));
    for (runs, expected, round, restarts, is_ready) in [
        ("i0=0@2 s0 a0 b0", "", 0, false, true),
        ("i0=0@2 s0 a0=42@5 b0", "stop s 0s, stop b 0s", 1, true, false),
        // The sidecar's kill is an end that its own rule names.
        ("i0=0@2 s0=137@6 a0=42@5 b0", "stop b 0s", 1, true, false),
        ("i0=0@2 s0=137@6 a0=42@5 b0=137@6", "start i#1", 1, true, false),
        ("i0=0@2 i1 s0=137@6 a0=42@5 b0=137@6", "", 1, false, false),
        ("i1=0@8 s0=137@6 a0=42@5 b0=137@6", "start s#1", 1, false, false),
        ("i1=0@8 s1 a0=42@5 b0=137@6", "start a#1, start b#1", 1, false, false),
        ("i1=0@8 s1 a1 b0=137@6", "start b#1", 1, false, false),
        ("i1=0@8 s1 a1 b1", "", 1, false, true),
        ("i1=0@8 s1=1@20 a1 b1", "stop a 0s, stop b 0s", 2, true, false),
        ("i1=0@8 s1=1@20 a1=137@20 b1=137@21", "start i#2", 2, true, false),
    ] {
        let containers = recall(&pod(), &published);
        let mut recalled = Observed { containers, ..Observed::default() };
        look(&mut recalled, runs);
        look(&mut watched, runs);
        for seen in [&watched, &recalled, &first_seen(runs)] {
            assert_eq!((done(seen).as_str(), seen.round), (expected, round), "{runs}");
        }
        published = said(&watched, &published);
        let holds = |kind: &str| condition(&published, kind)["status"] == "True";
        assert_eq!((holds(RESTARTING), holds("Ready")), (restarts, is_ready), "{runs}");
        assert!(holds("Initialized") && published["phase"] == "Running", "{runs}");
    }
}

#[test]
fn only_the_first_rule_of_an_end_counts_and_only_while_the_pod_lives() {
    for (runs, expected) in [
        ("i0=0@2 s0 a0=7@5 b0", "start a#1"),
        ("i0=0@2 s0 a0=1@5 b0", ""),
        ("i0=0@2 s0=0@5 a0 b0", "start s#1"),
        ("i0=42@2", "start i#1"),
        // What has completed runs again, too.
        ("i1=0@8 s1 a0=42@5 b0=0@3", "start a#1, start b#1"),
        // No back-off, however often.
        ("i9=42@1000", "again +1000ms"),
        ("i1=1@8 s0=137@6 a0=42@5 b0=137@6", "stop d 30s"),
        // The sidecar was stopped because the others were through.
        ("i0=0@2 s0=143@7 a0=0@5 b0=0@6", "stop d 30s"),
    ] {
        assert_eq!(done(&first_seen(runs)), expected, "{runs}");
    }
    let mut watched = first_seen("i0=0@2 s0 a0=0@5 b0=0@6");
    look(&mut watched, "i0=0@2 s0=143@6 a0=0@5 b0=0@6");
    assert_eq!(course(&pod(), &watched), Course::Done { succeeded: true }, "in the same instant");
    let (mut deleted, mut seen) = (pod(), Observed::default());
    deleted.metadata.deletion_timestamp = Some("1970-01-01T00:17:00Z".to_owned());
    merge(&deleted, &mut seen, Some(&sandbox("i0=0@2 s0 a0=42@5 b0")));
    assert_eq!(
        (text(&next(&deleted, &seen, NOW)).as_str(), seen.round),
        ("stop b 20s, stop d 20s", 0)
    );
}

#[test]
fn nothing_that_is_under_way_reaches_into_the_next_round() {
    let busy = |runs: &str| {
        let mut seen = first_seen(runs);
        seen.busy.insert(Subject::Container("b".to_owned()));
        seen
    };
    let mut runs = busy("i0=0@2 s0=137@6 a0=42@5 b0");
    assert_eq!(done(&runs), "stop b 0s", "its hook after the start is not waited for");
    runs.stopping.insert("b".to_owned(), NOW.plus(Duration::from_secs(30)));
    assert_eq!(done(&runs), "hurry b 0s");
    let mut starts = busy("i0=0@2 s0=137@6 a0=42@5");
    assert_eq!(done(&starts), "");
    starts.containers.get_mut("b").unwrap().image = Progress::Absent;
    assert_eq!(done(&starts), "start i#1", "a pull starts nothing");
}

#[test]
fn a_restart_goes_on_from_the_pods_status_when_its_sandbox_is_gone() {
    for runs in ["i0=0@2 s0=1@5 a0 b0", "i1 s0=0@5 a0=137@6 b0=137@6"] {
        let published = said(&first_seen(runs), &json!({}));
        let mut seen = Observed { containers: recall(&pod(), &published), ..Observed::default() };
        merge(&pod(), &mut seen, Some(&sandbox("")));
        look(&mut seen, "i2=0@8 s2");
        assert!(matches!(seen.sandbox, Sandbox::Ready { .. }));
        assert_eq!(done(&seen), "start a#1, start b#1", "{runs}");
    }
}

#[test]
fn the_status_says_why_containers_wait_and_how_they_ended() {
    let out = said(&first_seen("i0=0@2 s0=137@6 a0=42@5 b0=137@6"), &json!({}));
    assert_eq!(condition(&out, RESTARTING)["reason"], "RestartAllContainersStarted");
    for (list, code) in [("initContainerStatuses", 0), ("containerStatuses", 42)] {
        let it = &out[list][0];
        assert_eq!(it["state"]["waiting"]["reason"], "RestartingAllContainers");
        assert_eq!(it["lastState"]["terminated"]["exitCode"], code);
        assert_eq!(it["ready"], false);
    }
    let mut over = first_seen("i0=0@2 s0=143@7 a0=0@5 b0=0@6");
    over.containers.remove("d");
    let over = condition(&said(&over, &json!({})), RESTARTING);
    assert_eq!((&over["status"], &over["reason"]), (&json!("False"), &json!("PodCompleted")));
}
