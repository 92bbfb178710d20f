//! Decides on Raft membership changes, one step at a time. This is a pure function.
//!
//! The leader calls it again after each step, so a new leader continues where the old one stopped. The rules are:
//! - The number of voters stays odd. A second host stays a learner until a third has caught up, and then both are
//!   promoted in one change (Raft §6).
//! - A voter that has been unreachable for ten minutes is replaced by a caught-up learner, one at a time and only while
//!   all other voters respond.
//! - A member whose host record cannot be read is left unchanged. A newer kactor wrote the record, so only a leader
//!   with that version may change the member.
//! - A host that leaves, or that returned with an empty disk and a new replica ID, is removed. A leaving leader
//!   transfers leadership first. So does a control host that is demoted, which then stays as a worker.
//! - A worker that is promoted while a voter is down takes that voter's place as soon as it has caught up.
//! - A leader that is cordoned or shutting down transfers leadership to a voter that will stay up longer.
//!
//! There are two voters only while the leader of a single-voter cluster is leaving.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use kactor_protocol::HostId;
use kactor_protocol::ids::ReplicaId;
use kactor_store::{LEVEL_0_4, MemberProgress, MembershipState};

use crate::host::{HostRecord, HostRole, Hosts};
use crate::maintenance::Maintenance;
use crate::records::UnreadableHosts;

/// A voter that is unreachable for this long is considered permanently failed.
pub const VOTER_FAILED_AFTER: Duration = Duration::from_secs(600);
/// The same, once an administrator has promoted a worker.
const VOTER_REPLACED_AFTER: Duration = Duration::from_secs(5);
/// Writes wait during a transfer of leadership, so a leader that could stay picks only a successor that has just replied.
const SUCCESSOR_REPLIED_WITHIN: Duration = Duration::from_millis(500);
/// A member is responsive if it replied this recently. Heartbeats are sent several times a second.
const RESPONSIVE_WITHIN: Duration = Duration::from_secs(2);
/// A member that lags by at most this many entries counts as caught up.
const LAG_MAX: u64 = 512;
/// More voters slow down writes without adding safety in practice.
const VOTERS_MAX: usize = 5;

/// What the leader knows about hosts and Raft members.
#[derive(Debug, Clone, Copy)]
pub struct MembershipInput<'a> {
    pub hosts: &'a Hosts,
    /// Hosts whose records were written by a newer kactor. They are left unchanged until a host with that version is
    /// the leader.
    pub unreadable: &'a UnreadableHosts,
    pub members: &'a MembershipState,
    /// The leader's replica ID.
    pub leader: ReplicaId,
    /// How long this host has been the leader. A member that never replied counts as down for this long.
    pub leader_duration: Duration,
    /// The cluster's feature level. A feature level is a version number for the contents of the Raft log, like etcd's
    /// cluster version.
    pub feature_level: u32,
    /// The minimum feature level currently required of joining hosts.
    pub min_host_level: u32,
    /// This cluster's ID. Hosts recorded before a restore have a different one and are not members.
    pub cluster: &'a str,
    /// A host without an entry is in service. Empty for a while after an attempt to hand over leadership.
    pub maintenance: &'a BTreeMap<HostId, Maintenance>,
    /// Whether the store records that the cluster has had three voters.
    pub is_tolerance_expected: bool,
}

/// One membership step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipChange {
    AddLearner {
        id: ReplicaId,
        host: HostId,
    },
    SetVoters {
        voters: BTreeSet<ReplicaId>,
        reason: String,
    },
    RemoveLearner {
        id: ReplicaId,
    },
    /// This leader is leaving, and transfers leadership to `to`.
    TransferLeadership {
        to: ReplicaId,
    },
    /// This leader's host is cordoned or shutting down.
    HandOverLeadership {
        to: ReplicaId,
    },
    /// Records that the cluster survives the loss of a voter.
    ExpectTolerance,
    /// Changes the role of a demoted host, which is no longer a Raft member.
    MakeWorker {
        host: HostId,
    },
    /// A promoted host has caught up.
    FinishPromotion {
        host: HostId,
    },
    /// Deletes the record of a host that has left.
    DeleteHost {
        host: HostId,
    },
    /// Rejects joining and returning hosts below this feature level.
    SetMinHostLevel {
        level: u32,
    },
    /// Raises the feature level, once every host supports it and no older host can join.
    RaiseLevel {
        level: u32,
    },
}

