//! Gives the data directory the files of another role, after an administrator has promoted or demoted this host.
//!
//! The running process saves the leader's assignment, stops as for `down`, and executes itself again. That start changes
//! the files before it opens any. Each step can be repeated, and `hosts.json`, which names the role, is written last.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use kactor_cluster::host::{HostRole, KnownHost, parse_peers};
use kactor_cluster::join::ControlCredentials;
use kactor_cluster::role_actor::{LocalRole, RunningRole};
use kactor_data_dir::copies::{ProtectedFile, remove_durably};
use kactor_data_dir::host_identity::HostIdentity;
use kactor_data_dir::saved_settings::SavedSettings;
use kactor_data_dir::store_swap::sync_dir;
use kactor_data_dir::{DataDir, stored_file};
use kactor_protocol::ids::ReplicaId;
use kactor_protocol::roles::{AssignRole, AssignedRole, ControlSecrets};
use kactor_runtime::env::{Env, HostRuntime, tree};
use kactor_runtime::watch;
use kactor_text::format::error_chain;
use serde::{Deserialize, Serialize};

use crate::config::HostConfig;
use crate::imported_settings::{self, ImportedSettings};
use crate::join::{read_cluster_keys, save_control_state};

/// What a host that joins as a control host gets too. It is the JSON inside [`ControlSecrets`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Debug))]
struct ControlFiles {
    /// Base64 contents by file name in `pki`.
    keys: BTreeMap<String, String>,
    settings: SavedSettings,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    imported: Option<ImportedSettings>,
}

/// The content of the file `next-role`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Debug))]
struct RoleChange {
    cluster: String,
    hosts: Vec<KnownHost>,
    /// `None` for a worker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    control: Option<NewReplica>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Debug))]
struct NewReplica {
    replica: ReplicaId,
    files: ControlFiles,
}

impl RoleChange {
    fn parse(assignment: AssignRole) -> anyhow::Result<Self> {
        let control = match assignment.role {
            AssignedRole::Worker => None,
            AssignedRole::Control { replica, secrets } => {
                let files = serde_json::from_slice(&secrets.0);
                // The parser's message could quote a key.
                let files =
                    files.ok().context("failed to parse the cluster's keys and settings")?;
                Some(NewReplica { replica, files })
            }
        };
        Ok(Self { cluster: assignment.cluster, hosts: parse_peers(&assignment.peers), control })
    }

    fn role(&self) -> HostRole {
        if self.control.is_some() { HostRole::Control } else { HostRole::Worker }
    }

    async fn apply(self, env: &Env, dir: &DataDir) -> anyhow::Result<()> {
        let role = self.role();
        let identity = HostIdentity::read(dir)?;
        let identity =
            identity.with_context(|| format!("{} is missing", dir.hosts_file().display()))?;
        remove_control_files(dir)?;
        // Either role gets these from the cluster again.
        ProtectedFile::WorkerRotatedCas.remove(dir)?;
        ProtectedFile::KubeletCertificate.remove(dir)?;
        if let Some(NewReplica { replica, files }) = self.control {
            let credentials = ControlCredentials { replica, keys: files.keys };
            save_control_state(env, dir, &self.cluster, &credentials).await?;
            files.settings.save(dir)?;
            files.imported.map_or(Ok(()), |it| it.add_to_own(dir))?;
        }
        HostIdentity {
            role,
            joined: true,
            kubelet: None,
            revision: 0,
            hosts: self.hosts,
            ..identity
        }
        .write(dir)
    }
}

/// The cluster has removed this host's replica, so the store has nothing that the other control hosts lack. Snapshots
/// stay, because they may be the only ones.
fn remove_control_files(dir: &DataDir) -> anyhow::Result<()> {
    let shared = [ProtectedFile::ClusterName, ProtectedFile::RotatedCas];
    for file in shared.into_iter().chain(ProtectedFile::CLUSTER_KEYS) {
        file.remove(dir)?;
    }
    remove_durably(&dir.kubeconfig())?;
    let remove = |path: &Path| match path.exists() {
        true => tree::remove(path).with_context(|| format!("failed to remove {}", path.display())),
        false => Ok(()),
    };
    let dirs = [dir.store(), dir.pki(), dir.history(), imported_settings::files_dir(dir)];
    dirs.iter().try_for_each(|it| remove(it))?;
    sync_dir(dir.root())
}

/// Signals that this host must restart in another role.
#[derive(Clone, Default)]
pub struct RoleSignal(watch::Sender<Option<HostRole>>);

impl RoleSignal {
    /// Completes with an explanation once the new role has been saved.
    pub async fn wait(&self) -> String {
        let mut receiver = self.0.subscribe();
        let role = receiver.wait_for(Option::is_some).await.ok().and_then(|it| *it);
        match role.expect("the signal holds the sender") {
            HostRole::Control => "this host was promoted; restarting as a control host".to_owned(),
            HostRole::Worker => "this host was demoted; restarting as a worker".to_owned(),
        }
    }

