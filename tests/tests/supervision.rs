//! Real hosts go on working after their background actors panic, and `status` reports those that keep panicking.
//!
//! The simulator panics the actors that it runs. This covers those that need sockets, files or the kernel.

#![expect(clippy::unwrap_used, reason = "these are tests")]

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use kactor_tests::harness::hosts::{TestHost, TestHosts};
use kactor_tests::harness::wait_until;
use serde_json::{Value, json};

/// The number of restarts of each actor without a parent; `None` while it is not running.
fn restarts(host: &TestHost) -> Result<BTreeMap<String, Option<u64>>, String> {
    let output = host.kactor(&["actors", "-o", "json"]);
    let reply: Value = serde_json::from_str(&output.stdout).map_err(|_| output.combined())?;
    let actors = reply["Actors"]["actors"].as_array().unwrap().iter();
    let row = |it: &Value| {
        (
            it["address"]["name"].as_str().unwrap().to_owned(),
            it["restarts"].as_u64().filter(|_| it["status"] == "Running"),
        )
    };
    Ok(actors.filter(|it| it["parent"].is_null()).map(row).collect())
}

/// Makes the selected actors of the registry panic, and waits until they run again.
fn panic_actors(host: &TestHost, is_selected: impl Fn(&str) -> bool) {
    let mut before = restarts(host).unwrap();
    before.retain(|name, _| is_selected(name));
    assert!(!before.is_empty());
    let staged = host.dir().join("staged");
    fs::write(&staged, Vec::from_iter(before.keys().cloned()).join("\n")).unwrap();
    fs::rename(staged, host.dir().join("panics")).unwrap();
    wait_until("the actors have restarted", || {
        let after = restarts(host)?;
        // An actor whose work is complete has left the registry.
        let pending = before.iter().find(|(name, n)| after.get(*name).is_some_and(|it| it <= n));
        pending.map_or(Ok(()), |it| Err(it.0.clone()))
    });
}

/// Passes a Service from the manifests through the API and the sessions to each host's kernel.
fn add_service(hosts: &TestHosts, nth: u8) {
    let address = |nth| format!("10.96.7.{nth}");
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": format!("s{nth}")},
        "spec": {"clusterIP": address(nth), "ports": [{"port": 80}]},
    });
    fs::write(hosts.all()[0].dir().join(format!("manifests/{nth}.json")), service.to_string())
        .unwrap();
    for host in hosts.all() {
        wait_until("the kernel has the rules of all Services", || {
            let rules = host.in_netns(|| Command::new("nft").args(["list", "ruleset"]).output());
            let rules = String::from_utf8(rules.unwrap().stdout).unwrap();
            (1..=nth).all(|it| rules.contains(&address(it))).then_some(()).ok_or(rules)
        });
    }
}

#[test]
fn hosts_work_after_every_actor_has_panicked() {
    let Some(mut hosts) = TestHosts::new(2) else { return };
    for index in 0..2 {
        let file = hosts.host(index).dir().join("panics");
        hosts.host(index).set_env("KACTOR_TEST_ACTOR_PANICS", file.to_str().unwrap());
        hosts.host(index).set_runtime("embedded");
    }
    let manifests = hosts.host(0).dir().join("manifests");
    fs::create_dir(&manifests).unwrap();
    hosts.host(0).spawn_with(&[
        "--manifests",
        manifests.to_str().unwrap(),
        "--service-cidr",
        "10.96.0.0/16",
    ]);
    hosts.host(0).wait_ready();
    hosts.join(1, "worker");
    add_service(&hosts, 1);

    // The owner of the health ports replaces them when it restarts, so they take their turn first.
    let is_health_port = |name: &str| name.starts_with("network/health-port/");
    for host in hosts.all() {
        panic_actors(host, is_health_port);
        panic_actors(host, |it| !is_health_port(it));
    }
    add_service(&hosts, 2);

    let worker = &hosts.all()[1];
    for _ in 0..2 {
        panic_actors(worker, |it| it == "network/services");
    }
    add_service(&hosts, 3);
    let expected = format!("on host {}, actor network/services has been panicking", worker.name());
    for index in 0..2 {
        wait_until("status reports that actor alone", || {
            let status = hosts.status(index)?;
            let found: Vec<_> = status["problems"]
                .as_array()
                .unwrap()
                .iter()
                .filter(|it| it["kind"] == "Actor")
                .collect();
            matches!(found[..], [it] if it["message"].as_str().unwrap().starts_with(&expected))
                .then_some(())
                .ok_or(status.to_string())
        });
    }
}
