//! Mixed-version clusters. A kactor that is limited to feature level 1 stands in for the older version.
//!
//! A feature level is a version number that determines which commands a cluster may write to its Raft log.

use kactor_tests::harness::{TestHosts, wait_until};

use crate::cluster::scenarios::CLIENTS;
use crate::cluster::workload::Workload;

const LEVEL_MAX_ENV_VAR: &str = "KACTOR_TEST_LEVEL_MAX";
/// The indexes of the control hosts; the next host is a worker.
const CONTROL_HOSTS: [usize; 3] = [0, 1, 2];
const WORKER: usize = 3;
const LATE_JOINER: usize = 4;

/// Returns the cluster's feature level according to a host, and what blocks the next level (the JSON field `waits`).
fn feature_level(hosts: &TestHosts, index: usize) -> Result<(u64, String), String> {
    let status = hosts.status(index)?;
    let feature_level = &status["featureLevel"];
    let cluster = feature_level["cluster"].as_u64().ok_or_else(|| format!("{status:#}"))?;
    Ok((cluster, feature_level["waits"].as_str().unwrap_or_default().to_owned()))
}

/// Waits until all running control hosts report this level and blocker.
#[track_caller]
fn wait_level(hosts: &TestHosts, expected_level: u64, blocker: &str) {
    for index in CONTROL_HOSTS.into_iter().filter(|it| hosts.all()[*it].is_running()) {
        wait_until(&format!("level {expected_level}, {blocker:?}"), || {
            let reported = feature_level(hosts, index)?;
            if reported == (expected_level, blocker.to_owned()) {
                Ok(())
            } else {
                Err(format!("{reported:?}"))
            }
        });
    }
}

/// Starts an older kactor on the host, asserts that it fails and returns its output.
#[track_caller]
fn start_older_and_fail(hosts: &mut TestHosts, index: usize, args: &[&str]) -> String {
    hosts.host(index).set_env(LEVEL_MAX_ENV_VAR, "1");
    hosts.host(index).spawn_with(args);
    assert!(!hosts.host(index).wait_exit().success(), "the older version kept running");
    hosts.all()[index].output()
}

#[test]
fn rolling_upgrade_raises_level_after_last_host_and_blocks_downgrade() {
    let Some(mut hosts) = TestHosts::new(5) else { return };
    for index in 0..hosts.len() {
        hosts.host(index).set_env(LEVEL_MAX_ENV_VAR, "1");
    }
    hosts.host(0).start();
    hosts.join(1, "any");
    hosts.join(2, "any");
    hosts.wait_voters(3);
    hosts.join(WORKER, "worker");
    wait_level(&hosts, 1, "");
    let load = Workload::start_on(&hosts, &CONTROL_HOSTS, CLIENTS);
    let mut not_upgraded = vec!["host-1", "host-2", "host-3", "host-4"];
    for index in [1, WORKER, 2, 0] {
        load.wait_for_writes(50);
        assert!(hosts.host(index).stop().success());
        load.wait_for_writes(50);
        hosts.host(index).set_env(LEVEL_MAX_ENV_VAR, "2");
        hosts.host(index).start();
        not_upgraded.retain(|it| *it != hosts.all()[index].name());
        let blockers: Vec<String> =
            not_upgraded.iter().map(|it| format!("{it} (supports 1)")).collect();
        match blockers.is_empty() {
            true => wait_level(&hosts, 2, ""),
            false => {
                let blocker =
                    format!("feature level 2 requires an upgrade of {}", blockers.join(", "));
                wait_level(&hosts, 1, &blocker);
            }
        }
    }
    load.wait_for_writes(50);
    let outcome = load.finish();
    println!("rolling upgrade: {outcome}");
    wait_until("the states are equal", || {
        let checksums: Result<Vec<_>, _> =
            CONTROL_HOSTS.iter().map(|it| hosts.status(*it)).collect();
        let checksums = checksums?.into_iter().map(|it| {
            let store = &it["store"];
            format!("{} at {}", store["state"]["checksum"], store["revision"])
        });
        let checksums: Vec<String> = checksums.collect();
        if checksums.iter().all(|it| *it == checksums[0]) {
            Ok(())
        } else {
            Err(checksums.join(", "))
        }
    });

    let join_args = hosts.join_args("any");
    let join_args: Vec<&str> = join_args.iter().map(String::as_str).collect();
    let output = start_older_and_fail(&mut hosts, LATE_JOINER, &join_args);
    assert!(output.contains("the cluster is at feature level 2, but this kactor ("), "{output}");
    assert!(hosts.host(WORKER).stop().success());
    let output = start_older_and_fail(&mut hosts, WORKER, &[]);
    assert!(output.contains("supports up to 1; upgrade"), "{output}");
    assert!(hosts.host(2).stop().success());
    let output = start_older_and_fail(&mut hosts, 2, &[]);
    assert!(output.contains("supports up to 1; use a newer kactor"), "{output}");
    hosts.host(2).set_env(LEVEL_MAX_ENV_VAR, "2");
    hosts.host(2).start();
}
