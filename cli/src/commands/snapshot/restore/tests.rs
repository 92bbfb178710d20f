//! Tests of the steps of a restore, and of the command printed for starting a restored host.

use bytes::Bytes;
use kactor_cluster::host::KnownHost;
use kactor_protocol::Timestamp;
use kactor_protocol::ids::Revision;
use kactor_replica::snapshot_file::SnapshotFileHeader;

use super::*;

/// A snapshot saved by host c1.
fn snapshot(listen: &str) -> SnapshotFileInfo {
    let host_flags = [
        ("node", "c1"),
        ("listen", listen),
        ("runtime", "hollow"),
        ("pod_cidr", "10.61.0.0/16"),
        ("service_cidr", "10.62.0.0/16"),
        ("version", "0.1.0"),
    ];
    let ca = KeyFile { name: "ca.crt".to_owned(), content: Bytes::from_static(b"SAVED CA") };
    let header = SnapshotFileHeader {
        kactor_version: "0.1.0".to_owned(),
        cluster: "saved".to_owned(),
        saved_at: Timestamp(1),
        is_current: true,
        revision: Revision(7),
        n_objects: 0,
        host_flags: host_flags.map(|(name, it)| (name.to_owned(), it.to_owned())).into(),
        keys: vec![ca],
    };
    SnapshotFileInfo { header, n_bytes: 0, sha256: String::new() }
}

fn host_identity(name: &str, role: HostRole) -> HostIdentity {
    let key_hash = kactor_cluster::host::KeyHash([7; 32]);
    let listen = "127.0.0.1:9243".parse().unwrap();
    let host_id = kactor_protocol::HostId::new(name).unwrap();
    HostIdentity {
        role,
        ca: "FORMER CA".to_owned(),
        listen,
        kubelet: Some("127.0.0.1:10250".parse().unwrap()),
        pod_cidr: "10.1.0.0/16".to_owned(),
        service_cidr: "10.2.0.0/16".to_owned(),
        hosts: vec![KnownHost { host: host_id, address: listen, key_hash, role }],
        ..kactor_test_support::hosts::member_identity(name)
    }
}

#[test]
fn existing_host_keeps_its_identity_and_takes_saved_cidrs() {
    for role in [HostRole::Control, HostRole::Worker] {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::find(Some(temp.path())).unwrap();
        host_identity("c2", role).write(&dir).unwrap();
        let snapshot = snapshot("127.0.0.1:9143");
        reset_to_single_host(&dir).unwrap();
        adopt_cluster(&dir, &snapshot).unwrap();
        let identity = HostIdentity::read(&dir).unwrap().unwrap();
        assert_eq!(
            (identity.role, identity.joined, &*identity.ca),
            (HostRole::Control, false, "SAVED CA")
        );
        assert!(identity.reuses_saved_flags(), "it needs no flags at all");
        let line = start_command(&dir, &snapshot, Some(&identity));
        let flags = "--node-name c2 --listen 127.0.0.1:9243 --runtime none --pod-cidr 10.61.0.0/16 --service-cidr 10.62.0.0/16";
        assert_eq!(line, format!("kactor up --data-dir {} {flags}", temp.path().display()));
    }
}

#[test]
fn empty_data_dir_takes_saved_identity_with_local_address() {
    let dir = DataDir::find(Some(Path::new("/srv/it's mine"))).unwrap();
    let line = |listen: &str| start_command(&dir, &snapshot(listen), None);
    let with_local_address = line("127.0.0.1:9143");
    assert!(
        with_local_address.starts_with(
            r"kactor up --data-dir '/srv/it'\''s mine' --node-name c1 --listen 127.0.0.1:9143 "
        ),
        "{with_local_address}"
    );
    // No host has an address from the documentation range.
    let with_foreign_address = line("192.0.2.1:6443");
    assert!(
        with_foreign_address.contains(" --listen 0.0.0.0:6443 --runtime hollow "),
        "{with_foreign_address}"
    );
}

#[test]
fn store_is_never_in_place_without_its_keys() {
    let temp = tempfile::tempdir().unwrap();
    let dir = DataDir::find(Some(temp.path())).unwrap();
    let staging_dir = dir.restore_staging_dir();
    // The missing `pki` interrupts the move.
    std::fs::create_dir_all(staging_dir.join("store")).unwrap();
    assert!(move_into_place(&dir, &staging_dir).is_err());
    assert!(!dir.store().exists());
}

#[test]
fn earlier_operations_do_not_apply_to_the_restored_cluster() {
    let temp = tempfile::tempdir().unwrap();
    let dir = DataDir::find(Some(temp.path())).unwrap();
    std::fs::create_dir(dir.recovery_staging_dir()).unwrap();
    let markers =
        [dir.joining_marker(), dir.rejoining_marker(), dir.left_marker(), dir.recovery_plan()];
    for marker in &markers {
        std::fs::write(marker, "").unwrap();
    }
    let backup = move_aside(&Env::host(), &dir).unwrap().unwrap();
    for marker in &markers {
        assert!(!marker.exists(), "{marker:?}");
        assert!(backup.join(marker.strip_prefix(dir.root()).unwrap()).exists(), "{marker:?}");
    }
}

#[test]
fn failed_restore_blocks_a_start_only_after_an_interrupted_one() {
    let runtime = HostRuntime::with_http_executors(1);
    let mut snapshot = snapshot("127.0.0.1:9143");
    // Staging fails when it reads this file.
    let content = Bytes::from_static(b"not JSON");
    snapshot.header.keys.push(KeyFile { name: CA_FILE.to_owned(), content });
    for was_interrupted in [false, true] {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::find(Some(temp.path())).unwrap();
        if was_interrupted {
            drop(dir.lock_for_command("snapshot restore").unwrap());
            std::fs::create_dir_all(dir.restore_staging_dir().join("store")).unwrap();
        }
        let marker = RecoveryMarker::default();
        let restored = restore(runtime.env(), &dir, &snapshot, ClusterState::new(), &marker);
        assert!(runtime.block_on(restored).unwrap().is_err());
        assert_eq!(dir.check_not_interrupted().is_err(), was_interrupted);
        assert!(!dir.restore_staging_dir().join("store").exists());
    }
}
