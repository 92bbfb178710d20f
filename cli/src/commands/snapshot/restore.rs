//! `kactor snapshot restore`: creates a data directory from a snapshot file, as a new restore epoch.
//!
//! A restore epoch identifies one continuous history of the store.
//!
//! The file is verified completely before anything is changed. The new store and keys are built in `restore.new` inside
//! the directory, any existing cluster is moved to `before-restore-TIME`, and then the new one is renamed into place.
//! An interrupted restore leaves `restore.new` behind, and `kactor up` refuses to start from such a directory.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail};
use kactor_cluster::host::HostRole;
use kactor_cluster::origin::{ClusterOrigin, OriginKind};
use kactor_cluster::unreadable::UnreadableError;
use kactor_data_dir::ca_file::{CA_FILE, CaFile};
use kactor_data_dir::copies::ProtectedFile;
use kactor_data_dir::host_identity::HostIdentity;
use kactor_data_dir::saved_settings::SavedSettings;
use kactor_data_dir::store_swap::{
    create_private_dir, ensure_stopped, move_durably, reset_to_single_host, sync_dir, sync_staged,
    unused_backup_dir,
};
use kactor_data_dir::stored_file::{self, write_private};
use kactor_data_dir::{DataDir, HOST_KEY, integrity};
use kactor_replica::data_dir::ReplicaIdentity;
use kactor_replica::snapshot_file::{self, KeyFile, SnapshotFileInfo};
use kactor_replica::state_db::FileStateDb;
use kactor_runtime::env::{Env, HostRuntime};
use kactor_snapshots::cluster_settings::SettingsRecord;
use kactor_snapshots::encode::{
    CLUSTER_DOMAIN_SETTING, SHARED_FLAG_PREFIX, TLS_SAN_SETTING, check_keys,
};
use kactor_snapshots::trial::TrialCondition;
use kactor_state::ClusterState;
use kactor_text::terminal::escape;
use kactor_volume_ops::recovery_marker::RecoveryMarker;

use self::saving_host::{is_local, saved_address, saved_setting};
use crate::flags::{SnapshotRestoreArgs, UpArgs};
use crate::prompt::confirm;
use crate::shell::shell_quote;

mod saving_host;
mod trial;

/// The entries of the data directory that make up a cluster. Everything else in it belongs to the node and is kept.
/// The last four record an operation on the old cluster, and would stop the restored one or replace its store.
const CLUSTER_DIR_ENTRIES: [&str; 7] =
    ["store", "pki", "admin.kubeconfig", "recover.new", "joining", "rejoining", "left"];

