//! A table of the bridges' family, by which a pod sends under its own addresses alone.
//!
//! Policies know a pod by its address, and one with `NET_RAW` may write any. Only here is it still seen which link a packet
//! came by: behind the bridge all come from the bridge.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::{
    Batch, Compare, Data, FIRST, Field, Meta, Shape, TYPE_IPV4, TYPE_IPV6, Table, Verdict,
    create_table, delete_table, joined, link_name, word,
};
use crate::cidr::{Family, octets};

/// The chain that has a rule whenever the table is there; called as that of policies, so that one look keeps both.
const CHAIN: &str = "ingress";
/// nft's type of a link's name, and its length.
const LINK: (u32, u32) = (41, 16);

/// The addresses of pods, by the host's end of their links.
pub type Senders = BTreeMap<String, Vec<IpAddr>>;

/// Replaces the table; without senders there is none. Links that it does not name are left alone.
pub fn write(name: &str, senders: &Senders, batch: &mut Batch) {
    create_table(name, batch);
    delete_table(name, batch);
    if senders.is_empty() {
        return;
    }
    create_table(name, batch);
    let mut table = Table { name, batch, n_sets: 0 };
    // Before br_netfilter (0) shows the frame to connection tracking.
    table.chain(CHAIN, Some(("filter", 0, -300)));
    table.chain("own", None);
    let links: Vec<_> = senders.keys().map(|it| (link_name(it).to_vec(), Data::None)).collect();
    table.set("links", &Shape { key: LINK, data: None }, &links);
    for (family, address) in [(Family::V4, (TYPE_IPV4, 4)), (Family::V6, (TYPE_IPV6, 16))] {
        let all = senders.iter().flat_map(|(link, own)| own.iter().map(move |it| (link, *it)));
        let key = |(link, it): (&String, IpAddr)| {
            ([&link_name(link)[..], &octets(it)].concat(), Data::None)
        };
        let elements: Vec<_> = all.filter(|it| family.has(it.1)).map(key).collect();
        table.set(
            &family.to_string(),
            &Shape { key: joined(&[LINK, address]), data: None },
            &elements,
        );
    }
    table.rule(CHAIN, |it| {
        it.meta(Meta::InputName, FIRST).in_set("links", FIRST).verdict(Verdict::Goto("own"));
    });
    for (ether_type, family, sender) in [
        (0x0800_u16, Family::V4, Field::Source),
        (0x86dd, Family::V6, Field::Source),
        (0x0806, Family::V4, Field::ArpSender),
    ] {
        table.rule("own", |it| {
            it.1 = family;
            it.meta(Meta::EtherType, FIRST).compare(
                FIRST,
                Compare::Equal,
                &ether_type.to_be_bytes(),
            );
            it.meta(Meta::InputName, FIRST).payload(sender, word(4));
            it.in_set(&family.to_string(), FIRST).verdict(Verdict::Accept);
        });
    }
    table.rule("own", |it| {
        it.verdict(Verdict::Drop);
    });
}
