//! Serves `kactor rotate ca`: moves the cluster through the phases of `CaSet`. The CA record in the store holds the
//! cluster's CA certificates and the current phase.
//!
//! Each change is one conditional write of the CA record, which holds no private key. The next change is made only when
//! all connected hosts have applied the previous change, so any control host can continue after a crash. A host that is
//! offline fetches the result when it returns (`ca_sync.rs`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use kactor_api::{Api, Status, rotation_error_status};
use kactor_client::admin_api::ca_rotation::CaRotationProgress;
use kactor_cluster::records::{ClusterRecords, RecordError};
use kactor_data_dir::ca_file::CaFile;
use kactor_data_dir::shared_pki::SharedPki;
use kactor_pki::{CaPhase, CaSet};
use kactor_protocol::certificates::{CaSyncStatus, SyncCa};
use kactor_protocol::time::Deadline;
use kactor_protocol::{ActorAddress, ActorName, ErrorChain, HostId, Incarnation};
use kactor_runtime::env::Executor;
use kactor_runtime::task::{Next, TaskError, TaskSpec};
use kactor_runtime::{ActorSystem, report};
use kactor_store::{MembershipControl, Store};
use kactor_transport::HostTransport;

use self::record::CaRecord;
use super::key_rotation::check_feature_level;
use crate::ca_sync::CaSync;
use crate::ca_sync_actor::{CLUSTER_CA, CaSyncActor};

pub mod fetch_handler;
pub mod local;
mod publish;
mod record;

const TASK: TaskSpec =
    TaskSpec::new("cluster-ca/record", Executor::Control, "follows the stored record of the CAs")
        .with_backoff(CHECK_INTERVAL, CHECK_INTERVAL)
        .quiet();
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const ASK_TIMEOUT: Duration = Duration::from_secs(5);
const CONCURRENT_ASKS_MAX: usize = 32;

pub struct CaRotation {
    pub system: ActorSystem,
    pub api: Api,
    pub records: ClusterRecords,
    pub members: Arc<dyn MembershipControl>,
    pub connections: Arc<HostTransport>,
    pub pki: SharedPki,
    pub sync: Arc<CaSync>,
}

impl CaRotation {
    /// Keeps this host in sync with the CA record. Call it after all components have registered with `SharedPki`.
    pub fn start(self: Arc<Self>) -> anyhow::Result<()> {
        CaSyncActor::start(&self.system, &self.sync)?;
        let env = self.system.env().clone();
        env.start_task_fn(TASK, async move || {
            let failed =
                TaskError::context("failed to sync this host with the cluster's current CAs");
            self.follow_record().await.map_err(failed)?;
            Ok(Next::After(CHECK_INTERVAL))
        });
        Ok(())
    }

    async fn follow_record(&self) -> Result<(), Status> {
        let record = CaRecord::read(self.api.store())?;
        self.adopt(&record).map_err(internal)?;
        let is_leader = self.api.store().leadership().current().local_epoch.is_some();
        report::show("appliedVersion", self.pki.applied_version());
        if is_leader && self.pki.applied_version() > 0 {
            publish::update_config_maps(&self.api, &self.pki.current()).await?;
        }
        Ok(())
    }

    /// Uses the record's CAs. If that fails, usually for lack of a new key, they are fetched in the background.
    fn adopt(&self, record: &CaRecord) -> anyhow::Result<()> {
        let file = CaFile { ca_set: record.ca_set.clone(), keys: Vec::new() };
        self.pki.adopt(file).inspect_err(|_| self.sync.request(record.ca_set.version))
    }

    /// Advances the rotation until it is done or must wait for hosts. `force` skips the first wait for connected hosts.
    pub async fn advance(
        &self,
        revoke_old: bool,
        mut force: bool,
        deadline: Deadline,
    ) -> Result<CaRotationProgress, Status> {
        let env = self.system.env();
        self.api.store().read_index(deadline).await.map_err(unavailable)?;
        check_feature_level(&self.records)?;
        let mut record = CaRecord::read(self.api.store())?;
        self.prepare(&mut record, revoke_old, deadline).await?;
        loop {
            let CaFile { ca_set, keys } = self.pki.export();
            let mut progress = self.sync_hosts(ca_set.version).await;
            let behind: Vec<String> =
                progress.offline.iter().chain(progress.waiting_for.keys()).cloned().collect();
            let may_proceed = std::mem::take(&mut force) || progress.waiting_for.is_empty();
            if !may_proceed || !self.has_quorum_without(&behind) {
                return Ok(progress);
            }
            publish::update_config_maps(&self.api, &self.pki.current()).await?;
            let still_offline: Vec<String> =
                ca_set.offline_hosts.iter().filter(|it| behind.contains(it)).cloned().collect();
            let next = match &ca_set.phase {
                CaPhase::Staged { next } => {
                    ca_set.switch(env.wall(), next, &keys).map_err(|it| internal(it.into()))?
                }
                CaPhase::Switched { .. } if revoke_old => {
                    self.revoke_join_tokens(deadline).await?;
                    ca_set.revoke(behind)
                }
                CaPhase::Single if still_offline != ca_set.offline_hosts => {
                    ca_set.revoke(still_offline)
                }
                CaPhase::Single | CaPhase::Switched { .. } => {
                    self.api.rewrap_keyring(deadline).await?;
                    progress.is_done = publish::update_token_secrets(&self.api, &ca_set).await?;
                    progress.has_revoked = !ca_set.revoked.is_empty();
                    return Ok(progress);
                }
            };
            self.commit(&mut record, CaFile { ca_set: next, keys }, deadline).await?;
        }
    }

