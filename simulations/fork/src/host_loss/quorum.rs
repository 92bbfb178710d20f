//! Predicts how the loss of a control host affects the API.

use std::time::Duration;

use anyhow::Context;
use kactor_simulations::{SimCluster, SimClusterSpec, SimWorld};

use super::outage::{Impact, Outage};
use crate::source::SourceCluster;

/// The maximum number of voters under the membership policy, which also keeps the number of voters odd.
const VOTERS_MAX: usize = 5;

pub(super) struct Quorum {
    control_hosts: Vec<String>,
    leader: Option<String>,
    /// The control hosts whose nodes are not Ready.
    n_down: usize,
    n_voters: usize,
    /// The time from a leader's crash until the next one accepts writes.
    election_time: Duration,
}

impl Quorum {
    pub fn new(source: &SourceCluster, seed: u64) -> anyhow::Result<Self> {
        let hosts = source.hosts.iter();
        let hosts = hosts.filter(|(_, it)| it.is_control_of(&source.cluster_id) && !it.is_pending);
        let leader = hosts.clone().find(|(_, it)| it.replica == source.leader);
        let control_hosts: Vec<String> = hosts.map(|it| it.0.clone()).collect();
        let nodes = source.nodes();
        let n_voters = (control_hosts.len().saturating_sub(1) | 1).min(VOTERS_MAX);
        Ok(Self {
            leader: leader.map(|it| it.0.clone()),
            n_down: nodes.iter().filter(|it| !it.1 && control_hosts.contains(&it.0)).count(),
            control_hosts,
            n_voters,
            election_time: match n_voters {
                1 => Duration::ZERO,
                _ => simulate_election(n_voters, seed).context("failed to simulate an election")?,
            },
        })
    }

    pub fn is_control_host(&self, host: &str) -> bool {
        self.control_hosts.iter().any(|it| it == host)
    }

    /// A snapshot does not record which hosts vote, so this assumes the worst case: the hosts that are down are voters.
    pub fn outage_without(&self, host: &str) -> Option<Outage> {
        if !self.is_control_host(host) {
            return None;
        }
        let ready_before = self.control_hosts.len() - self.n_down;
        let (impact, seconds, cause) = match self.n_voters {
            1 if self.leader.as_deref().is_some_and(|it| it != host) => return None,
            1 => (
                Impact::Down,
                None,
                "it is the only Raft voter; three control hosts survive the loss of one",
            ),
            n if self.n_down + 1 > n / 2 => {
                (Impact::Down, None, "another control host is down, so no Raft quorum is left")
            }
            _ => (
                Impact::Degraded,
                Some(self.election_time.as_secs() + 1),
                "if it is the leader, requests wait for an election; its clients must use another host",
            ),
        };
        let ready = if impact == Impact::Down { 0 } else { ready_before - 1 };
        let (object, cause) = ("API".to_owned(), cause.to_owned());
        Some(Outage { object, impact, ready, ready_before, seconds, cause })
    }
}

fn simulate_election(n_voters: usize, seed: u64) -> anyhow::Result<Duration> {
    SimWorld::run(seed, |world| async move {
        let cluster = SimCluster::start(world.clone(), &SimClusterSpec::new(n_voters, 0)).await?;
        cluster.wait_until("there is a leader", || cluster.leader().is_some()).await?;
        cluster.leader().context("there is no leader")?.crash().await;
        let crashed_at = world.now();
        cluster.wait_until("there is a new leader", || cluster.leader().is_some()).await?;
        Ok(world.now() - crashed_at)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_survives_while_a_majority_of_voters_is_up() {
        for (n_hosts, n_voters, n_down, lost, expected) in [
            (1, 1, 0, "c1", Some((Impact::Down, None))),
            (1, 1, 0, "worker", None),
            (2, 1, 0, "c1", Some((Impact::Down, None))),
            (2, 1, 0, "c2", None),
            (3, 3, 0, "c2", Some((Impact::Degraded, Some(2)))),
            (3, 3, 1, "c2", Some((Impact::Down, None))),
            (5, 5, 1, "c1", Some((Impact::Degraded, Some(2)))),
            (5, 5, 2, "c1", Some((Impact::Down, None))),
        ] {
            let quorum = Quorum {
                control_hosts: (1..=n_hosts).map(|it| format!("c{it}")).collect(),
                leader: Some("c1".to_owned()),
                n_down,
                n_voters,
                election_time: Duration::from_millis(1500),
            };
            let actual = quorum.outage_without(lost).map(|it| (it.impact, it.seconds));
            assert_eq!(actual, expected, "{n_hosts} hosts, {n_down} down, without {lost}");
        }
    }
}
