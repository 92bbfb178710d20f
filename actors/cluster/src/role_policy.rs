//! Decides whether an administrator may promote a worker or demote a control host. This is a pure function.

use kactor_protocol::HostId;
use kactor_store::{LEVEL_0_4, MembershipState};

use crate::host::{HostRecord, HostRole, Hosts, NO_PORT};
use crate::join_policy::LEARNERS_MAX;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoleRequest {
    pub host: HostId,
    pub role: HostRole,
}

/// The cluster state that the decision depends on.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RoleState<'a> {
    pub hosts: &'a Hosts,
    pub members: &'a MembershipState,
    pub cluster: &'a str,
    pub feature_level: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RoleRejection {
    #[error("{host} is not a member of this cluster; `kactor status` lists the hosts")]
    UnknownHost { host: HostId },
    #[error("{host} is leaving the cluster")]
    Leaving { host: HostId },
    #[error("{host} has joined but has not started yet; start it first")]
    NotStarted { host: HostId },
    #[error(
        "roles can change once every host runs kactor 0.4 or later; `kactor status` names those that need an upgrade"
    )]
    OlderHosts,
    #[error("{host} is behind NAT, and other hosts must be able to connect to a control host")]
    BehindNat { host: HostId },
    #[error(
        "{LEARNERS_MAX} control hosts are waiting to become voters already; remove or demote one of them first"
    )]
    TooManyLearners,
    #[error("{host} is the only control host; first run `kactor promote` for another host")]
    OnlyControlHost { host: HostId },
}

/// Returns whether the host's record must change. It need not if the host has the role, or is on its way there.
pub(crate) fn check_role_request(
    RoleRequest { host, role }: &RoleRequest,
    state: RoleState<'_>,
) -> Result<bool, RoleRejection> {
    let host = host.clone();
    let Some(record) = state.hosts.get(&host) else {
        return Err(RoleRejection::UnknownHost { host });
    };
    if record.leaving {
        return Err(RoleRejection::Leaving { host });
    }
    // After a restore, a record can be older than the host's last change of role.
    let next_role = record.next_role.filter(|_| record.cluster == state.cluster);
    if next_role.unwrap_or(record.role) == *role && !record.is_former(state.cluster) {
        return Ok(false);
    }
    if record.is_pending {
        return Err(RoleRejection::NotStarted { host });
    }
    if state.feature_level < LEVEL_0_4 {
        return Err(RoleRejection::OlderHosts);
    }
    let others = state.hosts.iter().filter(|(name, _)| **name != host).map(|(_, it)| it);
    let mut other_control_hosts = others.filter(|it| it.stays_control_of(state.cluster));
    let is_learner = |it: &&HostRecord| it.replica.is_some_and(|id| !state.members.is_voter(id));
    let is_running = |it: &HostRecord| !it.is_pending && it.next_role.is_none();
    match role {
        HostRole::Control if record.address.port() == NO_PORT => {
            Err(RoleRejection::BehindNat { host })
        }
        HostRole::Control => match other_control_hosts.filter(is_learner).count() < LEARNERS_MAX {
            true => Ok(true),
            false => Err(RoleRejection::TooManyLearners),
        },
        HostRole::Worker => match other_control_hosts.any(is_running) {
            true => Ok(true),
            false => Err(RoleRejection::OnlyControlHost { host }),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership_policy::tests::parse_cluster;

    #[test]
    fn allows_only_changes_that_the_cluster_can_carry_out() {
        use HostRole::{Control, Worker};
        for (others, host, role, expected) in [
            ("- w worker", "w", Control, "true"),
            ("- w worker", "w", Worker, "false"),
            ("- w worker", "a", Control, "false"),
            ("- w worker", "x", Control, "x is not a member"),
            ("- w worker leaving", "w", Control, "w is leaving"),
            ("- w worker nat", "w", Control, "w is behind NAT"),
            ("- w worker pending", "w", Control, "w has joined but has not started"),
            ("2 b learner\n3 c learner\n- w worker", "w", Control, "2 control hosts are waiting"),
            ("- w worker", "a", Worker, "a is the only control host"),
            ("2 b learner", "a", Worker, "true"),
            ("2 b learner next=worker", "a", Worker, "a is the only control host"),
            ("2 b learner next=control", "a", Worker, "a is the only control host"),
            ("2 b learner next=worker", "b", Worker, "false"),
            ("2 b learner next=worker", "b", Control, "true"),
            ("2 b learner next=control", "b", Worker, "true"),
            ("- b control replica=2 cluster=old", "b", Control, "true"),
            ("- b control replica=2 cluster=old", "b", Worker, "true"),
        ] {
            let fixture = parse_cluster(&format!("1 a voter\n{others}"));
            let (hosts, members) = (&fixture.hosts, &fixture.members);
            let state = RoleState { hosts, members, cluster: "current", feature_level: LEVEL_0_4 };
            let request = RoleRequest { host: HostId::new(host).unwrap(), role };
            let result = check_role_request(&request, state);
            let text = result.as_ref().map_or_else(ToString::to_string, ToString::to_string);
            assert!(text.starts_with(expected), "{others}: {request:?}: {text}");
            if result == Ok(true) {
                let older = RoleState { feature_level: LEVEL_0_4 - 1, ..state };
                assert_eq!(check_role_request(&request, older), Err(RoleRejection::OlderHosts));
            }
        }
    }
}
