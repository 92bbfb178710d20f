//! Keeps each Node's address, whichever of its flags k3s derived it from.
//!
//! kactor would choose that of the default route, which on a machine with two network cards is often the public one.

use std::net::{IpAddr, SocketAddr};

use kactor_json::Value;
use kactor_model::{json, meta};
use kactor_text::config_file::{ConfigFile, DocumentEntry, EntryValue};

use crate::inventory::Inventory;
use crate::k3s_config::{Translation, Verdict};
use crate::plan::Outcome;

const NODE_IP: &str = "node-ip";
const FLANNEL_INTERFACE: &str = "flannel-iface";
/// The address to which flannel sent the traffic for the Node's pods.
const FLANNEL_ADDRESS_ANNOTATION: &str = "flannel.alpha.coreos.com/public-ip";

pub(super) fn internal_ips(node: &Value) -> impl Iterator<Item = IpAddr> {
    let addresses = json::list(node, "status.addresses").iter();
    let internal = addresses.filter(|it| it["type"] == "InternalIP");
    internal.filter_map(|it| json::text(it, "address").parse().ok())
}

pub(super) fn is_local(address: IpAddr) -> bool {
    let mut local = nix::ifaddrs::getifaddrs().into_iter().flatten().filter_map(|it| it.address);
    local.any(|it| {
        it.as_sockaddr_in().is_some_and(|it| address == it.ip())
            || it.as_sockaddr_in6().is_some_and(|it| address == it.ip())
    })
}

/// Translates a machine's settings as if they had named its Node's address. `has_address` says whether the machine that
/// will run kactor has an address, which a copy of the machine does not.
pub(super) fn translate(
    mut files: Vec<ConfigFile>,
    node: &Value,
    has_address: impl Fn(IpAddr) -> bool,
    inventory: &mut Inventory,
) -> Translation {
    let mut translation = Translation::of_k3s_files(&files);
    let settings = translation.settings();
    let ipv4 = internal_ips(node).find(|it| it.is_ipv4() && !it.is_loopback());
    if let Some(ipv4) = ipv4.filter(|_| !settings.contains_key(NODE_IP)) {
        let listen = settings.get("listen").and_then(|it| it.parse::<SocketAddr>().ok());
        let listen =
            listen.map(|it| it.ip()).filter(|it| !it.is_unspecified() && !it.is_loopback());
        let subject = format!("the address {ipv4} of node {}", meta::name(node));
        if let Some(other) = listen.filter(|it| *it != ipv4) {
            let reason = format!("becomes {other}, because kactor listens only on `bind-address`");
            inventory.report(Outcome::Note, &subject, &reason);
        } else if !has_address(ipv4) {
            let reason =
                "not kept, because this machine does not have it; choose one with --node-ip";
            inventory.report(Outcome::Note, &subject, reason);
        } else {
            let is_dual_stack = json::list(node, "spec.podCIDRs").len() > 1;
            let ipv6 =
                internal_ips(node).find(|it| is_dual_stack && it.is_ipv6() && has_address(*it));
            let value = ipv6.map_or(ipv4.to_string(), |it| format!("{ipv4},{it}"));
            let entry = DocumentEntry {
                key: NODE_IP.to_owned(),
                line: 0,
                value: EntryValue::Scalar(value),
            };
            files.push(ConfigFile::from_command_line(vec![entry]));
            translation = Translation::of_k3s_files(&files);
        }
    }
    settle_flannel_interface(&mut translation, node);
    translation
}

/// The setting is not needed if pod traffic stays on the address that flannel has used.
fn settle_flannel_interface(translation: &mut Translation, node: &Value) {
    let Some(node_ips) = translation.settings().remove(NODE_IP) else { return };
    let used = meta::annotation(node, FLANNEL_ADDRESS_ANNOTATION);
    if used.is_none_or(|used| node_ips.split(',').any(|it| it == used)) {
        translation.answers.retain(|it| it.key != FLANNEL_INTERFACE);
    }
    for answer in &mut translation.answers {
        if answer.key == FLANNEL_INTERFACE && answer.is_refused() {
            answer.verdict = Verdict::Refused(
                "pod traffic would move from this interface to the Node's address, which is another one; set k3s' \
                 node-ip to the interface's address and restart k3s first",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;
    use crate::k3s::node_records::recorded_config;

    #[test]
    fn keeps_the_recorded_address() {
        // The arguments, the Node's addresses, flannel's address, and the resulting node-ip and refused keys.
        for (args, addresses, flannel, expected) in [
            ("", "10.0.0.1", "10.0.0.1", "10.0.0.1"),
            ("", "fd00::1 10.0.0.1", "10.0.0.1", "10.0.0.1,fd00::1"),
            ("--flannel-iface eth1", "10.0.0.1", "10.0.0.1", "10.0.0.1"),
            ("--flannel-iface eth1 --node-ip 10.0.0.1", "10.0.0.1", "", "10.0.0.1"),
            (
                "--flannel-iface wg0 --node-ip 10.0.0.1",
                "10.0.0.1",
                "10.9.0.1",
                "10.0.0.1 flannel-iface",
            ),
            ("--flannel-iface eth1", "", "", " flannel-iface"),
            ("--flannel-iface eth1", "192.0.2.1", "192.0.2.1", " flannel-iface"),
            ("--advertise-address 10.0.0.1", "10.0.0.1", "", "10.0.0.1"),
            ("--kubelet-arg node-ip=10.0.0.2", "10.0.0.1", "", "10.0.0.2"),
            ("--bind-address 10.0.0.2", "10.0.0.1", "", ""),
        ] {
            let args = json!(format!("server {args}").split_whitespace().collect::<Vec<_>>());
            let mut annotations = json!({"k3s.io/node-args": args.to_string()});
            if !flannel.is_empty() {
                annotations[FLANNEL_ADDRESS_ANNOTATION] = flannel.into();
            }
            let addresses =
                addresses.split(' ').map(|it| json!({"type": "InternalIP", "address": it}));
            let node = json!({
                "metadata": {"name": "a", "annotations": annotations},
                "spec": {"podCIDRs": ["10.42.0.0/24", "fd42::/64"]},
                "status": {"addresses": addresses.collect::<Vec<_>>()},
            });
            let has_address = |it: IpAddr| it != IpAddr::from([192, 0, 2, 1]);
            let files = vec![recorded_config(&node)];
            let translation = translate(files, &node, has_address, &mut Inventory::default());
            let mut found = vec![translation.settings().remove(NODE_IP).unwrap_or_default()];
            found.extend(
                translation.answers.into_iter().filter(|it| it.is_refused()).map(|it| it.key),
            );
            assert_eq!(found.join(" "), expected, "{node}");
        }
    }
}
