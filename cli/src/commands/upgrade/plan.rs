//! Plans an upgrade without I/O: orders the hosts, and checks the quorum and the feature level (the cluster-wide
//! version that gates new behavior, like etcd's cluster version).

use anyhow::{bail, ensure};
use kactor_client::admin_api::status::{ControlStatus, MemberRole};
use kactor_protocol::upgrade::BinaryInfo;

/// Returns the hosts to upgrade: control hosts first, as in Kubernetes. The leader is the last of them, so that
/// leadership moves as rarely as possible.
pub(super) fn host_order(cluster: &ControlStatus, only: &[String]) -> anyhow::Result<Vec<String>> {
    let mut hosts: Vec<_> = cluster.hosts.iter().filter(|it| !it.leaving).collect();
    if let Some(unknown) = only.iter().find(|name| hosts.iter().all(|it| it.name != **name)) {
        let names: Vec<&str> = hosts.iter().map(|it| it.name.as_str()).collect();
        bail!("host {unknown:?} was not found; the cluster's hosts are {}", names.join(", "));
    }
    hosts.retain(|it| only.is_empty() || only.contains(&it.name));
    hosts.sort_by_key(|it| (it.role == MemberRole::Worker, it.is_leader));
    Ok(hosts.into_iter().map(|it| it.name.clone()).collect())
}

pub(super) fn voters(cluster: &ControlStatus) -> Vec<&str> {
    let voters = cluster.hosts.iter().filter(|it| it.role == MemberRole::Voter);
    voters.map(|it| it.name.as_str()).collect()
}

/// Fails if restarting `host` would lose the quorum. With fewer than three voters that is unavoidable, so the check
/// only requires all other voters to be ready.
pub(super) fn check_quorum(voters: &[&str], unready: &[&str], host: &str) -> anyhow::Result<()> {
    let is_available = |it: &&&str| **it != host && !unready.contains(*it);
    let n_needed = (voters.len() / 2 + 1).min(voters.len().saturating_sub(1));
    ensure!(
        !voters.contains(&host) || voters.iter().filter(is_available).count() >= n_needed,
        "restarting {host} would lose quorum (not ready: {}); see `kactor status`",
        unready.join(", ")
    );
    Ok(())
}

/// Fails if the binary does not support the cluster's feature level. If all hosts support a higher level, that one is
/// checked, because the cluster is about to move to it.
pub(super) fn check_feature_level(cluster: &ControlStatus, new: &BinaryInfo) -> anyhow::Result<()> {
    let supported = cluster.hosts.iter().map(|it| it.feature_level_max.unwrap_or(0)).min();
    let level = cluster.feature_level.cluster.max(supported.unwrap_or(0));
    ensure!(
        new.feature_level_max >= level,
        "the cluster is at feature level {level}, but kactor {} only supports up to {}; the only way to downgrade \
         to that version is to restore a snapshot from before the upgrade",
        new.version,
        new.feature_level_max
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use kactor_client::admin_api::status::MemberStatus;

    use super::*;

    fn cluster(levels: [u32; 3]) -> ControlStatus {
        let hosts = [("a", MemberRole::Worker), ("b", MemberRole::Voter), ("c", MemberRole::Voter)];
        let hosts = hosts.into_iter().zip(levels).map(|((name, role), level)| MemberStatus {
            name: name.to_owned(),
            role,
            is_leader: name == "b",
            feature_level_max: Some(level),
            ..Default::default()
        });
        let mut cluster = ControlStatus { hosts: hosts.collect(), ..Default::default() };
        cluster.feature_level.cluster = 2;
        cluster
    }

    #[test]
    fn followers_come_first_and_workers_last() {
        let cluster = cluster([2; 3]);
        assert_eq!(host_order(&cluster, &[]).unwrap(), ["c", "b", "a"]);
        assert_eq!(host_order(&cluster, &["a".into(), "b".into()]).unwrap(), ["b", "a"]);
        assert!(host_order(&cluster, &["x".into()]).unwrap_err().to_string().contains("a, b, c"));
    }

    #[test]
    fn restart_must_keep_quorum() {
        for (voters, unready, is_allowed) in [
            ("a", "", true),
            ("a b", "", true),
            ("a b", "b", false),
            ("a b c", "", true),
            ("a b c", "a", true),
            ("a b c", "b", false),
            ("a b c d e", "b", true),
            ("a b c d e", "b c", false),
            ("b c d", "b", true),
        ] {
            let [voters, unready] =
                [voters, unready].map(|it| it.split_whitespace().collect::<Vec<_>>());
            let result = check_quorum(&voters, &unready, "a");
            assert_eq!(result.is_ok(), is_allowed, "{voters:?} without {unready:?}");
        }
    }

    #[test]
    fn binary_must_support_current_and_imminent_level() {
        for (levels, feature_level_max, is_allowed) in
            [([2, 2, 2], 1, false), ([3, 3, 2], 2, true), ([3, 3, 3], 2, false), ([3; 3], 3, true)]
        {
            let new = BinaryInfo { version: String::new(), feature_level_max };
            let result = check_feature_level(&cluster(levels), &new);
            assert_eq!(result.is_ok(), is_allowed, "{levels:?} {feature_level_max}");
        }
    }
}
