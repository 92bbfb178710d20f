//! Round-robin selection of a control host, without I/O.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

/// How long a host stays at the end of the connection order after a failed connection attempt.
const FAILURE_PENALTY: Duration = Duration::from_secs(5);

/// The round-robin position and recent connection failures.
#[derive(Debug, Default)]
pub struct HostBalancer {
    next_index: usize,
    /// When the penalty of each failed host expires.
    penalized_until: BTreeMap<SocketAddr, Duration>,
}

impl HostBalancer {
    /// The order in which to try the hosts: rotated by one for each connection, with recently failed hosts last.
    pub fn order(&mut self, targets: &[SocketAddr], now: Duration) -> Vec<SocketAddr> {
        self.penalized_until.retain(|address, expiry| *expiry > now && targets.contains(address));
        if targets.is_empty() {
            return Vec::new();
        }
        let mut order = targets.to_vec();
        order.rotate_left(self.next_index % targets.len());
        self.next_index = self.next_index.wrapping_add(1);
        order.sort_by_key(|it| self.penalized_until.contains_key(it)); // The stable sort preserves the rotation.
        order
    }

    pub fn record_failure(&mut self, target: SocketAddr, now: Duration) {
        self.penalized_until.insert(target, now + FAILURE_PENALTY);
    }

    pub fn record_success(&mut self, target: SocketAddr) {
        self.penalized_until.remove(&target);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosts() -> Vec<SocketAddr> {
        ["192.0.2.1:6443", "192.0.2.2:6443", "192.0.2.3:6443"].map(|it| it.parse().unwrap()).into()
    }

    #[test]
    fn connections_rotate_round_robin() {
        let (hosts, mut balancer) = (hosts(), HostBalancer::default());
        let first_choices: Vec<_> =
            (0..6).map(|_| balancer.order(&hosts, Duration::ZERO)[0]).collect();
        assert_eq!(first_choices, [hosts.clone(), hosts].concat());
        assert_eq!(balancer.order(&[], Duration::ZERO), []);
    }

    #[test]
    fn failed_host_is_tried_last_until_penalty_expires() {
        let (hosts, mut balancer) = (hosts(), HostBalancer::default());
        balancer.record_failure(hosts[0], Duration::ZERO);
        for _ in 0..3 {
            let order = balancer.order(&hosts, Duration::from_secs(1));
            assert_eq!((order.len(), order[2]), (3, hosts[0]));
        }
        assert_eq!(balancer.order(&hosts, FAILURE_PENALTY)[0], hosts[0], "the penalty has expired");
        balancer.record_failure(hosts[1], FAILURE_PENALTY);
        balancer.record_success(hosts[1]);
        assert_eq!(balancer.order(&hosts, FAILURE_PENALTY)[0], hosts[1]);
    }
}
