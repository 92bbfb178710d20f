//! Serves node ports on `127.0.0.1`, without letting the network reach loopback.
//!
//! The kernel routes no packet with a loopback address over another interface. kube-proxy turns that check off with
//! `route_localnet`, which opens the host's loopback to its neighbors whenever a firewall rule is missing
//! (CVE-2020-8558). Here the check stays on, and the packets of such a connection lack the address while they are
//! routed. Conntrack has seen them before that, so it still translates them:
//!
//! - A request gets the source `0.0.0.0`, and masquerading then replaces it.
//! - A reply keeps the host's address as its destination until it has been routed.

use std::net::Ipv4Addr;

use super::{
    CompareOp, ConntrackKey, DESTINATION_NAT, LOCALHOST_PORTS_SET, MASQUERADE_MARK, MetaKey,
    NODE_PORT_MAP, NftBatch, PacketField, REG1, RuleBuilder, TableWriter, mark_for_masquerade,
    padded_link_name, reg32,
};

/// The source of a request from `127.0.0.1` until it is masqueraded.
pub(super) const HIDDEN_SOURCE: [u8; 4] = Ipv4Addr::UNSPECIFIED.octets();
const LOCALHOST: [u8; 4] = Ipv4Addr::LOCALHOST.octets();

/// Adds the rules to an IPv4 table that the batch has just written.
pub fn write(table_name: &str, batch: &mut NftBatch) {
    let mut table = TableWriter { table_name, batch, n_sets: 0 };
    // Only a connection's first packet passes a NAT chain.
    table.rule("output", |it| {
        it.payload(PacketField::Destination, REG1).compare(REG1, CompareOp::Equal, &LOCALHOST);
        it.payload(PacketField::Source, REG1).compare(REG1, CompareOp::Equal, &LOCALHOST);
        load_port(it).in_set(LOCALHOST_PORTS_SET, REG1);
        mark_for_masquerade(it).constant(&HIDDEN_SOURCE, REG1).set_ipv4_source(REG1);
        load_port(it).verdict_map(NODE_PORT_MAP, REG1);
    });
    // Between conntrack and NAT, which routes the packet again.
    table.chain("localhost-request", Some(("filter", 3, -150)));
    table.rule("localhost-request", |it| {
        it.payload(PacketField::Destination, REG1).compare(REG1, CompareOp::Equal, &LOCALHOST);
        match_connection(it, Direction::Request);
        it.constant(&HIDDEN_SOURCE, REG1).set_ipv4_source(REG1);
    });
    // After NAT has undone the masquerading.
    table.chain("localhost-reply", Some(("filter", 0, -90)));
    table.rule("localhost-reply", |it| {
        it.payload(PacketField::Destination, REG1).compare(REG1, CompareOp::Equal, &LOCALHOST);
        it.meta(MetaKey::InputInterfaceName, REG1);
        it.compare(REG1, CompareOp::NotEqual, &padded_link_name("lo"));
        match_connection(it, Direction::Reply);
        it.conntrack(ConntrackKey::TranslatedClient, REG1).set_ipv4_destination(REG1);
    });
    // After NAT has restored the source.
    table.chain("localhost-deliver", Some(("filter", 1, 110)));
    table.rule("localhost-deliver", |it| {
        match_connection(it, Direction::Reply);
        it.constant(&LOCALHOST, REG1).set_ipv4_destination(REG1);
    });
}

#[derive(Clone, Copy)]
enum Direction {
    Request = 0,
    Reply = 1,
}

fn load_port<'a, 'b, 'c>(rule: &'a mut RuleBuilder<'b, 'c>) -> &'a mut RuleBuilder<'b, 'c> {
    rule.meta(MetaKey::Protocol, REG1).payload(PacketField::DestinationPort, reg32(1))
}

/// Matches a connection from `127.0.0.1` that this table has translated.
fn match_connection(rule: &mut RuleBuilder<'_, '_>, direction: Direction) {
    rule.conntrack(ConntrackKey::Client, REG1).compare(REG1, CompareOp::Equal, &LOCALHOST);
    rule.conntrack(ConntrackKey::Direction, REG1);
    rule.compare(REG1, CompareOp::Equal, &[direction as u8]);
    rule.conntrack(ConntrackKey::Status, REG1).bitwise(REG1, DESTINATION_NAT.to_ne_bytes(), [0; 4]);
    rule.compare(REG1, CompareOp::NotEqual, &[0; 4]);
    rule.connection_mark(REG1).bitwise(REG1, MASQUERADE_MARK.to_ne_bytes(), [0; 4]);
    rule.compare(REG1, CompareOp::NotEqual, &[0; 4]);
}
