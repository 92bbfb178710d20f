//! Every background task either runs in the simulator, or its README says why not. Every actor that runs there
//! shows its state, or what it waits for.

#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

use std::collections::BTreeSet;
use std::path::Path;

use kactor_protocol::inspection::{InspectionQuery, InspectionReply, ROWS_MAX};
use kactor_simulations::cluster::SimInstruments;
use kactor_simulations::{SimCluster, SimClusterSpec, SimWorld};

/// Simulated tasks that end at once, or that start only with a certain input.
const TRANSIENT: &[&str] = &[
    "backup-settings",
    "ingress-class",
    "load-balancer-owners",
    "load-balancer-pool",
    "policy-events",
    "policy-resolver",
    "store-maintenance", // With the model of the log. A replica does this in the actor `store`.
];

/// Collects the names that production code passes to `TaskSpec::new` as literals.
fn collect_names(path: &Path, names: &mut BTreeSet<String>) {
    if path.file_stem().is_some_and(|it| it == "tests" || it == "target") {
        return;
    }
    if path.is_dir() {
        path.read_dir().unwrap().for_each(|it| collect_names(&it.unwrap().path(), names));
    } else if path.extension().is_some_and(|it| it == "rs") {
        let text = std::fs::read_to_string(path).unwrap();
        let calls = text.split("\nmod tests {").next().unwrap().split("TaskSpec::new(").skip(1);
        let literals = calls.filter_map(|it| it.trim_start().strip_prefix('"')?.split('"').next());
        names.extend(literals.map(str::to_owned));
    }
}

fn is_listed(name: &str) -> bool {
    let section = include_str!("../README.md").split_once("## What is not simulated").unwrap().1;
    let items = section.split_once("\n- ").unwrap().1;
    let mut patterns = items.split('`').skip(1).step_by(2);
    patterns.any(|it| it.strip_suffix('*').map_or(it == name, |it| name.starts_with(it)))
}

/// Whether `kactor inspect` shows the actor's results, and more than those and its description.
fn explains_itself(kind: &str, state: &str) -> bool {
    let mut state: serde_json::Value = serde_json::from_str(state).unwrap();
    let fields = state.as_object_mut().unwrap();
    if fields.remove("results").is_none() || fields.is_empty() {
        return false;
    }
    let shown = match kind {
        "Pump" => &state["state"],
        "Task" => &state["phase"],
        _ => &state,
    };
    !shown.is_null()
}

#[test]
fn each_task_is_either_simulated_or_listed() {
    let mut names = BTreeSet::new();
    for folder in ["actors", "cli", "node", "raft"] {
        collect_names(&Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(folder), &mut names);
    }
    assert!(TRANSIENT.iter().all(|it| names.remove(*it)));
    SimWorld::run(1, move |world| async move {
        let instruments = SimInstruments {
            load_balancer_pool: Some("elsewhere".to_owned()),
            ..Default::default()
        };
        let spec = SimClusterSpec { has_control_nodes: true, ..SimClusterSpec::new(1, 1) };
        let cluster = SimCluster::start_with(world, &spec, instruments).await.unwrap();
        let has_pool = || {
            cluster.leader().is_some_and(|it| {
                it.objects("", "namespaces").iter().any(|it| it.to_string().contains("elsewhere"))
            })
        };
        cluster.wait_until("the pool is stored", has_pool).await.unwrap();
        let mut running = Vec::new();
        for system in [cluster.worker_hosts()[0].system(), cluster.leader().unwrap().system()] {
            let query = InspectionQuery::Actors { prefix: String::new(), limit: ROWS_MAX };
            let system = system.unwrap();
            let InspectionReply::Actors { actors } = system.query(query).await else { panic!() };
            for row in &actors {
                let query = InspectionQuery::Inspect { actor: row.address.name.clone() };
                // A transient task may have ended by now.
                if let InspectionReply::Inspect { report } = system.query(query).await {
                    let state = report.state.as_deref().unwrap();
                    assert!(
                        explains_itself(&row.kind, state),
                        "{} shows only {state}",
                        row.address.name
                    );
                }
            }
            running.extend(actors.iter().map(|it| format!("{}/", it.address.name)));
        }
        let runs = |name: &str| running.iter().any(|it| it.starts_with(&format!("{name}/")));
        let wrong: Vec<_> = names.iter().filter(|it| runs(it.as_str()) == is_listed(it)).collect();
        assert!(wrong.is_empty(), "simulations/README.md is wrong about {wrong:?}");
    });
}
