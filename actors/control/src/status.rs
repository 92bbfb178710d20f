//! The part of a control host's `kactor status` that is about the cluster: its quorum, hosts and Nodes.
//!
//! `cli/host` adds what concerns the host's files and processes. The simulator checks this part against what it knows.

use std::collections::BTreeSet;
use std::time::Duration;

use kactor_client::admin_api::problems::{Cause, NodeCondition, ProblemKind, Problems};
use kactor_cluster::host::{HostRecord, Hosts};
use kactor_cluster::records::ClusterRecords;
use kactor_json::Value;
use kactor_model::well_known::NAT_ANNOTATION;
use kactor_objects::meta;
use kactor_protocol::ids::ReplicaId;
use kactor_protocol::store::Key;
use kactor_protocol::{HostId, Timestamp};
use kactor_store::{MembershipState, Store, SyncLatency};
use kactor_transport::HostLinks;

use self::links::{certificate_expiry, describe_disconnected, disconnected_hosts};
use crate::QuorumProbe;
use crate::what_if::ControlPlaneObserver;

pub mod actors;
mod address_mismatch;
mod hosts;
pub mod links;
mod paths;
pub mod registry;
mod roles;

pub use hosts::{HostsSnapshot, UNRESPONSIVE_AFTER};

/// Syncs slower than this make every write slow (etcd recommends a 99th percentile of 10 ms).
const SLOW_SYNC_US: u64 = 250_000;
/// Minimum number of syncs before a disk can be reported as slow.
const SYNC_SAMPLES_MIN: u64 = 64;

pub struct ClusterStatus<'a> {
    pub records: &'a ClusterRecords,
    pub links: &'a dyn HostLinks,
    pub quorum: &'a QuorumProbe,
    pub observer: &'a ControlPlaneObserver,
    pub replica_id: ReplicaId,
    /// Of a newly issued host certificate.
    pub certificate_lifetime: Duration,
}

impl<'a> ClusterStatus<'a> {
    pub fn hosts(&self, hosts: &'a Hosts, members: &'a MembershipState) -> HostsSnapshot<'a> {
        let store = self.records.store();
        let (leadership, now) = (store.leadership().current(), store.env().wall());
        HostsSnapshot {
            hosts,
            members,
            leader: leadership.leader,
            is_leader: leadership.local_epoch.is_some(),
            own_replica: self.replica_id,
            cluster: self.records.cluster(),
            feature_level: store.shared_state().read().feature_level(),
            certificates: certificate_expiry(self.links, now, self.certificate_lifetime),
            disconnected: disconnected_hosts(self.links).map(|it| it.0).collect(),
        }
    }

    /// Why this host has no quorum. Its knowledge of the other hosts and of the Nodes is then out of date.
    pub fn no_quorum(&self) -> Option<String> {
        let store = self.records.store();
        no_leader_reason(store, self.links).or_else(|| {
            let failure = self.quorum.failure()?;
            let reason =
                store.status().problem.unwrap_or_else(|| format!("reads are failing: {failure}"));
            Some(format!("{reason}{}", quorum_advice(self.links)))
        })
    }

    /// Adds the problems of the store, the Raft members and their certificates.
    pub fn push_membership_problems(&self, problems: &mut Problems, hosts: &HostsSnapshot<'_>) {
        problems.push(ProblemKind::Store, self.records.store().status().problem);
        problems.push(ProblemKind::Hosts, hosts.problem());
        problems.push_caused_by(
            ProblemKind::Hosts,
            &Cause::new("role-change"),
            hosts.role_changes(),
        );
        if self.records.is_tolerance_expected() {
            problems.push(ProblemKind::FaultTolerance, hosts.lost_tolerance());
        }
    }

    /// Adds the problems of this host's disk, and those of the Nodes.
    pub fn push_node_problems(&self, problems: &mut Problems, hosts: &Hosts) {
        let store = self.records.store();
        problems.push(ProblemKind::Store, describe_slow_disk(store.status().sync_latency));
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
        let connected = self.links.connected();
        let is_unreachable = |(host, record): &(&HostId, &HostRecord)| {
            let is_connected = *host == self.links.host() || connected.contains(*host);
            let should_report = !record.is_control() || not_reporting.contains(host.as_str());
            !is_connected && should_report && !record.leaving
        };
        let unreachable: Vec<_> = hosts.iter().filter(is_unreachable).collect();
        let was_restored = self.records.origin().is_ok_and(|it| it.is_some());
        let describe = |(host, record): &(&HostId, &HostRecord)| {
            let since = last_heartbeat(store, host).unwrap_or(record.started_at);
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
                NodeCondition {
                    kind,
                    status,
                    reason: &it.reason,
                    message,
                    since: it.last_transition,
                }
                .problem(node.meta.name())
            })
        });
        problems.push_findings(ProblemKind::NodeCondition, condition_problems);

        let comparable = nodes().filter(|node| {
            !not_reporting.contains(node.meta.name())
                && !node.meta.annotations.contains_key(NAT_ANNOTATION)
        });
        let mismatches = comparable.filter_map(|node| {
            let record = hosts.get(&HostId::new(node.meta.name()).ok()?)?;
            address_mismatch::describe(node.meta.name(), record, &node.addresses)
        });
        problems.push(ProblemKind::NodeAddress, mismatches);
        paths::push_problems(problems, nodes().map(|it| &**it), hosts, store.env().wall());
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
pub fn no_leader_reason(store: &Store, connections: &dyn HostLinks) -> Option<String> {
    if store.leadership().current().leader.is_some() {
        return None;
    }
    let reason = store.status().problem;
    let reason =
        reason.unwrap_or_else(|| "the store has no leader yet; writes are blocked".to_owned());
    Some(format!("{reason}{}", quorum_advice(connections)))
}

fn quorum_advice(connections: &dyn HostLinks) -> String {
    let disconnected = describe_disconnected(connections);
    if disconnected.is_empty() || links::is_refused_by_all(connections) {
        return disconnected;
    }
    format!(
        "{disconnected}; start the other control hosts or, if they are permanently gone, run `kactor down && \
             kactor recover --force-new-cluster` here"
    )
}
