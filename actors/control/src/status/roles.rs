//! The problems that come from the hosts' roles: a change that is unfinished, and too few voters.

use kactor_cluster::host::{HostRecord, HostRole, NO_PORT};
use kactor_protocol::HostId;

use super::HostsSnapshot;

impl HostsSnapshot<'_> {
    pub(super) fn role_changes(&self) -> impl Iterator<Item = String> {
        let current = self.hosts.iter().filter(|(_, it)| it.cluster == self.cluster && !it.leaving);
        current.filter_map(|(host, it)| {
            let (change, undo) = match it.next_role? {
                HostRole::Control => ("promoted to a control host", "demote"),
                HostRole::Worker => ("demoted to a worker", "promote"),
            };
            Some(format!(
                "{host} is being {change}; if this persists, check that kactor runs there, or cancel it with \
                 `kactor {undo} {host}`"
            ))
        })
    }

    /// Describes a cluster with one voter, for a caller that knows that it once had three.
    pub(super) fn lost_tolerance(&self) -> Option<String> {
        let [voters] = self.members.voters.as_slice() else { return None };
        let voter = voters.first().filter(|_| voters.len() == 1)?;
        let voter = self.members.hosts.get(voter)?;
        let n_control = self.hosts.values().filter(|it| it.stays_control_of(self.cluster)).count();
        let can_be_promoted = |(_, it): &(&HostId, &HostRecord)| {
            let is_settled = it.next_role.is_none() && !it.leaving && !it.is_pending;
            !it.is_control() && is_settled && it.address.port() != NO_PORT
        };
        let add = match self.hosts.iter().find(can_be_promoted) {
            Some((worker, _)) => format!("run `kactor promote {worker}`, or add a host"),
            None => "add a host".to_owned(),
        };
        let advice = match n_control {
            0 | 1 => format!("Three voters need two more control hosts: for each, {add}"),
            2 => format!("For three voters, {add}"),
            _ => "It has three again once all control hosts run and have caught up".to_owned(),
        };
        Some(format!(
            "the cluster is down to one voter, so the API stops if {voter} fails. {advice}. If one voter is enough, \
             run `kactor recover --keep-one-voter`"
        ))
    }
}
