//! Where the other hosts are, and where else to look for them. This module does no I/O.
//!
//! A host is its key. It is dialed at its recorded address, or at the one that the join proved, until that key answers a
//! handshake somewhere else. All other evidence only adds a candidate, which is probed beside the dialing, so a wrong clue
//! never delays a connection.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;

use kactor_protocol::HostId;
use kactor_protocol::cluster::ProvedAddress;

use crate::directory::HostEntry;

/// The length of each list of candidates.
const CANDIDATES_MAX: usize = 8;
/// A round probes this many candidates, and as many addresses of workers.
const PROBES_MAX: usize = 16;

/// An address for each host.
pub type PeerAddresses = BTreeMap<HostId, SocketAddr>;

#[derive(Debug, Default)]
pub(crate) struct AddressBook {
    proved: Option<ProvedAddress>,
    dialed: BTreeMap<HostId, DialedHost>,
    /// The recorded addresses of the hosts that only dial in.
    workers: PeerAddresses,
    /// From `--peer`, and from the names of `--peer` and `--join`.
    hints: BTreeSet<SocketAddr>,
    /// The sources of failed handshakes. Anybody can add one, so each is probed once and displaces no other clue.
    strangers: Candidates,
    /// `None` on a worker.
    own: Option<SocketAddr>,
    own_former: Candidates,
    n_rounds: usize,
}

#[derive(Debug)]
struct DialedHost {
    key_hash: Option<[u8; 32]>,
    recorded: SocketAddr,
    confirmed: Option<SocketAddr>,
    candidates: Candidates,
}

/// The newest addresses of one source.
#[derive(Debug, Default)]
struct Candidates(VecDeque<SocketAddr>);

impl Candidates {
    fn add(&mut self, address: SocketAddr) {
        self.0.retain(|it| *it != address);
        self.0.truncate(CANDIDATES_MAX - 1);
        self.0.push_front(address);
    }
}

impl AddressBook {
    pub fn new(proved: Option<ProvedAddress>) -> Self {
        Self { proved, ..Self::default() }
    }

