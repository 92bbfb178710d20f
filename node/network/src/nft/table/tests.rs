//! Golden test of an encoded Service table. `tests/kernel` tests the behavior in a real kernel.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use expect_test::expect_file;

use super::*;
use crate::cache::SessionAffinity;
use crate::conntrack::UdpFrontends;
use crate::ruleset::{ServiceChain, SourceNat};

pub(super) fn rules() -> Ruleset {
    let endpoint = |last| SocketAddr::new(IpAddr::from([10, 244, 0, last]), 8080);
    let chain = ServiceChain {
        protocol: Protocol::Tcp,
        endpoints: vec![endpoint(2), endpoint(3)],
        affinity: SessionAffinity::ClientIp { seconds: 60 },
        source_nat: SourceNat::Masqueraded,
        internal_chain: None,
    };
    let name = "external-default/web/tcp/80".to_owned();
    let internal_chain = Some(name.clone());
    let internal_only = ServiceChain {
        endpoints: vec![],
        source_nat: SourceNat::Preserved,
        internal_chain,
        ..chain.clone()
    };
    Ruleset {
        table: "kactor_t".to_owned(),
        bridge: "kb-t".to_owned(),
        pod_cidr: "10.244.0.0/24".parse().unwrap(),
        service_cidr: "10.96.0.0/16".parse().unwrap(),
        dns_address: Ipv4Addr::new(10, 96, 0, 10),
        disabled: Default::default(),
        pod_cidrs: BTreeSet::from(["10.244.0.0/24".parse().unwrap()]),
        addresses: BTreeMap::from([(
            (IpAddr::from([10, 96, 0, 7]), Protocol::Tcp, 80),
            name.clone(),
        )]),
        node_ports: BTreeMap::from([((Protocol::Tcp, 30080), name.clone())]),
        host_ports: BTreeMap::from([(
            (Ipv4Addr::LOCALHOST.into(), Protocol::Tcp, 8082),
            name.clone(),
        )]),
        source_ranges: BTreeMap::new(),
        rejected: BTreeSet::from([(IpAddr::from([192, 0, 2, 7]), Protocol::Tcp, 80)]),
        chains: BTreeMap::from([(name, chain), ("local".to_owned(), internal_only)]),
        pods: BTreeSet::from([IpAddr::from([10, 244, 0, 2])]),
        udp_frontends: UdpFrontends::default(),
        n_skipped: 0,
    }
}

#[test]
fn encoding_matches_golden_bytes() {
    let mut batch = NftBatch::ipv4();
    write(&rules(), &mut batch);
    let bytes = batch.finish().bytes;
    let lines: Vec<String> = bytes.chunks(32).map(hex::encode).collect();
    expect_file!["golden.txt"].assert_eq(&(lines.join("\n") + "\n"));
}

#[test]
fn splits_long_element_lists_into_messages() {
    let mut rules = rules();
    let chain = rules.chains.keys().next().unwrap().clone();
    for index in 0..3000_u16 {
        rules.node_ports.insert((Protocol::Udp, index), chain.clone());
    }
    let endpoint = |it: u32| SocketAddr::new(Ipv4Addr::from(0x0a00_0000 + it).into(), 80);
    rules.chains.get_mut(&chain).unwrap().endpoints = (0..1000).map(endpoint).collect();
    let mut batch = NftBatch::ipv4();
    write(&rules, &mut batch);
    assert!(batch.finish().bytes.len() > 3000 * 50);
}
