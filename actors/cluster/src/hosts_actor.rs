//! Keeps this host's membership record (`HostRecord`) in the store up to date, and runs a callback when any host's
//! record changes.
//!
//! A control host writes its own record; a worker sends `AnnounceHost` to a control host, which writes it. An
//! announcement carries the address and version, never the role or the key.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kactor_json::json;
use kactor_protocol::cluster::{AnnounceError, AnnounceHost, KnownHosts};
use kactor_protocol::ids::{ReplicaId, Revision};
use kactor_protocol::time::Deadline;
use kactor_protocol::{HostId, Timestamp};
use kactor_runtime::env::Env;
use kactor_runtime::prelude::*;
use kactor_runtime::report;
use kactor_store::WatchItem;

use crate::host::{HostRecord, HostRole, Hosts, KeyHash, control_peers};
use crate::records::{ClusterRecords, RecordError};

/// The actor's registry name.
pub const HOSTS: &str = "hosts";
/// How often a host checks its own address.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Delay after a failed update.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const UPDATE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of worker announcements handled concurrently.
const IN_FLIGHT_MAX: usize = 256;

/// The fields of a host record that the host reports itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostInfo {
    pub address: SocketAddr,
    pub version: String,
    pub feature_level: u32,
    pub started_at: Timestamp,
}

impl HostInfo {
    pub(crate) fn write_to(&self, record: &mut HostRecord) {
        record.address = self.address;
        record.version = self.version.clone();
        record.feature_level = self.feature_level;
        record.started_at = self.started_at;
        record.is_pending = false;
    }
}

/// Receives the host records and a revision of the store. The records include every change up to that revision.
pub type OnHosts = Arc<dyn Fn(&Hosts, Revision) + Send + Sync>;

/// The local host's identity and callbacks.
#[derive(Clone)]
pub struct LocalHost {
    pub host: HostId,
    pub key_hash: KeyHash,
    /// Set on a cluster's first replica, the only one that creates its own record. All other records are created by a
    /// join.
    pub bootstrap_replica: Option<ReplicaId>,
    /// Polled periodically, because the address may change.
    pub info: Arc<dyn Fn() -> HostInfo + Send + Sync>,
    /// Called on start and whenever a host record changes.
    pub on_hosts: OnHosts,
}

pub struct HostsActor {
    records: ClusterRecords,
    local: LocalHost,
    /// This host's replica.
    replica: ReplicaId,
    n_in_flight: usize,
    n_notifications: u64,
    last_failure: Option<String>,
}

impl HostsActor {
    pub fn new(records: ClusterRecords, local: LocalHost, replica: ReplicaId) -> Self {
        Self { records, local, replica, n_in_flight: 0, n_notifications: 0, last_failure: None }
    }

    fn env(&self) -> &Env {
        self.records.store().env()
    }

    /// Writes this host's record if it differs, then schedules the next check.
    fn update_own_record(&mut self, ctx: &mut Context<Self>) {
        let (records, local) = (self.records.clone(), self.local.clone());
        let env = self.env().clone();
        let result = async move {
            let result = write_own_record(&records, &local).await;
            report::attempt("failed to write this host's record", result.as_ref().err());
            env.sleep(if result.is_ok() { POLL_INTERVAL } else { RETRY_DELAY }).await;
            result
        };
        ctx.spawn(result.into_actor(self).map(|result, actor, ctx| {
            actor.last_failure = result.err().map(|it| it.to_string());
            actor.update_own_record(ctx);
        }));
    }

    /// Calls `on_hosts` now and after each change of a host record.
    fn watch_hosts(&mut self, ctx: &mut Context<Self>) {
        // The revision is read before the records, because the store goes on meanwhile: after a start, it replays its
        // log. A host that misses another one's record rejects that host, even if it is the leader.
        let after = self.records.store().revision();
        self.notify(after);
        let (store, env) = (self.records.store().clone(), self.env().clone());
        let changed = async move {
            let Ok(mut watch) = store.watch(&HostRecord::prefix(), after) else { return };
            loop {
                match watch.next().await {
                    Ok(WatchItem::Change(_)) => return,
                    Ok(WatchItem::Progress(_)) => {}
                    Err(_) => {
                        env.sleep(RETRY_DELAY).await; // The store is stopping or was restored; start over.
                        return;
                    }
                }
            }
        };
        ctx.spawn(changed.into_actor(self).map(|(), actor, ctx| actor.watch_hosts(ctx)));
    }

    fn notify(&mut self, revision: Revision) {
        let hosts = self.records.hosts();
        // A new replica replays the log. Before it reaches its own join, it sees records of an earlier host or replica
        // with its name, from a time when the current leader may not have joined yet. Applying those records would drop
        // the connection to that leader.
        let is_stale = |it: &HostRecord| it.replica != Some(self.replica);
        if self.local.bootstrap_replica.is_none()
            && hosts.get(&self.local.host).is_some_and(is_stale)
        {
            return;
        }
        self.n_notifications += 1;
        (self.local.on_hosts)(&hosts, revision);
    }
}