    /// Replaces the records. A changed record is newer than any handshake, and a new key is a new host.
    pub fn set_hosts<'a>(&mut self, hosts: impl Iterator<Item = (&'a HostId, &'a HostEntry)>) {
        let mut previous = std::mem::take(&mut self.dialed);
        self.workers.clear();
        for (host, entry) in hosts {
            let Some(recorded) = entry.address else { continue };
            if !entry.dial {
                self.workers.insert(host.clone(), recorded);
                continue;
            }
            let key_hash = entry.key_hash;
            let proved =
                self.proved.as_ref().filter(|it| it.host == *host && it.recorded == recorded);
            let confirmed = proved.map(|it| it.address);
            let candidates = Candidates(confirmed.into_iter().collect());
            let new = DialedHost { key_hash, recorded, confirmed, candidates };
            let mut known =
                previous.remove(host).filter(|it| it.key_hash == key_hash).unwrap_or(new);
            if known.recorded != recorded {
                known.candidates.add(known.confirmed.take().unwrap_or(known.recorded));
                known.recorded = recorded;
            }
            self.dialed.insert(host.clone(), known);
        }
    }

    pub fn set_own_address(&mut self, address: SocketAddr) {
        if let Some(former) = self.own.replace(address).filter(|it| *it != address) {
            self.own_former.add(former);
        }
    }

    pub fn set_hints(&mut self, hints: impl IntoIterator<Item = SocketAddr>) {
        self.hints = hints.into_iter().take(PROBES_MAX).collect();
    }

    pub fn hints(&self) -> Vec<SocketAddr> {
        self.hints.iter().copied().collect()
    }

    pub fn add_candidate(&mut self, host: &HostId, address: SocketAddr) {
        if let Some(known) = self.dialed.get_mut(host) {
            known.candidates.add(address);
        }
    }

    /// A worker has no server certificate, so a failed handshake is all that it sees of a control host's probe.
    pub fn add_stranger(&mut self, address: SocketAddr) {
        if self.own.is_none() {
            self.strangers.add(address);
        }
    }

    /// Records that this key has answered a handshake at the address.
    pub fn confirm(&mut self, host: &HostId, key_hash: [u8; 32], address: SocketAddr) {
        for (name, known) in &mut self.dialed {
            if name == host && known.key_hash.is_none_or(|it| it == key_hash) {
                known.confirmed = Some(address);
            } else if known.confirmed == Some(address) {
                known.confirmed = None;
            }
        }
    }

    /// The address at which to dial each host.
    pub fn addresses(&self) -> PeerAddresses {
        self.dialed
            .iter()
            .map(|(host, it)| (host.clone(), it.confirmed.unwrap_or(it.recorded)))
            .collect()
    }

    /// Returns the addresses at which to ask who is there. `live` has the addresses of the connected hosts.
    pub fn next_probes(&mut self, live: &PeerAddresses) -> Vec<SocketAddr> {
        let strangers = std::mem::take(&mut self.strangers);
        let missing = || self.dialed.iter().filter(|it| !live.contains_key(it.0)).map(|it| it.1);
        // Workers can find this host unless it has moved.
        let seeks_workers =
            !self.own_former.0.is_empty() && self.workers.keys().any(|it| !live.contains_key(it));
        if missing().next().is_none() && !seeks_workers {
            return Vec::new();
        }
        // A dialer reports whoever answers, so its address needs no probe.
        let dialing = missing().map(|it| it.confirmed.unwrap_or(it.recorded));
        let covered: BTreeSet<SocketAddr> =
            dialing.chain(live.values().copied()).chain(self.own).collect();
        let mut candidates = self.hints.clone();
        candidates.extend(strangers.0.iter().chain(&self.own_former.0));
        // Hosts may have traded addresses, so those of the connected ones count too.
        for known in self.dialed.values() {
            candidates.insert(known.recorded);
            candidates.extend(&known.candidates.0);
        }
        let workers: BTreeSet<SocketAddr> =
            self.workers.values().copied().filter(|it| !candidates.contains(it)).collect();
        let mut probes = Vec::new();
        for mut group in [candidates, workers] {
            group.retain(|it| !covered.contains(it) && it.port() != 0 && !it.ip().is_unspecified());
            let start = self.n_rounds.wrapping_mul(PROBES_MAX) % group.len().max(1);
            probes.extend(
                group.iter().copied().cycle().skip(start).take(group.len().min(PROBES_MAX)),
            );
        }
        self.n_rounds = self.n_rounds.wrapping_add(1);
        probes
    }
}

