//! Table-driven tests for every liveness rule (`cases.yaml`): objects with pending work, the expected message, and
//! patches that resolve the pending work.

use kactor_json::json;
use serde::Deserialize;

use super::super::harness::OracleHarness;
use super::*;
use kactor_controllers::merge_patch::merge;

/// Objects by key.
type TestObjects = BTreeMap<String, Value>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Case {
    check: String,
    objects: TestObjects,
    expected: String,
    /// Merge patches, each of which turns `objects` into a valid state with no pending work.
    legal: Vec<Value>,
}

fn harness(check: &str, objects: &TestObjects) -> OracleHarness<LivenessOracle> {
    let mut checks = CHECKS.iter().copied().flatten();
    let mut harness =
        OracleHarness::new(LivenessOracle::new(checks.find(|it| it.name == check).unwrap()));
    objects.iter().for_each(|(key, body)| harness.put(key, body.clone()).unwrap());
    harness.now = Duration::from_secs(600);
    harness
}

/// Returns the violation for objects that stay unchanged, ten minutes into the simulation. The node named `up` is
/// running.
fn violation_of(mut harness: OracleHarness<LivenessOracle>) -> Option<String> {
    let mut final_state = harness.final_state(&["h1"]);
    final_state.nodes_up.insert("up".into());
    let is_pending = harness.oracle.is_pending(&final_state);
    final_state.at += PENDING_MAX;
    let message = harness.oracle.check_final(&final_state).err().map(|it| it.message);
    assert_eq!(is_pending, message.is_some());
    message
}

#[test]
fn reports_pending_work_and_accepts_legal_states() {
    let cases: Vec<Case> = serde_saphyr::from_str(include_str!("cases.yaml")).unwrap();
    let mut failures = Vec::new();
    for Case { check, objects, expected, legal } in &cases {
        let actual = violation_of(harness(check, objects));
        failures.extend(
            (actual.as_ref() != Some(expected)).then(|| format!("{expected}: got {actual:?}")),
        );
        for patch in legal {
            let mut objects = json!(objects).to_serde();
            merge(&mut objects, &patch.to_serde());
            let actual = violation_of(harness(check, &serde_json::from_value(objects).unwrap()));
            failures.extend(actual.map(|it| format!("{it}, despite the patch {patch}")));
        }
    }
    for check in CHECKS.iter().copied().flatten() {
        let n_cases = cases.iter().filter(|it| it.check == check.name).count();
        failures
            .extend((n_cases < check.rules.len()).then(|| format!("{} lacks a case", check.name)));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn reports_only_work_pending_at_every_poll() {
    let without_cidr = json!({});
    // This check requires each node to have a pod CIDR.
    let mut harness = harness("nodes-have-ranges", &TestObjects::new());
    let mut poll = |node: &Value, after: Duration| {
        harness.put("//nodes//n1", node.clone()).unwrap();
        harness.now += after;
        let final_state = harness.final_state(&["h1"]);
        (harness.oracle.is_pending(&final_state), harness.oracle.check_final(&final_state).is_err())
    };
    assert_eq!(poll(&without_cidr, PENDING_MAX), (true, false));
    assert_eq!(poll(&json!({"spec": {"podCIDR": "10.0.0.0/24"}}), PENDING_MAX), (false, false));
    assert_eq!(poll(&without_cidr, PENDING_MAX), (true, false));
    assert_eq!(poll(&without_cidr, PENDING_MAX / 2), (true, false));
    assert_eq!(poll(&without_cidr, PENDING_MAX / 2), (true, true));
}

#[test]
fn nothing_is_overdue_after_clock_fault() {
    let failed_condition =
        json!({"type": "Failed", "status": "True", "lastTransitionTime": WALL_START.rfc3339()});
    let job = json!({"spec": {"ttlSecondsAfterFinished": 1}, "status": {"conditions": [failed_condition]}});
    // The check `finished-jobs-go` requires a Job to be deleted after its TTL.
    let violation_after = |fault: &str| {
        let mut harness =
            harness("finished-jobs-go", &[("/batch/jobs/d/j".into(), job.clone())].into());
        harness.emit("net", SimEvent::FaultStarted(fault.into())).unwrap();
        violation_of(harness)
    };
    assert!(violation_after("kill c1").is_some());
    assert_eq!(violation_after("jump clock of c1 by -1h"), None);
}
