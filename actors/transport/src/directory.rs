//! The directory of hosts: the only source of roles, addresses and keys for peer connections.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kactor_protocol::HostId;
use kactor_protocol::cluster::KnownPeer;
use kactor_protocol::message::{PeerIdentity, PeerRole};
use kactor_runtime::watch;

/// A host's entry in the directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostEntry {
    /// The SHA-256 of the host's public key (SubjectPublicKeyInfo). `None` accepts any key that the cluster's CA
    /// certified for the host's name.
    pub key_hash: Option<[u8; 32]>,
    /// The roles that determine which messages the host may send.
    pub roles: Vec<PeerRole>,
    /// The address that the host listens on.
    pub address: Option<SocketAddr>,
    /// Whether the local host dials this host. A host that is not dialed may still dial the local host.
    pub dial: bool,
}

/// The cluster's hosts. Clones share one list, and readers always see a consistent snapshot of it.
#[derive(Clone)]
pub struct HostDirectory {
    hosts: watch::Sender<Arc<BTreeMap<HostId, DirectoryHost>>>,
    /// Apart from the list, because a worker takes every host in that for a control host.
    partners: watch::Sender<Arc<BTreeMap<HostId, DirectoryHost>>>,
    is_loaded: Arc<AtomicBool>,
}

/// An entry with its precomputed `PeerIdentity`, so that one is not built for every frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DirectoryHost {
    pub entry: HostEntry,
    pub peer: PeerIdentity,
}

impl Default for HostDirectory {
    fn default() -> Self {
        Self::new()
    }
}

impl HostDirectory {
    /// Creates an empty directory, which allows no connections.
    pub fn new() -> Self {
        let (hosts, partners) = (watch::Sender::default(), watch::Sender::default());
        Self { hosts, partners, is_loaded: Arc::default() }
    }

    /// Replaces the list. Hosts that were removed or whose key changed are disconnected.
    pub fn set(&self, hosts: BTreeMap<HostId, HostEntry>) {
        let with_identity = |(host, entry): (HostId, HostEntry)| {
            let peer = PeerIdentity { host: host.clone(), roles: entry.roles.clone() };
            (host, DirectoryHost { entry, peer })
        };
        let hosts: BTreeMap<_, _> = hosts.into_iter().map(with_identity).collect();
        self.hosts.send_if_modified(|it| {
            let changed = **it != hosts;
            if changed {
                *it = Arc::new(hosts);
            }
            changed
        });
        self.is_loaded.store(true, Ordering::Release);
    }

    /// Names the hosts that this one exchanges standby copies with. Those that the list lacks are dialed and admitted
    /// for only that.
    pub fn set_partners(&self, peers: &[KnownPeer]) {
        let partner = |it: &KnownPeer| {
            let roles = vec![PeerRole::Partner];
            let (key_hash, address) = (Some(it.key_hash), it.address.parse().ok());
            let entry = HostEntry { key_hash, roles: roles.clone(), address, dial: true };
            (
                it.host.clone(),
                DirectoryHost { entry, peer: PeerIdentity { host: it.host.clone(), roles } },
            )
        };
        let partners = Arc::new(peers.iter().map(partner).collect::<BTreeMap<_, _>>());
        self.partners.send_if_modified(|it| std::mem::replace(it, partners) != *it);
    }

    pub(crate) fn partners(&self) -> Arc<BTreeMap<HostId, DirectoryHost>> {
        self.partners.borrow().clone()
    }

    pub(crate) fn subscribe_to_partners(&self) -> DirectoryChanges {
        DirectoryChanges(self.partners.subscribe())
    }

    /// Whether a list has been set. Until then, the absence of a host says nothing about its membership.
    pub(crate) fn is_loaded(&self) -> bool {
        self.is_loaded.load(Ordering::Acquire)
    }

    pub fn get(&self, host: &HostId) -> Option<HostEntry> {
        self.hosts.borrow().get(host).map(|it| it.entry.clone())
    }

    pub fn snapshot(&self) -> BTreeMap<HostId, HostEntry> {
        self.hosts.borrow().iter().map(|(host, it)| (host.clone(), it.entry.clone())).collect()
    }

    /// Subscribes to all later changes.
    pub fn subscribe(&self) -> DirectoryChanges {
        DirectoryChanges(self.hosts.subscribe())
    }

    pub(crate) fn hosts(&self) -> Arc<BTreeMap<HostId, DirectoryHost>> {
        self.hosts.borrow().clone()
    }
}

/// A subscription to directory changes.
pub struct DirectoryChanges(watch::Receiver<Arc<BTreeMap<HostId, DirectoryHost>>>);

impl DirectoryChanges {
    /// Waits for the next change. Returns `false` once the directory has been dropped.
    pub async fn next(&mut self) -> bool {
        self.0.changed().await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use kactor_protocol::HostId;
    use kactor_protocol::message::PeerRole;

    use super::{HostDirectory, HostEntry};

    #[test]
    fn clones_share_list_and_unchanged_list_wakes_no_subscriber() {
        let (directory, host) = (HostDirectory::new(), HostId::new("n1").unwrap());
        let entry =
            HostEntry { key_hash: None, roles: vec![PeerRole::Worker], address: None, dial: false };
        let mut changes = directory.subscribe();
        directory.clone().set(BTreeMap::from([(host.clone(), entry.clone())]));
        assert_eq!(directory.get(&host), Some(entry.clone()));
        assert!(changes.0.has_changed().unwrap());
        changes.0.mark_unchanged();
        directory.set(BTreeMap::from([(host, entry)]));
        assert!(!changes.0.has_changed().unwrap());
    }
}
