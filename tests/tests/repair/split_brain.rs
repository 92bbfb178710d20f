//! Split brain: one host is recovered, and then the two failed hosts come back together. Only one side accepts writes
//! until the administrator chooses which one to keep.

use super::*;

/// Causes a split brain among host-a, host-b and host-c, and keeps the side of the host with this index.
fn split_and_keep(keep_index: usize) -> [TestCluster; 3] {
    let mut hosts = start_three_hosts(NodeRuntime::None);
    let worker = join(&hosts[0], "host-w", "worker", NodeRuntime::Hollow);
    wait_healthy(hosts.iter().chain([&worker]), 3);
    hosts.iter_mut().for_each(TestCluster::kill);
    follow_advice(&mut hosts[0], "kactor recover --force-new-cluster");
    hosts[1..].iter_mut().for_each(TestCluster::spawn);
    hosts[1..].iter_mut().for_each(TestCluster::wait_ready);
    write(&hosts[1], "from-old-cluster");
    hosts[0].restart();
    write(&hosts[0], "from-recovered-cluster");

    let advice = hosts.iter().chain([&worker]).map(|host| {
        let problem = wait_problem(host, "split brain");
        assert!(problem.contains("--keep-this-cluster` on host-a"), "{problem}");
        suggested_command(&problem, "kactor down").to_owned()
    });
    let advice: Vec<String> = advice.collect();
    assert!(advice.iter().all(|it| *it == advice[0]), "{advice:?}");
    // A host also shows its leader's problems, with a prefix, so it may not have noticed the split brain itself yet.
    for host in &hosts[1..] {
        wait_until("the host itself reports the split brain", || {
            // `wrong` is the problem summary in the status.
            let problem = status(host)?["wrong"].as_str().unwrap_or_default().to_owned();
            if problem.starts_with("split brain") { Ok(()) } else { Err(problem) }
        });
    }
    for host in &hosts[1..] {
        let result = send(
            host,
            &RestRequest::post(CONFIG_MAPS, &json!({ "metadata": { "name": "rejected" } })),
        );
        let error = result.unwrap_err();
        assert!(error.starts_with("503") && error.contains("split brain"), "{error}");
        assert!(send(host, &RestRequest::get("/readyz")).unwrap_err().starts_with("500"));
        assert_eq!(host.kactor(&["status"]).code, 1);
        assert_eq!(
            data_dir_entries(host, "before-"),
            Vec::<String>::new(),
            "no state is moved aside before the administrator chooses"
        );
    }
    write(&hosts[0], "during-split");

    follow_advice(&mut hosts[keep_index], &advice[0]);
    hosts[keep_index].restart();
    wait_healthy(hosts.iter().chain([&worker]), 3);
    hosts
}

#[test]
fn administrator_keeps_the_recovered_cluster() {
    for host in &split_and_keep(0) {
        assert!(is_stored(host, "from-recovered-cluster"));
        assert!(!is_stored(host, "from-old-cluster"));
    }
}

#[test]
fn administrator_keeps_the_old_cluster() {
    for host in &split_and_keep(1) {
        assert!(is_stored(host, "from-old-cluster"));
        assert!(!is_stored(host, "from-recovered-cluster"));
    }
}
