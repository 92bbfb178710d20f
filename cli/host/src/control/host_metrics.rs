//! The metrics of a control host's Raft replica, store, connections and certificates, which the alert rules in
//! `cli/monitoring` use.

use std::time::Duration;

use kactor_metrics::MetricType::{Counter, Gauge};
use kactor_metrics::MetricsPage;
use kactor_protocol::ids::ReplicaId;
use kactor_store::{MembershipState, Store, WriteState};
use kactor_transport::HostTransport;

use kactor_control::status::UNRESPONSIVE_AFTER;
use kactor_control::status::links::certificate_expiry;

use crate::release::certificate_lifetime;

pub(super) fn write_raft(
    page: &mut MetricsPage,
    store: &Store,
    members: &MembershipState,
    has_quorum: bool,
) {
    let (log, leadership) = (store.status(), store.leadership().current());
    let is_leader = leadership.local_epoch.is_some();
    let n_voters = members.voters.first().map_or(0, |it| it.len()) as u64;
    for (name, help, value) in [
        ("has_leader", "1 if this host knows a leader.", u64::from(leadership.leader.is_some())),
        ("is_leader", "1 if this host is the leader.", u64::from(is_leader)),
        ("has_quorum", "1 if a quorum confirmed this host's latest read.", u64::from(has_quorum)),
        ("voters", "Number of voting members.", n_voters),
        ("term", "The current term, which increases with each election.", log.term),
        ("committed_index", "The last log entry known to be committed.", log.committed_index),
        ("applied_index", "The last log entry that this host has applied.", log.applied_index),
    ] {
        page.add_unlabeled(&format!("kactor_raft_{name}"), Gauge, help, value as f64);
    }
    if is_leader {
        write_members(page, members, log.replica);
    }
}

/// Only the leader knows the progress of the members.
fn write_members(page: &mut MetricsPage, members: &MembershipState, leader: ReplicaId) {
    let progress = members.hosts.iter().map(|(id, host)| {
        let it = members.progress.get(id).copied().unwrap_or_default();
        let is_up = it.since_last_ack.is_some_and(|it| it < UNRESPONSIVE_AFTER);
        match *id == leader {
            true => (host.as_str(), true, 0),
            false => (host.as_str(), is_up, members.last_index.saturating_sub(it.matched_index)),
        }
    });
    let help = "1 if the member has responded to the leader within the last 3 seconds.";
    let mut family = page.family("kactor_raft_member_up", Gauge, help);
    for (member, is_up, _) in progress.clone() {
        family.sample(&[("member", member)], f64::from(is_up), None);
    }
    let help = "Number of the leader's log entries that the member has not stored yet.";
    let mut family = page.family("kactor_raft_member_lag_entries", Gauge, help);
    for (member, _, lag) in progress {
        family.sample(&[("member", member)], lag as f64, None);
    }
}

/// `free_bytes` is the free space of the store's file system.
pub(super) fn write_store(
    page: &mut MetricsPage,
    store: &Store,
    bytes_max: Option<u64>,
    free_bytes: Option<u64>,
) {
    let log = store.status();
    let help = "Number of times that the journal was synced to disk.";
    page.add_unlabeled("kactor_journal_syncs_total", Counter, help, log.n_syncs as f64);
    for (name, micros) in [("p50", log.sync_latency.p50_us), ("p99", log.sync_latency.p99_us)] {
        let help = format!("The {name} duration of the journal's recent syncs.");
        let seconds = Duration::from_micros(micros).as_secs_f64();
        page.add_unlabeled(&format!("kactor_journal_sync_{name}_seconds"), Gauge, &help, seconds);
    }
    let (live_bytes, resources) = {
        let state = store.shared_state().read();
        (state.live_bytes(), kactor_replica::resource_stats(&state))
    };
    let is_writable = log.apply_failure.is_none() && matches!(log.write_state, WriteState::Open);
    let disk_bytes = log.journal_bytes + log.checkpoint.disk_bytes;
    for (name, help, value) in [
        (
            "writable",
            "1 unless this replica has stopped or its disk is full.",
            Some(u64::from(is_writable)),
        ),
        ("size_bytes", "Size of all current objects.", Some(live_bytes)),
        ("size_limit_bytes", "The size above which writes are rejected.", bytes_max),
        (
            "disk_usage_bytes",
            "Disk space that the journal and the checkpoint use.",
            Some(disk_bytes),
        ),
        ("disk_available_bytes", "Free space of the store's file system.", free_bytes),
    ] {
        if let Some(value) = value {
            page.add_unlabeled(&format!("kactor_store_{name}"), Gauge, help, value as f64);
        }
    }
    let mut family = page.family("apiserver_storage_objects", Gauge, "Number of stored objects.");
    for it in resources {
        family.sample(&[("resource", &it.resource)], it.objects as f64, None);
    }
}

pub(super) fn write_hosts(
    page: &mut MetricsPage,
    hosts: &kactor_cluster::host::Hosts,
    connections: &HostTransport,
    now: kactor_protocol::Timestamp,
) {
    let connected = connections.connected_hosts().borrow().clone();
    let help = "1 if this host has a connection to the peer host.";
    let mut family = page.family("kactor_host_connected", Gauge, help);
    for host in hosts.keys() {
        let is_connected = host == connections.host() || connected.contains(host);
        family.sample(&[("host", host.as_str())], f64::from(is_connected), None);
    }
    let help = "When a connected host's certificate expires, in seconds since the Unix epoch.";
    let mut family =
        page.family("kactor_host_certificate_expiration_timestamp_seconds", Gauge, help);
    for (host, not_after) in certificate_expiry(connections, now, certificate_lifetime()).not_after
    {
        family.sample(&[("host", host.as_str())], (not_after.0 / 1000) as f64, None);
    }
    let labels = [("host", connections.host().as_str()), ("version", env!("CARGO_PKG_VERSION"))];
    let help = "Always 1, with this host's name and kactor version.";
    page.family("kactor_build_info", Gauge, help).sample(&labels, 1.0, None);
}