async fn write_own_record(
    records: &ClusterRecords,
    local: &LocalHost,
) -> Result<HostRecord, RecordError> {
    let info = (local.info)();
    let now = records.store().env().monotonic();
    let deadline = Deadline::after(now, UPDATE_TIMEOUT);
    let cluster = records.cluster().to_owned();
    // A host that left must not re-add itself. A record is only created if the cluster (new or restored) has no control
    // host.
    let is_bootstrap = !records.hosts().values().any(|it| it.is_control_of(records.cluster()));
    let initial_record =
        local.bootstrap_replica.filter(|_| is_bootstrap).map(|replica| HostRecord {
            key_hash: local.key_hash,
            role: HostRole::Control,
            replica: Some(replica),
            cluster: cluster.clone(),
            address: info.address,
            version: info.version.clone(),
            feature_level: info.feature_level,
            joined_at: records.store().env().wall(),
            started_at: info.started_at,
            leaving: false,
            is_pending: false,
            next_role: None,
        });
    if records.host(&local.host).is_none() {
        // The record may not have been replicated here yet.
        records.store().read_index(deadline).await?;
    }
    let bootstrap_replica = local.bootstrap_replica;
    let change = move |record: &mut HostRecord| {
        info.write_to(record);
        if bootstrap_replica.is_some() {
            // After a restore, this host is the first member of the new log.
            if record.cluster != cluster {
                record.next_role = None;
            }
            (record.replica, record.role) = (bootstrap_replica, HostRole::Control);
            record.cluster = cluster.clone();
            record.key_hash = local.key_hash;
        }
    };
    records.update_host(&local.host, change, initial_record, deadline).await
}

/// Stores a worker's announcement and returns the control hosts that it can connect to.
async fn handle_announcement(
    records: &ClusterRecords,
    announcement: AnnounceHost,
    deadline: Deadline,
) -> Result<KnownHosts, AnnounceError> {
    let invalid = |reason: String| AnnounceError::Rejected { reason };
    let address = announcement
        .address
        .parse()
        .map_err(|_| invalid(format!("invalid address {}", announcement.address)))?;
    let info = HostInfo {
        address,
        version: announcement.version,
        feature_level: announcement.feature_level,
        started_at: announcement.started_at,
    };
    // A stale read could tell a host that just joined that it was removed, or return outdated addresses.
    let unavailable = |it: String| AnnounceError::Unavailable { reason: it };
    records.store().read_index(deadline).await.map_err(|it| unavailable(it.to_string()))?;
    let result =
        records.update_host(&announcement.host, |it| info.write_to(it), None, deadline).await;
    match result {
        Ok(record) if record.leaving => return Err(AnnounceError::Left),
        Ok(_) => {}
        Err(RecordError::Invalid { .. }) => return Err(AnnounceError::Left),
        Err(RecordError::Rejected(rejection)) => return Err(invalid(rejection.to_string())),
        Err(error) => return Err(unavailable(error.to_string())),
    }
    let hosts = records.hosts();
    let mut peers = control_peers(&hosts, records.cluster());
    // A host that is being promoted still runs as a worker, and one that is being demoted is about to.
    peers.retain(|it| hosts[&it.host].next_role.is_none());
    Ok(KnownHosts { peers })
}

impl Actor for HostsActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.watch_hosts(ctx);
        self.update_own_record(ctx);
    }
}

impl Handler<Ask<AnnounceHost>> for HostsActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<AnnounceHost>, ctx: &mut Context<Self>) {
        let Ask { body, trace_context, deadline, reply } = ask;
        // A worker may only announce itself, regardless of the name in the message.
        let is_sender = match &trace_context.from {
            kactor_runtime::MessageOrigin::Peer { host, .. } => *host == body.host,
            kactor_runtime::MessageOrigin::Local(_) => true,
        };
        if !is_sender {
            let reason = format!("{} may not announce host {}", trace_context.from, body.host);
            return reply.reply(Err(AnnounceError::Rejected { reason }));
        }
        if self.n_in_flight == IN_FLIGHT_MAX {
            let reason = "too many concurrent host announcements".to_owned();
            return reply.reply(Err(AnnounceError::Unavailable { reason }));
        }
        self.n_in_flight += 1;
        let (records, local_host) = (self.records.clone(), self.local.host.clone());
        let result = trace_context.propagate(async move {
            let response = handle_announcement(&records, body, deadline).await;
            // The worker shows this reason in its status, and keeps its list of control hosts until an administrator
            // resolves the split brain.
            match records.split_brain().advice(&local_host, records.store().env().monotonic()) {
                Some(reason) => Err(AnnounceError::Unavailable { reason }),
                None => response,
            }
        });
        ctx.spawn(result.into_actor(self).map(|response, actor, _| {
            actor.n_in_flight -= 1;
            reply.reply(response);
        }));
    }
}

impl Inspect for HostsActor {
    const KIND: &'static str = "Hosts";

    fn state(&self) -> kactor_json::Value {
        let hosts = self.records.hosts();
        json!({
            "hosts": hosts.keys().map(HostId::as_str).collect::<Vec<_>>(),
            "changes_seen": self.n_notifications,
            "last_failure": self.last_failure,
        })
    }
}

#[cfg(test)]
mod tests;
