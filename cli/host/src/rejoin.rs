//! Rejoins a control host whose cluster was restored or recovered elsewhere, or whose disk was rolled back: the host
//! moves its store aside and restarts as a Raft learner.
//!
//! When a running kactor process detects this, it saves its new membership, stops as for `down`, and re-executes itself
//! with the same PID, so a service manager does not see a restart. The next start moves the store aside before opening
//! anything. Each step is idempotent, because an interrupted start may have done it already.
//!
//! A placeholder is the empty store that stands in for a damaged one until the host has rejoined.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::sync::Arc;

use anyhow::{Context, bail};
use kactor_cluster::host::{KeyHash, KnownHost, parse_peers};
use kactor_cluster::hosts_actor::HostInfo;
use kactor_cluster::records::ClusterRecords;
use kactor_cluster::rejoin_actor::{REJOIN, RejoinActor, RejoinCallbacks};
use kactor_data_dir::host_identity::HostIdentity;
use kactor_data_dir::store_swap::{backup_dir_name, move_store_aside, sync_dir};
use kactor_data_dir::stored_file::{self, write_private};
use kactor_data_dir::{CLUSTER_KEY_FILES, DataDir};
use kactor_protocol::cluster::{Rejoin, RejoinAssignment, ReplaceReplica};
use kactor_protocol::ids::ReplicaId;
use kactor_protocol::{ErrorChain, HostId};
use kactor_replica::data_dir::{ReplicaIdentity, claim, read_identity};
use kactor_runtime::env::{Env, Executor, HostRuntime};
use kactor_runtime::{ActorSystem, ChildSpec, watch};
use kactor_transport::HostTransport;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::replica::rebuild::is_placeholder;

/// The content of the `rejoining` marker: the cluster and replica ID that this host rejoins with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RejoinRecord {
    cluster: String,
    replica: u64,
    pod_cidr: String,
    service_cidr: String,
    hosts: Vec<KnownHost>,
    /// The host that assigned the new membership.
    #[serde(rename = "toldBy")]
    assigned_by: String,
    /// The subdirectory of the data directory that the old store is moved to.
    #[serde(rename = "aside")]
    backup_dir: String,
}

impl RejoinRecord {
    fn new(env: &Env, assigned_by: &HostId, assignment: RejoinAssignment) -> Self {
        Self {
            cluster: assignment.cluster,
            replica: assignment.replica.0,
            pod_cidr: assignment.pod_cidr,
            service_cidr: assignment.service_cidr,
            hosts: parse_peers(&assignment.peers),
            assigned_by: assigned_by.to_string(),
            backup_dir: backup_dir_name(env, "rejoin"),
        }
    }
}

/// Signals that this host must restart in order to rejoin.
#[derive(Clone)]
pub struct RejoinSignal(watch::Receiver<Option<String>>);

impl RejoinSignal {
    /// Completes with an explanation once the new membership has been saved.
    pub async fn wait(&self) -> String {
        let mut receiver = self.0.clone();
        match receiver.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or_default(),
            Err(_) => std::future::pending().await,
        }
    }
}

/// Why this host cannot rejoin its cluster, for `kactor status`.
#[derive(Clone, Default)]
pub struct RejoinFailure(Arc<Mutex<Option<String>>>);

impl RejoinFailure {
    pub fn reason(&self) -> Option<String> {
        self.0.lock().clone()
    }

    fn set(&self, reason: Option<&str>) {
        let mut current = self.0.lock();
        if current.as_deref() != reason {
            if let Some(reason) = reason {
                tracing::error!("this host cannot rejoin its cluster: {reason}");
            }
            *current = reason.map(str::to_owned);
        }
    }
}

/// The inputs of the actor that detects that the cluster was restored or recovered (its restore epoch is later than
/// this host's).
pub struct RejoinSetup<'a> {
    pub dir: &'a DataDir,
    pub records: &'a ClusterRecords,
    pub connections: &'a Arc<HostTransport>,
    pub host_info: Arc<dyn Fn() -> HostInfo + Send + Sync>,
    /// Returns this host's replica ID if the replica is retired and must not be used again.
    pub retired_replica: Arc<dyn Fn() -> Option<ReplicaId> + Send + Sync>,
    pub failure: &'a RejoinFailure,
    pub pod_cidr: &'a str,
    pub service_cidr: &'a str,
}

