//! Tests for what-if queries on small clusters.

use kactor_view::fixture;

use super::*;

fn start_simulation(cluster: &str, query: WhatIfQuery) -> Result<Simulation, String> {
    let fixture = fixture::parse(cluster);
    let keys = fixture.cache().objects().map(|it| it.meta().key.clone());
    let bodies: BTreeMap<Key, Value> =
        keys.filter_map(|it| Some((it.clone(), fixture.body(&it)?.clone()))).collect();
    let read = move |key: &Key| bodies.get(key).cloned();
    let now = Timestamp::from_seconds(100);
    let mut simulation = Simulation::new(
        fixture.cache().clone(),
        Box::new(read),
        now,
        vec![Profile::default_scheduler()],
    );
    simulation.start(query)?;
    Ok(simulation)
}

fn simulate(cluster: &str, query: WhatIfQuery) -> WhatIfResult {
    let mut simulation = start_simulation(cluster, query).unwrap();
    for _ in 0..50 {
        if !simulation.run_round() {
            return simulation.into_result(None);
        }
    }
    panic!("simulation did not settle: {:?}", simulation.into_result(None));
}

fn nodes(result: &WhatIfResult) -> Vec<&str> {
    result.pods.iter().map(|it| it.node.as_deref().unwrap_or("-")).collect()
}

#[test]
fn create_schedules_pods_that_fit_and_explains_the_rest() {
    let pod = |name: &str| {
        json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": name, "namespace": "default"},
            "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": "3"}}}]},
        })
    };
    let objects = vec![pod("a"), pod("b")];
    let result = simulate("node/n1 cpu=4", WhatIfQuery::Create { objects });
    assert_eq!(nodes(&result), ["n1", "-"]);
    assert_eq!(
        result.pods[1].reason.as_deref(),
        Some(
            "0/1 nodes are available: 1 Insufficient cpu. preemption: 0/1 nodes are available: \
             1 No preemption victims found for incoming pod."
        )
    );
}

#[test]
fn drain_proceeds_as_replacements_run_and_respects_budgets() {
    let cluster = "
node/n1
node/n2
rs/web     replicas=2
pod/web-a  owner=rs/web node=n1 phase=Running ready=10
pod/web-b  owner=rs/web node=n1 phase=Running ready=10
";
    let drain = || WhatIfQuery::Drain { node: "n1".to_owned() };
    let result = simulate(&format!("{cluster}\npdb/web .spec.minAvailable=1"), drain());
    assert_eq!((nodes(&result), result.blocked.len()), (vec!["n2", "n2"], 0));

    let result =
        simulate(&format!("{cluster}\npdb/web .spec.minAvailable=2\npod/x node=n1"), drain());
    let blocked: Vec<_> =
        result.blocked.iter().map(|it| (&*it.pod, it.reason.as_deref())).collect();
    let budget = Some("The disruption budget web needs 2 healthy pods and has 2 currently");
    let unmanaged = Some("not managed by a controller; `kubectl drain` requires --force");
    assert_eq!(
        blocked,
        [("default/web-a", budget), ("default/web-b", budget), ("default/x", unmanaged)]
    );
    assert!(result.pods.is_empty());
}

#[test]
fn rollout_runs_until_complete_or_stuck() {
    let rollout = |image: &str| WhatIfQuery::Rollout {
        deployment: "/apps/deployments/default/web".to_owned(),
        image: image.to_owned(),
    };
    let result = simulate("node/n1\ndeploy/web replicas=2", rollout("v2"));
    assert_eq!(nodes(&result), ["n1", "n1"]);
    let summary = "the rollout is complete: 2 of 2 pods updated, 2 available";
    assert_eq!(result.steps.last().map(String::as_str), Some(summary));

    let result = simulate("node/n1 pods=0\ndeploy/web replicas=2", rollout("main=v2"));
    assert_eq!(nodes(&result), ["-", "-"]);
    assert!(result.steps.last().is_some_and(|it| it.starts_with("the rollout is stuck")));

    for (image, expected) in [
        ("v1", "the container already uses image v1"),
        ("other=v2", "specify the container by name: --image CONTAINER=IMAGE"),
    ] {
        let error = start_simulation("deploy/web", rollout(image)).err();
        assert_eq!(error.as_deref(), Some(expected));
    }
}
