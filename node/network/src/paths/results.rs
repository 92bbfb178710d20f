//! Decides what a host publishes about the paths that it has tested, and when. No IO.
//!
//! A restart, a lost probe or a peer's reboot changes nothing, so a running cluster causes no writes.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use kactor_model::path_pairs::publish_interval;
use kactor_model::path_results::{AddressRange, PathResults};

use super::PathHealth;
use crate::cidr::{Cidr, ipv4};

/// How long a result counts once the probes are inconclusive.
const RESULT_LIFETIME: Duration = Duration::from_secs(120);
/// How long the results of the previous run stand while some are missing. It is shorter than `result_grace`.
pub const START_DELAY: Duration = Duration::from_secs(45);

#[derive(Debug)]
pub struct ResultPublisher {
    own_cidr: Cidr,
    started_at: Duration,
    /// When the probes were last conclusive, by pod CIDR.
    concluded_at: BTreeMap<Cidr, Duration>,
    published: Option<PathResults>,
    quiet_until: Duration,
    deadline: Option<Duration>,
}

impl ResultPublisher {
    pub fn new(own_cidr: Cidr, now: Duration) -> Self {
        Self {
            own_cidr,
            started_at: now,
            concluded_at: BTreeMap::new(),
            published: None,
            quiet_until: now,
            deadline: None,
        }
    }

    /// Returns the results if they are to be published now. `local` are the pod CIDRs of other nodes on this machine.
    pub fn update(
        &mut self,
        now: Duration,
        peers: impl Iterator<Item = (Cidr, PathHealth)>,
        local: impl Iterator<Item = Cidr>,
    ) -> Option<PathResults> {
        let previous = std::mem::take(&mut self.concluded_at);
        let mut n_peers = 0;
        let mut is_testing = false;
        for (cidr, health) in peers {
            n_peers += 1;
            is_testing |= health == PathHealth::Testing;
            let concluded_at = match health {
                PathHealth::Testing | PathHealth::Untested => previous.get(&cidr).copied(),
                _ => Some(now),
            };
            let concluded_at = concluded_at.filter(|it| now < *it + RESULT_LIFETIME);
            self.concluded_at.extend(concluded_at.map(|it| (cidr, it)));
        }
        // The host's own CIDR joins the ranges on both sides of it.
        let own = (!self.concluded_at.is_empty()).then_some(self.own_cidr);
        let tested = self.concluded_at.keys().copied().chain(own).filter_map(range);
        let results = PathResults::new(tested.collect(), local.filter_map(range).collect());
        let due_at = match self.published {
            None if is_testing => self.started_at + START_DELAY,
            _ => self.quiet_until,
        };
        let has_changed = self.published.as_ref() != Some(&results);
        self.deadline = (has_changed && now < due_at).then_some(due_at);
        if !has_changed || now < due_at {
            return None;
        }
        self.quiet_until = now + publish_interval(n_peers);
        self.published = Some(results.clone());
        Some(results)
    }

    /// When a change that was held back is due.
    pub fn deadline(&self) -> Option<Duration> {
        self.deadline
    }
}

fn range(cidr: Cidr) -> Option<AddressRange> {
    let first = ipv4(cidr.first_address())?;
    let host_bits = !ipv4(cidr.netmask())?.to_bits();
    Some([first, Ipv4Addr::from_bits(first.to_bits() | host_bits)])
}

#[cfg(test)]
mod tests {
    use super::PathHealth::{Silent, Testing, Untested, Working};
    use super::*;

    fn cidr(index: u32) -> Cidr {
        Cidr::new(Ipv4Addr::from_bits(0x0a00_0000 + (index << 8)), 24).unwrap()
    }

    #[test]
    fn only_a_lasting_change_is_published() {
        let mut publisher = ResultPublisher::new(cidr(0), Duration::ZERO);
        for (second, health, expected) in [
            (0, Testing, None),
            (1, Working, Some(true)),
            (5, Testing, None),
            (10, Silent, None),
            (100, Untested, None),
            (130, Testing, Some(false)),
            (140, Working, Some(true)),
        ] {
            let now = Duration::from_secs(second);
            let results = publisher.update(now, [(cidr(1), health)].into_iter(), [].into_iter());
            assert_eq!(results.map(|it| it.is_tested([10, 0, 1, 0].into())), expected, "{second}");
        }
    }

    #[test]
    fn joins_to_a_large_cluster_share_a_write() {
        let mut publisher = ResultPublisher::new(cidr(0), Duration::ZERO);
        let writes = (0..100).filter(|second| {
            let peers = (1..=300 + second).map(|it| (cidr(it), Working));
            publisher.update(Duration::from_secs((*second).into()), peers, [].into_iter()).is_some()
        });
        assert_eq!(writes.collect::<Vec<u32>>(), [0, 60]);
        assert_eq!(publisher.deadline(), Some(Duration::from_secs(132)));
    }
}
