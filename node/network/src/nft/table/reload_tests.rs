//! Tests that `nft` can load what it lists of every table, as it does at boot with a saved firewall.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Command;

use kactor_facts::ConnectionFailure::{
    self, DeniedByPeer, EgressDenied, IngressDenied, NoEndpoints,
};

use super::failures::{FailureCounter, PodKey};
use super::tunnel::VxlanPortFilter;
use super::{dns_clients, encrypted, peers};
use crate::cache::SessionAffinity;
use crate::cidr::{Cidr, IpFamily};
use crate::ipam::Protocol;
use crate::links::tests::in_test_namespace;
use crate::names::NetworkNames;
use crate::nft::{self, TableId};
use crate::policies::dns::{DnsAddresses, DnsFilter, RemoteDnsFilter};
use crate::policies::ingress_proxy::ProxyNat;
use crate::policies::{AllowRule, AllowedPeer, AllowedPort, DirectionRules, PolicyRules};
use crate::routes::other_nodes::DnsClients;
use crate::ruleset::{Ruleset, ServiceChain, SourceNat};

const DNS: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 10);

fn pod_in(network: Cidr) -> IpAddr {
    network.address_at(2).unwrap()
}

fn service_rules(network: Cidr) -> Ruleset {
    let pod = pod_in(network);
    let chain = |n_endpoints: u16, affinity, internal_chain| ServiceChain {
        protocol: Protocol::Tcp,
        endpoints: (1..=n_endpoints).map(|port| SocketAddr::new(pod, port)).collect(),
        affinity,
        source_nat: SourceNat::Masqueraded,
        internal_chain,
    };
    let [large, sticky] = ["large", "sticky"].map(|it| format!("service-1st/{it}/tcp/80"));
    let frontend = (pod, Protocol::Tcp, 80);
    Ruleset {
        pod_cidr: network,
        service_cidr: network,
        pod_cidrs: [network].into(),
        addresses: [(frontend, large.clone())].into(),
        node_ports: [((Protocol::Sctp, 30080), sticky.clone())].into(),
        host_ports: [(frontend, large.clone())].into(),
        source_ranges: [(frontend, vec![network, network.family().all_addresses()])].into(),
        rejected: [frontend].into(),
        chains: BTreeMap::from([
            (large.clone(), chain(20, SessionAffinity::None, None)),
            (sticky, chain(2, SessionAffinity::ClientIp { seconds: 60 }, Some(large))),
        ]),
        pods: [pod].into(),
        ..super::tests::rules()
    }
}

fn policy_rules(network: Cidr) -> PolicyRules {
    let (pod, name) = (pod_in(network), || "a".to_owned());
    let protocols = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp];
    let mut ports = vec![AllowedPort::NamedPort(name())];
    for (first, last) in [(80, 80), (80, 90), (0, u16::MAX)] {
        ports.extend(protocols.map(|protocol| AllowedPort::Numbers { protocol, first, last }));
    }
    let except = vec![network, Cidr::single(pod)];
    let block = AllowedPeer::IpBlock { cidr: network.family().all_addresses(), except };
    let allow =
        AllowRule { peers: Some(vec![AllowedPeer::Pods(name()), block]), ports: Some(ports) };
    let direction = DirectionRules {
        pods: [(pod, vec![name()])].into(),
        policies: [(name(), vec![allow])].into(),
    };
    PolicyRules {
        ingress: direction.clone(),
        egress: direction,
        peers: [(name(), [pod].into())].into(),
        named_ports: [(name(), protocols.map(|it| (pod, it, 5432)).into())].into(),
    }
}

fn write_policies(names: &NetworkNames, network: Cidr) {
    let (bridge, pod) = (names.bridge.clone(), pod_in(network));
    let tunnel =
        VxlanPortFilter { bridge: bridge.clone(), pod_cidr: network, all_pod_cidrs: [].into() };
    let pods = BTreeSet::from([(pod, Protocol::Udp)]);
    let blocks = vec![(Protocol::Udp, network, vec![Cidr::single(pod)])];
    let remote = Some(RemoteDnsFilter { bridge, pods: pods.clone(), blocks });
    let dns = DnsFilter { server: DNS, denied: pods.clone(), denied_by_server: pods, remote };
    let table = TableId { family: network.family(), name: &names.policy_table };
    let (tunnel, dns) = (table.family == IpFamily::V4).then_some((&tunnel, &dns)).unzip();
    let nat = ProxyNat {
        user: 65_521,
        address: network.first_address(),
        destinations: vec![network],
        is_guarded: true,
    };
    nft::replace_policies_with(table, &policy_rules(network), tunnel, dns, Some(&nat)).unwrap();
}

