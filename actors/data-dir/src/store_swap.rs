//! Steps shared by the operations that replace the store in a stopped host's data directory: `snapshot restore`,
//! `recover`, and rejoining a cluster that was restored or recovered. Nothing is deleted, and interrupted steps can be
//! repeated.

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use kactor_protocol::Timestamp;
use kactor_runtime::env::{Env, durable};

use crate::DataDir;
use crate::host_identity::HostIdentity;
use crate::stored_file::write_private;

pub fn ensure_stopped(dir: &DataDir) -> anyhow::Result<()> {
    if let Some(holder) = dir.lock_holder()? {
        bail!(
            "kactor with pid {} is running on {}; stop it first with `kactor down --data-dir {}`",
            holder.pid,
            dir.root().display(),
            dir.root().display()
        );
    }
    Ok(())
}

/// Resets the saved identity so that this host starts as the first host of its cluster.
pub fn reset_to_single_host(dir: &DataDir) -> anyhow::Result<()> {
    let Some(mut identity) = HostIdentity::read(dir)? else { return Ok(()) };
    identity.was_in_multi_host_cluster = identity.reuses_saved_flags();
    (identity.joined, identity.revision) = (false, 0);
    identity.hosts.clear();
    identity.write(dir)
}

/// Returns `before-OPERATION-TIME`, the name of the directory that the current store is moved to.
pub fn backup_dir_name(env: &Env, operation: &str) -> String {
    backup_dir_name_at(env.wall(), operation)
}

fn backup_dir_name_at(time: Timestamp, operation: &str) -> String {
    format!("before-{operation}-{}", time.to_string().replace([':', '-'], ""))
}

/// Like [`backup_dir_name`], but returns a path that does not exist yet, even if called twice in one second.
pub fn unused_backup_dir(env: &Env, dir: &DataDir, operation: &str) -> PathBuf {
    let mut time = env.wall();
    loop {
        let path = dir.root().join(backup_dir_name_at(time, operation));
        if !path.exists() {
            return path;
        }
        time = time.plus(Duration::from_secs(1));
    }
}

/// Durably creates a directory that only its owner can enter.
pub fn create_private_dir(dir: &Path) -> anyhow::Result<()> {
    let created = std::fs::DirBuilder::new().mode(0o700).create(dir);
    let created = created.and_then(|()| dir.parent().map_or(Ok(()), durable::sync_dir));
    created.with_context(|| format!("failed to create {}", dir.display()))
}

/// Moves the current store into `backup`. Does nothing if `backup` already has a store, because the current one is then
/// the new one.
pub fn move_store_aside(dir: &DataDir, backup: &Path) -> anyhow::Result<()> {
    let (store, moved_store) = (dir.store(), backup.join("store"));
    if moved_store.exists() || !store.exists() {
        return Ok(());
    }
    if !backup.exists() {
        create_private_dir(backup)?;
    }
    // Back up these files too, because they are needed to revert the host to its old store.
    for file in [dir.cluster_name_file(), dir.hosts_file()] {
        copy_if_exists(&file, backup)?;
    }
    move_durably(&store, &moved_store)
}

fn copy_if_exists(file: &Path, target_dir: &Path) -> anyhow::Result<()> {
    let to: PathBuf = target_dir.join(file.file_name().unwrap_or_default());
    match std::fs::read(file) {
        Ok(content) => write_private(&to, &content),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error).with_context(|| format!("failed to copy {}", file.display())),
    }
}

/// Durably moves a file or directory whose contents are durable already.
pub fn move_durably(from: &Path, to: &Path) -> anyhow::Result<()> {
    match durable::rename_synced(from, to) {
        Err(error) if error.kind() == std::io::ErrorKind::ResourceBusy => bail!(
            "cannot move {} aside, because it is a mount point; unmount it and try again. To keep kactor's data on \
             a separate disk, mount the whole data directory",
            from.display()
        ),
        moved => {
            moved.with_context(|| format!("failed to move {} to {}", from.display(), to.display()))
        }
    }
}

pub fn sync_dir(dir: &Path) -> anyhow::Result<()> {
    durable::sync_dir(dir).with_context(|| format!("failed to sync {}", dir.display()))
}

/// Makes a staged store durable, whatever its database has left unsynced.
pub fn sync_staged(dir: &Path) -> anyhow::Result<()> {
    durable::sync_file_system(dir).with_context(|| format!("failed to sync {}", dir.display()))
}