    pub(crate) fn local_role(&self, config: &HostConfig, running: RunningRole) -> LocalRole {
        let (dir, signal) = (config.dir.clone(), self.0.clone());
        let save = move |assignment| {
            let change = RoleChange::parse(assignment)?;
            stored_file::write(&dir.role_change_marker(), &change)?;
            signal.send_replace(Some(change.role()));
            anyhow::Ok(())
        };
        LocalRole {
            running,
            worker_unsupported: config.worker_unsupported_reason.clone(),
            save: Arc::new(move |it| save(it).map_err(|it| error_chain(&it))),
        }
    }
}

/// Returns the function with which the leader reads what a promoted host needs.
pub(crate) fn secrets_reader(
    env: &Env,
    config: &HostConfig,
) -> kactor_cluster::membership_actor::ControlSecretsFn {
    let (env, dir) = (env.clone(), config.dir.clone());
    let (settings, effective) = (config.saved.clone(), config.settings.clone());
    let read = move || {
        let files = ControlFiles {
            keys: read_cluster_keys(&env, &dir)?,
            settings: settings.clone(),
            imported: ImportedSettings::read(&dir, &effective)?,
        };
        anyhow::Ok(ControlSecrets(serde_json::to_vec(&files)?.into()))
    };
    Arc::new(move || read().map_err(|it| error_chain(&it)))
}

/// Completes a pending change of role. Returns whether there was one; the host's settings must then be read again.
pub fn complete_pending(dir: &DataDir) -> anyhow::Result<bool> {
    let path = dir.role_change_marker();
    let advice = "remove it; the cluster then sends the new role again";
    let Some(change) = stored_file::read::<RoleChange>(&path, advice)? else { return Ok(false) };
    let _lock = dir.lock_for_command("role change")?;
    let (role, runtime) = (change.role(), HostRuntime::start());
    let result = runtime.block_on(change.apply(runtime.env(), dir));
    let result = result.context("failed to start the async runtime")?;
    runtime.stop();
    result.with_context(|| format!("failed to change this host's role to {role}"))?;
    remove_durably(&path)?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use kactor_test_support::hosts::member_identity;

    use super::*;

    const GOLDEN: &str = include_str!("formats/next-role.1.json");

    #[test]
    fn reads_first_format() {
        let change: RoleChange = serde_json::from_str(GOLDEN).unwrap();
        kactor_test_support::stored_file::check_first_format(GOLDEN, &change);
    }

    #[test]
    fn each_change_can_be_repeated_and_a_worker_keeps_no_key() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::find(Some(temp.path())).unwrap();
        HostIdentity { role: HostRole::Worker, ..member_identity("w") }.write(&dir).unwrap();
        let promotion: RoleChange = serde_json::from_str(GOLDEN).unwrap();
        let demotion = RoleChange { control: None, ..promotion.clone() };
        for change in [&promotion, &promotion, &demotion, &demotion] {
            stored_file::write(&dir.role_change_marker(), change).unwrap();
            assert!(complete_pending(&dir).unwrap());
            assert_eq!(HostIdentity::read(&dir).unwrap().unwrap().role, change.role());
            let is_control = change.role() == HostRole::Control;
            assert_eq!([dir.pki().exists(), dir.store().exists()], [is_control; 2]);
            assert!(!complete_pending(&dir).unwrap());
        }
    }
}
