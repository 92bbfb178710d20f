//! In a rejoin, a control host moves its outdated store to a backup directory and restarts as a Raft learner. These
//! tests check that a rejoin completes even if startup is interrupted, and that the old store is preserved.

use kactor_cluster::host::HostRole;
use kactor_protocol::cluster::HostKind;
use kactor_protocol::ids::ReplicaId;

use super::*;

fn record() -> RejoinRecord {
    RejoinRecord {
        cluster: "new".to_owned(),
        replica: 7,
        pod_cidr: "10.1.0.0/16".to_owned(),
        service_cidr: "10.2.0.0/16".to_owned(),
        hosts: Vec::new(),
        assigned_by: "a".to_owned(),
        backup_dir: "before-rejoin-now".to_owned(),
    }
}

/// A control host that was replica 2 of cluster "old".
fn old_member(root: &Path) -> DataDir {
    let dir = DataDir::find(Some(root)).unwrap();
    drop(dir.lock_for_command("test").unwrap());
    std::fs::create_dir_all(dir.pki()).unwrap();
    std::fs::write(dir.cluster_name_file(), "old\n").unwrap();
    let runtime = HostRuntime::start();
    let identity = ReplicaIdentity { cluster: "old".to_owned(), replica: 2 };
    runtime.block_on(claim(&runtime.env().disk, &dir.store(), &identity)).unwrap().unwrap();
    runtime.stop();
    std::fs::write(dir.store().join("data"), "entries").unwrap();
    let saved = HostIdentity { joined: false, ..kactor_test_support::hosts::member_identity("b") };
    saved.write(&dir).unwrap();
    write_private(&dir.rejoining_marker(), &serde_json::to_vec(&record()).unwrap()).unwrap();
    dir
}

#[track_caller]
fn assert_rejoined(dir: &DataDir) {
    complete_pending(dir).unwrap();
    let identity = read_identity(Env::host().disk.as_ref(), &dir.store()).unwrap().unwrap();
    assert_eq!(identity, ReplicaIdentity { cluster: "new".to_owned(), replica: 7 });
    assert_eq!(std::fs::read_to_string(dir.cluster_name_file()).unwrap(), "new\n");
    let saved = HostIdentity::read(dir).unwrap().unwrap();
    assert_eq!((saved.joined, saved.revision, saved.node.as_str()), (true, 0, "b"));
    assert_eq!(saved.service_cidr, "10.2.0.0/16");
    let backup_dir = dir.root().join("before-rejoin-now");
    assert_eq!(std::fs::read_to_string(backup_dir.join("store/data")).unwrap(), "entries");
    assert_eq!(std::fs::read_to_string(backup_dir.join("cluster")).unwrap(), "old\n");
    assert!(backup_dir.join("hosts.json").exists());
    assert!(!dir.rejoining_marker().exists());
}

#[test]
fn rejoin_installs_new_identity_and_keeps_old_store() {
    let temp = tempfile::tempdir().unwrap();
    let dir = old_member(temp.path());
    assert_rejoined(&dir);
    complete_pending(&dir).unwrap(); // No rejoin is pending any more.
    assert!(dir.store().exists());
}

#[test]
fn interrupted_rejoin_is_completed() {
    for steps_done in 0..4 {
        let temp = tempfile::tempdir().unwrap();
        let dir = old_member(temp.path());
        let backup_dir = dir.root().join("before-rejoin-now");
        if steps_done >= 1 {
            move_store_aside(&dir, &backup_dir).unwrap();
        }
        if steps_done == 2 {
            std::fs::create_dir(dir.store()).unwrap(); // A store directory without an identity.
        }
        if steps_done == 3 {
            let runtime = HostRuntime::start();
            runtime.block_on(apply_record(runtime.env(), &dir, &record())).unwrap().unwrap();
            runtime.stop();
        }
        assert_rejoined(&dir);
    }
}

#[test]
fn record_preserves_assignment() {
    let peer = |name: &str, address: &str| kactor_protocol::cluster::KnownPeer {
        host: HostId::new(name).unwrap(),
        kind: HostKind::Control,
        address: address.to_owned(),
        key_hash: [7; 32],
    };
    let assignment = RejoinAssignment {
        cluster: "new".to_owned(),
        epoch: 3,
        replica: ReplicaId(7),
        peers: vec![peer("a", "192.0.2.1:6443"), peer("z", "unparsable address")],
        pod_cidr: "10.1.0.0/16".to_owned(),
        service_cidr: "10.2.0.0/16".to_owned(),
        keys_hash: [0; 32],
    };
    let env = Env::host();
    let saved = RejoinRecord::new(&env, &HostId::new("a").unwrap(), assignment);
    assert_eq!(saved.hosts.len(), 1, "a host with an unparsable address is skipped");
    assert!(saved.backup_dir.starts_with("before-rejoin-"), "{}", saved.backup_dir);
    let expected = RejoinRecord {
        hosts: saved.hosts.clone(),
        backup_dir: saved.backup_dir.clone(),
        ..record()
    };
    assert_eq!(saved, expected);
}

#[test]
fn reads_first_released_format() {
    let assigning_host = KnownHost {
        host: HostId::new("c1").unwrap(),
        address: "127.0.0.1:9143".parse().unwrap(),
        key_hash: "f1fdecbd1564e1982cb5565545130c711197f333e85770a424dc453fb70e0b50"
            .parse()
            .unwrap(),
        role: HostRole::Control,
    };
    let record = RejoinRecord {
        cluster: "db4e36ca-255b-40da-8566-b0c9d24230c2".to_owned(),
        replica: 4,
        pod_cidr: "10.61.0.0/16".to_owned(),
        service_cidr: "10.62.0.0/16".to_owned(),
        hosts: vec![assigning_host],
        assigned_by: "c1".to_owned(),
        backup_dir: "before-rejoin-20261218T231759Z".to_owned(),
    };
    kactor_test_support::stored_file::check_first_format(
        include_str!("../formats/rejoining.1.json"),
        &record,
    );
}
