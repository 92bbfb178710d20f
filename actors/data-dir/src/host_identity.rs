//! What a host saves about its cluster outside the store: its own identity and the last known addresses of the other
//! hosts.
//!
//! Startup needs this before the store or any connection is available. It is written when the host joins and whenever
//! the other hosts change. Losing it prevents a control host from finding the others, but never loses data.

use std::net::{Ipv4Addr, SocketAddr};

use kactor_cluster::host::{HostRole, KnownHost};
use kactor_protocol::cluster::ProvedAddress;
use serde::{Deserialize, Serialize};

use crate::copies::ProtectedFile;
use crate::runtime_kind::RuntimeKind;
use crate::{DataDir, stored_file};

/// The content of `hosts.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HostIdentity {
    /// This host's name in the cluster. It is bound to the key in `host/host.key`.
    pub node: String,
    pub role: HostRole,
    /// Whether this host joined an existing cluster. If so, it never bootstraps one of its own.
    pub joined: bool,
    /// Whether this host was in a multi-host cluster before a restore or recovery made it the first host. If so, its
    /// saved flags still apply.
    #[serde(default, rename = "wasOneOfSeveral")]
    pub was_in_multi_host_cluster: bool,
    /// The cluster's CA, in PEM.
    pub ca: String,
    /// The flags that this host was started with, so that the next start needs none.
    pub listen: SocketAddr,
    pub runtime: RuntimeKind,
    /// A worker's kubelet address, where local commands connect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubelet: Option<SocketAddr>,
    pub pod_cidr: String,
    pub service_cidr: String,
    /// The store revision that `hosts` was read at; 0 if the list came from the join response.
    pub revision: u64,
    /// The last known hosts of the cluster, including this one.
    pub hosts: Vec<KnownHost>,
    /// Addresses of other hosts given with `up --peer`, after their addresses changed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub peers: Vec<SocketAddr>,
    /// The `NAME:PORT` values of the last `--peer`, or else of `--join`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub peer_names: Vec<String>,
    /// The address from which this host joined, and which its Node has. A host that joined with 0.3 or earlier has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub joined_from: Option<Ipv4Addr>,
    /// Where this host reached a control host when it joined, if the cluster records another address for that one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub joined_through: Option<ProvedAddress>,
}

impl HostIdentity {
    /// Whether the saved flags apply to later starts, because other hosts depend on them.
    pub fn reuses_saved_flags(&self) -> bool {
        self.joined || self.was_in_multi_host_cluster || self.hosts.len() > 1
    }

    /// Whether the saved pod and Service CIDRs override the flags.
    pub fn has_fixed_cidrs(&self) -> bool {
        self.joined || self.was_in_multi_host_cluster || self.is_dual_stack()
    }

    pub fn is_dual_stack(&self) -> bool {
        self.service_cidr.contains(',')
    }

    /// The hash of the key that the other hosts expect from this one, if it is known.
    pub fn registered_key(&self) -> Option<[u8; 32]> {
        self.hosts.iter().find(|it| it.host.as_str() == self.node).map(|it| it.key_hash.0)
    }

    /// Whether the cluster has other hosts to connect to.
    pub fn has_other_hosts(&self) -> bool {
        self.hosts.iter().any(|it| it.host.as_str() != self.node)
    }

    /// Returns `None` if the directory has no cluster yet, or a single-host cluster from before this file existed.
    pub fn read(dir: &DataDir) -> anyhow::Result<Option<Self>> {
        stored_file::read(&dir.hosts_file(), "`kactor up` repairs the file or says what to do")
    }

    /// Writes the file atomically.
    pub fn write(&self, dir: &DataDir) -> anyhow::Result<()> {
        ProtectedFile::Hosts.write(dir, &stored_file::encode(self)?)
    }
}

