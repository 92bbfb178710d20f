//! Every error from `kactor up`, `leave` and `recover` suggests a command after which the same attempt succeeds.

use super::*;

#[test]
fn rejected_host_joins_by_following_the_advice() {
    let mut a = TestCluster::start(NodeRuntime::None);
    let single_use_token = follow_advice(&mut a, "kactor token create --uses 1 --role worker");

    // The host already has its own cluster.
    let mut b = TestCluster::new_stopped(NodeRuntime::Hollow).with_node_name("host-b");
    b.restart();
    b.kill();
    let error = failed_up(&b, &join_arguments(&single_use_token));
    follow_advice(&mut b, suggested_command(&error, "kactor down"));
    join_with(&mut b, &single_use_token);

    // The token is used up.
    let mut c = TestCluster::new_stopped(NodeRuntime::None).with_node_name("host-c");
    let error = failed_up(&c, &join_arguments(&single_use_token));
    assert!(!c.data_dir().exists(), "a rejected join changes nothing");
    let token = follow_advice(&mut a, suggested_command(&error, "kactor token create"));
    join_with(&mut c, &token);
    wait_healthy([&a, &b, &c], 1);

    // The host has left the cluster.
    follow_advice(&mut c, "kactor leave");
    c.kill_if_started();
    let error = failed_up(&c, &join_arguments(&token));
    follow_advice(&mut c, suggested_command(&error, "kactor down"));
    join_with(&mut c, &create_token(&a, "any"));

    // A worker cannot remove itself.
    let error = b.kactor(&["leave", "--yes"]).stderr;
    follow_advice(&mut a, suggested_command(&error, "kactor leave"));
    let problem = wait_problem(&b, "`kactor down --purge`");
    follow_advice(&mut b, suggested_command(&problem, "kactor down"));
    wait_healthy([&a, &c], 1);
}

#[test]
fn single_host_with_unusable_store_starts_by_following_the_advice() {
    let mut cluster = TestCluster::start(NodeRuntime::None);
    write(&cluster, "kept");
    let file = cluster.dir().join("saved").display().to_string();
    follow_advice(&mut cluster, &format!("kactor snapshot save {file}"));
    let store = cluster.data_dir().join("store");
    let staging = cluster.data_dir().join("restore.new");
    let damage_identity = || {
        for name in ["identity", "identity-copy"] {
            std::fs::write(store.join(name), "damaged").unwrap();
        }
    };
    let faults: [&dyn Fn(); 3] =
        [&|| std::fs::remove_dir_all(&store).unwrap(), &damage_identity, &|| {
            std::fs::create_dir(&staging).unwrap()
        }];
    for fault in faults {
        cluster.kill();
        fault();
        let error = failed_up(&cluster, &[]);
        follow_advice(
            &mut cluster,
            &suggested_command(&error, "kactor snapshot restore").replace("FILE", &file),
        );
        cluster.restart();
        wait_healthy([&cluster], 1);
        assert!(is_stored(&cluster, "kept"));
    }

    // If there is no snapshot, the advice is to purge the host.
    cluster.kill();
    damage_identity();
    let error = failed_up(&cluster, &[]);
    follow_advice(&mut cluster, suggested_command(&error, "kactor down --purge"));
    cluster.restart();
    wait_healthy([&cluster], 1);
}