/// A dual-stack socket reports IPv4-mapped addresses, which an IPv4 socket cannot dial.
pub(crate) fn canonical(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(index: u8) -> HostId {
        HostId::new(format!("h{index}")).unwrap()
    }

    fn at(index: u8) -> SocketAddr {
        ([192, 0, 2, index], 6443).into()
    }

    fn entry(key: u8, address: u8) -> HostEntry {
        HostEntry {
            key_hash: Some([key; 32]),
            roles: Vec::new(),
            address: Some(at(address)),
            dial: true,
        }
    }

    /// Host N has the key N and is recorded at the address N. Control hosts come first, and workers know only them.
    fn book_of(own: u8, n_control: u8, n_hosts: u8) -> AddressBook {
        let mut book = AddressBook::default();
        let known = (0..n_hosts).filter(|it| *it != own && own.min(*it) < n_control);
        let hosts: BTreeMap<_, _> = known
            .map(|it| (host(it), HostEntry { dial: it < n_control, ..entry(it, it) }))
            .collect();
        book.set_hosts(hosts.iter());
        if own < n_control {
            book.set_own_address(at(own));
        }
        book
    }

    /// Runs the hosts at these addresses, and returns how many others each is connected to.
    fn connect(n_control: u8, places: &[u8]) -> Vec<usize> {
        let n_hosts = places.len() as u8;
        let place = |it: u8| at(places[usize::from(it)]);
        let mut books: Vec<_> = (0..n_hosts).map(|it| book_of(it, n_control, n_hosts)).collect();
        let mut live = vec![PeerAddresses::new(); places.len()];
        (0..n_control).for_each(|it| books[usize::from(it)].set_own_address(place(it)));
        for from in (0..3).flat_map(|_| 0..n_hosts) {
            let own = usize::from(from);
            let mut dialed = books[own].addresses();
            dialed.retain(|it, _| !live[own].contains_key(it));
            let probes = books[own].next_probes(&live[own]);
            for address in dialed.into_values().chain(probes) {
                let Some(to) = (0..n_hosts).find(|it| place(*it) == address) else { continue };
                match to < n_control {
                    true => books[own].confirm(&host(to), [to; 32], address),
                    false => books[usize::from(to)].add_stranger(place(from)),
                }
                if books[own].addresses().get(&host(to)) == Some(&address) {
                    live[own].insert(host(to), address);
                    live[usize::from(to)].insert(host(from), place(from));
                }
            }
        }
        live.iter().map(BTreeMap::len).collect()
    }

    #[test]
    fn hosts_connect_after_every_permutation_of_their_addresses() {
        for (n_control, expected) in [(1, [4, 1, 1, 1, 1]), (3, [4, 4, 4, 3, 3]), (5, [4; 5])] {
            let choices =
                (0..3125_u32).map(|it| [1, 5, 25, 125, 625].map(|unit: u32| (it / unit % 5) as u8));
            let permutations: Vec<_> =
                choices.filter(|it| BTreeSet::from(*it).len() == 5).collect();
            assert_eq!(permutations.len(), 120);
            for places in permutations {
                assert_eq!(connect(n_control, &places), expected, "{n_control} of {places:?}");
            }
        }
    }

    #[test]
    fn only_control_host_tells_its_workers_of_a_new_address() {
        assert_eq!(connect(1, &[9, 1, 2]), [2, 1, 1]);
    }

    #[test]
    fn only_the_hosts_key_changes_its_address_until_its_record_changes() {
        for (record, expected) in [(entry(0, 0), 7), (entry(0, 3), 3), (entry(9, 0), 0)] {
            let mut book = book_of(1, 1, 2);
            book.set_hints([at(5)]);
            book.add_stranger(at(6));
            book.add_candidate(&host(0), at(7));
            book.confirm(&host(0), [9; 32], at(8));
            assert_eq!(book.addresses()[&host(0)], at(0));
            assert_eq!(book.next_probes(&PeerAddresses::new()), [5, 6, 7].map(at));
            book.confirm(&host(0), [0; 32], at(7));
            assert_eq!(book.next_probes(&PeerAddresses::new()), [0, 5].map(at));
            book.set_hosts([(&host(0), &record)].into_iter());
            assert_eq!(book.addresses()[&host(0)], at(expected));
        }
    }

    #[test]
    fn address_of_the_join_is_dialed_first_while_the_record_is_unchanged() {
        for (recorded, dialed, probes) in [(0, 7, vec![at(0)]), (3, 3, Vec::new())] {
            let proved = ProvedAddress { host: host(0), address: at(7), recorded: at(0) };
            let mut book = AddressBook::new(Some(proved));
            book.set_hosts([(&host(0), &entry(0, recorded))].into_iter());
            assert_eq!(book.addresses()[&host(0)], at(dialed));
            assert_eq!(book.next_probes(&PeerAddresses::new()), probes);
        }
    }

    #[test]
    fn search_is_bounded_reaches_all_workers_and_ends() {
        let mut book = book_of(0, 2, 100);
        (100..200).for_each(|it| book.add_candidate(&host(1), at(it)));
        let mut probed = BTreeSet::new();
        for _ in 0..7 {
            let probes = book.next_probes(&PeerAddresses::new());
            assert_eq!(probes.len(), CANDIDATES_MAX + PROBES_MAX);
            probed.extend(probes);
        }
        assert_eq!(probed.len(), 98 + CANDIDATES_MAX);
        assert!(book.next_probes(&PeerAddresses::from([(host(1), at(1))])).is_empty());
    }
}
