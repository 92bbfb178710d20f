//! Chooses addresses to try for hosts that are not at their recorded address. Any host's address may have changed while
//! this host was down. This module does no I/O.
//!
//! A missing host is dialed at these addresses in turn: its recorded address, the addresses at which other hosts reach
//! it, and the addresses given with `kactor up --peer`. The certificate identifies whichever host responds, so a wrong
//! address only costs one attempt.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use kactor_protocol::HostId;

/// An address for each host.
pub(crate) type PeerAddresses = BTreeMap<HostId, SocketAddr>;

#[derive(Debug, Default)]
pub(crate) struct PeerSearch {
    /// Addresses from `--peer`. It is not known which host each belongs to.
    hints: Vec<SocketAddr>,
    n_rounds: usize,
    /// For each missing host: its recorded address when it went missing, and the address tried last.
    attempts: BTreeMap<HostId, (SocketAddr, SocketAddr)>,
}

impl PeerSearch {
    pub fn new(hints: Vec<SocketAddr>) -> Self {
        Self { hints, ..Self::default() }
    }

    /// Returns the next round's address overrides. `recorded` has the hosts that this host dials, `live` the addresses
    /// of this host's current connections, and `reported` the addresses of other hosts' connections.
    pub fn next_round(
        &mut self,
        recorded: &PeerAddresses,
        live: &PeerAddresses,
        reported: &BTreeMap<HostId, BTreeSet<SocketAddr>>,
    ) -> PeerAddresses {
        // An updated record takes precedence over earlier attempts.
        self.attempts
            .retain(|host, (recorded_address, _)| recorded.get(host) == Some(recorded_address));
        // A host counts as found once one of its two connections is live. Dial the other at the same address.
        for (host, (_, current_address)) in &mut self.attempts {
            *current_address = live.get(host).copied().unwrap_or(*current_address);
        }
        let missing: Vec<_> = recorded.iter().filter(|it| !live.contains_key(it.0)).collect();
        let (hinted_host_index, cycle) =
            (self.n_rounds % (missing.len() + 1), self.n_rounds / (missing.len() + 1));
        self.n_rounds += 1;
        for (nth, (host, recorded_address)) in missing.into_iter().enumerate() {
            // An address belongs to one host, and dialing it as another host would break the existing connection to
            // that address. So the hints are tried for only one host at a time.
            let guesses: Vec<SocketAddr> = match nth == hinted_host_index {
                true => self
                    .hints
                    .iter()
                    .filter(|it| !live.values().any(|address| address == *it))
                    .copied()
                    .collect(),
                false => Vec::new(),
            };
            let known_addresses = [*recorded_address]
                .into_iter()
                .chain(reported.get(host).into_iter().flatten().copied());
            let candidates = if guesses.is_empty() { known_addresses.collect() } else { guesses };
            self.attempts
                .insert(host.clone(), (*recorded_address, candidates[cycle % candidates.len()]));
        }
        let moved = self
            .attempts
            .iter()
            .filter(|(_, (recorded_address, current_address))| current_address != recorded_address);
        moved.map(|(host, (_, current_address))| (host.clone(), *current_address)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(name: &str) -> HostId {
        HostId::new(name).unwrap()
    }

    fn address_of(last_octet: u8) -> SocketAddr {
        ([192, 0, 2, last_octet], 6443).into()
    }

    /// Parses addresses: `a1` is host a at 192.0.2.1.
    fn addresses(specs: &[&str]) -> PeerAddresses {
        let address = |it: &&str| (host(&it[..1]), address_of(it[1..].parse().unwrap()));
        specs.iter().map(address).collect()
    }

    fn describe(addresses: &PeerAddresses) -> String {
        let describe_one = |(host, it): (&HostId, &SocketAddr)| {
            format!("{host}{}", it.ip().to_string().rsplit('.').next().unwrap())
        };
        addresses.iter().map(describe_one).collect::<Vec<_>>().join(" ")
    }

    /// Returns the overrides of each of `n` rounds.
    fn rounds(search: &mut PeerSearch, live: &[&str], reported: &[&str], n: usize) -> Vec<String> {
        let mut others: BTreeMap<HostId, BTreeSet<SocketAddr>> = BTreeMap::new();
        for (host, address) in addresses(reported) {
            others.entry(host).or_default().insert(address);
        }
        let recorded = addresses(&["a1", "b2"]);
        (0..n).map(|_| describe(&search.next_round(&recorded, &addresses(live), &others))).collect()
    }

    #[test]
    fn tries_peer_hint_for_one_host_at_a_time() {
        let mut search = PeerSearch::new(vec![address_of(11)]);
        assert_eq!(rounds(&mut search, &["a1", "b2"], &[], 1), [""], "no host is missing");
        let mut search = PeerSearch::new(vec![address_of(11)]);
        assert_eq!(rounds(&mut search, &[], &[], 4), ["a11", "b11", "", "a11"]);
        // Host `a` was found at the `--peer` address, so that address is not tried for `b`.
        assert_eq!(rounds(&mut search, &["a11"], &[], 4), ["a11"; 4]);
    }

    #[test]
    fn alternates_between_reported_and_recorded_address() {
        let mut search = PeerSearch::new(Vec::new());
        let seen = rounds(&mut search, &["a1"], &["b12"], 6);
        assert!(seen.contains(&"b12".to_owned()) && seen.contains(&String::new()), "{seen:?}");
    }

    #[test]
    fn connection_replaces_the_address_that_was_being_tried() {
        for (live, expected) in [("b2", ""), ("b12", "b12"), ("b22", "b22")] {
            let mut search = PeerSearch::new(Vec::new());
            assert_eq!(rounds(&mut search, &["a1"], &["b12"], 3), ["", "", "b12"]);
            assert_eq!(rounds(&mut search, &["a1", live], &[], 2), [expected; 2]);
        }
    }

    #[test]
    fn updated_record_clears_override() {
        let mut search = PeerSearch::new(vec![address_of(11)]);
        assert_eq!(rounds(&mut search, &["b2"], &[], 1), ["a11"]);
        let (live, no_reports) = (addresses(&["a11"]), BTreeMap::new());
        assert_eq!(describe(&search.next_round(&addresses(&["a11"]), &live, &no_reports)), "");
        assert_eq!(
            describe(&search.next_round(&PeerAddresses::new(), &live, &no_reports)),
            "",
            "the host left the cluster"
        );
    }
}
