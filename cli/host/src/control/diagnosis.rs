//! Collects the problems that `kactor status` reports on a control host, the most severe first.

use std::collections::BTreeSet;

use kactor_access::admission_files::ADMISSION_FILES;
use kactor_client::admin_api::problems::{NodeCondition, ProblemKind, Problems};
use kactor_cluster::host::{FIRST_REPLICA, HostRecord, Hosts};
use kactor_control::manifest_sync::MANIFESTS;
use kactor_control::shared_settings;
use kactor_data_dir::quarantine;
use kactor_json::Value;
use kactor_model::well_known::NAT_ANNOTATION;
use kactor_objects::meta;
use kactor_protocol::store::Key;
use kactor_protocol::{HostId, Timestamp};
use kactor_replica::VoterRollbackRecord;
use kactor_store::{Store, SyncLatency};
use kactor_transport::HostTransport;

use super::admin_backend::ControlAdminBackend;
use super::hosts_status::HostsSnapshot;
use super::{address_mismatch, old_cluster};
use crate::network::ingress_addresses::listener_problems;
use crate::peers::{describe_disconnected, describe_duplicates};
use crate::replica::rebuild;

/// Syncs slower than this make every write slow (etcd recommends a 99th percentile of 10 ms).
const SLOW_SYNC_US: u64 = 250_000;
/// Minimum number of syncs before a disk can be reported as slow.
const SYNC_SAMPLES_MIN: u64 = 64;

impl ControlAdminBackend {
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
            let message =
                format!("{}{}", rebuild::WAITING_MESSAGE, describe_disconnected(&self.connections));
            problems.push(ProblemKind::Store, Some(message));
            return problems;
        }
        let damage = VoterRollbackRecord::describe_damage(
            self.system.env().disk.as_ref(),
            &self.dir.store(),
        );
        problems.push(ProblemKind::DamagedFile, damage);
        let store_status = self.store.status();
        let no_quorum = no_leader_reason(&self.store, &self.connections).or_else(|| {
            let failure = self.quorum.failure()?;
            let reason = store_status
                .problem
                .clone()
                .unwrap_or_else(|| format!("reads are failing: {failure}"));
            Some(format!("{reason}{}", quorum_advice(&self.connections)))
        });
        if no_quorum.is_some() {
            problems.push(ProblemKind::DamagedFile, self.describe_missing_hosts_file());
            // Without a quorum, this host's information about other hosts and nodes is out of date.
            problems.push(ProblemKind::NoQuorum, no_quorum);
            return problems;
        }
        problems.push(ProblemKind::Store, store_status.problem);
        problems.push(ProblemKind::Hosts, cluster.problem());
        problems
            .push(ProblemKind::Hosts, old_cluster::problems(&self.records, &self.connections, now));
        problems.push(ProblemKind::Settings, shared_settings::problems(&self.records));
        problems.push(ProblemKind::Manifests, self.system.current_errors(MANIFESTS));
        problems.push(ProblemKind::Admission, self.system.current_errors(ADMISSION_FILES));
        if !is_bootstrapped {
            let disconnected = describe_disconnected(&self.connections);
            let message = format!("the default objects are still being written{disconnected}");
            problems.push(ProblemKind::Starting, Some(message));
        }
        problems.push(ProblemKind::Store, describe_slow_disk(store_status.sync_latency));
        self.push_node_problems(&mut problems, cluster.hosts);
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

    fn push_node_problems(&self, problems: &mut Problems, hosts: &Hosts) {
        let cache = self.observer.cache().map(|it| it.snapshot());
        let nodes = || cache.iter().flat_map(|it| it.nodes().iter());
        let not_reporting: BTreeSet<&str> = nodes()
            .filter(|node| {
                node.conditions.iter().any(|it| it.kind == "Ready" && it.status == "Unknown")
            })
            .map(|node| node.meta.name())
            .collect();
        // A worker's connection is lost long before its Node becomes NotReady. Unresponsive control hosts are reported
        // by the leader.
        let connected = self.connections.connected_hosts().borrow().clone();
        let is_unreachable = |(host, record): &(&HostId, &HostRecord)| {
            let is_connected = *host == self.system.host() || connected.contains(*host);
            let should_report = !record.is_control() || not_reporting.contains(host.as_str());
            !is_connected && should_report && !record.leaving
        };
        let unreachable: Vec<_> = hosts.iter().filter(is_unreachable).collect();
        let was_restored = self.records.origin().is_ok_and(|it| it.is_some());
        let describe = |(host, record): &(&HostId, &HostRecord)| {
            let since = last_heartbeat(&self.store, host).unwrap_or(record.started_at);
            let is_not_ready = not_reporting.contains(host.as_str());
            describe_unreachable_host(
                host,
                since,
                is_not_ready,
                was_restored && !record.is_control(),
            )
        };
        problems.push(ProblemKind::NodeUnreachable, unreachable.iter().map(describe));

        let reported: BTreeSet<&str> = unreachable.iter().map(|(it, _)| it.as_str()).collect();
        let others = nodes().filter(|node| !reported.contains(node.meta.name()));
        let condition_problems = others.flat_map(|node| {
            node.conditions.iter().filter_map(move |it| {
                let (kind, status, message) = (&it.kind, &it.status, &it.message);
                NodeCondition { kind, status, message, since: it.last_transition }
                    .problem(node.meta.name())
            })
        });
        problems.push(ProblemKind::NodeCondition, condition_problems);

        let comparable = nodes().filter(|node| {
            !not_reporting.contains(node.meta.name())
                && !node.meta.annotations.contains_key(NAT_ANNOTATION)
        });
        let mismatches = comparable.filter_map(|node| {
            let record = hosts.get(&HostId::new(node.meta.name()).ok()?)?;
            address_mismatch::describe(node.meta.name(), record, &node.addresses)
        });
        problems.push(ProblemKind::NodeAddress, mismatches);
    }
}

