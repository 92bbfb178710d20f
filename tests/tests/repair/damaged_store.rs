//! A damaged store is rebuilt from the other control hosts. A single host restores it from a snapshot.

use std::fs;
use std::path::{Path, PathBuf};

use super::*;

fn flip_bit(path: &Path, position: impl Fn(&[u8]) -> usize) {
    let mut bytes = fs::read(path).unwrap();
    let offset = position(&bytes);
    bytes[offset] ^= 1;
    fs::write(path, bytes).unwrap();
}

fn first_entry(dir: &Path, matches_name: impl Fn(&str) -> bool) -> PathBuf {
    let paths = fs::read_dir(dir).unwrap().map(|it| it.unwrap().path());
    paths.filter(|it| matches_name(it.file_name().unwrap().to_str().unwrap())).min().unwrap()
}

/// Corrupts the middle of the written data; the rest of a segment is zeros.
fn damage_journal(store: &Path) {
    let segment = first_entry(&store.join("journal"), |it| it.ends_with(".journal"));
    flip_bit(&segment, |bytes| bytes.iter().rposition(|it| *it != 0).unwrap() / 2);
}

/// Corrupts sled's snapshot file, which holds its checksummed page table.
fn damage_sled(store: &Path) {
    let generation = first_entry(&store.join("applied"), |it| it.starts_with("generation-"));
    flip_bit(&first_entry(&generation, |it| it.starts_with("snap.")), |bytes| bytes.len() / 2);
}

fn replica_id(host: &TestCluster) -> u64 {
    wait_until("the host reports its replica ID", || {
        let status = status(host)?;
        status["store"]["replica"].as_u64().ok_or_else(|| status.to_string())
    })
}

#[test]
fn member_rebuilds_store_as_new_replica_and_keeps_everything_else() {
    let mut hosts = start_three_hosts(NodeRuntime::Hollow);
    create(&hosts[0], PODS, &pod_on("host-a", "notes"));
    let pod = wait_running(&hosts[0], "notes");
    let key = fs::read(hosts[0].data_dir().join("host/host.key")).unwrap();
    type Damage = fn(&mut TestCluster);
    let damages: [(usize, Damage); 4] = [
        (0, |host| damage_journal(&host.data_dir().join("store"))),
        (1, |host| {
            host.restart(); // sled writes its page table when it opens an existing database.
            host.kill();
            damage_sled(&host.data_dir().join("store"));
        }),
        (2, |host| fs::remove_dir_all(host.data_dir().join("store")).unwrap()),
        (1, |host| drop(follow_advice(host, "kactor recover --rebuild-store"))),
    ];
    for (case, (host_index, damage)) in damages.into_iter().enumerate() {
        write(&hosts[host_index], &format!("before-{case}"));
        let highest = hosts.iter().map(replica_id).max().unwrap();
        hosts[host_index].kill();
        damage(&mut hosts[host_index]);
        hosts[host_index].restart();
        wait_healthy(&hosts, 3);
        assert!(
            replica_id(&hosts[host_index]) > highest,
            "case {case}: the host needs a new replica ID, because it may have lost a vote"
        );
        for earlier in 0..=case {
            assert!(is_stored(&hosts[host_index], &format!("before-{earlier}")));
        }
    }
    let backups = data_dir_entries(&hosts[0], "before-");
    assert!(backups.len() == 1 && backups[0].starts_with("before-rebuild-"), "{backups:?}");
    assert_eq!(fs::read(hosts[0].data_dir().join("host/host.key")).unwrap(), key);
    assert_eq!(wait_running(&hosts[0], "notes")["metadata"]["uid"], pod["metadata"]["uid"]);
    // The new replicas vote: any two are a quorum.
    hosts[1].kill();
    write(&hosts[0], "after");
}

#[test]
fn damaged_only_voter_is_advised_to_recover_its_learner() {
    let mut a = TestCluster::start(NodeRuntime::None);
    let mut b = join(&a, "host-b", "control", NodeRuntime::None);
    write(&b, "kept");
    wait_healthy([&a, &b], 1);
    a.kill();
    damage_journal(&a.data_dir().join("store"));
    a.spawn();
    let problem = wait_problem(&a, "is rebuilding its store");
    assert_eq!(a.kactor(&["status"]).code, 1);
    follow_advice(&mut a, "kactor down");
    follow_advice(
        &mut b,
        &format!("kactor down && {}", suggested_command(&problem, "kactor recover")),
    );
    b.spawn();
    a.spawn();
    wait_healthy([&a, &b], 1);
    assert!(is_stored(&a, "kept"));
}

#[test]
fn single_host_restores_snapshot_as_advised_and_keeps_pod_and_volume() {
    let Some(mut cluster) = crate::containers::container_cluster() else { return };
    let Some(kubectl) = kactor_tests::harness::kubectl::newest_kubectl(&cluster) else { return };
    kubectl.set_up(
        "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: notes}, \
         spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}}",
    );
    kubectl.set_up(&crate::containers::pod_manifest(
        "notes",
        "echo started >>/v/log; exec sleep 100000",
        "volumeMounts: [{name: v, mountPath: /v}]",
        "volumes: [{name: v, persistentVolumeClaim: {claimName: notes}}]",
    ));
    crate::containers::wait_pod_ready(&kubectl, "notes");
    let file = cluster.dir().join("saved").display().to_string();
    follow_advice(&mut cluster, &format!("kactor snapshot save {file}"));
    cluster.kill();
    damage_journal(&cluster.data_dir().join("store"));
    let result = process::run(&mut cluster.up_command(), "");
    assert!(!result.is_ok(), "{}", result.combined());
    follow_advice(
        &mut cluster,
        &suggested_command(&result.stderr, "kactor snapshot").replace("FILE", &file),
    );
    cluster.restart();
    wait_healthy([&cluster], 1);
    kubectl.wait_for(&["exec", "notes", "--", "cat", "/v/log"], |it| it.trim() == "started");
}
