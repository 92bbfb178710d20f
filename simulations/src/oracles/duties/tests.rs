//! Each rule of each duty by a table (`cases.yaml`): what is undone and how it is told, and what makes the same objects legal.

use serde::Deserialize;
use serde_json::json;

use super::super::bench::Bench;
use super::*;
use kactor_controllers::merge_patch::merge;

/// Objects by their keys.
type Cluster = BTreeMap<String, Value>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Case {
    duty: String,
    objects: Cluster,
    told: String,
    /// Merge patches of the objects, each of which leaves nothing undone.
    legal: Vec<Value>,
}

fn bench(duty: &str, objects: &Cluster) -> Bench<Owed> {
    let mut duties = DUTIES.iter().copied().flatten();
    let mut bench = Bench::new(Owed::new(duties.find(|it| it.name == duty).unwrap()));
    objects.iter().for_each(|(key, body)| bench.put(key, body.clone()).unwrap());
    bench.at = Duration::from_secs(600);
    bench
}

/// What is told of objects that stay as they are, ten minutes after the world began. The node `up` is.
fn told(mut bench: Bench<Owed>) -> Option<String> {
    let mut picture = bench.picture(&["h1"]);
    picture.nodes_up.insert("up".into());
    let awaits = bench.oracle.awaits(&picture);
    picture.at += UNDONE_MAX;
    let told = bench.oracle.end(&picture).err().map(|it| it.what);
    assert_eq!(awaits, told.is_some());
    told
}

#[test]
fn what_is_undone_is_told_and_what_is_legal_is_not() {
    let cases: Vec<Case> = serde_saphyr::from_str(include_str!("cases.yaml")).unwrap();
    let mut wrong = Vec::new();
    for Case { duty, objects, told: wanted, legal } in &cases {
        let is = told(bench(duty, objects));
        wrong.extend((is.as_ref() != Some(wanted)).then(|| format!("{wanted}: told {is:?}")));
        for patch in legal {
            let mut objects = json!(objects);
            merge(&mut objects, patch);
            let is = told(bench(duty, &serde_json::from_value(objects).unwrap()));
            wrong.extend(is.map(|it| format!("{it}, in spite of {patch}")));
        }
    }
    for duty in DUTIES.iter().copied().flatten() {
        let n_cases = cases.iter().filter(|it| it.duty == duty.name).count();
        wrong.extend((n_cases < duty.rules.len()).then(|| format!("{} lacks a case", duty.name)));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn only_what_was_undone_at_every_look_for_long_is_told() {
    let bare = json!({});
    let mut bench = bench("nodes-have-ranges", &Cluster::new());
    let mut look = |node: &Value, after: Duration| {
        bench.put("//nodes//n1", node.clone()).unwrap();
        bench.at += after;
        let picture = bench.picture(&["h1"]);
        (bench.oracle.awaits(&picture), bench.oracle.end(&picture).is_err())
    };
    assert_eq!(look(&bare, UNDONE_MAX), (true, false));
    assert_eq!(look(&json!({"spec": {"podCIDR": "10.0.0.0/24"}}), UNDONE_MAX), (false, false));
    assert_eq!(look(&bare, UNDONE_MAX), (true, false));
    assert_eq!(look(&bare, UNDONE_MAX / 2), (true, false));
    assert_eq!(look(&bare, UNDONE_MAX / 2), (true, true));
}

#[test]
fn nothing_is_late_by_a_clock_that_was_tampered_with() {
    let end =
        json!({"type": "Failed", "status": "True", "lastTransitionTime": WALL_START.rfc3339()});
    let job = json!({"spec": {"ttlSecondsAfterFinished": 1}, "status": {"conditions": [end]}});
    let after = |fault: &str| {
        let mut bench =
            bench("finished-jobs-go", &[("/batch/jobs/d/j".into(), job.clone())].into());
        bench.note("net", SimEvent::FaultBegan(fault.into())).unwrap();
        told(bench)
    };
    assert!(after("kill c1").is_some());
    assert_eq!(after("jump clock of c1 by -1h"), None);
}