impl fmt::Display for MembershipChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MembershipChange::AddLearner { id, host } => {
                write!(f, "adding replica {id} on {host} as a learner")
            }
            MembershipChange::SetVoters { voters, reason } => {
                let voters: Vec<String> = voters.iter().map(ToString::to_string).collect();
                write!(f, "changing voters to {}: {reason}", voters.join(", "))
            }
            MembershipChange::RemoveLearner { id } => write!(f, "removing replica {id}"),
            MembershipChange::TransferLeadership { to } => {
                write!(f, "transferring leadership to replica {to}: this host is leaving")
            }
            MembershipChange::HandOverLeadership { to } => {
                write!(f, "transferring leadership to replica {to}: this host is about to go down")
            }
            MembershipChange::ExpectTolerance => write!(f, "recording that a voter may fail"),
            MembershipChange::MakeWorker { host } => write!(f, "making {host} a worker"),
            MembershipChange::FinishPromotion { host } => write!(f, "{host} is a control host"),
            MembershipChange::DeleteHost { host } => write!(f, "{host} left"),
            MembershipChange::SetMinHostLevel { level } => {
                write!(f, "requiring feature level {level} of all hosts")
            }
            MembershipChange::RaiseLevel { level } => {
                write!(f, "raising the feature level to {level}")
            }
        }
    }
}

/// How many of this many healthy control hosts become voters.
pub fn voter_count(n_control_hosts: usize) -> usize {
    (n_control_hosts.clamp(1, VOTERS_MAX) - 1) | 1
}

/// Returns the next membership change, if one is needed.
pub fn decide_membership_change(input: MembershipInput<'_>) -> Option<MembershipChange> {
    let voters = match input.members.voters.as_slice() {
        [voters] if input.members.is_committed => voters,
        // The leader that began the change was interrupted, and Raft does not take the second step by itself.
        [_, new] if input.members.is_committed => {
            let reason = "an earlier change was interrupted".to_owned();
            return Some(MembershipChange::SetVoters { voters: new.clone(), reason });
        }
        _ => return None, // A change is in progress.
    };
    input
        .expect_tolerance(voters)
        .or_else(|| input.add_learner())
        .or_else(|| input.remove_leaving_voters(voters))
        .or_else(|| input.promote_learners(voters))
        .or_else(|| input.replace_failed_voter(voters))
        .or_else(|| input.remove_learner(voters))
        .or_else(|| input.delete_departed_host())
        .or_else(|| input.advance_role_change())
        .or_else(|| input.raise_level())
        .or_else(|| input.hand_over_leadership(voters))
}

/// Returns the hosts whose record has a new role, and which are not known to run in it.
pub fn hosts_to_assign(input: MembershipInput<'_>) -> Vec<HostId> {
    let changing = input.changing_hosts().filter(|(_, it)| it.next_role == Some(it.role));
    let silent = changing.filter(|(_, it)| it.replica.is_none_or(|id| !input.is_responsive(id)));
    silent.map(|(host, _)| host.clone()).collect()
}