pub fn run(args: &SnapshotRestoreArgs) -> anyhow::Result<ExitCode> {
    let dir = DataDir::find(args.data_dir.as_deref())?;
    ensure_stopped(&dir)?;
    // Fail early on a file from a newer kactor. A damaged file may still be restored from its copy.
    let errors = [HostIdentity::read(&dir).err(), SavedSettings::read(&dir).err()];
    if let Some(error) = errors.into_iter().flatten().find(|it| it.is::<UnreadableError>()) {
        return Err(error);
    }
    let (snapshot, state) = super::source::read(&args.file, &args.source)?;
    check_keys(&snapshot.header.keys)?;
    let existing = existing_entries(&dir);
    if !existing.is_empty() && !args.force {
        bail!(
            "{} already contains a cluster ({}); use another --data-dir, or move it aside with --force",
            dir.root().display(),
            existing.join(", ")
        );
    }
    let trial = trial::condition(args, &dir, &snapshot, &state)?;
    println!("{} is complete and intact", args.file.display());
    print!("{}", super::render(&snapshot));
    println!("it will be restored into {}:", dir.root().display());
    if !existing.is_empty() {
        println!("  - the existing {} will be moved aside, not deleted", existing.join(", "));
    }
    if let Some(mount_point) = kactor_host::data_disk::missing_mount(&dir) {
        println!(
            "  - its disk is not mounted at {}, so this writes to the disk below; if the cluster is on the missing \
             disk, mount that instead",
            mount_point.display()
        );
    }
    println!("  - revisions jump ahead, which forces every client to relist");
    println!("  - writes made after the snapshot was saved are lost");
    println!(
        "  - this host becomes the first control host; the snapshot's other control hosts move their \
         stores aside and rejoin automatically"
    );
    println!(
        "  - hosts that joined or changed their role after the snapshot do not, and may keep the old cluster \
         running: stop them first, and run `kactor recover --join-again` on each"
    );
    println!(
        "  - a blank machine can join under a lost host's name after `kactor leave --host NAME`"
    );
    println!("  - no host rejoins while this one lacks a CA that was rotated after the snapshot");
    let has_settings = state.get(&SettingsRecord::key()).is_some();
    if has_settings {
        println!(
            "  - the backup settings are restored, but uploads and scheduled backups of volumes pause until a \
             control host is started with the --s3 flags and --volume-backup-schedule again"
        );
    }
    let saved_by = saved_setting(&snapshot, "node");
    let volumes = super::volumes::plan(&dir, &state, saved_by, &args.volume_host)?;
    volumes.iter().for_each(super::volumes::announce);
    let is_trial = trial.as_ref().map_or(Ok(false), trial::announce)?;
    if !args.yes && !confirm("a restore")? {
        println!("nothing was changed");
        return Ok(ExitCode::FAILURE);
    }
    // Even without volumes, because the first one may be newer than the snapshot.
    let marker = RecoveryMarker { trial, ..volumes.clone().unwrap_or_default() };
    let runtime = HostRuntime::start();
    let restored = runtime.block_on(restore(runtime.env(), &dir, &snapshot, state, &marker));
    let restored = restored.context("failed to start the async runtime")?;
    runtime.stop();
    let outcome = restored?;
    println!("restored: revision {}, epoch {}", outcome.revision, outcome.epoch);
    if volumes.is_some() {
        let trial = if is_trial { "" } else { "; for a trial, restore again with --trial" };
        println!(
            "if volumes have backups, add the --s3 flags or --volume-backup-dir to the command below{trial}"
        );
    }
    if let Some(backup) = outcome.backup {
        println!("the old cluster was moved to {}", backup.display());
    }
    for (flag, value) in &snapshot.header.host_flags {
        if flag.starts_with(SHARED_FLAG_PREFIX) {
            let (flag, value) = (escape(flag), escape(value));
            println!("not restored: the cluster ran with {flag} {value}; set it again");
        }
    }
    println!(
        "start it with: {}",
        start_command(&dir, &snapshot, HostIdentity::read(&dir)?.as_ref())
    );
    Ok(ExitCode::SUCCESS)
}

fn existing_entries(dir: &DataDir) -> Vec<&'static str> {
    CLUSTER_DIR_ENTRIES.into_iter().filter(|it| dir.root().join(it).exists()).collect()
}

struct RestoreOutcome {
    revision: u64,
    epoch: u64,
    backup: Option<PathBuf>,
}

async fn restore(
    env: &Env,
    dir: &DataDir,
    snapshot: &SnapshotFileInfo,
    state: ClusterState,
    marker: &RecoveryMarker,
) -> anyhow::Result<RestoreOutcome> {
    let _lock = dir.lock_for_command("snapshot restore")?;
    // The restore keeps the host's newer CAs and adapts its identity, so it must see the files that `up` would use.
    if let Err(error) = integrity::restore_from_copies(env, dir) {
        eprintln!("kactor: failed to repair this host's files; continuing: {error:#}");
    }
    HostIdentity::read(dir)?; // Fail on a file that is still damaged before anything is moved.
    SavedSettings::read(dir)?;
    let staging_dir = dir.restore_staging_dir();
    // The directory stays, because it keeps `up` from starting with what an interrupted restore has left in place.
    let was_interrupted = staging_dir.exists();
    if was_interrupted {
        empty_dir(&staging_dir).with_context(|| {
            format!("failed to empty {}, left by an earlier restore", staging_dir.display())
        })?;
    }
    // For a failure before anything was moved. It leaves `up` as it was: able to start, or blocked.
    let abandon = |error: anyhow::Error| {
        let _ = match was_interrupted {
            true => empty_dir(&staging_dir),
            false => std::fs::remove_dir_all(&staging_dir),
        };
        error.context(format!("nothing was restored, and {} is unchanged", dir.root().display()))
    };
    let staged = build_staging_dir(env, &staging_dir, snapshot, state).await;
    let staged = staged.and_then(|it| {
        keep_newer_cas(dir, &staging_dir)?;
        sync_staged(&staging_dir).map(|()| it)
    });
    let state = match staged {
        Ok(state) => state,
        Err(error) => return Err(abandon(error)),
    };
    let existing = existing_entries(dir);
    let backup = match move_aside(env, dir) {
        Ok(backup) => backup,
        Err(error) if existing_entries(dir) == existing => return Err(abandon(error)),
        Err(error) => return Err(error),
    };
    marker.write(dir)?;
    move_into_place(dir, &staging_dir)?;
    reset_to_single_host(dir)?;
    adopt_cluster(dir, snapshot)?;
    restore_settings(dir, snapshot)?;
    if marker.trial != Some(TrialCondition::Always) {
        inherit_host_key(dir, snapshot, &state)?;
    }
    std::fs::remove_dir(&staging_dir)
        .with_context(|| format!("failed to remove {}", staging_dir.display()))?;
    sync_dir(dir.root())?;
    Ok(RestoreOutcome { revision: state.revision().0, epoch: state.restore_epoch(), backup })
}

