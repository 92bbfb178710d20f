//! Keeps node ports from capturing the traffic of servers on the host, which a wide `--service-node-port-range` allows.
//!
//! Kubernetes' default range belongs to Services, so a cluster that uses it never reads the host's sockets.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr};

use crate::ipam::{DEFAULT_NODE_PORTS, Protocol};
use crate::ruleset::planner::RulesetChange;
use crate::ruleset::{Ruleset, is_host_port};

const PORTS_LISTED_MAX: usize = 10;
/// The kernel's socket tables, each with the state of a socket that waits for clients.
const SOCKET_TABLES: [(&str, Protocol, &str); 4] = [
    ("tcp", Protocol::Tcp, "0A"),
    ("tcp6", Protocol::Tcp, "0A"),
    ("udp", Protocol::Udp, "07"),
    ("udp6", Protocol::Udp, "07"),
];

type Ports = BTreeSet<(Protocol, u16)>;

#[derive(Default)]
pub(super) struct PortConflicts {
    /// The Services' node ports outside the default range.
    unusual: Ports,
    /// Those of them on which a program of the host listens.
    taken: Ports,
}

impl PortConflicts {
    /// Removes the conflicting ports from the change. Returns whether all rules must be written again.
    pub(super) fn update(&mut self, change: &mut RulesetChange) -> bool {
        for port in unusual_ports(&change.before) {
            self.unusual.remove(&port);
        }
        self.unusual.extend(unusual_ports(&change.after));
        let mut taken = if self.unusual.is_empty() { Ports::new() } else { listening_ports() };
        taken.retain(|it| self.unusual.contains(it));
        let has_changed = taken != self.taken;
        self.taken = taken;
        self.remove_from(&mut change.before);
        self.remove_from(&mut change.after);
        has_changed
    }

    pub(super) fn remove_from(&self, rules: &mut Ruleset) {
        if !self.taken.is_empty() {
            rules
                .node_ports
                .retain(|port, chain| !self.taken.contains(port) || is_host_port(chain));
        }
    }

    pub(super) fn problem(&self) -> Option<String> {
        let ports = self.taken.iter().take(PORTS_LISTED_MAX);
        let ports: Vec<String> =
            ports.map(|(protocol, port)| format!("{port}/{protocol}")).collect();
        (!ports.is_empty()).then(|| {
            format!(
                "this node does not serve the node port {}, because a program on the host listens on it; give the \
                 Service another nodePort",
                ports.join(", ")
            )
        })
    }
}

fn unusual_ports(rules: &Ruleset) -> Ports {
    let ports = rules.node_ports.iter().filter(|it| !is_host_port(it.1)).map(|it| *it.0);
    ports.filter(|it| !DEFAULT_NODE_PORTS.contains(&it.1)).collect()
}

fn listening_ports() -> Ports {
    let mut ports = Ports::new();
    for (table, protocol, state) in SOCKET_TABLES {
        // A kernel without IPv6 lacks two of the files.
        let text =
            std::fs::read_to_string(format!("/proc/thread-self/net/{table}")).unwrap_or_default();
        ports.extend(text.lines().filter_map(|it| public_port(it, state)).map(|it| (protocol, it)));
    }
    ports
}

/// Returns the port of a socket in this state, unless it is on loopback, where such node ports do not apply.
fn public_port(line: &str, state: &str) -> Option<u16> {
    let mut fields = line.split_whitespace().skip(1);
    let (address, port) = fields.next()?.split_once(':')?;
    if fields.nth(1)? != state {
        return None;
    }
    // The address is printed as 32-bit words in the host's byte order.
    let words = (0..address.len() / 8)
        .map(|it| u32::from_str_radix(address.get(it * 8..it * 8 + 8)?, 16).ok());
    let bytes: Vec<u8> = words.flatten().flat_map(u32::to_ne_bytes).collect();
    let is_loopback = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(octets) => Ipv4Addr::from(octets).is_loopback(),
        Err(_) => Ipv6Addr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical().is_loopback(),
    };
    u16::from_str_radix(port, 16).ok().filter(|_| !is_loopback)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_listeners_that_are_not_on_loopback() {
        let loopback = format!("{:08X}", u32::from_ne_bytes([127, 0, 0, 53]));
        for (address, state, expected) in [
            ("00000000", "0A", Some(2222)),
            ("00000000000000000000000000000000", "0A", Some(2222)),
            ("00000000", "01", None),
            (loopback.as_str(), "0A", None),
        ] {
            let line = format!("   0: {address}:08AE 00000000:0000 {state} 00000000:00000000");
            assert_eq!(public_port(&line, "0A"), expected, "{line}");
        }
        assert_eq!(public_port("  sl  local_address rem_address   st", "0A"), None);
    }
}