impl RejoinSetup<'_> {
    /// Starts the actor that sends rejoin requests to other control hosts and handles theirs.
    pub fn start(self, system: &ActorSystem) -> anyhow::Result<RejoinSignal> {
        let (sender, receiver) = watch::channel(None);
        let (env, dir) = (system.env().clone(), self.dir.clone());
        let cluster = self.records.cluster().to_owned();
        let on_assigned = move |host: &HostId, assignment: RejoinAssignment| {
            let record = RejoinRecord::new(&env, host, assignment);
            let reason = match record.cluster == cluster {
                true => "this host's disk was rolled back or replaced",
                false => "this cluster was restored or recovered",
            };
            let message = match is_placeholder(&env, &dir) {
                true => {
                    format!("{host} assigned this host a new replica; restarting to copy the store")
                }
                false => format!(
                    "{reason}: this host rejoins with a new replica assigned by {host}; its current store \
                         will be moved to {}",
                    dir.root().join(&record.backup_dir).display()
                ),
            };
            match stored_file::write(&dir.rejoining_marker(), &record) {
                Ok(()) => drop(sender.send_replace(Some(message))),
                Err(error) => tracing::error!(
                    error = %ErrorChain(&*error),
                    "failed to save the new cluster membership"
                ),
            }
        };
        let live = self.connections.connected_hosts();
        let failure = self.failure.clone();
        let directory = self.connections.directory().clone();
        let hooks = RejoinCallbacks {
            info: self.host_info,
            connected_hosts: Arc::new(move || {
                let live = live.borrow().clone();
                let entries = directory.snapshot().into_iter();
                // `dial` is set only for control hosts.
                entries.filter(|(host, it)| it.dial && live.contains(host)).map(|it| it.0).collect()
            }),
            retired_replica: self.retired_replica,
            keys_hash: hash_of_keys(&self.dir.pki())?,
            pod_cidr: self.pod_cidr.to_owned(),
            service_cidr: self.service_cidr.to_owned(),
            on_assigned: Arc::new(on_assigned),
            on_failure: Arc::new(move |message: Option<&str>| failure.set(message)),
        };
        let (actor_system, records) = (system.clone(), self.records.clone());
        let spec = ChildSpec::new(REJOIN, Executor::Control);
        let actor = system.start(spec, move || {
            RejoinActor::new(actor_system.clone(), records.clone(), hooks.clone())
        })?;
        actor.accept_remote_asks::<Rejoin>().accept_remote_asks::<ReplaceReplica>();
        Ok(RejoinSignal(receiver))
    }
}

/// Returns a combined hash of all of a control host's key files.
fn hash_of_keys(pki: &Path) -> anyhow::Result<[u8; 32]> {
    let mut hashes = Vec::new();
    for name in CLUSTER_KEY_FILES {
        let path = pki.join(name);
        let key =
            std::fs::read(&path).with_context(|| format!("failed to read {}", path.display()))?;
        hashes.extend_from_slice(&KeyHash::of(&key).0);
    }
    Ok(KeyHash::of(&hashes).0)
}

/// Re-executes the current command in this process. Returns only on failure.
pub fn restart_process() -> anyhow::Result<ExitCode> {
    let mut argv = std::env::args_os();
    let name = argv.next().unwrap_or_else(|| "kactor".into());
    // This is the running executable, even if its file has been replaced.
    let error = Command::new("/proc/self/exe").arg0(name).args(argv).exec();
    Err(error).context("failed to restart; start kactor with `kactor up`")
}

/// Completes a pending rejoin, if there is one. Must run before anything in the directory is opened.
pub fn complete_pending(dir: &DataDir) -> anyhow::Result<()> {
    let path = dir.rejoining_marker();
    let advice = "remove it; this host will then request its membership again";
    let Some(record) = stored_file::read::<RejoinRecord>(&path, advice)? else { return Ok(()) };
    let _lock = dir.lock_for_command("rejoin")?;
    let runtime = HostRuntime::start();
    let result = runtime.block_on(apply_record(runtime.env(), dir, &record));
    let result = result.context("failed to start the async runtime")?;
    runtime.stop();
    result.with_context(|| format!("failed to rejoin the cluster of {}", record.assigned_by))?;
    std::fs::remove_file(&path).with_context(|| format!("failed to remove {}", path.display()))?;
    sync_dir(dir.root())?;
    let backup_dir = dir.root().join(&record.backup_dir);
    let old_store_hint = match backup_dir.exists() {
        true => format!("; the old store was moved to {}", backup_dir.display()),
        false => String::new(),
    };
    kactor_logging::print_progress(&format!(
        "rejoining the cluster of {} as a new replica{old_store_hint}",
        record.assigned_by
    ));
    Ok(())
}

async fn apply_record(env: &Env, dir: &DataDir, record: &RejoinRecord) -> anyhow::Result<()> {
    let Some(host_identity) = HostIdentity::read(dir)? else {
        bail!(
            "{} is missing; remove {} and start kactor again",
            dir.hosts_file().display(),
            dir.rejoining_marker().display()
        );
    };
    let identity = ReplicaIdentity { cluster: record.cluster.clone(), replica: record.replica };
    let store = dir.store();
    if is_placeholder(env, dir) {
        std::fs::remove_dir_all(&store)
            .with_context(|| format!("failed to remove {}", store.display()))?;
    }
    move_store_aside(dir, &dir.root().join(&record.backup_dir))?;
    if store.exists() && read_identity(env.disk.as_ref(), &store)?.is_none() {
        // Left by a start that was interrupted before it wrote the new identity.
        std::fs::remove_dir_all(&store)
            .with_context(|| format!("failed to remove {}", store.display()))?;
    }
    claim(&env.disk, &store, &identity).await?;
    write_private(&dir.cluster_name_file(), format!("{}\n", record.cluster).as_bytes())?;
    let (pod_cidr, service_cidr) = (record.pod_cidr.clone(), record.service_cidr.clone());
    let hosts = record.hosts.clone();
    HostIdentity { joined: true, revision: 0, hosts, pod_cidr, service_cidr, ..host_identity }
        .write(dir)
}

#[cfg(test)]
mod tests;
