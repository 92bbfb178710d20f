//! Collects the problems that `kactor status` reports on a control host, the most severe first.

use kactor_access::admission_files::ADMISSION_FILES;
use kactor_client::admin_api::problems::{ProblemKind, Problems};
use kactor_cluster::host::FIRST_REPLICA;
use kactor_control::manifest_sync::MANIFESTS;
use kactor_control::shared_settings;
use kactor_control::status::links::describe_disconnected;
use kactor_control::status::{ClusterStatus, HostsSnapshot};
use kactor_data_dir::quarantine;
use kactor_replica::VoterRollbackRecord;

use super::admin_backend::ControlAdminBackend;
use super::old_cluster;
use crate::network::ingress_addresses::listener_problems;
use crate::peers::describe_duplicates;
use crate::replica::rebuild;

impl ControlAdminBackend {
    pub(super) fn cluster_status(&self) -> ClusterStatus<'_> {
        ClusterStatus {
            records: &self.records,
            links: &*self.connections,
            quorum: &self.quorum,
            observer: &self.observer,
            replica_id: self.replica_id,
            certificate_lifetime: crate::release::certificate_lifetime(),
        }
    }

    pub(super) fn problems(&self, cluster: &HostsSnapshot<'_>, is_bootstrapped: bool) -> Problems {
        let mut problems = Problems::default();
        let now = self.system.env().monotonic();
        if let Some(advice) = self.records.split_brain().advice(self.system.host(), now) {
            // Any other advice would apply to only one side of the split brain and contradict this advice.
            problems.push(ProblemKind::SplitBrain, Some(advice));
            return problems;
        }
        problems.push(ProblemKind::DuplicateHost, describe_duplicates(&self.connections));
        let rejoin_failure = self.rejoin_failure.reason();
        let rejoin_failure =
            rejoin_failure.map(|it| format!("this host cannot rejoin its cluster: {it}"));
        problems.push(ProblemKind::Hosts, rejoin_failure);
        // While its store is being rebuilt, a host runs on a placeholder store until it has rejoined the cluster.
        if self.replica_id == rebuild::PLACEHOLDER_REPLICA {
            let message = format!(
                "{}{}",
                rebuild::WAITING_MESSAGE,
                describe_disconnected(&*self.connections)
            );
            problems.push(ProblemKind::Store, Some(message));
            return problems;
        }
        let damage = VoterRollbackRecord::describe_damage(
            self.system.env().disk.as_ref(),
            &self.dir.store(),
        );
        problems.push(ProblemKind::DamagedFile, damage);
        let status = self.cluster_status();
        let no_quorum = status.no_quorum();
        if no_quorum.is_some() {
            problems.push(ProblemKind::DamagedFile, self.describe_missing_hosts_file());
            // Without a quorum, this host's information about other hosts and nodes is out of date.
            problems.push(ProblemKind::NoQuorum, no_quorum);
            return problems;
        }
        status.push_membership_problems(&mut problems, cluster);
        problems
            .push(ProblemKind::Hosts, old_cluster::problems(&self.records, &self.connections, now));
        problems.push(ProblemKind::Settings, shared_settings::problems(&self.records));
        problems.push(ProblemKind::Manifests, self.system.current_errors(MANIFESTS));
        problems.push(ProblemKind::Admission, self.system.current_errors(ADMISSION_FILES));
        if !is_bootstrapped {
            let disconnected = describe_disconnected(&*self.connections);
            let message = format!("the default objects are still being written{disconnected}");
            problems.push(ProblemKind::Starting, Some(message));
        }
        status.push_node_problems(&mut problems, cluster.hosts);
        let quarantined = quarantine::describe_stored(&self.system.env().quarantine, &self.store);
        problems.push(ProblemKind::Quarantined, quarantined);
        problems.push(ProblemKind::Ingress, self.ingress_problems.list());
        problems.push(ProblemKind::Ingress, listener_problems(&self.dataplane));
        problems.push(ProblemKind::Keys, self.key_proof.problem());
        let undecryptable =
            kactor_keys::key_rotation::undecryptable_secrets(&self.api, &self.undecryptable);
        problems.push(ProblemKind::UnreadableObject, undecryptable);
        problems.push(ProblemKind::Keys, kactor_keys::key_rotation::problems(&self.api));
        problems.push(ProblemKind::Keys, kactor_keys::ca_rotation::problem(&self.store, &self.pki));
        problems.push(ProblemKind::DamagedFile, self.history.as_ref().and_then(|it| it.problem()));
        problems.push(ProblemKind::Snapshot, self.snapshots.iter().flat_map(|it| it.problems()));
        problems.push(ProblemKind::Settings, self.backup_settings.problems());
        let backups =
            kactor_volume_ops::backups::problems(self.system.env(), self.observer.cache().as_ref());
        let copies = kactor_volume_ops::backups::copy_problems(self.observer.cache().as_ref());
        problems.push(ProblemKind::Volume, copies);
        problems.push(ProblemKind::VolumeBackup, backups);
        let deselected = kactor_volume_ops::selection::problems(&self.records);
        problems.push(ProblemKind::VolumeBackup, deselected);
        problems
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
