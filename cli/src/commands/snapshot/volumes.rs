//! The part of `kactor snapshot restore` that makes the next start find the newest copy of each volume.

use kactor_data_dir::DataDir;
use kactor_data_dir::host_identity::HostIdentity;
use kactor_protocol::store::Key;
use kactor_state::ClusterState;
use kactor_text::terminal::escape;
use kactor_volume_model::records::{KEY_SECRET_NAME, KEY_SECRET_NAMESPACE};
use kactor_volume_ops::recovery_marker::RecoveryMarker;

/// Returns `None` if the cluster had no volumes. `saved_by` is the host that saved the snapshot.
pub(super) fn plan(
    dir: &DataDir,
    state: &ClusterState,
    saved_by: Option<&str>,
    hosts: &[(String, String)],
) -> anyhow::Result<Option<RecoveryMarker>> {
    let key = Key::new("", "secrets", KEY_SECRET_NAMESPACE, KEY_SECRET_NAME)?;
    // A pending claim may have got its volume after the snapshot.
    let has_volumes = ["//persistentvolumes/", "//persistentvolumeclaims/"]
        .into_iter()
        .any(|it| state.objects_at(it, None, state.revision()).next().is_some());
    if !has_volumes && state.get(&key).is_none() && hosts.is_empty() {
        return Ok(None);
    }
    let is_blank = matches!(HostIdentity::read(dir), Ok(None));
    let replaced_host = saved_by.filter(|_| is_blank).map(str::to_owned);
    Ok(Some(RecoveryMarker { replaced_host, hosts: hosts.iter().cloned().collect(), trial: None }))
}

pub(super) fn announce(marker: &RecoveryMarker) {
    println!(
        "  - each local volume gets its newest copy, from a host's disk, the trash or a backup, and its pods wait \
         until then; for backups, hosts need their --s3 flags or --volume-backup-dir"
    );
    if let Some(host) = marker.replaced_host.as_ref().filter(|it| !marker.hosts.contains_key(*it)) {
        println!("  - this host gets the volumes of {}, whatever its name", escape(host));
    }
    for (old, new) in &marker.hosts {
        println!("  - {new} gets the volumes of {old}");
    }
}
