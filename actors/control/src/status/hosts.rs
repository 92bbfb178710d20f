//! The cluster's hosts and their problems, as shown by `kactor status`.
//!
//! Pure functions of the host records and the Raft membership as known to this host. Only the leader knows the
//! replication progress of other members.

use std::collections::BTreeSet;
use std::time::Duration;

use kactor_client::admin_api::status::{FeatureLevel, MemberRole, MemberStatus};
use kactor_cluster::host::{HostRecord, Hosts};
use kactor_protocol::HostId;
use kactor_protocol::ids::ReplicaId;
use kactor_store::MembershipState;
use kactor_text::format::format_duration;

use super::links::CertificateExpiry;

/// A member that has not responded for this long is reported.
pub const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(3);
/// A member that lags by more entries than this would delay writes if it were needed for a quorum.
const LAG_MAX: u64 = 10_000;

/// The state of the cluster's hosts as known to this host.
pub struct HostsSnapshot<'a> {
    pub hosts: &'a Hosts,
    pub members: &'a MembershipState,
    pub leader: Option<ReplicaId>,
    /// Whether this replica is the leader.
    pub is_leader: bool,
    pub own_replica: ReplicaId,
    pub cluster: &'a str,
    /// The feature level in the Raft log: a cluster-wide version that gates new behavior, like etcd's cluster version.
    pub feature_level: u32,
    pub certificates: CertificateExpiry,
    /// The hosts whose connection has ended or failed.
    pub disconnected: BTreeSet<HostId>,
}