    /// Brings this host up to date with the record, and stages a new CA if a rotation must start.
    async fn prepare(
        &self,
        record: &mut CaRecord,
        revoke_old: bool,
        deadline: Deadline,
    ) -> Result<(), Status> {
        let adopted = self.adopt(record);
        let local = self.pki.ca_set();
        let is_behind = record.ca_set.version > local.version;
        let latest = if is_behind { record.ca_set.clone() } else { local };
        let is_staged = matches!(latest.phase, CaPhase::Staged { .. });
        if is_staged && revoke_old {
            return Err(Status::bad_request(
                "the rotation of the CA is unfinished; run `kactor rotate ca` first",
            ));
        }
        // The host that generated a staged CA may have failed before it saved the key. That CA has issued nothing, so
        // another one can replace it.
        if !(is_staged && is_behind) {
            adopted
                .map_err(|it| unavailable(format!("failed to use the cluster's CAs: {it:#}")))?;
            if latest.phase != CaPhase::Single || revoke_old {
                return Ok(());
            }
        }
        let (ca_set, key) =
            latest.stage(self.system.env().wall()).map_err(|it| internal(it.into()))?;
        self.commit(record, CaFile { ca_set, keys: vec![key] }, deadline).await
    }

    async fn commit(
        &self,
        record: &mut CaRecord,
        mut file: CaFile,
        deadline: Deadline,
    ) -> Result<(), Status> {
        file.ca_set.version += 1;
        record.replace(self.api.store(), &file.ca_set, deadline).await?;
        self.pki.adopt(file).map_err(internal)
    }

    /// Notifies all hosts of this version, and returns those that do not use it.
    async fn sync_hosts(&self, version: u64) -> CaRotationProgress {
        let connected = self.connections.connected_hosts().borrow().clone();
        let hosts = self.records.hosts();
        let (online, offline): (Vec<&HostId>, Vec<&HostId>) =
            hosts.keys().partition(|it| connected.contains(*it) || *it == self.system.host());
        let asks: Vec<_> = online.iter().map(|it| self.sync_host(it, version)).collect();
        let statuses: Vec<CaSyncStatus> =
            futures::stream::iter(asks).buffered(CONCURRENT_ASKS_MAX).collect().await;
        let mut waiting_for = BTreeMap::new();
        for (host, status) in online.iter().zip(statuses) {
            // After a restore, this host may be the one that is behind.
            if hosts[*host].is_control() {
                self.sync.request(status.version);
            }
            if status.version != version {
                let reason = status.last_error.unwrap_or_else(|| "it is fetching the CAs".into());
                waiting_for.insert(host.to_string(), reason);
            }
        }
        let offline = offline.iter().map(ToString::to_string).collect();
        CaRotationProgress { waiting_for, offline, ..CaRotationProgress::default() }
    }

    async fn sync_host(&self, host: &HostId, version: u64) -> CaSyncStatus {
        if host == self.system.host() {
            return self.sync.status();
        }
        let name = ActorName::new(CLUSTER_CA).expect("built-in actor names are valid");
        let address = ActorAddress { host: host.clone(), name, incarnation: Incarnation(0) };
        let remote = self.system.remote_request_sender::<SyncCa>(address);
        let reply = remote.ask(SyncCa { version }, self.system.deadline(ASK_TIMEOUT)).await;
        reply.unwrap_or_else(|it| CaSyncStatus { version: 0, last_error: Some(it.to_string()) })
    }

    /// Whether a quorum remains without `hosts`. A new CA key must reach a quorum to be as durable as the store.
    fn has_quorum_without(&self, hosts: &[String]) -> bool {
        let members = self.members.state();
        members.voters.iter().all(|voters| {
            let names = voters.iter().filter_map(|it| members.hosts.get(it));
            2 * names.filter(|it| hosts.contains(&it.to_string())).count() < voters.len()
        })
    }

    /// Revokes all join tokens. Anyone with the old CA key could have created one, and could use it to join as a
    /// control host and so obtain the new keys.
    async fn revoke_join_tokens(&self, deadline: Deadline) -> Result<(), Status> {
        let now = self.system.env().wall();
        for (id, token) in self.records.tokens() {
            if !token.revoked && now < token.expires_at {
                let revoked = self.records.revoke_token(&id, deadline).await;
                revoked.map_err(|error| match error {
                    RecordError::Write(it) if it.outcome_is_unknown() => rotation_error_status(it),
                    error => unavailable(ErrorChain(&error)),
                })?;
            }
        }
        Ok(())
    }
}

/// Returns the problem for `kactor status`, if there is one.
pub fn problem(store: &Store, pki: &SharedPki) -> Option<String> {
    let (recorded, local): (CaSet, CaSet) = match CaRecord::read(store) {
        Ok(record) => (record.ca_set, pki.ca_set()),
        Err(status) => return Some(status.message.clone()),
    };
    let is_behind = recorded.version > local.version;
    let message = match if is_behind { recorded.phase } else { local.phase } {
        CaPhase::Staged { .. } => {
            "the rotation of the CA is unfinished; unless it is running, run `kactor rotate ca` again"
        }
        _ if is_behind => {
            "this host does not use the cluster's current CA; if this persists, stop kactor and copy \
             pki/ca-rotation.json from another control host or restore a snapshot"
        }
        CaPhase::Switched { .. } => {
            "the old CA is still trusted; replace its client certificates, then run `kactor rotate ca \
             --revoke-old`"
        }
        CaPhase::Single => return None,
    };
    Some(message.to_owned())
}

fn internal(error: anyhow::Error) -> Status {
    Status::internal(&format!("{error:#}"))
}

fn unavailable(error: impl std::fmt::Display) -> Status {
    Status::service_unavailable(error.to_string()).retry_after(1)
}
