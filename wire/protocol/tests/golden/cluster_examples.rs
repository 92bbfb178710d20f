//! Golden examples of the cluster membership messages.
//!
//! The labels and sample strings are the names and contents of released golden files, so they cannot be changed. The
//! value next to each label shows what it stands for.

use kactor_protocol::cluster::*;
use kactor_protocol::ids::ReplicaId;
use kactor_protocol::{HostId, Timestamp};

use super::Examples;

pub fn add(out: &mut Examples) {
    let host = |name: &str| HostId::new(name).unwrap();
    let announcement = AnnounceHost {
        host: host("w1"),
        address: "192.0.2.7:6443".into(),
        version: "0.1.0".into(),
        feature_level: 1,
        started_at: Timestamp(1_795_262_400_000),
    };
    out.request("worker", &announcement);
    let peer = |name: &str, kind| KnownPeer {
        host: host(name),
        kind,
        address: "192.0.2.1:6443".into(),
        key_hash: [7; 32],
    };
    let peers = vec![peer("c1", HostKind::Control), peer("w2", HostKind::Worker)];
    out.reply::<AnnounceHost>("known", &Ok(KnownHosts { peers }));
    out.reply::<AnnounceHost>("left", &Err(AnnounceError::Left));
    let rejected = AnnounceError::Rejected { reason: "x is no address".into() };
    out.reply::<AnnounceHost>("refused", &Err(rejected));
    let unavailable = AnnounceError::Unavailable { reason: "no quorum".into() };
    out.reply::<AnnounceHost>("unavailable", &Err(unavailable));
    rejoin(out, peer("c1", HostKind::Control));
    out.request("now", &FindHosts {});
    let found_host = FoundHost { host: host("c1"), address: "192.0.2.1:6443".into() };
    out.reply::<FindHosts>("linked", &FindHostsReply { hosts: vec![found_host] });
}

fn rejoin(out: &mut Examples, peer: KnownPeer) {
    let rolled_back = ReplaceReplica {
        host: HostId::new("c2").unwrap(),
        cluster: "c1".into(),
        replica: ReplicaId(300),
        address: "192.0.2.2:6443".into(),
        version: "0.1.0".into(),
        feature_level: 1,
        started_at: Timestamp(1_795_262_400_000),
    };
    out.request("rolled-back", &rolled_back);
    out.reply::<ReplaceReplica>("unknown", &Err(RejoinError::Unknown));
    let request = Rejoin {
        host: HostId::new("c2").unwrap(),
        cluster: "c1".into(),
        epoch: 3,
        has_quorum: true,
        address: "192.0.2.2:6443".into(),
        version: "0.1.0".into(),
        feature_level: 1,
        started_at: Timestamp(1_795_262_400_000),
    };
    out.request("former", &request);
    let assignment = RejoinAssignment {
        cluster: "c2".into(),
        epoch: 4,
        replica: ReplicaId(70_000),
        peers: vec![peer],
        pod_cidr: "10.244.0.0/16".into(),
        service_cidr: "10.96.0.0/16".into(),
        keys_hash: [9; 32],
    };
    out.reply::<Rejoin>("stay", &Ok(RejoinReply::Stay));
    out.reply::<ReplaceReplica>("place", &Ok(assignment.clone()));
    out.reply::<Rejoin>("begin", &Ok(RejoinReply::Join(assignment)));
    for (variant, error) in [
        ("unknown", RejoinError::Unknown),
        ("twins", RejoinError::EpochConflict { cluster: "c2".into(), epoch: 3 }),
        ("still-serves", RejoinError::StillHasQuorum),
        ("too-old", RejoinError::TooOld { cluster: 300, ours: 1 }),
        ("refused", RejoinError::Rejected { reason: "c2 speaks for c3".into() }),
        ("unavailable", RejoinError::Unavailable { reason: "no quorum".into() }),
    ] {
        out.reply::<Rejoin>(variant, &Err(error));
    }
}
