//! Decides when the restored cluster starts as a trial, and tells the user.

use anyhow::{Context, ensure};
use kactor_client::blocking::block_on;
use kactor_cluster::host::HostRecord;
use kactor_data_dir::DataDir;
use kactor_data_dir::ca_file::{CA_FILE, CaFile};
use kactor_data_dir::host_identity::HostIdentity;
use kactor_replica::snapshot_file::SnapshotFileInfo;
use kactor_snapshots::trial::TrialCondition;
use kactor_state::ClusterState;

use super::saving_host::{is_local, saved_address};
use crate::flags::SnapshotRestoreArgs;

/// Returns `None` if this host takes the cluster's place, because the other hosts accept its key.
pub(super) fn condition(
    args: &SnapshotRestoreArgs,
    dir: &DataDir,
    snapshot: &SnapshotFileInfo,
    state: &ClusterState,
) -> anyhow::Result<Option<TrialCondition>> {
    let records = state.range(&HostRecord::prefix(), None, usize::MAX, None)?.items;
    let records = records.iter().filter_map(|it| serde_json::from_slice(&it.value.body).ok());
    let (local, others): (Vec<HostRecord>, Vec<HostRecord>) =
        records.partition(|it: &HostRecord| is_local(it.address));
    let is_member = !local.is_empty() && !matches!(HostIdentity::read(dir), Ok(None));
    if args.trial {
        ensure!(
            !is_member,
            "{} may belong to a host of the real cluster, whose other hosts would join the trial; use an empty \
             --data-dir",
            dir.root().display()
        );
        return Ok(Some(TrialCondition::Always));
    }
    let addresses = Vec::from_iter(others.iter().filter(|it| it.is_control()).map(|it| it.address));
    if addresses.is_empty() || is_member || saved_address(snapshot, state).is_some_and(is_local) {
        return Ok(None);
    }
    let key_file = |name: &str| snapshot.header.keys.iter().find(|it| it.name == name);
    let ca = match key_file(CA_FILE).and_then(|it| CaFile::decode(&it.content)) {
        Some(rotated) => rotated.ca_set.signing,
        None => {
            let first = key_file("ca.crt").context("the snapshot has no CA")?;
            String::from_utf8_lossy(&first.content).into_owned()
        }
    };
    Ok(Some(TrialCondition::OriginalRuns { addresses, ca }))
}

/// Returns whether the cluster would start as a trial now.
pub(super) fn announce(condition: &TrialCondition) -> anyhow::Result<bool> {
    let effect = "a trial, which announces no load balancer address and writes no backup";
    let reason = block_on(async { Ok(condition.check().await) })?;
    match (condition, &reason) {
        (TrialCondition::Always, _) => println!("  - it is {effect}"),
        (_, Some(reason)) => {
            println!("  - {reason} just now; unless you stop that first, this starts as {effect}")
        }
        (_, None) => println!(
            "  - the original cluster does not respond, so this takes over its load balancer addresses; to prevent \
             that, pass --trial"
        ),
    }
    Ok(reason.is_some())
}