#[cfg(test)]
impl HostIdentity {
    /// The identity of a joined control host that runs no pods, for tests.
    pub fn for_member(node: &str) -> Self {
        Self {
            node: node.to_owned(),
            role: HostRole::Control,
            joined: true,
            was_in_multi_host_cluster: false,
            ca: "CA".to_owned(),
            listen: SocketAddr::from(([127, 0, 0, 1], 7443)),
            runtime: RuntimeKind::None,
            kubelet: None,
            pod_cidr: "10.244.0.0/16".to_owned(),
            service_cidr: "10.96.0.0/16".to_owned(),
            revision: 70,
            hosts: Vec::new(),
            peers: Vec::new(),
            peer_names: Vec::new(),
            joined_from: None,
            joined_through: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use kactor_text::format::error_chain;

    use super::*;

    #[test]
    fn round_trips_and_is_private() {
        use std::os::unix::fs::PermissionsExt;
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::find(Some(temp.path())).unwrap();
        assert_eq!(HostIdentity::read(&dir).unwrap(), None);
        let identity = HostIdentity::for_member("n2");
        identity.write(&dir).unwrap();
        assert_eq!(HostIdentity::read(&dir).unwrap(), Some(identity));
        let mode = std::fs::metadata(dir.hosts_file()).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        std::fs::write(dir.hosts_file(), "not json").unwrap();
        let error = error_chain(&HostIdentity::read(&dir).unwrap_err());
        assert!(error.contains("hosts.json") && error.contains("kactor up"), "{error}");
    }

    #[test]
    fn reads_peer_names() {
        let golden = include_str!("formats/hosts.1.peer-names.json");
        let identity: HostIdentity = serde_json::from_str(golden).unwrap();
        assert_eq!(identity.peer_names, ["control.test:6443"]);
        kactor_test_support::stored_file::check_first_format(golden, &identity);
    }

    #[test]
    fn reads_address_of_join() {
        let golden = include_str!("formats/hosts.1.joined-from.json");
        let identity: HostIdentity = serde_json::from_str(golden).unwrap();
        assert_eq!(identity.joined_from, Some(Ipv4Addr::new(10, 0, 0, 2)));
        kactor_test_support::stored_file::check_first_format(golden, &identity);
    }

    #[test]
    fn reads_address_that_the_join_reached() {
        let golden = include_str!("formats/hosts.1.joined-through.json");
        let identity: HostIdentity = serde_json::from_str(golden).unwrap();
        assert_eq!(identity.joined_through.as_ref().unwrap().address.to_string(), "10.0.0.1:6443");
        kactor_test_support::stored_file::check_first_format(golden, &identity);
    }

    #[test]
    fn reads_first_released_format() {
        let released = include_str!("formats/hosts.1.json");
        let known_host = |index: u16, hash: &str| KnownHost {
            host: kactor_protocol::HostId::new(format!("c{index}")).unwrap(),
            address: ([127, 0, 0, 1], 9043 + 100 * index).into(),
            key_hash: hash.parse().unwrap(),
            role: HostRole::Control,
        };
        let json: kactor_json::Value = serde_json::from_str(released).unwrap();
        let identity = HostIdentity {
            node: "c2".to_owned(),
            role: HostRole::Control,
            joined: true,
            was_in_multi_host_cluster: false,
            ca: json["ca"].as_str().unwrap().to_owned(),
            listen: "127.0.0.1:9243".parse().unwrap(),
            runtime: RuntimeKind::None,
            kubelet: None,
            pod_cidr: "10.61.0.0/16".to_owned(),
            service_cidr: "10.62.0.0/16".to_owned(),
            revision: 167,
            hosts: vec![
                known_host(1, "f1fdecbd1564e1982cb5565545130c711197f333e85770a424dc453fb70e0b50"),
                known_host(2, "c1a5947787a57b52846508a6ea4ff4639d35060dd70f72486255473692075f58"),
                known_host(3, "c2c8a887f6b6fd0597110c2eabfaa35d05cf0d364f91e8936fdb028e95345eab"),
            ],
            peers: Vec::new(),
            peer_names: Vec::new(),
            joined_from: None,
            joined_through: None,
        };
        kactor_test_support::stored_file::check_first_format(released, &identity);
    }
}
