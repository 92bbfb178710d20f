//! Names of a node's network resources on the host, so that several kactor nodes can share a host and `kactor down
//! --purge` finds the resources of one node.
//!
//! The names are derived from `NetworkConfig::node_id`. Interface names are limited to 15 bytes, so a long ID is
//! replaced by a hash. Invariant: every link of a node is its bridge, one of its tunnel devices, or has one of its
//! pod link prefixes, and no link of another node or program matches these names.

use std::net::IpAddr;

use sha2::{Digest, Sha256};

/// IFNAMSIZ without the terminating NUL.
const LINK_NAME_LEN_MAX: usize = 15;

/// Much higher than usual metrics, so that another route to the same network takes precedence.
const ROUTE_METRIC_MIN: u32 = 1 << 24;

/// The interface and nftables table names of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkNames {
    /// The bridge that the node's pods are attached to.
    pub bridge: String,
    /// The VXLAN device for pods on hosts that are not directly reachable.
    pub tunnel: String,
    /// The TUN device that replaces the VXLAN device when encryption is enabled. `encrypted_table` is the nftables
    /// table that then blocks pod traffic on other interfaces.
    pub encrypted_tunnel: String,
    pub encrypted_table: String,
    /// The VXLAN device for pods on nodes that run flannel.
    pub flannel_tunnel: String,
    /// The metric that identifies this node's routes.
    pub route_metric: u32,
    /// Name prefix of the host side of each pod's veth pair. Monitoring tools leave out `veth*`. Docker and CNI
    /// plugins continue with hex digits, so the `k` keeps their links from matching.
    pod_link_prefix: String,
    legacy_pod_link_prefix: String,
    /// The nftables table.
    pub table: String,
    /// The nftables table for NetworkPolicies. `table` never contains a dot, so the names cannot collide.
    pub policy_table: String,
}

impl NetworkNames {
    pub fn for_node(node_id: &str) -> Self {
        let readable = format!("kb-{node_id}");
        let is_safe_name = node_id.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-');
        let bridge = if is_safe_name && readable.len() <= LINK_NAME_LEN_MAX {
            readable
        } else {
            format!("kb_{}", digest(node_id, 12)) // `_` distinguishes a hash from an ID that looks like one.
        };
        let sanitize = |it: char| if it.is_ascii_alphanumeric() || it == '-' { it } else { '_' };
        let table = if is_safe_name && node_id.len() <= 64 {
            format!("kactor_{node_id}")
        } else {
            let text: String = node_id.chars().take(32).map(sanitize).collect();
            format!("kactor_{text}_{}", digest(node_id, 12))
        };
        let tunnel = format!("kx{}", digest(node_id, 13));
        let metric = u32::from_str_radix(&digest(node_id, 6), 16).expect("six hexadecimal digits");
        let (route_metric, policy_table) = (ROUTE_METRIC_MIN + metric, format!("{table}.policies"));
        let (encrypted_tunnel, encrypted_table) =
            (tunnel.replacen("kx", "ke", 1), format!("{table}.encrypted"));
        Self {
            bridge,
            flannel_tunnel: tunnel.replacen("kx", "kf", 1),
            tunnel,
            encrypted_tunnel,
            encrypted_table,
            route_metric,
            pod_link_prefix: format!("vethk{}", alphanumeric_digest(node_id, 4)),
            legacy_pod_link_prefix: format!("kv{}", digest(node_id, 5)),
            table,
            policy_table,
        }
    }

    /// The table that lets other nodes' tunnel packets pass the host's firewall.
    pub fn peers_table(&self) -> String {
        format!("{}.peers", self.table)
    }

    /// The table that sends open connections on to the node that had a load balancer address.
    pub fn hand_over_table(&self) -> String {
        format!("{}.hand-over", self.table)
    }

    /// The table that lets nodes that are not kactor hosts query cluster DNS.
    pub fn dns_table(&self) -> String {
        format!("{}.dns", self.table)
    }

    /// Returns the name of the host side of a new pod's veth pair.
    pub fn pod_link(&self, pod_uid: &str) -> String {
        format!("{}{}", self.pod_link_prefix, alphanumeric_digest(pod_uid, 6))
    }

    /// Returns the name of the link that has the address of cluster DNS in CNI mode. Plugins that look for the node's
    /// address, as Calico does, skip `veth*`. It is named like a pod's link, so that kactor 0.3 takes it for its own
    /// after a rollback: it would report an overlap with the Service CIDR on any other, and never remove it.
    pub fn dns_link(&self) -> String {
        self.pod_link("cluster DNS")
    }