/// When the node's Lease was last renewed.
fn last_heartbeat(store: &Store, node: &HostId) -> Option<Timestamp> {
    let key = Key::new("coordination.k8s.io", "leases", "kube-node-lease", node.as_str()).ok()?;
    let lease: Value = serde_json::from_slice(&store.get(&key)?.value.body).ok()?;
    meta::time(&lease, "spec.renewTime")
}

fn describe_unreachable_host(
    host: &HostId,
    since: Timestamp,
    is_not_ready: bool,
    may_not_trust_this_host: bool,
) -> String {
    let node = if is_not_ready { " and its Node is NotReady" } else { "" };
    let restore_hint = match may_not_trust_this_host {
        true => {
            "; if it is running but does not recognize this restored control host, restart it with the \
                 command that `kactor token create --role worker` prints (its pods keep running)"
        }
        false => "",
    };
    format!(
        "host {host} has been unreachable since {}{node}: check its network and start kactor \
             there{restore_hint}; if it is permanently gone, run `kactor leave --host {host}`",
        since.rfc3339()
    )
}

fn describe_slow_disk(SyncLatency { n_recent, p50_us, p99_us }: SyncLatency) -> Option<String> {
    (n_recent >= SYNC_SAMPLES_MIN && p99_us >= SLOW_SYNC_US).then(|| {
        format!(
            "the disk is slow: the last {n_recent} syncs took {} ms (median) and {} ms (99th percentile), \
                 and every write waits for one; run `kactor doctor` to measure the disk",
            p50_us / 1000,
            p99_us / 1000
        )
    })
}

/// Explains why there is no leader and lists the unreachable hosts. Returns `None` if a leader is known.
pub(super) fn no_leader_reason(store: &Store, connections: &HostTransport) -> Option<String> {
    if store.leadership().current().leader.is_some() {
        return None;
    }
    let reason = store.status().problem;
    let reason =
        reason.unwrap_or_else(|| "the store has no leader yet; writes are blocked".to_owned());
    Some(format!("{reason}{}", quorum_advice(connections)))
}

fn quorum_advice(connections: &HostTransport) -> String {
    let disconnected = describe_disconnected(connections);
    if disconnected.is_empty() {
        return disconnected;
    }
    format!(
        "{disconnected}; start the other control hosts or, if they are permanently gone, run `kactor down && \
             kactor recover --force-new-cluster` here"
    )
}
