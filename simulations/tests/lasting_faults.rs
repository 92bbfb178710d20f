//! Faults that do not end, and the actors for volumes in a whole cluster.

#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

use std::path::Path;

use http::Method;
use kactor_json::json;
use kactor_model::volume_transfer::VolumeTransfer;
use kactor_model::well_known::TRANSFER_ANNOTATION;
use kactor_simulations::scenario::{RunConfig, RunReport, Scenario, run};
use kactor_simulations::{SimCluster, SimClusterSpec, SimWorld};

use crate::full_cluster::request_leader;

const SHOP: &str = include_str!("../scenarios/shop.yaml");
const YEAR: &str = include_str!("../scenarios/year.yaml");

fn passes(text: &str) -> RunReport {
    let scenario = Scenario::parse("test.yaml", text, &|_: &Path| Ok(SHOP.to_owned())).unwrap();
    let report = run(&RunConfig::new(scenario, 1));
    assert_eq!(Vec::from_iter(report.failures.iter().map(ToString::to_string)), [""; 0]);
    report
}

fn shop_with(faults: &str, lasts: &str) -> String {
    format!("{{hosts: 3+0, manifests: [shop.yaml], faults: [{faults}], lasts: {lasts}}}")
}

#[test]
fn dead_host_loses_its_pods_while_another_keeps_stalling() {
    let report = passes(&shop_with("at 5s crash c3, at 6s pause c2 for 1500ms every 15s", "140s"));
    assert!(report.oracles["not-ready-in-time"] && report.oracles["evicted-in-time"]);
    assert_eq!(report.trace.to_string().matches("fault: pause c2").count(), 9);
}

/// The second leader still holds a heartbeat that it received as a follower.
#[test]
fn dead_host_is_not_ready_in_time_although_the_leader_keeps_changing() {
    passes(&shop_with("at 15s change leader every 35s, at 21s isolate c3 for 90s", "110s"));
}

#[test]
fn follower_whose_disk_stays_stalled_owes_no_write_and_no_snapshot() {
    passes(&shop_with("at 5s stall disk of c2", "100s"));
}

/// The model's bucket is out of reach during each cut, so the first backups fail.
#[test]
fn status_reports_a_backup_that_keeps_failing() {
    let text = include_str!("../scenarios/one-host-and-workers.yaml");
    let scenario = Scenario::parse("test.yaml", text, &|_: &Path| Ok(SHOP.to_owned())).unwrap();
    let report = run(&RunConfig::new(scenario, 291));
    assert!(report.oracles["status-reports-delays"], "{:?}", report.failures);
    assert!(report.trace.to_string().contains("fault: cut c1 - w1"));
}

#[test]
fn final_checks_wait_for_a_slow_webhook() {
    let faults = "at 5s slow webhook of endpointslices by 9s, at 10s scale deployment/web to 5";
    passes(&format!("{{hosts: 1+1, manifests: [shop.yaml], faults: [{faults}]}}"));
}

#[test]
fn paused_host_sends_nothing() {
    let trace = passes(&shop_with("at 5s pause c1 for 5s", "11s")).trace.to_string();
    let paused =
        trace.split_once("fault: pause c1").unwrap().1.split_once("fault ended").unwrap().0;
    let attempts = paused.lines().filter(|it| it.contains(" net c1") && it.contains("not sent"));
    assert_eq!(Vec::from_iter(attempts), [""; 0]);
    assert!(!paused.contains(" c1 applied entry"));
}

#[test]
fn first_days_of_the_year_pass() {
    let days = YEAR.replace("8760h", "25h");
    let days = Vec::from_iter(days.lines().filter(|it| !it.contains("every 720h")));
    passes(&days.join("\n"));
}

#[test]
fn volume_is_backed_up_and_moves_with_its_rows() {
    SimWorld::run(1, |world| async move {
        let spec = SimClusterSpec { has_control_nodes: true, ..SimClusterSpec::new(1, 1) };
        let cluster = SimCluster::start(world.clone(), &spec).await.unwrap();
        let db = serde_saphyr::from_str(SHOP.rsplit_once("---\n").unwrap().1).unwrap();
        let sets = "/apis/apps/v1/namespaces/default/statefulsets";
        assert_eq!(request_leader(&cluster, Method::POST, sets, Some(&db)).await.code, 201);
        let mounted = || cluster.volumes.mounted().into_iter().next();
        let is_backed_up = || mounted().is_some_and(|it| it.1.backed_up_at.is_some());
        cluster.wait_until("the volume has a backup", is_backed_up).await.unwrap();

        let (name, first) = mounted().unwrap();
        let target = if first.host == "c1" { "w1" } else { "c1" };
        let transfer = VolumeTransfer::new_move(target, false).to_annotation();
        let patch = json!({"metadata": {"annotations": {TRANSFER_ANNOTATION: transfer}}});
        let path = format!("/api/v1/persistentvolumes/{name}");
        assert_eq!(request_leader(&cluster, Method::PATCH, &path, Some(&patch)).await.code, 200);
        let has_moved = || mounted().is_some_and(|it| it.1.host == target);
        cluster.wait_until("the pod runs on the other host", has_moved).await.unwrap();
        assert_eq!(cluster.volumes.violation(), None);
        let start = format!("{target} starts a pod of data-db-0 on {name} with rows [2, 2, 2]");
        assert!(world.trace().to_string().contains(&start));
    });
}