impl HostsSnapshot<'_> {
    /// The cluster's feature level, and which hosts block a higher one.
    pub fn feature_level(&self) -> FeatureLevel {
        let next = self
            .hosts
            .values()
            .map(|it| it.feature_level)
            .max()
            .filter(|it| *it > self.feature_level);
        let blocked_by = next.map(|next| {
            let older = self.hosts.iter().filter(|(_, it)| it.feature_level < next);
            let older: Vec<String> =
                older.map(|(host, it)| format!("{host} (supports {})", it.feature_level)).collect();
            match older.is_empty() {
                true => {
                    format!("all hosts support feature level {next}; the leader will enable it")
                }
                false => {
                    format!("feature level {next} requires an upgrade of {}", older.join(", "))
                }
            }
        });
        FeatureLevel { cluster: self.feature_level, blocked_by }
    }

    /// Returns one entry per host, sorted by name.
    pub fn member_statuses(&self) -> Vec<MemberStatus> {
        self.hosts.iter().map(|(host, it)| self.member_status(host, it)).collect()
    }

    fn member_status(&self, host: &HostId, record: &HostRecord) -> MemberStatus {
        let progress = record.replica.and_then(|id| self.members.progress.get(&id));
        let progress =
            progress.filter(|_| self.is_leader && record.replica != Some(self.own_replica));
        // For a control host from before a restore, the replica ID now belongs to another replica.
        let progress = progress.filter(|_| !record.is_former(self.cluster));
        MemberStatus {
            name: host.to_string(),
            role: self.role(record),
            is_leader: record.replica.is_some()
                && record.replica == self.leader
                && !record.is_former(self.cluster),
            replica: record.replica.map(|it| it.0),
            address: record.address.to_string(),
            version: record.version.clone(),
            feature_level_max: Some(record.feature_level),
            joined_at: record.joined_at.rfc3339(),
            started_at: record.started_at.rfc3339(),
            leaving: record.leaving,
            next_role: record.next_role.filter(|_| record.cluster == self.cluster),
            certificate_not_after: self.certificates.not_after.get(host).map(|it| it.rfc3339()),
            certificate_seconds_left: self.certificates.time_left(host).map(|it| it.as_secs()),
            lag: progress.map(|it| self.members.last_index.saturating_sub(it.matched_index)),
            last_response_age_ms: progress
                .and_then(|it| it.since_last_ack)
                .map(|it| it.as_millis() as u64),
        }
    }

    fn role(&self, record: &HostRecord) -> MemberRole {
        // During joint consensus, show the old voters: a quorum of them is still required, so three new voters do not
        // yet tolerate the loss of a host.
        let voters = self.members.voters.first();
        match record.replica {
            _ if record.is_former(self.cluster) => MemberRole::Former,
            Some(id) if voters.is_some_and(|it| it.contains(&id)) => MemberRole::Voter,
            Some(_) => MemberRole::Learner,
            None => MemberRole::Worker,
        }
    }

    /// Returns the host name of a Raft member.
    fn member_name(&self, id: ReplicaId) -> String {
        self.members.hosts.get(&id).map_or_else(|| format!("replica {id}"), ToString::to_string)
    }

    /// Returns the most severe problem with the hosts.
    pub fn problem(&self) -> Option<String> {
        let is_own = |it: &HostRecord| {
            it.replica == Some(self.own_replica) && it.is_control_of(self.cluster)
        };
        if !self.hosts.is_empty() && !self.hosts.values().any(is_own) {
            return Some("this host is not in the cluster's host records: it was removed, or has not caught up yet".to_owned());
        }
        self.member_problem().or_else(|| self.certificates.problem())
    }

    /// Returns a problem with the Raft members. Only the leader can detect these.
    fn member_problem(&self) -> Option<String> {
        if !self.is_leader {
            return None;
        }
        let is_other = |(id, _): &(&ReplicaId, &HostId)| **id != self.own_replica;
        let others = || self.members.hosts.iter().filter(is_other);
        let last_ack_age =
            |id: &ReplicaId| self.members.progress.get(id).and_then(|it| it.since_last_ack);
        let unresponsive: Vec<&ReplicaId> = others()
            .filter(|(id, host)| {
                self.disconnected.contains(host)
                    || last_ack_age(id).is_none_or(|it| it >= UNRESPONSIVE_AFTER)
            })
            .map(|(id, _)| id)
            .collect();
        if let Some(id) = unresponsive.first() {
            let since = last_ack_age(id).map_or("since this host became leader".to_owned(), |it| {
                format!("for {}", format_duration(it.as_secs()))
            });
            let names: Vec<String> = unresponsive.iter().map(|it| self.member_name(**it)).collect();
            let verb = if names.len() == 1 { "is" } else { "are" };
            return Some(format!(
                "{} {verb} not responding ({since}){}",
                names.join(", "),
                self.quorum_margin(&unresponsive)
            ));
        }
        let lag = |id: &ReplicaId| {
            let matched = self.members.progress.get(id).map_or(0, |it| it.matched_index);
            self.members.last_index.saturating_sub(matched)
        };
        if let Some((id, _)) = others().find(|(id, _)| lag(id) > LAG_MAX) {
            return Some(format!(
                "{} is {} log entries behind and is catching up",
                self.member_name(*id),
                lag(id)
            ));
        }
        self.former_hosts_problem()
    }

    /// Reports control hosts from before a restore that have not rejoined.
    fn former_hosts_problem(&self) -> Option<String> {
        let former_hosts = self.hosts.iter().filter(|(_, it)| it.is_former(self.cluster));
        let names: Vec<&str> = former_hosts.map(|(host, _)| host.as_str()).collect();
        (!names.is_empty()).then(|| {
            format!(
                "{} did not rejoin after this cluster was restored or recovered; a host that runs but cannot \
                 connect may still accept writes for the old cluster. Start kactor there or, \
                 if a host is permanently gone, remove it with `kactor leave --host NAME`",
                names.join(", ")
            )
        })
    }

    /// Describes how many more voters can fail before quorum is lost.
    fn quorum_margin(&self, unresponsive: &[&ReplicaId]) -> String {
        let Some(voters) = self.members.voters.last() else { return String::new() };
        let n_unresponsive = voters.iter().filter(|it| unresponsive.contains(it)).count();
        let n_tolerated = voters.len().saturating_sub(1) / 2;
        match (n_unresponsive, n_tolerated.checked_sub(n_unresponsive)) {
            (0, _) => String::new(),
            (_, Some(0)) => "; losing one more voter would lose quorum".to_owned(),
            (_, Some(n)) => format!("; the cluster can tolerate losing {n} more voter(s)"),
            (_, None) => "; there is no quorum, so writes are blocked".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use kactor_cluster::host::{HostRole, KeyHash};
    use kactor_json::{Value, json};
    use kactor_protocol::Timestamp;
    use kactor_store::MemberProgress;

    use super::*;

    impl HostsSnapshot<'_> {
        /// In JSON, `is_leader` has the released key `leads`.
        fn to_json(&self) -> Vec<Value> {
            self.member_statuses().iter().map(|it| json!(it)).collect()
        }
    }

    /// Hosts a, b, c… with replicas 1, 2, 3…, of which the first `n_voters` are voters, and one worker.
    fn cluster(n_voters: u64, last_ack_age: &[Option<u64>]) -> (Hosts, MembershipState) {
        let name = |id: u64| HostId::new(char::from(b'`' + id as u8).to_string()).unwrap();
        let record = |replica: Option<u64>| HostRecord {
            key_hash: KeyHash([0; 32]),
            role: if replica.is_some() { HostRole::Control } else { HostRole::Worker },
            replica: replica.map(ReplicaId),
            cluster: "c".into(),
            address: ([192, 0, 2, 1], 6443).into(),
            version: "0.1.0".into(),
            feature_level: 1,
            joined_at: Timestamp(0),
            started_at: Timestamp(0),
            leaving: false,
            is_pending: false,
            next_role: None,
        };
        let ids = 1..=last_ack_age.len() as u64;
        let mut hosts: Hosts = ids.clone().map(|id| (name(id), record(Some(id)))).collect();
        hosts.insert(HostId::new("w").unwrap(), record(None));
        let progress = ids.clone().zip(last_ack_age).map(|(id, last_ack_age)| {
            let since_last_ack = last_ack_age.map(Duration::from_secs);
            (ReplicaId(id), MemberProgress { matched_index: 100, since_last_ack })
        });
        let members = MembershipState {
            voters: vec![(1..=n_voters).map(ReplicaId).collect()],
            hosts: ids.map(|id| (ReplicaId(id), name(id))).collect::<BTreeMap<_, _>>(),
            is_committed: true,
            progress: progress.collect(),
            last_index: 107,
        };
        (hosts, members)
    }

    const HOUR: Duration = Duration::from_secs(3600);

    /// Certificates with a lifetime of four hours that expire in the given number of minutes.
    fn certificates(minutes: &[(&str, u64)]) -> CertificateExpiry {
        let now = Timestamp(1_000_000_000);
        let not_after = minutes.iter().map(|(host, minutes_left)| {
            (HostId::new(*host).unwrap(), now.plus(Duration::from_secs(minutes_left * 60)))
        });
        CertificateExpiry { now, lifetime: 4 * HOUR, not_after: not_after.collect() }
    }

    #[test]
    fn reports_overdue_certificate_with_time_left() {
        let cluster = cluster(3, &[None, Some(0), Some(0)]);
        let with_certificates = |minutes: &[(&str, u64)]| HostsSnapshot {
            is_leader: false,
            certificates: certificates(minutes),
            ..snapshot(&cluster)
        };
        assert_eq!(
            with_certificates(&[("a", 75), ("b", 60)]).problem(),
            None,
            "renewal may still be in progress"
        );
        let problem = with_certificates(&[("a", 59), ("b", 10), ("c", 200)]).problem().unwrap();
        assert!(problem.starts_with("the certificate of host b expires in 10m"), "{problem}");
        assert!(problem.contains("--host b"), "{problem}");
        let problem = with_certificates(&[("w", 0)]).problem().unwrap();
        assert!(problem.starts_with("the certificate of host w has expired"), "{problem}");
        let row = &with_certificates(&[("b", 90)]).to_json()[1];
        assert_eq!(row["certificateSecondsLeft"], 5400);
        assert_eq!(with_certificates(&[]).to_json()[1]["certificateUntil"], Value::Null);
    }

    fn snapshot<'a>((hosts, members): &'a (Hosts, MembershipState)) -> HostsSnapshot<'a> {
        let own_replica = ReplicaId(1);
        HostsSnapshot {
            hosts,
            members,
            leader: Some(own_replica),
            is_leader: true,
            own_replica,
            cluster: "c",
            feature_level: 1,
            certificates: certificates(&[]),
            disconnected: BTreeSet::new(),
        }
    }

    #[test]
    fn one_voter_is_reported_with_the_way_back_to_three() {
        let problem = |n_voters, n_control| {
            snapshot(&cluster(n_voters, &vec![Some(0); n_control])).lost_tolerance()
        };
        assert_eq!(problem(3, 3), None);
        let text = problem(1, 2).unwrap();
        assert!(text.contains("if a fails. For three voters, run `kactor promote w`"), "{text}");
        assert!(problem(1, 1).unwrap().contains("two more control hosts"));
        assert!(problem(1, 3).unwrap().contains("have caught up"));
    }

    #[test]
    fn shows_roles_and_leader_shows_lag() {
        let cluster = cluster(1, &[Some(0), Some(1)]);
        let rows = snapshot(&cluster).to_json();
        let column = |field: &str| rows.iter().map(|it| it[field].clone()).collect::<Vec<_>>();
        assert_eq!(column("role"), ["voter", "learner", "worker"]);
        assert_eq!(column("leads"), [true, false, false]);
        assert_eq!(column("lag"), [Value::Null, json!(7), Value::Null]);
        let follower = HostsSnapshot { is_leader: false, ..snapshot(&cluster) };
        assert_eq!(follower.to_json()[1]["lag"], Value::Null, "a follower does not know");
    }

    /// In JSON, `blocked_by` has the released key `waits`.
    #[test]
    fn feature_level_lists_hosts_that_need_upgrade() {
        let mut cluster = cluster(3, &[Some(0), Some(0), Some(0)]);
        assert_eq!(
            json!(snapshot(&cluster).feature_level()),
            json!({ "cluster": 1, "waits": null })
        );
        for host in ["a", "c"] {
            cluster.0.get_mut(&HostId::new(host).unwrap()).unwrap().feature_level = 2;
        }
        let blocked_by = json!(snapshot(&cluster).feature_level())["waits"].clone();
        assert_eq!(
            blocked_by,
            "feature level 2 requires an upgrade of b (supports 1), w (supports 1)"
        );
        for record in cluster.0.values_mut() {
            record.feature_level = 2;
        }
        let blocked_by = json!(snapshot(&cluster).feature_level())["waits"].clone();
        assert_eq!(blocked_by, "all hosts support feature level 2; the leader will enable it");
        let raised = HostsSnapshot { feature_level: 2, ..snapshot(&cluster) };
        assert_eq!(json!(raised.feature_level())["waits"], Value::Null);
    }

    #[test]
    fn problem_names_host_and_quorum_margin() {
        let problem = |n_voters, last_ack_age: &[Option<u64>]| {
            snapshot(&cluster(n_voters, last_ack_age)).problem()
        };
        assert_eq!(problem(3, &[None, Some(0), Some(0)]), None);
        let one = problem(3, &[None, Some(0), Some(75)]).unwrap();
        assert_eq!(one, "c is not responding (for 1m15s); losing one more voter would lose quorum");
        let two = problem(3, &[None, None, Some(75)]).unwrap();
        assert_eq!(
            two,
            "b, c are not responding (since this host became leader); there is no quorum, so writes are blocked"
        );
        let five = problem(5, &[None, Some(0), Some(9), Some(0), Some(0)]).unwrap();
        assert_eq!(
            five,
            "c is not responding (for 9s); the cluster can tolerate losing 1 more voter(s)"
        );
        assert_eq!(problem(1, &[None, Some(9)]).unwrap(), "b is not responding (for 9s)");
    }

    #[test]
    fn disconnected_member_is_reported_at_once() {
        let cluster = cluster(3, &[None, Some(0), Some(1)]);
        let disconnected = ["c", "w"].map(|it| HostId::new(it).unwrap()).into();
        assert_eq!(
            HostsSnapshot { disconnected, ..snapshot(&cluster) }.problem().unwrap(),
            "c is not responding (for 1s); losing one more voter would lose quorum"
        );
    }

    #[test]
    fn host_from_before_restore_is_not_a_member() {
        let mut cluster = cluster(3, &[None, Some(0), Some(0)]);
        for name in ["b", "w"] {
            let host = HostId::new(name).unwrap();
            cluster.0.get_mut(&host).unwrap().cluster = "old-cluster".into();
        }
        let rows = snapshot(&cluster).to_json();
        let roles: Vec<_> = rows.iter().map(|it| it["role"].as_str().unwrap()).collect();
        assert_eq!(roles, ["voter", "former", "voter", "worker"]);
        assert_eq!(rows[1]["lag"], Value::Null);
        let problem = snapshot(&cluster).problem().unwrap();
        assert!(problem.starts_with("b did not rejoin"), "{problem}");
    }
}
