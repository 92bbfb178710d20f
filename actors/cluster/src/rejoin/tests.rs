//! Tests for the validation of rejoin requests and responses.
//!
//! The restore epoch is a number that increases when the cluster is restored from a backup or recovered from a lost
//! quorum.

use kactor_protocol::Timestamp;
use kactor_protocol::cluster::{HostKind, KnownPeer};
use kactor_protocol::ids::ReplicaId;

use super::*;
use crate::host::KeyHash;

fn host(name: &str) -> HostId {
    HostId::new(name).unwrap()
}

fn request(epoch: u64) -> Rejoin {
    Rejoin {
        host: host("b"),
        cluster: "old".into(),
        epoch,
        has_quorum: false,
        address: "192.0.2.2:6443".into(),
        version: "0.1.0".into(),
        feature_level: 1,
        started_at: Timestamp(0),
    }
}

fn record(role: HostRole) -> HostRecord {
    HostRecord {
        key_hash: KeyHash([0; 32]),
        role,
        replica: Some(ReplicaId(2)),
        cluster: "old".into(),
        address: ([192, 0, 2, 2], 6443).into(),
        version: "0.1.0".into(),
        feature_level: 1,
        joined_at: Timestamp(0),
        started_at: Timestamp(0),
        is_pending: false,
        next_role: None,
        leaving: false,
    }
}

fn outcome(request: &Rejoin, origin: OriginKind, record: Option<&HostRecord>) -> String {
    let state = ResponderState {
        cluster: "new",
        restore_epoch: 1,
        origin: Some(origin),
        feature_level: 1,
        record,
    };
    match check_rejoin(request, &host("b"), state) {
        Ok(()) => "admitted".to_owned(),
        Err(error) => format!("{error:?}").split([' ', '{']).next().unwrap().to_owned(),
    }
}

#[test]
fn admits_only_recorded_control_hosts_of_earlier_epoch() {
    let control = record(HostRole::Control);
    assert_eq!(outcome(&request(0), OriginKind::Restored, Some(&control)), "admitted");
    assert_eq!(outcome(&request(1), OriginKind::Restored, Some(&control)), "EpochConflict");
    assert_eq!(outcome(&request(0), OriginKind::Restored, None), "Unknown");
    let leaving = HostRecord { leaving: true, ..control.clone() };
    assert_eq!(outcome(&request(0), OriginKind::Restored, Some(&leaving)), "Unknown");
    assert_eq!(
        outcome(&request(0), OriginKind::Restored, Some(&record(HostRole::Worker))),
        "Rejected"
    );
    let another = Rejoin { host: host("c"), ..request(0) };
    assert_eq!(outcome(&another, OriginKind::Restored, Some(&control)), "Rejected");
    let old = Rejoin { feature_level: 0, ..request(0) };
    assert_eq!(outcome(&old, OriginKind::Restored, Some(&control)), "TooOld");
}

/// A restore is a deliberate choice of the saved state. A recovery was a mistake if the other hosts still have a
/// quorum.
#[test]
fn hosts_with_quorum_join_restored_but_not_recovered_cluster() {
    let control = record(HostRole::Control);
    let serving = Rejoin { has_quorum: true, ..request(0) };
    assert_eq!(outcome(&serving, OriginKind::Restored, Some(&control)), "admitted");
    assert_eq!(outcome(&serving, OriginKind::Recovered, Some(&control)), "StillHasQuorum");
    assert_eq!(outcome(&request(0), OriginKind::Recovered, Some(&control)), "admitted");
}

#[test]
fn later_cluster_is_different_and_has_same_or_later_epoch() {
    assert!(is_later_cluster(&request(0), "new", 1));
    assert!(!is_later_cluster(&request(0), "old", 1), "the requester's own cluster");
    assert!(!is_later_cluster(&request(2), "new", 1), "a cluster with an older epoch");
    assert!(is_later_cluster(&request(1), "new", 1), "equal epochs must be reported");
}

#[test]
fn rejects_assignment_without_later_epoch_or_with_different_keys() {
    let peer = KnownPeer {
        host: host("a"),
        kind: HostKind::Control,
        address: "192.0.2.1:6443".into(),
        key_hash: [0; 32],
    };
    let assignment = RejoinAssignment {
        cluster: "new".into(),
        epoch: 2,
        replica: ReplicaId(9),
        peers: vec![peer],
        pod_cidr: String::new(),
        service_cidr: String::new(),
        keys_hash: [1; 32],
    };
    let requester = RequesterState { cluster: "old", restore_epoch: 1, keys_hash: &[1; 32] };
    assert_eq!(accept_rejoin(&assignment, requester), Ok(()));
    for epoch in [2, 3] {
        assert!(
            accept_rejoin(&assignment, RequesterState { restore_epoch: epoch, ..requester })
                .unwrap_err()
                .to_string()
                .contains("epoch 2")
        );
    }
    assert!(accept_rejoin(&assignment, RequesterState { cluster: "new", ..requester }).is_err());
    assert!(
        accept_rejoin(&assignment, RequesterState { keys_hash: &[2; 32], ..requester })
            .unwrap_err()
            .to_string()
            .contains("token")
    );
    let no_peers = RejoinAssignment { peers: Vec::new(), ..assignment };
    assert!(accept_rejoin(&no_peers, requester).is_err());
}

#[test]
fn replaces_rolled_back_replica_only_within_same_cluster() {
    let control = record(HostRole::Control);
    let request = ReplaceReplica {
        host: host("b"),
        cluster: "c".into(),
        replica: ReplicaId(2),
        address: "192.0.2.2:6443".into(),
        version: "0.1.0".into(),
        feature_level: 1,
        started_at: Timestamp(0),
    };
    let state = ResponderState {
        cluster: "c",
        restore_epoch: 0,
        origin: None,
        feature_level: 1,
        record: Some(&control),
    };
    let result = |request: &ReplaceReplica, state| check_replacement(request, &host("b"), state);
    assert_eq!(result(&request, state), Ok(()));
    assert_eq!(
        result(&request, ResponderState { record: None, ..state }),
        Err(RejoinError::Unknown)
    );
    let worker = record(HostRole::Worker);
    for (request, state) in [
        (ReplaceReplica { cluster: "d".into(), ..request.clone() }, state),
        (ReplaceReplica { host: host("c"), ..request.clone() }, state),
        (request.clone(), ResponderState { record: Some(&worker), ..state }),
    ] {
        let result = result(&request, state);
        assert!(matches!(result, Err(RejoinError::Rejected { .. })), "{result:?}");
    }
}

#[test]
fn accepts_replacement_only_from_same_cluster() {
    let peer = KnownPeer {
        host: host("a"),
        kind: HostKind::Control,
        address: "192.0.2.1:6443".into(),
        key_hash: [0; 32],
    };
    let assignment = RejoinAssignment {
        cluster: "c".into(),
        epoch: 1,
        replica: ReplicaId(9),
        peers: vec![peer],
        pod_cidr: String::new(),
        service_cidr: String::new(),
        keys_hash: [1; 32],
    };
    let requester = RequesterState { cluster: "c", restore_epoch: 1, keys_hash: &[1; 32] };
    assert_eq!(accept_replacement(&assignment, requester), Ok(()));
    for other in [
        RequesterState { cluster: "d", ..requester },
        RequesterState { restore_epoch: 2, ..requester },
        RequesterState { keys_hash: &[2; 32], ..requester },
    ] {
        assert!(accept_replacement(&assignment, other).is_err(), "{other:?}");
    }
}
