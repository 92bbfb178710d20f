//! The problems that a control host finds in its store: a split brain, a lost quorum, and those of hosts and Nodes.

use std::sync::Arc;

use kactor_client::admin_api::problems::{Cause, ProblemKind};
use kactor_cluster::host::FIRST_REPLICA;
use kactor_cluster::records::ClusterRecords;
use kactor_control::QuorumProbe;
use kactor_control::status::ClusterStatus;
use kactor_control::status::links::describe_disconnected;
use kactor_control::status::registry::{Diagnosis, Needs, ProblemRegistry};
use kactor_control::what_if::ControlPlaneObserver;
use kactor_data_dir::DataDir;
use kactor_protocol::ids::ReplicaId;
use kactor_replica::VoterRollbackRecord;
use kactor_store::MembershipControl;
use kactor_transport::HostTransport;

use super::old_cluster;
use crate::replica::rebuild;

/// What a control host knows about its cluster.
pub(super) struct ClusterView {
    pub dir: DataDir,
    pub records: ClusterRecords,
    pub members: Arc<dyn MembershipControl>,
    pub replica_id: ReplicaId,
    pub connections: Arc<HostTransport>,
    pub quorum: QuorumProbe,
    pub observer: ControlPlaneObserver,
}

impl ClusterView {
    pub fn cluster_status(&self) -> ClusterStatus<'_> {
        ClusterStatus {
            records: &self.records,
            links: &*self.connections,
            quorum: &self.quorum,
            observer: &self.observer,
            replica_id: self.replica_id,
            certificate_lifetime: crate::release::certificate_lifetime(),
        }
    }

    pub fn register_problems(self: &Arc<Self>, registry: &mut ProblemRegistry) {
        let mut register = |needs, check: fn(&Self, &mut Diagnosis)| {
            let view = self.clone();
            registry.register_check(needs, move |it| check(&view, it));
        };
        register(Needs::Nothing, Self::check_split_brain);
        register(Needs::OneCluster, Self::check_store);
        register(Needs::Store, Self::check_quorum);
        register(Needs::Quorum, Self::check_hosts);
    }

    fn check_split_brain(&self, diagnosis: &mut Diagnosis) {
        let now = self.records.store().env().monotonic();
        if let Some(advice) = self.records.split_brain().advice(self.connections.host(), now) {
            diagnosis.push_loss(Needs::OneCluster, ProblemKind::SplitBrain, advice);
        }
    }

    fn check_store(&self, diagnosis: &mut Diagnosis) {
        if self.replica_id == rebuild::PLACEHOLDER_REPLICA {
            let disconnected = describe_disconnected(&*self.connections);
            let message = format!("{}{disconnected}", rebuild::WAITING_MESSAGE);
            diagnosis.push_loss(Needs::Store, ProblemKind::Store, message);
            return;
        }
        let disk = self.records.store().env().disk.as_ref();
        let damage = VoterRollbackRecord::describe_damage(disk, &self.dir.store());
        let cause = Cause::new("rollback-record");
        diagnosis.problems.push_caused_by(ProblemKind::DamagedFile, &cause, damage);
    }

    fn check_quorum(&self, diagnosis: &mut Diagnosis) {
        if let Some(reason) = self.cluster_status().no_quorum() {
            diagnosis.push_loss(Needs::Quorum, ProblemKind::NoQuorum, reason);
            let missing = self.describe_missing_hosts_file();
            let cause = Cause::new("hosts-file");
            diagnosis.problems.push_caused_by(ProblemKind::DamagedFile, &cause, missing);
        }
    }

    fn check_hosts(&self, diagnosis: &mut Diagnosis) {
        let (status, problems) = (self.cluster_status(), &mut diagnosis.problems);
        let (hosts, members) = (self.records.hosts(), self.members.state());
        status.push_membership_problems(problems, &status.hosts(&hosts, &members));
        let now = self.records.store().env().monotonic();
        let old_hosts = old_cluster::problems(&self.records, &self.connections, now);
        problems.push_caused_by(ProblemKind::Hosts, &Cause::new("old-cluster"), old_hosts);
        status.push_node_problems(problems, &hosts);
    }

    /// The file is written again as soon as the store names the hosts. A new cluster's first host has none yet.
    fn describe_missing_hosts_file(&self) -> Option<String> {
        let path = self.dir.hosts_file();
        (self.replica_id != FIRST_REPLICA && !path.exists()).then(|| {
            format!(
                "{} is missing, and this host's store does not name the other hosts; if this persists, run \
                 `kactor down && kactor recover --join-again`, which keeps the volumes",
                path.display()
            )
        })
    }
}
