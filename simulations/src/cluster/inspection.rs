//! A simulated host's admin endpoints: `status`, inspection for the REPL, and a join handler that rejects everything.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::future::join_all;
use kactor_api::{Api, Caller, Status, StatusReason};
use kactor_apiserver::work_inspection::HostReports;
use kactor_apiserver::{
    ALL_HOSTS, AdminBackend, ByteStream, ClusterHandler, ClusterRequest, HostMembership,
    ImageRequest, WhatIfScope,
};
use kactor_client::admin_api::problems::{Cause, ProblemKind, Problems};
use kactor_client::admin_api::status::{ControlStatus, HostStatus, HostSummary, RoleStatus};
use kactor_cluster::records::ClusterRecords;
use kactor_control::QuorumProbe;
use kactor_control::status::{ClusterStatus, actors};
use kactor_control::what_if::ControlPlaneObserver;
use kactor_json::{Value, json};
use kactor_protocol::frame::Rejection;
use kactor_protocol::ids::ReplicaId;
use kactor_protocol::inspection::{InspectionQuery, InspectionReply};
use kactor_protocol::work::WorkQuery;
use kactor_protocol::{Deadline, HostId};
use kactor_runtime::ActorSystem;
use kactor_snapshots::scheduler::{SNAPSHOTS, SnapshotScheduler};
use kactor_store::MembershipControl;
use kactor_streams::BoxFuture;
use kactor_transport::merge_inspections;
use kactor_volume_ops::backups;

use super::SharedNetwork;
use super::control::address_of;
use super::links::SimLinks;

pub(super) struct SimInspection {
    pub system: ActorSystem,
    pub api: Api,
    pub records: ClusterRecords,
    pub members: Arc<dyn MembershipControl>,
    pub replica_id: ReplicaId,
    pub links: Arc<SimLinks>,
    pub network: SharedNetwork,
    pub quorum: QuorumProbe,
    pub observer: ControlPlaneObserver,
    pub snapshots: OnceLock<Arc<SnapshotScheduler>>,
}

impl SimInspection {
    fn cluster_status(&self) -> ClusterStatus<'_> {
        ClusterStatus {
            records: &self.records,
            links: &*self.links,
            quorum: &self.quorum,
            observer: &self.observer,
            replica_id: self.replica_id,
            certificate_lifetime: self.links.certificate_lifetime,
        }
    }

    /// What `kactor status` reports on this host, without the failing actors.
    fn cluster_problems(&self) -> Problems {
        let (status, mut problems) = (self.cluster_status(), Problems::default());
        problems.push(ProblemKind::NoQuorum, status.no_quorum());
        if !problems.contains(&ProblemKind::NoQuorum) {
            let (hosts, members) = (self.records.hosts(), self.members.state());
            status.push_membership_problems(&mut problems, &status.hosts(&hosts, &members));
            status.push_node_problems(&mut problems, &hosts);
            let snapshots = self.snapshots.get().into_iter().flat_map(|it| it.problems());
            problems.push_caused_by(ProblemKind::Snapshot, &Cause::new(SNAPSHOTS), snapshots);
            let (env, cache) = (self.system.env(), self.observer.cache());
            let copies = backups::copy_problems(env, cache.as_ref());
            problems.push_caused_by(ProblemKind::Volume, &Cause::new("volume-copies"), copies);
            let (cause, late) =
                (Cause::new("volume-backups"), backups::problems(env, cache.as_ref()));
            problems.push_caused_by(ProblemKind::VolumeBackup, &cause, late);
        }
        problems
    }

    /// What `kactor status` reports on this host, without the failing actors of other hosts. It sends no message.
    pub fn problems(&self) -> Problems {
        let mut problems = self.cluster_problems();
        let failures = actors::local_failures(&self.system, &problems);
        problems.push_findings(ProblemKind::Actor, failures);
        problems
    }

    /// The selected hosts' actors. The network is bypassed, so that a host that is cut off can be looked at too.
    fn systems(&self, selected: &str) -> Vec<(HostId, Result<ActorSystem, Rejection>)> {
        let mut hosts = Vec::from_iter(self.network.certificates.lock().keys().cloned());
        if selected != ALL_HOSTS {
            hosts.retain(|it| it.as_str() == selected);
        }
        let system_of = |host: HostId| {
            let reason = "kactor is not running".to_owned();
            let down = Rejection::Unreachable { host: host.to_string(), reason };
            let system = self.network.net.system(&host).ok_or(down);
            (host, system)
        };
        hosts.into_iter().map(system_of).collect()
    }

    async fn ask_hosts<T, F: Future<Output = T>>(
        &self,
        selected: &str,
        ask: impl Fn(ActorSystem) -> F,
    ) -> Result<Vec<(HostId, Result<T, Rejection>)>, Status> {
        let systems = self.systems(selected);
        if systems.is_empty() {
            return Err(Status::bad_request(format!("the simulation has no host {selected:?}")));
        }
        let asks = systems.into_iter().map(|(host, system)| {
            let asked = system.map(&ask);
            async move {
                match asked {
                    Ok(reply) => (host, Ok(reply.await)),
                    Err(down) => (host, Err(down)),
                }
            }
        });
        Ok(join_all(Vec::from_iter(asks)).await)
    }
}