    /// Returns the name that kactor 0.2 and earlier give to a pod's link. Running pods keep it.
    pub fn legacy_pod_link(&self, pod_uid: &str) -> String {
        format!("{}{}", self.legacy_pod_link_prefix, digest(pod_uid, 8))
    }

    /// Returns every name that the link of a running pod can have.
    pub fn pod_link_names(&self, pod_uid: &str) -> [String; 2] {
        [self.pod_link(pod_uid), self.legacy_pod_link(pod_uid)]
    }

    /// Returns the address label (`IFA_LABEL`) for the IP addresses that this node adds to host interfaces. It differs
    /// from every interface name, because some tools display a label as if it were an interface.
    pub fn address_label(&self) -> String {
        self.tunnel.replacen("kx", "ka", 1)
    }

    pub fn owns_link(&self, name: &str) -> bool {
        name == self.bridge
            || name == self.tunnel
            || name == self.encrypted_tunnel
            || name == self.flannel_tunnel
            || self.is_pod_link(name)
    }

    pub(crate) fn is_pod_link(&self, name: &str) -> bool {
        let prefixes = [&self.pod_link_prefix, &self.legacy_pod_link_prefix];
        name.len() == LINK_NAME_LEN_MAX && prefixes.iter().any(|it| name.starts_with(*it))
    }
}

/// Formats an address for the name of a chain or a set. `nft` cannot load a name that contains a colon.
pub(crate) fn address_in_name(address: IpAddr) -> String {
    address.to_string().replace(':', "_")
}

/// The alternative name of a pod's interface once it has been given these addresses and gateways.
pub(crate) fn completion_mark(addresses: &[(IpAddr, IpAddr)]) -> String {
    let text: String =
        addresses.iter().map(|(address, gateway)| format!("{address} {gateway} ")).collect();
    format!("kactor{}", digest(&text, 8))
}

fn digest(text: &str, len: usize) -> String {
    hex::encode(Sha256::digest(text.as_bytes()))[..len].to_owned()
}

/// Like `digest`, but with almost six bits per character.
fn alphanumeric_digest(text: &str, len: usize) -> String {
    const ALPHABET: &[u8] = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
    let character = |byte: &u8| char::from(ALPHABET[usize::from(*byte) % ALPHABET.len()]);
    Sha256::digest(text.as_bytes())[..len].iter().map(character).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Running pods are found by these names after an upgrade.
    #[test]
    fn pod_link_names_are_stable_and_match_no_foreign_link() {
        let names = NetworkNames::for_node("one");
        assert_eq!(names.pod_link_names("4c1f"), ["vethkUm9NUsMQuQ", "kv7692cb41c30ee"]);
        assert!(names.owns_link(&names.legacy_pod_link("4c1f")));
        for foreign in ["veth0", "veth1a2b3c4", "veth1a2b3c4d5e6", "vethkUm9Nx"] {
            assert!(!names.owns_link(foreign), "{foreign}");
        }
    }

    #[test]
    fn names_fit_kernel_limits_and_differ_between_nodes() {
        let long = "a-node-with-a-very-long-name";
        for node_id in ["kactor", "a", long, "über", ""] {
            let names = NetworkNames::for_node(node_id);
            assert!(names.bridge.len() <= LINK_NAME_LEN_MAX, "{names:?}");
            assert_eq!(names.pod_link("4c1f").len(), LINK_NAME_LEN_MAX);
            assert!(names.table.len() < 128 && names.table.is_ascii(), "{names:?}");
            assert!(names.owns_link(&names.bridge) && names.owns_link(&names.pod_link("4c1f")));
        }
        let (first, second) = (NetworkNames::for_node("one"), NetworkNames::for_node("other"));
        assert_eq!((first.bridge.as_str(), first.table.as_str()), ("kb-one", "kactor_one"));
        assert_eq!(first.tunnel.len(), LINK_NAME_LEN_MAX);
        assert!(first.owns_link(&first.tunnel) && !first.owns_link(&second.tunnel));
        assert_ne!(first.route_metric, second.route_metric);
        assert!(!first.owns_link(&second.bridge) && !first.owns_link(&second.pod_link("4c1f")));
        assert_ne!(
            NetworkNames::for_node(long).bridge,
            NetworkNames::for_node(&format!("{long}2")).bridge
        );
    }
}