impl MembershipInput<'_> {
    /// The record of the member's host, if that host should keep running this member.
    fn active_record(&self, id: ReplicaId) -> Option<&HostRecord> {
        let is_current_replica = |it: &&HostRecord| it.replica == Some(id) && self.is_member(it);
        self.host_record(id).filter(is_current_replica).filter(|_| !self.is_unreadable(id))
    }

    /// Whether the member's host record is unreadable, so that the member must not be changed.
    fn is_unreadable(&self, id: ReplicaId) -> bool {
        self.members.hosts.get(&id).is_some_and(|it| self.unreadable.contains_key(it))
    }

    fn host_record(&self, id: ReplicaId) -> Option<&HostRecord> {
        self.hosts.get(self.members.hosts.get(&id)?)
    }

    fn is_member(&self, record: &HostRecord) -> bool {
        record.stays_control_of(self.cluster)
    }

    fn changing_hosts(&self) -> impl Iterator<Item = (&HostId, &HostRecord)> {
        self.hosts.iter().filter(|(host, it)| {
            let is_current = it.cluster == self.cluster && !self.unreadable.contains_key(*host);
            it.next_role.is_some() && !it.leaving && is_current
        })
    }

    fn progress(&self, id: ReplicaId) -> MemberProgress {
        self.members.progress.get(&id).copied().unwrap_or_default()
    }

    fn is_responsive(&self, id: ReplicaId) -> bool {
        id == self.leader
            || self.progress(id).since_last_ack.is_some_and(|it| it <= RESPONSIVE_WITHIN)
    }

    fn is_silent_for(&self, id: ReplicaId, time: Duration) -> bool {
        id != self.leader
            && self.progress(id).since_last_ack.unwrap_or(self.leader_duration) >= time
    }

    fn has_caught_up(&self, id: ReplicaId) -> bool {
        let lag = self.members.last_index.saturating_sub(self.progress(id).matched_index);
        id == self.leader || (self.is_responsive(id) && lag <= LAG_MAX)
    }

    /// The learners that can be promoted now.
    fn promotable_learners(&self) -> Vec<ReplicaId> {
        let learners = self.members.learners().map(|(id, _)| id);
        learners.filter(|id| self.active_record(*id).is_some() && self.has_caught_up(*id)).collect()
    }

    /// Whether a responsive learner is still catching up.
    fn is_any_learner_catching_up(&self) -> bool {
        let is_catching_up = |id: ReplicaId| {
            self.active_record(id).is_some() && self.is_responsive(id) && !self.has_caught_up(id)
        };
        self.members.learners().any(|(id, _)| is_catching_up(id))
    }

    fn add_learner(&self) -> Option<MembershipChange> {
        let (host, id) = self.hosts.iter().find_map(|(host, it)| {
            let id =
                it.replica.filter(|_| self.is_member(it) && !self.unreadable.contains_key(host))?;
            (!self.members.hosts.contains_key(&id)).then_some((host, id))
        })?;
        Some(MembershipChange::AddLearner { id, host: host.clone() })
    }

    /// Removes voters whose host is leaving or has a new replica ID.
    fn remove_leaving_voters(&self, voters: &BTreeSet<ReplicaId>) -> Option<MembershipChange> {
        let is_leaving =
            |it: &&ReplicaId| self.active_record(**it).is_none() && !self.is_unreadable(**it);
        let leaving: Vec<ReplicaId> = voters.iter().filter(is_leaving).copied().collect();
        if leaving.is_empty() {
            return None;
        }
        let promotable = self.promotable_learners();
        if leaving.contains(&self.leader) {
            return self.step_down(voters, &promotable);
        }
        let is_staying = |it: &ReplicaId| !leaving.contains(it) && self.is_responsive(*it);
        // Keep this leader first, since it has the complete log.
        let mut eligible: Vec<ReplicaId> = voters.iter().copied().filter(is_staying).collect();
        eligible.sort_by_key(|it| *it != self.leader);
        eligible.extend(promotable);
        let has_rejoined =
            |id: &ReplicaId| self.host_record(*id).is_some_and(|it| self.is_member(it));
        let expects_replacement =
            || self.is_any_learner_catching_up() || leaving.iter().all(has_rejoined);
        if eligible.len() < voters.len() && expects_replacement() {
            // Wait for the replacement, even if a rejoined host has not replied yet. With fewer voters in the meantime,
            // acknowledged writes would be on fewer disks.
            return None;
        }
        eligible.truncate(round_down_to_odd(eligible.len().min(voters.len())));
        if voters.iter().any(|it| self.is_unreadable(*it) && !eligible.contains(it)) {
            return None; // Only a version that can read its record may remove its vote.
        }
        let reason = format!("replica {} is leaving", join_ids(&leaving));
        Some(MembershipChange::SetVoters { voters: eligible.into_iter().collect(), reason })
    }

    fn step_down(
        &self,
        voters: &BTreeSet<ReplicaId>,
        promotable: &[ReplicaId],
    ) -> Option<MembershipChange> {
        // A member with an unreadable record runs a newer kactor, which can read that record.
        let may_lead = |it: ReplicaId| self.active_record(it).is_some() || self.is_unreadable(it);
        let successor = voters.iter().copied().filter(|it| *it != self.leader && may_lead(*it));
        let successor = successor.filter(|it| self.has_caught_up(*it));
        if let Some(to) = successor.max_by_key(|it| self.progress(*it).matched_index) {
            return Some(MembershipChange::TransferLeadership { to });
        }
        let first = *promotable.first()?; // Without a learner the leader cannot leave, which the leave request already checked.
        let reason = "the leader is leaving and needs a successor".to_owned();
        Some(MembershipChange::SetVoters {
            voters: voters.iter().copied().chain([first]).collect(),
            reason,
        })
    }

    /// Promotes learners if that gives a larger odd number of voters.
    fn promote_learners(&self, voters: &BTreeSet<ReplicaId>) -> Option<MembershipChange> {
        let promotable = self.promotable_learners();
        let n = round_down_to_odd((voters.len() + promotable.len()).min(VOTERS_MAX));
        if n <= voters.len() || !voters.iter().all(|it| self.is_responsive(*it)) {
            return None;
        }
        let grown = voters.iter().chain(&promotable).copied().take(n).collect();
        let reason = format!("{n} hosts have caught up");
        Some(MembershipChange::SetVoters { voters: grown, reason })
    }

    /// Replaces one permanently failed voter with a learner.
    fn replace_failed_voter(&self, voters: &BTreeSet<ReplicaId>) -> Option<MembershipChange> {
        let promotable = self.promotable_learners();
        let was_promoted =
            |id: &&ReplicaId| self.host_record(**id).is_some_and(|it| it.next_role.is_some());
        let (successor, patience) = match promotable.iter().find(was_promoted) {
            Some(id) => (*id, VOTER_REPLACED_AFTER),
            None => (*promotable.first()?, VOTER_FAILED_AFTER),
        };
        let has_failed = |id: &&ReplicaId| self.is_silent_for(**id, patience);
        let failed = *voters.iter().filter(has_failed).find(|it| !self.is_unreadable(**it))?;
        if !voters.iter().all(|it| *it == failed || self.is_responsive(*it)) {
            return None;
        }
        let others = voters.iter().copied().filter(|it| *it != failed);
        let reason = match patience.as_secs() / 60 {
            0 => {
                format!("replica {failed} is not responding, and replica {successor} was promoted")
            }
            minutes => format!("replica {failed} has not responded for {minutes} minutes"),
        };
        Some(MembershipChange::SetVoters { voters: others.chain([successor]).collect(), reason })
    }

    fn remove_learner(&self, voters: &BTreeSet<ReplicaId>) -> Option<MembershipChange> {
        let mut members = self.members.hosts.keys();
        let should_remove =
            |it: ReplicaId| self.active_record(it).is_none() && !self.is_unreadable(it);
        let id = members.find(|it| !voters.contains(it) && should_remove(**it))?;
        Some(MembershipChange::RemoveLearner { id: *id })
    }

    fn delete_departed_host(&self) -> Option<MembershipChange> {
        // After a restore, another host's old record may have the same replica ID, so compare the host too.
        let has_left = |host: &HostId, it: &HostRecord| {
            let is_member = it.replica.is_some_and(|id| self.members.hosts.get(&id) == Some(host));
            it.leaving && !is_member && !self.unreadable.contains_key(host)
        };
        let (host, _) = self.hosts.iter().find(|(host, it)| has_left(host, it))?;
        Some(MembershipChange::DeleteHost { host: host.clone() })
    }

    fn advance_role_change(&self) -> Option<MembershipChange> {
        self.changing_hosts().find_map(|(host, it)| {
            let (id, host) = (it.replica?, host.clone());
            match it.next_role? {
                HostRole::Worker => (!self.members.hosts.contains_key(&id))
                    .then_some(MembershipChange::MakeWorker { host }),
                HostRole::Control => {
                    self.has_caught_up(id).then_some(MembershipChange::FinishPromotion { host })
                }
            }
        })
    }

    fn expect_tolerance(&self, voters: &BTreeSet<ReplicaId>) -> Option<MembershipChange> {
        let is_new = voters.len() >= 3 && !self.is_tolerance_expected;
        (is_new && self.feature_level >= LEVEL_0_4).then_some(MembershipChange::ExpectTolerance)
    }

    /// A single voter keeps its vote: the learner may be a weaker machine, and a cordon may be meant to stay.
    fn hand_over_leadership(&self, voters: &BTreeSet<ReplicaId>) -> Option<MembershipChange> {
        let maintenance = |id: ReplicaId| {
            let host = self.members.hosts.get(&id);
            host.and_then(|it| self.maintenance.get(it)).copied().unwrap_or_default()
        };
        let can_lead = |id: &ReplicaId| {
            let has_replied =
                self.progress(*id).since_last_ack.is_some_and(|it| it <= SUCCESSOR_REPLIED_WITHIN);
            has_replied && self.has_caught_up(*id) && self.active_record(*id).is_some()
        };
        let better =
            voters.iter().copied().filter(|it| maintenance(*it) < maintenance(self.leader));
        let to = better.filter(can_lead).min_by_key(|it| maintenance(*it))?;
        Some(MembershipChange::HandOverLeadership { to })
    }

    /// Raises the feature level to the highest level that all hosts support. Workers count too, because messages depend
    /// on the level. The minimum for joining is set first and the records are then checked again, so that no older host
    /// can join between the check and the command.
    fn raise_level(&self) -> Option<MembershipChange> {
        let is_unknown = |it: &HostId| !self.hosts.contains_key(it);
        if self.feature_level == 0
            || self.members.hosts.values().any(is_unknown)
            || !self.unreadable.is_empty()
        {
            return None; // The level of a host with a missing or unreadable record is unknown.
        }
        let lowest_supported = self.hosts.values().map(|it| it.feature_level).min()?;
        let level = lowest_supported.max(self.feature_level);
        if level == self.feature_level {
            // An older host joined before the minimum took effect, so lower the minimum again.
            let is_above_level = self.min_host_level > self.feature_level;
            return is_above_level.then_some(MembershipChange::SetMinHostLevel { level });
        }
        Some(match self.min_host_level == level {
            true => MembershipChange::RaiseLevel { level },
            false => MembershipChange::SetMinHostLevel { level },
        })
    }
}

/// The largest odd number up to `n`, and at least 1.
fn round_down_to_odd(n: usize) -> usize {
    n.saturating_sub(1) / 2 * 2 + 1
}

fn join_ids(ids: &[ReplicaId]) -> String {
    let ids: Vec<String> = ids.iter().map(ToString::to_string).collect();
    ids.join(", ")
}

#[cfg(test)]
pub(crate) mod tests;