fn count_failures(name: &str, network: Cidr, failures: &[ConnectionFailure]) {
    let pods = failures.iter().map(|it| (*it, vec![(pod_in(network), PodKey::of("a"))]));
    FailureCounter::default().update(TableId { family: network.family(), name }, pods.collect());
}

#[track_caller]
fn run_nft(args: &[&str]) -> String {
    let output = Command::new("nft").args(args).output().expect("nftables is installed");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn nft_loads_the_ruleset_that_it_lists() {
    in_test_namespace(&[], &[], || {
        let names = NetworkNames::for_node("0123abcd");
        let networks: [Cidr; 2] = ["10.244.0.0/24", "fd00:244::/64"].map(|it| it.parse().unwrap());
        for network in networks {
            let rules = service_rules(network);
            nft::replace(&rules).unwrap();
            nft::replace(&Ruleset { table: "kactor_cni".to_owned(), ..rules.for_cni() }).unwrap();
            write_policies(&names, network);
            count_failures("kactor_t", network, &[NoEndpoints]);
            count_failures(
                &names.policy_table,
                network,
                &[EgressDenied, IngressDenied, DeniedByPeer],
            );
            encrypted::replace(&names, network, &[network]).unwrap();
        }
        let sources = [(names.pod_link("a"), networks.map(pod_in).to_vec())].into();
        nft::replace_source_filter(&names.policy_table, &sources).unwrap();
        let host = Ipv4Addr::new(192, 0, 2, 1);
        let rules = peers::PeerRules {
            narrow_networks: vec!["10.244.1.0/24".parse().unwrap()],
            gateway_source_networks: vec!["10.244.2.0/24".parse().unwrap()],
            tcp_probe_ports: vec![40_000],
            vxlan_hosts: [host].into(),
            tunnel_hosts: [host].into(),
            vxlan_guard: Some(peers::VxlanGuard {
                vni: 0x12_3456,
                pod_cidr: networks[0],
                working_hosts: [host].into(),
            }),
            probe_address: Some(host),
            fallback_source: Some(networks[0]),
        };
        peers::replace(&names, &rules).unwrap();
        let clients = DnsClients { networks: [networks[0]].into(), hosts: [host].into() };
        let addresses = DnsAddresses { service: DNS, gateway: host };
        dns_clients::replace(&names.dns_table(), addresses, Some(&clients)).unwrap();

        let (saved, file) =
            (run_nft(&["list", "ruleset"]), tempfile::NamedTempFile::new().unwrap());
        assert!(saved.contains("19 : 10.244.0.2 . 20"), "keys have the wrong byte order:\n{saved}");
        assert_eq!(saved.matches("update @failed-").count(), 8, "{saved}");
        std::fs::write(&file, format!("flush ruleset\n{saved}")).unwrap();
        run_nft(&["--file", file.path().to_str().unwrap()]);
        let loaded = run_nft(&["list", "ruleset"]);
        // In a rule that only matches TCP, `nft` uses either spelling.
        let [saved, loaded] = [saved, loaded].map(|it| it.replace(". tcp dport", ". th dport"));
        let changed: Vec<_> = saved.lines().zip(loaded.lines()).filter(|it| it.0 != it.1).collect();
        assert!(changed.is_empty(), "{changed:#?}");
    });
}

#[test]
fn rejected_counting_rules_leave_the_policies_in_place() {
    in_test_namespace(&[], &[], || {
        let (names, network) =
            (NetworkNames::for_node("0123abcd"), "10.244.0.0/24".parse().unwrap());
        let table = TableId::from(&names.policy_table);
        let pod = |nth: u8| (IpAddr::from([10, 244, 0, nth]), PodKey::of(&nth.to_string()));
        let mut counter = FailureCounter::default();
        let mut replace = |failures: &[ConnectionFailure]| {
            let pods = failures.iter().map(|it| (*it, (2..252).map(pod).collect())).collect();
            let write = || nft::replace_policies(table, &policy_rules(network));
            counter.replace_table(table, pods, write).unwrap();
            run_nft(&["list", "ruleset"])
        };
        let listed = replace(&[EgressDenied, IngressDenied, DeniedByPeer]);
        assert_eq!(listed.matches("update @failed-").count(), 750);
        // The kernel rejects the batch, because this table lacks the chain.
        let listed = replace(&[EgressDenied, NoEndpoints]);
        assert!(!listed.contains("update @") && listed.contains("\tdrop\n"), "{listed}");
    });
}
