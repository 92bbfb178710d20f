//! A damaged store is rebuilt from the other control hosts. A single host restores it from a snapshot.
//! Damage never goes unnoticed, and a damaged checkpoint file is repaired.

use std::fs;
use std::os::unix::fs::FileExt;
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
    flip_bit(&first_segment(store), |bytes| bytes.iter().rposition(|it| *it != 0).unwrap() / 2);
}

fn first_segment(store: &Path) -> PathBuf {
    first_entry(&store.join("journal"), |it| it.ends_with(".journal"))
}

fn generation(host: &TestCluster) -> PathBuf {
    first_entry(&host.data_dir().join("store/applied"), |it| it.starts_with("generation-"))
}

fn open_for_writing(path: &Path) -> fs::File {
    fs::File::options().write(true).open(path).unwrap()
}

/// Writes more than the 8 MiB that trigger a checkpoint, and waits for that checkpoint.
fn force_checkpoint(host: &TestCluster, prefix: &str) {
    let applied = status(host).unwrap()["store"]["log"]["applied"].as_u64().unwrap();
    for nth in 0..10 {
        let metadata = json!({ "name": format!("{prefix}-{nth}") });
        create(
            host,
            CONFIG_MAPS,
            &json!({ "metadata": metadata, "data": { "v": "x".repeat(900_000) } }),
        );
    }
    wait_until("a checkpoint is written", || match &status(host)?["store"]["checkpoint"] {
        checkpoint if checkpoint["index"].as_u64() > Some(applied) => Ok(()),
        checkpoint => Err(checkpoint.to_string()),
    });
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
            open_for_writing(&first_segment(&host.data_dir().join("store"))).set_len(0).unwrap()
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
fn store_that_was_copied_from_another_host_is_rebuilt() {
    let mut a = TestCluster::start(NodeRuntime::None);
    let mut b = join(&a, "host-b", "control", NodeRuntime::None);
    wait_healthy([&a, &b], 1);
    b.kill();
    a.kill();
    fs::remove_dir_all(b.data_dir().join("store")).unwrap();
    let mut copy = std::process::Command::new("cp");
    copy.arg("-a").arg(a.data_dir().join("store")).arg(b.data_dir());
    assert!(process::run(&mut copy, "").is_ok());
    // Otherwise this host would act as the only voter too.
    b.spawn();
    wait_problem(&b, "is rebuilding its store");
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

#[test]
fn single_host_refuses_to_start_from_a_journal_that_lost_its_end() {
    let mut host = TestCluster::start(NodeRuntime::None);
    (0..30).for_each(|nth| write(&host, &format!("c{nth}")));
    follow_advice(&mut host, "kactor down");
    let segment = first_segment(&host.data_dir().join("store"));
    let intact = fs::read(&segment).unwrap();
    let n_used = intact.iter().rposition(|it| *it != 0).unwrap();
    let zeroed_from = |offset: usize| [&intact[..offset], &vec![0; intact.len() - offset]].concat();
    for (case, contents) in [
        ("removed", None),
        ("emptied", Some(Vec::new())),
        ("cut in half", Some(intact[..n_used / 2].to_vec())),
        ("the last two blocks zeroed", Some(zeroed_from((n_used / 4096 - 1) * 4096))),
    ] {
        match contents {
            Some(contents) => fs::write(&segment, contents).unwrap(),
            None => fs::remove_file(&segment).unwrap(),
        }
        host.spawn();
        assert!(host.try_wait_ready(wait::WAIT_TIMEOUT).is_err(), "{case}: the host started");
        host.kill_if_started();
        let error = failed_up(&host, &[]);
        assert!(
            error.contains("has lost data") && error.contains("Restore a snapshot"),
            "{case}: {error}"
        );
    }
    fs::write(&segment, intact).unwrap();
    host.restart();
    assert!(is_stored(&host, "c29"));
    // After a crash, the loss of a whole segment is still detected.
    host.kill();
    open_for_writing(&segment).write_all_at(&vec![0; 16 << 20], 0).unwrap();
    assert!(failed_up(&host, &[]).contains("has lost data"));
}

#[test]
fn single_host_repairs_its_checkpoint_file_and_rewrites_nothing() {
    let mut host = TestCluster::start(NodeRuntime::None);
    // Enough entries for the journal to be purged.
    (0..1100).for_each(|nth| write(&host, &format!("c{nth}")));
    force_checkpoint(&host, "first");
    let first_generation = generation(&host);
    let damages: [fn(&Path); 4] = [
        |generation| flip_bit(&generation.join("checkpoints"), |bytes| bytes.len() / 2),
        |generation| fs::remove_file(generation.join("checkpoints")).unwrap(),
        |generation| fs::remove_file(generation.join("checkpoints-copy")).unwrap(),
        |generation| fs::write(generation.join("checkpoints"), "").unwrap(),
    ];
    for (case, damage) in damages.into_iter().enumerate() {
        host.kill();
        damage(&first_generation);
        host.restart();
        assert!(["c0", "c1099", "first-9"].into_iter().all(|it| is_stored(&host, it)), "{case}");
        force_checkpoint(&host, &format!("after-{case}"));
    }
    assert_eq!(generation(&host), first_generation);
    wait_healthy([&host], 1);
}

const EVENTS: &str = "/api/v1/namespaces/default/events";

/// Creates the Event `ev` and damages it in the version file, whose path is returned.
fn create_damaged_event(host: &TestCluster) -> PathBuf {
    let involved = json!({ "kind": "Pod", "namespace": "default", "name": "x" });
    let event = json!({ "metadata": { "name": "ev" }, "involvedObject": involved, "message": "ORIGINALTEXT" });
    create(host, EVENTS, &event);
    force_checkpoint(host, "large");
    let versions = generation(host).join("versions");
    let offset = fs::read(&versions).unwrap().windows(12).position(|it| it == b"ORIGINALTEXT");
    open_for_writing(&versions).write_all_at(b"DAMAGED!", offset.unwrap() as u64).unwrap();
    versions
}

#[test]
fn leader_with_a_damaged_event_steps_down() {
    let hosts = start_three_hosts(NodeRuntime::None);
    let leader = || {
        wait_until("a leader is known", || {
            let status = status(&hosts[0])?;
            let is_leader = |it: &TestCluster| status["leader"] == it.node();
            hosts.iter().position(is_leader).ok_or_else(|| status.to_string())
        })
    };
    let damaged = leader();
    create_damaged_event(&hosts[damaged]);
    send(&hosts[damaged], &RestRequest::get(&format!("{EVENTS}/ev"))).unwrap_err();
    wait_until("another host leads", || match leader() == damaged {
        true => Err("the damaged host is the leader".to_owned()),
        false => Ok(()),
    });
    // The other hosts have the Event intact, so this one must not delete it as unreadable.
    let path = format!("{EVENTS}/ev?ignoreStoreReadErrorWithClusterBreakingPotential=true");
    wait_until("the deletion is refused", || {
        let error = send(&hosts[damaged], &RestRequest::delete(&path)).unwrap_err();
        if error.contains("only this host's copy is damaged") { Ok(()) } else { Err(error) }
    });
}

#[test]
fn damaged_event_is_deleted_as_advised() {
    let host = TestCluster::start(NodeRuntime::None);
    create_damaged_event(&host);
    let error = send(&host, &RestRequest::get(EVENTS)).unwrap_err();
    assert!(error.contains("default/ev"), "{error}");
    let option = "ignoreStoreReadErrorWithClusterBreakingPotential=true";
    wait_problem(&host, option);
    send(&host, &RestRequest::delete(&format!("{EVENTS}/ev?{option}"))).unwrap();
    send(&host, &RestRequest::get(EVENTS)).unwrap();
    assert!(!exists(&host, &format!("{EVENTS}/ev")));
}

#[test]
fn damaged_event_is_neither_served_nor_saved() {
    let mut host = TestCluster::start(NodeRuntime::None);
    let versions = create_damaged_event(&host);
    send(&host, &RestRequest::get(&format!("{EVENTS}/ev"))).unwrap_err();
    host.kill();
    host.restart();
    assert!(is_stored(&host, "large-0"), "the host starts in spite of the damage");
    for path in [
        format!("{EVENTS}/ev"),
        EVENTS.to_owned(),
        format!("{EVENTS}?fieldSelector=involvedObject.name%3Dx"),
        "/apis/events.k8s.io/v1/events".to_owned(),
    ] {
        let error = send(&host, &RestRequest::get(&path)).unwrap_err();
        assert!(error.starts_with("500") && error.contains("is damaged"), "{path}: {error}");
    }
    let error = send(&host, &RestRequest::delete(EVENTS)).unwrap_err();
    assert!(error.starts_with("500") && error.contains("is damaged"), "{error}");
    assert!(wait_problem(&host, "the store is damaged").contains("versions"));
    let file = host.dir().join("saved");
    let saved = host.kactor(&["snapshot", "save", file.to_str().unwrap()]);
    assert!(!saved.is_ok() && saved.stderr.contains("is damaged"), "{}", saved.combined());
    assert!(!file.exists());
    assert!(is_stored(&host, "large-0"), "other objects are still served");

    open_for_writing(&versions).set_len(0).unwrap();
    send(&host, &RestRequest::get(&format!("{EVENTS}/ev"))).unwrap_err();
    assert_eq!(host.wait_exit().code(), Some(1));
    assert!(host.stderr().contains("versions: it is truncated"), "{}", host.stderr());
}

#[test]
fn host_that_has_applied_nothing_saves_no_snapshot() {
    let mut a = TestCluster::start(NodeRuntime::None);
    let mut b = join(&a, "host-b", "control", NodeRuntime::None);
    wait_healthy([&a, &b], 1);
    let file = b.dir().join("saved");
    fs::write(&file, "an earlier snapshot").unwrap();
    b.kill();
    a.kill();
    // There is no checkpoint yet, and no leader says which entries of the journal are committed.
    b.spawn();
    wait_until("the snapshot is refused", || {
        let saved = b.kactor(&["snapshot", "save", "--force", file.to_str().unwrap()]);
        assert!(!saved.is_ok(), "{}", saved.combined());
        if saved.stderr.contains("would be empty") { Ok(()) } else { Err(saved.combined()) }
    });
    assert_eq!(fs::read(&file).unwrap(), b"an earlier snapshot");
}

#[test]
fn running_host_whose_store_was_removed_saves_its_state() {
    let mut host = TestCluster::start(NodeRuntime::None);
    write(&host, "kept");
    fs::remove_dir_all(host.data_dir().join("store")).unwrap();
    let file = host.dir().join("saved").display().to_string();
    follow_advice(&mut host, &format!("kactor snapshot save {file}"));
    host.kill();
    follow_advice(&mut host, &format!("kactor snapshot restore {file} --force"));
    host.restart();
    assert!(is_stored(&host, "kept"));
}