fn empty_dir(dir: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            std::fs::remove_dir_all(entry.path())?;
        } else {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Builds the new store and keys in the staging directory.
async fn build_staging_dir(
    env: &Env,
    staging_dir: &Path,
    snapshot: &SnapshotFileInfo,
    mut state: ClusterState,
) -> anyhow::Result<ClusterState> {
    if !staging_dir.exists() {
        create_private_dir(staging_dir)?;
    }
    let store = staging_dir.join("store");
    let identity = ReplicaIdentity {
        cluster: env.random_uuid(),
        replica: kactor_cluster::host::FIRST_REPLICA.0,
    };
    let (kind, previous_cluster_id) = (OriginKind::Restored, snapshot.header.cluster.clone());
    let record_origin =
        ClusterOrigin { kind, at: env.wall(), previous_cluster: previous_cluster_id }
            .command(env.random_uuid().into())?;
    state.apply(state.applied_index() + 1, record_origin);
    let state = {
        let mut database = FileStateDb::open(&store.join("applied"))
            .context("failed to create the state machine database")?;
        snapshot_file::restore(env, state, &store, &identity, &mut database).await?
    };
    write_keys(&staging_dir.join("pki"), &snapshot.header.keys)?;
    Ok(state)
}

fn write_keys(dir: &Path, keys: &[KeyFile]) -> anyhow::Result<()> {
    create_private_dir(dir)?;
    for key in keys.iter().filter(|it| it.name != HOST_KEY) {
        write_private(&dir.join(&key.name), &key.content)?;
    }
    Ok(())
}

/// Keeps this host's CAs if they were rotated after the snapshot was saved. Otherwise the restore would trust a revoked
/// CA again, and the other hosts would reject this one.
fn keep_newer_cas(dir: &DataDir, staging_dir: &Path) -> anyhow::Result<()> {
    let (existing, restored) = (dir.pki(), staging_dir.join("pki"));
    let first_ca = |pki: &Path| std::fs::read(pki.join("ca.crt")).ok();
    let restored_version = CaFile::read(&restored.join(CA_FILE))?.map_or(0, |it| it.ca_set.version);
    // A corrupt file may be the reason for the restore.
    if let Ok(Some(file)) = CaFile::read(&existing.join(CA_FILE))
        && file.ca_set.version > restored_version
        && first_ca(&existing) == first_ca(&restored)
        && !file.is_foreign_to(&std::fs::read(restored.join("ca.key")).unwrap_or_default())
    {
        stored_file::write(&restored.join(CA_FILE), &file)?;
        println!("the CA was rotated after the snapshot was saved; keeping the newer CA");
    }
    Ok(())
}

/// Restores the CIDRs, the cluster domain, and the API server's extra TLS SANs unless this host has its own.
fn restore_settings(dir: &DataDir, snapshot: &SnapshotFileInfo) -> anyhow::Result<()> {
    let mut settings = SavedSettings::read(dir)?;
    let custom_cidr = |name: &str, default_value: &str| {
        saved_setting(snapshot, name).filter(|it| *it != default_value).map(str::to_owned)
    };
    settings.restored_pod_cidr = custom_cidr("pod_cidr", UpArgs::DEFAULT_POD_CIDR);
    settings.restored_service_cidr = custom_cidr("service_cidr", UpArgs::DEFAULT_SERVICE_CIDR);
    if let Some(domain) = saved_setting(snapshot, CLUSTER_DOMAIN_SETTING)
        && settings.cluster_domain != domain
    {
        println!("the cluster domain is now {}, as in the snapshot", escape(domain));
        domain.clone_into(&mut settings.cluster_domain);
    }
    if settings.tls_sans.is_empty() {
        let names = saved_setting(snapshot, TLS_SAN_SETTING).unwrap_or_default().split(',');
        settings.tls_sans = names.filter_map(|it| it.parse().ok()).collect();
    }
    settings.save(dir)
}

/// Moves the existing cluster into a backup directory and returns that directory.
fn move_aside(env: &Env, dir: &DataDir) -> anyhow::Result<Option<PathBuf>> {
    let existing = existing_entries(dir);
    if existing.is_empty() {
        return Ok(None);
    }
    let backup = unused_backup_dir(env, dir, "restore");
    create_private_dir(&backup)?;
    for name in existing {
        move_durably(&dir.root().join(name), &backup.join(name))?;
    }
    Ok(Some(backup))
}

/// Moves `pki` before `store`. The new store has a new cluster ID, which invalidates the files in `copies`. A restore
/// that was interrupted with only the store in place would, when repeated, not find this host's newer CAs.
fn move_into_place(dir: &DataDir, staging_dir: &Path) -> anyhow::Result<()> {
    for name in ["pki", "store"] {
        move_durably(&staging_dir.join(name), &dir.root().join(name))?;
    }
    Ok(())
}

/// Makes this host, whatever its previous role, the first control host of the saved cluster, with that cluster's CA and
/// CIDRs.
fn adopt_cluster(dir: &DataDir, snapshot: &SnapshotFileInfo) -> anyhow::Result<()> {
    let Some(mut identity) = HostIdentity::read(dir)? else { return Ok(()) };
    let saved = |name: &str| saved_setting(snapshot, name).map(str::to_owned);
    (identity.role, identity.kubelet) = (HostRole::Control, None);
    identity.pod_cidr = saved("pod_cidr").unwrap_or(identity.pod_cidr);
    identity.service_cidr = saved("service_cidr").unwrap_or(identity.service_cidr);
    if let Some(ca) = snapshot.header.keys.iter().find(|it| it.name == "ca.crt") {
        identity.ca = String::from_utf8_lossy(&ca.content).into_owned();
    }
    identity.write(dir)
}

/// Gives a host with an empty data directory the key of the host that saved the snapshot, so that the other hosts
/// accept it.
///
/// This happens only if it has the saving host's IP address: a trial restore elsewhere must not be able to take over a
/// cluster that is still running.
fn inherit_host_key(
    dir: &DataDir,
    snapshot: &SnapshotFileInfo,
    state: &ClusterState,
) -> anyhow::Result<()> {
    let path = dir.host_dir().join(HOST_KEY);
    let Some(key) = snapshot.header.keys.iter().find(|it| it.name == HOST_KEY) else {
        return Ok(());
    };
    if path.exists() || !saved_address(snapshot, state).is_some_and(is_local) {
        return Ok(());
    }
    if !dir.host_dir().exists() {
        create_private_dir(&dir.host_dir())?;
    }
    ProtectedFile::HostKey.write(dir, &key.content)
}

/// Returns the command that starts the restored cluster on this host. An existing host keeps its name, address and
/// runtime. A host with an empty data directory takes the name and runtime of the host that saved the snapshot, and its
/// IP address too if that address is local. The CIDRs come from the snapshot.
fn start_command(
    dir: &DataDir,
    snapshot: &SnapshotFileInfo,
    identity: Option<&HostIdentity>,
) -> String {
    let saved = |name: &str| saved_setting(snapshot, name).map(str::to_owned);
    let listen = |it: String| {
        let address: SocketAddr = it.parse().ok()?;
        let ip = if is_local(address) { address.ip() } else { Ipv4Addr::UNSPECIFIED.into() };
        Some(SocketAddr::new(ip, address.port()).to_string())
    };
    let values = match identity {
        Some(it) => [
            Some(it.node.clone()),
            Some(it.listen.to_string()),
            Some(format!("{:?}", it.runtime).to_lowercase()),
            Some(it.pod_cidr.clone()),
            Some(it.service_cidr.clone()),
        ],
        None => [
            saved("node"),
            saved("listen").and_then(listen),
            saved("runtime"),
            saved("pod_cidr"),
            saved("service_cidr"),
        ],
    };
    let flags = ["--node-name", "--listen", "--runtime", "--pod-cidr", "--service-cidr"];
    let arguments = flags.iter().zip(values).filter_map(|(flag, it)| Some((flag, it?)));
    let arguments: String =
        arguments.map(|(flag, it)| format!(" {flag} {}", shell_quote(&it))).collect();
    format!("kactor up --data-dir {}{arguments}", shell_quote(&dir.root().display().to_string()))
}

#[cfg(test)]
mod tests;
