//! Chains in the NetworkPolicy table that block pods from the VXLAN port.
//!
//! A host decapsulates anything sent to that port, and policies would trust the inner source address. A host cannot
//! distinguish a remote pod's masqueraded packets from those of its node, so each host blocks its own pods. The tunnel
//! listens only on IPv4.

use std::collections::BTreeSet;

use super::{
    CompareOp, MetaKey, NftVerdict, PacketField, REG1, RuleBuilder, TableWriter, match_address,
    padded_link_name,
};
use crate::cidr::Cidr;
use crate::ipam::Protocol;
use crate::links::remote::TUNNEL_PORT;

/// Drops pods' packets to the VXLAN port of this host.
const INPUT_CHAIN: &str = "tunnel-here";
/// Sends pods' forwarded packets for the VXLAN port to `POD_DESTINATIONS_CHAIN`.
const FORWARD_CHAIN: &str = "tunnel-elsewhere";
/// Accepts only packets that are addressed to a pod.
const POD_DESTINATIONS_CHAIN: &str = "pods-alone";

/// The bridge and the IPv4 pod networks from which the VXLAN port filter is built.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct VxlanPortFilter {
    pub(crate) bridge: String,
    pub(crate) pod_cidr: Cidr,
    /// The pod CIDRs of all nodes. Traffic to them is not masqueraded.
    pub(crate) all_pod_cidrs: BTreeSet<Cidr>,
}

impl TableWriter<'_> {
    /// Writes the chains on the input and forward hooks. Both hooks run after Service DNAT, so a pod can still serve on
    /// the VXLAN port number.
    pub(super) fn filter_vxlan_port(&mut self, filter: &VxlanPortFilter) {
        let from_pods = |rule: &mut RuleBuilder<'_, '_>| {
            match_tunnel_port(rule);
            rule.meta(MetaKey::InputInterfaceName, REG1);
            rule.compare(REG1, CompareOp::Equal, &padded_link_name(&filter.bridge));
        };
        self.chain(INPUT_CHAIN, Some(("filter", 1, 0)));
        self.rule(INPUT_CHAIN, |it| {
            from_pods(it);
            it.verdict(NftVerdict::Drop);
        });
        // Also block the gateway address: other hosts let their pods send to it, and the tunnel never uses it.
        self.rule(INPUT_CHAIN, |it| {
            match_tunnel_port(it);
            match_address(it, PacketField::Destination, filter.pod_cidr, CompareOp::Equal);
            it.verdict(NftVerdict::Drop);
        });
        self.chain(FORWARD_CHAIN, Some(("filter", 2, 5)));
        self.chain(POD_DESTINATIONS_CHAIN, None);
        self.rule(FORWARD_CHAIN, |it| {
            from_pods(it);
            it.verdict(NftVerdict::Goto(POD_DESTINATIONS_CHAIN));
        });
        for cidr in [&filter.pod_cidr].into_iter().chain(&filter.all_pod_cidrs) {
            self.rule(POD_DESTINATIONS_CHAIN, |it| {
                match_address(it, PacketField::Destination, *cidr, CompareOp::Equal);
                it.verdict(NftVerdict::Accept);
            });
        }
        self.rule(POD_DESTINATIONS_CHAIN, |it| {
            it.verdict(NftVerdict::Drop);
        });
    }
}

fn match_tunnel_port(rule: &mut RuleBuilder<'_, '_>) {
    rule.meta(MetaKey::Protocol, REG1).compare(REG1, CompareOp::Equal, &[Protocol::Udp.number()]);
    rule.payload(PacketField::DestinationPort, REG1);
    rule.compare(REG1, CompareOp::Equal, &TUNNEL_PORT.to_be_bytes());
}
