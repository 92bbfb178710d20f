//! An nftables table that lets nodes that are not kactor hosts query cluster DNS.
//!
//! kube-proxy needs an endpoint that it can reach, and every host has the DNS address itself. So port 53 of the host's
//! gateway address is translated to the DNS server, but only for the cluster's own pods and nodes.

use std::net::Ipv4Addr;

use super::{
    CompareOp, ElementValue, MetaKey, NftBatch, NftVerdict, PacketField, REG1, SetType,
    TableWriter, create_table, delete_table, mark_connection, match_address, reg32,
};
use crate::dns::{DNS_PORT, LISTEN_PORT};
use crate::ipam::Protocol;
use crate::nft::{NftError, commit, exists};
use crate::policies::dns::DnsAddresses;
use crate::routes::other_nodes::DnsClients;

const HOSTS_SET: &str = "hosts";
const CLIENTS_CHAIN: &str = "clients";
const REDIRECT_CHAIN: &str = "to-server";

/// Replaces the table, or deletes it if there are no clients.
pub fn replace(
    name: &str,
    addresses: DnsAddresses,
    clients: Option<&DnsClients>,
) -> Result<(), NftError> {
    if clients.is_none() && !exists(name)? {
        return Ok(());
    }
    let mut batch = NftBatch::ipv4();
    create_table(name, &mut batch);
    delete_table(name, &mut batch);
    if let Some(clients) = clients {
        create_table(name, &mut batch);
        let mut table = TableWriter { table_name: name, batch: &mut batch, n_sets: 0 };
        table.redirect_to_dns_server(addresses.service);
        table.select_dns_clients(clients);
        // Before the Service rules, in which a host port could claim port 53 on every address.
        table.chain("prerouting", Some(("nat", 0, -101)));
        for protocol in [Protocol::Udp, Protocol::Tcp] {
            table.rule("prerouting", |it| {
                it.payload(PacketField::Destination, REG1);
                it.compare(REG1, CompareOp::Equal, &addresses.gateway.octets());
                it.meta(MetaKey::Protocol, REG1);
                it.compare(REG1, CompareOp::Equal, &[protocol.number()]);
                it.payload(PacketField::DestinationPort, REG1);
                it.compare(REG1, CompareOp::Equal, &DNS_PORT.to_be_bytes());
                it.verdict(NftVerdict::Jump(CLIENTS_CHAIN));
            });
        }
    }
    commit(batch, name)
}

impl TableWriter<'_> {
    /// The mark lets the connection pass the host's firewall.
    fn redirect_to_dns_server(&mut self, server: Ipv4Addr) {
        self.chain(REDIRECT_CHAIN, None);
        for protocol in [Protocol::Udp, Protocol::Tcp] {
            self.rule(REDIRECT_CHAIN, |it| {
                // `nft` loads a rule that translates ports only if the same rule matches the protocol.
                it.meta(MetaKey::Protocol, REG1);
                it.compare(REG1, CompareOp::Equal, &[protocol.number()]);
                mark_connection(it);
                it.constant(&server.octets(), REG1).constant(&LISTEN_PORT.to_be_bytes(), reg32(4));
                it.destination_nat(REG1, reg32(4));
            });
        }
    }

    fn select_dns_clients(&mut self, clients: &DnsClients) {
        let hosts = clients.hosts.iter().map(|it| (it.octets().to_vec(), ElementValue::None));
        let set_type = SetType { key: self.address_type(), data: None };
        self.set(HOSTS_SET, &set_type, &hosts.collect::<Vec<_>>());
        self.chain(CLIENTS_CHAIN, None);
        self.rule(CLIENTS_CHAIN, |it| {
            it.payload(PacketField::Source, REG1).in_set(HOSTS_SET, REG1);
            it.verdict(NftVerdict::Goto(REDIRECT_CHAIN));
        });
        for network in &clients.networks {
            self.rule(CLIENTS_CHAIN, |it| {
                match_address(it, PacketField::Source, *network, CompareOp::Equal);
                it.verdict(NftVerdict::Goto(REDIRECT_CHAIN));
            });
        }
    }
}