impl AdminBackend for SimInspection {
    fn inspect(&self, query: InspectionQuery) -> BoxFuture<'_, InspectionReply> {
        Box::pin(self.system.query(query))
    }

    fn inspect_hosts(
        &self,
        host: String,
        query: InspectionQuery,
    ) -> BoxFuture<'_, Result<Value, Status>> {
        Box::pin(async move {
            let ask = |system: ActorSystem| {
                let query = query.clone();
                async move { system.query(query).await }
            };
            Ok(merge_inspections(&query, self.ask_hosts(&host, ask).await?))
        })
    }

    fn inspect_work(
        &self,
        host: Option<String>,
        query: WorkQuery,
    ) -> BoxFuture<'_, Result<HostReports, Status>> {
        Box::pin(async move {
            let ask = |system: ActorSystem| {
                let query = query.clone();
                async move { system.query_work(query).await }
            };
            self.ask_hosts(host.as_deref().unwrap_or(self.system.host().as_str()), ask).await
        })
    }

    fn what_if(
        &self,
        caller: Caller,
        scope: WhatIfScope,
        query: Value,
    ) -> BoxFuture<'_, Result<Value, Status>> {
        Box::pin(self.observer.serve(&self.api, caller, scope, query))
    }

    fn status(&self) -> BoxFuture<'_, Value> {
        Box::pin(async move {
            let mut problems = self.cluster_problems();
            let is_serving = !problems.contains(&ProblemKind::NoQuorum);
            actors::report(&self.system, &mut problems).await;
            let (hosts, members) = (self.records.hosts(), self.members.state());
            let snapshot = self.cluster_status().hosts(&hosts, &members);
            let leader = snapshot.leader.and_then(|it| members.hosts.get(&it));
            let control = ControlStatus {
                cluster: self.records.cluster().to_owned(),
                leader: leader.map(ToString::to_string),
                feature_level: snapshot.feature_level(),
                hosts: snapshot.member_statuses(),
                snapshots: self.snapshots.get().map(|it| it.status()),
                store: kactor_replica::build_report(self.records.store()),
            };
            let (name, now) = (self.system.host().as_str(), self.system.env().wall());
            let started_at = hosts.get(self.system.host()).map_or(now, |it| it.started_at);
            let host = HostSummary {
                version: env!("CARGO_PKG_VERSION").to_owned(),
                node: name.to_owned(),
                runtime: "simulated".to_owned(),
                listen: address_of(name).to_string(),
                data_dir: "on a simulated disk".to_owned(),
                ..HostSummary::default()
            };
            json!(HostStatus {
                host,
                is_serving,
                is_node_starting: false,
                summary: problems.summary(),
                problems: Some(problems.into_vec()),
                links: Default::default(),
                uptime_seconds: now.since(started_at).as_secs(),
                dataplane_pid: None,
                pressure: Vec::new(),
                role: RoleStatus::Control(Box::new(control)),
            })
        })
    }

    fn snapshot(&self) -> BoxFuture<'_, Result<ByteStream, Status>> {
        let reason = "a simulated host has no keys to include in a snapshot";
        Box::pin(async move { Err(Status::internal(reason)) })
    }

    fn images(&self, _: ImageRequest) -> BoxFuture<'_, Result<Value, Status>> {
        Box::pin(async { Err(Status::bad_request("a simulated host stores no images")) })
    }
}

/// Rejects join requests. Simulated hosts join by writing their host records directly.
pub(super) struct NoJoinHandler;

impl NoJoinHandler {
    fn reject(&self) -> BoxFuture<'_, Result<Value, Status>> {
        let reason = "simulated hosts do not join through the API";
        Box::pin(std::future::ready(Err(Status::new(StatusReason::MethodNotAllowed, reason))))
    }
}

impl ClusterHandler for NoJoinHandler {
    fn ca_pem(&self) -> String {
        String::new()
    }

    fn membership(&self, _: &str, _: &[u8; 32]) -> HostMembership {
        HostMembership::Unknown("simulated hosts have no certificates".to_owned())
    }

    fn has_valid_token(&self, _: &[u8]) -> bool {
        false
    }

    fn join(&self, _: Bytes, _: IpAddr, _: Deadline) -> BoxFuture<'_, Result<Value, Status>> {
        self.reject()
    }

    fn handle_request(
        &self,
        _: ClusterRequest,
        _: Deadline,
    ) -> BoxFuture<'_, Result<Value, Status>> {
        self.reject()
    }
}
