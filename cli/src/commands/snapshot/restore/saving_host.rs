//! What a snapshot tells of the host that saved it, and whether that is this machine.

use std::net::{SocketAddr, TcpListener};

use kactor_cluster::host::HostRecord;
use kactor_protocol::HostId;
use kactor_replica::snapshot_file::SnapshotFileInfo;
use kactor_state::ClusterState;

/// The advertised address of the host that saved the snapshot.
pub(super) fn saved_address(
    snapshot: &SnapshotFileInfo,
    state: &ClusterState,
) -> Option<SocketAddr> {
    let key = HostRecord::key(&HostId::new(saved_setting(snapshot, "node")?).ok()?).ok()?;
    let record: HostRecord = serde_json::from_slice(&state.get(&key)?.value.body).ok()?;
    Some(record.address)
}

/// Whether the IP address belongs to this host. Binds port 0, because it does not matter whether the port is free.
pub(super) fn is_local(address: SocketAddr) -> bool {
    TcpListener::bind((address.ip(), 0)).is_ok()
}

/// Returns one setting that the saving host was started with.
pub(super) fn saved_setting<'a>(snapshot: &'a SnapshotFileInfo, name: &str) -> Option<&'a str> {
    snapshot.header.host_flags.iter().find(|(it, _)| it == name).map(|(_, value)| value.as_str())
}
