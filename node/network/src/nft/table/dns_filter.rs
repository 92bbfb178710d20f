//! The chain in the NetworkPolicy table that drops DNS queries from pods whose policies do not allow them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use kactor_facts::ConnectionFailure;

use super::{
    CompareOp, ElementValue, MetaKey, NftVerdict, PacketField, REG1, SetType, TYPE_PROTOCOL,
    TableWriter, concat_type, failure_chain, match_address, padded, padded_link_name, reg32,
};
use crate::cidr::octets;
use crate::dns::LISTEN_PORT;
use crate::ipam::Protocol;
use crate::policies::dns::{DnsFilter, RemoteDnsFilter};

const CHAIN: &str = "dns";
const DENIED: &str = "dns-denied";
const DENIED_BY_SERVER: &str = "dns-denied-by-server";
const DROP_CHAIN: &str = "dns-drop";
const REMOTE_CHAIN: &str = "dns-remote";
const REMOTE_ALLOWED: &str = "dns-remote-allowed";

impl TableWriter<'_> {
    /// Writes the chain on the input hook. That hook runs after the DNAT from port 53, so the chain matches the
    /// server's real port and also covers queries sent directly to that port.
    pub(super) fn filter_dns(&mut self, filter: &DnsFilter) {
        self.add_client_set(DENIED, &filter.denied);
        self.count_and_drop_queries(filter);
        self.chain(CHAIN, Some(("filter", 1, 0)));
        self.rule(CHAIN, |it| {
            it.payload(PacketField::Destination, REG1);
            it.compare(REG1, CompareOp::Equal, &filter.server.octets());
            it.payload(PacketField::Source, REG1)
                .meta(MetaKey::Protocol, reg32(1))
                .in_set(DENIED, REG1);
            it.payload(PacketField::DestinationPort, REG1);
            it.compare(REG1, CompareOp::Equal, &LISTEN_PORT.to_be_bytes())
                .verdict(NftVerdict::Goto(DROP_CHAIN));
        });
        if let Some(remote) = &filter.remote {
            self.filter_remote_dns(filter, remote);
        }
    }

    fn add_client_set(&mut self, set: &str, clients: &BTreeSet<(IpAddr, Protocol)>) {
        let keys = clients.iter().map(|(pod, protocol)| {
            ([&octets(*pod)[..], &padded(&[protocol.number()])].concat(), ElementValue::None)
        });
        let key = concat_type(&[self.address_type(), (TYPE_PROTOCOL, 4)]);
        self.set(set, &SetType { key, data: None }, &keys.collect::<Vec<_>>());
    }

    fn count_and_drop_queries(&mut self, filter: &DnsFilter) {
        self.add_client_set(DENIED_BY_SERVER, &filter.denied_by_server);
        self.chain(DROP_CHAIN, None);
        let count = NftVerdict::Jump(failure_chain(ConnectionFailure::DeniedByPeer));
        for verdict in [count, NftVerdict::Drop] {
            self.rule(DROP_CHAIN, |it| {
                it.payload(PacketField::Source, REG1).meta(MetaKey::Protocol, reg32(1));
                it.in_set(DENIED_BY_SERVER, REG1).verdict(verdict);
            });
        }
        self.count_failure(DROP_CHAIN, ConnectionFailure::EgressDenied);
        self.rule(DROP_CHAIN, |it| {
            it.verdict(NftVerdict::Drop);
        });
    }

    /// Writes the chain that drops the queries from other nodes that no ingress rule of cluster DNS allows.
    fn filter_remote_dns(&mut self, filter: &DnsFilter, remote: &RemoteDnsFilter) {
        self.add_client_set(REMOTE_ALLOWED, &remote.pods);
        self.chain(REMOTE_CHAIN, Some(("filter", 1, 1)));
        self.rule(REMOTE_CHAIN, |it| {
            it.payload(PacketField::Destination, REG1);
            it.compare(REG1, CompareOp::NotEqual, &filter.server.octets());
            it.verdict(NftVerdict::Accept);
        });
        for local in [remote.bridge.as_str(), "lo"] {
            self.rule(REMOTE_CHAIN, |it| {
                it.meta(MetaKey::InputInterfaceName, REG1);
                it.compare(REG1, CompareOp::Equal, &padded_link_name(local));
                it.verdict(NftVerdict::Accept);
            });
        }
        self.rule(REMOTE_CHAIN, |it| {
            it.payload(PacketField::Source, REG1).meta(MetaKey::Protocol, reg32(1));
            it.in_set(REMOTE_ALLOWED, REG1).verdict(NftVerdict::Accept);
        });
        for (protocol, network, exceptions) in &remote.blocks {
            self.rule(REMOTE_CHAIN, |it| {
                it.meta(MetaKey::Protocol, REG1);
                it.compare(REG1, CompareOp::Equal, &[protocol.number()]);
                match_address(it, PacketField::Source, *network, CompareOp::Equal);
                for exception in exceptions {
                    match_address(it, PacketField::Source, *exception, CompareOp::NotEqual);
                }
                it.verdict(NftVerdict::Accept);
            });
        }
        self.rule(REMOTE_CHAIN, |it| {
            it.payload(PacketField::DestinationPort, REG1);
            it.compare(REG1, CompareOp::Equal, &LISTEN_PORT.to_be_bytes());
            it.verdict(NftVerdict::Drop);
        });
    }
}
