//! Starts the actors that maintain host records and Raft membership, and derives the directory of peers from them.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_api::Api;
use kactor_cluster::failure_reports_actor;
use kactor_cluster::host::{HostRole, KnownHost};
use kactor_cluster::hosts_actor::{HOSTS, HostsActor, LocalHost};
use kactor_cluster::membership_actor::{
    ControlSecretsFn, MEMBERSHIP, MembershipActor, MembershipContext,
};
use kactor_cluster::records::ClusterRecords;
use kactor_cluster::role_actor::{LocalRole, RoleActor};
use kactor_protocol::HostId;
use kactor_protocol::cluster::AnnounceHost;
use kactor_protocol::ids::ReplicaId;
use kactor_protocol::message::PeerRole;
use kactor_runtime::env::Executor;
use kactor_runtime::{ActorStartError, ActorSystem, ChildSpec};
use kactor_store::MembershipControl;
use kactor_transport::HostEntry;

use crate::role_label;

/// Arguments of [`start_hosts`].
#[derive(Clone)]
pub struct HostActorsConfig {
    pub records: ClusterRecords,
    pub local_host: LocalHost,
    pub members: Arc<dyn MembershipControl>,
    /// This host's replica.
    pub replica_id: ReplicaId,
    pub api: Api,
    pub role: LocalRole,
    pub control_secrets: ControlSecretsFn,
}

/// Starts the hosts actor, which publishes this host's record and watches the others, and the membership actor, which
/// looks after the hosts while this host is the leader.
pub fn start_hosts(system: &ActorSystem, setup: HostActorsConfig) -> Result<(), ActorStartError> {
    let HostActorsConfig { records, local_host, members, replica_id, api, role, control_secrets } =
        setup;
    RoleActor::start(system, role)?;
    failure_reports_actor::start_receiver(system)?;
    let peers = members.clone();
    let control_hosts = Arc::new(move || peers.state().hosts.into_values().collect());
    failure_reports_actor::start_reporter(system, control_hosts);
    let actor = {
        let records = records.clone();
        let child = ChildSpec::new(HOSTS, Executor::Control);
        system.start(child, move || {
            HostsActor::new(records.clone(), local_host.clone(), replica_id)
        })?
    };
    actor.accept_remote_asks::<AnnounceHost>();
    let child = ChildSpec::new(MEMBERSHIP, Executor::Control);
    let context = MembershipContext {
        system: system.clone(),
        records,
        members,
        own_replica: replica_id,
        control_secrets,
        unlabel: Arc::new(move |host, epoch| {
            Box::pin(role_label::remove(api.clone(), host, epoch))
        }),
    };
    system.start(child, move || MembershipActor::new(context.clone()))?;
    Ok(())
}

/// Builds the entries of the host directory. A host's role determines which messages it may send. Only control hosts
/// are dialed.
pub fn directory_entries<'a>(
    hosts: impl Iterator<Item = &'a KnownHost>,
    local_host: &HostId,
) -> BTreeMap<HostId, HostEntry> {
    let entry = |it: &KnownHost| HostEntry {
        key_hash: Some(it.key_hash.0),
        roles: match it.role {
            HostRole::Control => vec![PeerRole::Replica, PeerRole::Control, PeerRole::Worker],
            HostRole::Worker => vec![PeerRole::Worker],
        },
        address: Some(it.address),
        dial: it.role == HostRole::Control,
    };
    let others = hosts.filter(|it| it.host != *local_host);
    others.map(|it| (it.host.clone(), entry(it))).collect()
}
