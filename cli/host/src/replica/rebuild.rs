//! Rebuilds the store of a control host from the other control hosts, in place.
//!
//! The damaged store may have lost votes and acknowledged entries, so its replica ID must never be used again. The
//! store is moved aside and replaced by an empty placeholder that is not a Raft member. The host then requests a new
//! replica ID from the others, as after a rollback of its disk (`rejoin.rs`). Volumes, images, keys and pods are not
//! touched.

use std::path::PathBuf;

use anyhow::Context;
use kactor_cluster::host::HostRole;
use kactor_data_dir::DataDir;
use kactor_data_dir::host_identity::HostIdentity;
use kactor_data_dir::store_swap::{move_store_aside, unused_backup_dir};
use kactor_protocol::ids::ReplicaId;
use kactor_replica::ReplicaStartError;
use kactor_replica::data_dir::{DataDirError, ReplicaIdentity, claim, read_identity};
use kactor_replica::recovery::RecoveryError;
use kactor_replica::state_db::StateDbError;
use kactor_runtime::damage::is_disk_damage;
use kactor_runtime::env::Env;
use kactor_text::format::error_chain;

/// The replica ID of the placeholder store. Members are numbered from 1.
pub const PLACEHOLDER_REPLICA: ReplicaId = ReplicaId(0);

/// What `kactor status` reports while the placeholder is in use.
pub const WAITING_MESSAGE: &str = "this host is rebuilding its store and is waiting for a quorum of the other control hosts. If they cannot \
     form one, stop kactor on all control hosts, run `kactor recover --force-new-cluster` on one whose store \
     is intact, and start them all again";

/// The advice for a host that has no other control host to copy from.
pub const SINGLE_HOST_ADVICE: &str = "No other control host has a copy. Restore a snapshot with `kactor snapshot restore FILE --force`, which \
     keeps volumes, images and pods. Without a snapshot, first copy the volumes out of kubelet/volumes, because \
     `kactor down --purge` deletes the cluster and its volumes";

/// Whether opening the store failed because its content is damaged.
pub fn is_corruption(error: &anyhow::Error) -> bool {
    error.downcast_ref::<ReplicaStartError>().is_some_and(ReplicaStartError::is_corruption)
        || error.downcast_ref::<RecoveryError>().is_some_and(RecoveryError::is_corruption)
        || error.downcast_ref::<StateDbError>().is_some_and(StateDbError::is_corruption)
        || error.downcast_ref::<DataDirError>().is_some_and(DataDirError::is_corruption)
}

fn is_disk_error(error: &anyhow::Error) -> bool {
    let mut io_errors = error.chain().filter_map(|it| it.downcast_ref::<std::io::Error>());
    io_errors.any(is_disk_damage)
}

/// Whether the store can be rebuilt: this is a control host that knows other control hosts and the ID of its cluster.
pub fn is_possible(dir: &DataDir) -> bool {
    let Ok(Some(host_identity)) = HostIdentity::read(dir) else { return false };
    let mut others = host_identity.hosts.iter().filter(|it| it.host.as_str() != host_identity.node);
    host_identity.role == HostRole::Control
        && others.any(|it| it.role == HostRole::Control)
        && dir.cluster_name_file().exists()
}

/// Appends recovery instructions to an error that reports a damaged store.
pub fn with_advice(dir: &DataDir, error: anyhow::Error) -> anyhow::Error {
    let is_corrupt = is_corruption(&error);
    if !is_corrupt && !is_disk_error(&error) {
        return error;
    }
    let advice = match is_possible(dir) {
        // The error may be temporary, so the store is not replaced automatically.
        true if !is_corrupt => {
            "Check the disk. If the error persists, run `kactor recover --rebuild-store` to copy the store from the \
             other control hosts"
        }
        false if !is_corrupt => {
            "Check the disk. If the error persists, restore a snapshot with `kactor snapshot restore FILE --force`, \
             which keeps volumes, images and pods"
        }
        true => {
            "`kactor up` rebuilds this store from the other control hosts. If they are gone, restore a snapshot with \
             `kactor snapshot restore FILE --force`"
        }
        false => SINGLE_HOST_ADVICE,
    };
    anyhow::anyhow!("{}. {advice}", error_chain(&error))
}

pub fn is_placeholder(env: &Env, dir: &DataDir) -> bool {
    let identity = read_identity(env.disk.as_ref(), &dir.store());
    identity.is_ok_and(|it| it.is_some_and(|it| it.replica == PLACEHOLDER_REPLICA.0))
}

/// Replaces the store by the placeholder. Returns its identity, and where the old store is if there was one.
///
/// A crash after the old store was moved leaves no store. The next start then installs the placeholder.
pub async fn install_placeholder(
    env: &Env,
    dir: &DataDir,
) -> anyhow::Result<(ReplicaIdentity, Option<PathBuf>)> {
    let path = dir.cluster_name_file();
    let cluster = std::fs::read_to_string(&path)
        .with_context(|| format!("failed to read {}", path.display()))?;
    let backup = dir.store().exists().then(|| unused_backup_dir(env, dir, "rebuild"));
    if let Some(backup) = &backup {
        move_store_aside(dir, backup)?;
    }
    let identity =
        ReplicaIdentity { cluster: cluster.trim().to_owned(), replica: PLACEHOLDER_REPLICA.0 };
    claim(&env.disk, &dir.store(), &identity).await?;
    Ok((identity, backup))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_io_error_of_the_disk_gets_advice() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::find(Some(temp.path())).unwrap();
        for (code, has_advice) in [(libc::EIO, true), (libc::EACCES, false)] {
            let source = std::io::Error::from_raw_os_error(code);
            let error = StateDbError::Io { operation: "reading", path: "versions".into(), source };
            let message = error_chain(&with_advice(&dir, error.into()));
            assert_eq!(message.contains("kactor snapshot restore"), has_advice, "{message}");
        }
    }
}
