//! Golden test of an encoded policy table. `tests/kernel/policies.rs` tests the behavior in a real kernel.

use std::net::Ipv4Addr;

use expect_test::expect_file;

use super::*;

fn policies() -> PolicyRules {
    let block = |cidr: &str, except: &[&str]| AllowedPeer::IpBlock {
        cidr: cidr.parse().unwrap(),
        except: except.iter().map(|it| it.parse().unwrap()).collect(),
    };
    let numbers = |protocol, first, last| AllowedPort::Numbers { protocol, first, last };
    let db = IpAddr::from([10, 244, 0, 2]);
    let policy_name = || "default/db".to_owned();
    let direction = |allows| DirectionRules {
        pods: [(db, vec![policy_name()])].into(),
        policies: [(policy_name(), allows)].into(),
    };
    // The prefix `own` marks a named port of pods on this node.
    let sql_port_group = || "own TCP sql".to_owned();
    let web = [2, 3].map(|it| IpAddr::from([10, 244, 1, it]));
    PolicyRules {
        ingress: direction(vec![AllowRule {
            peers: Some(vec![
                AllowedPeer::Pods("web".to_owned()),
                block("192.0.2.0/24", &["192.0.2.8/29"]),
            ]),
            ports: Some(vec![
                AllowedPort::NamedPort(sql_port_group()),
                numbers(Protocol::Udp, 5000, 5010),
            ]),
        }]),
        egress: direction(vec![
            AllowRule { peers: Some(vec![block("10.0.0.0/8", &[])]), ports: None },
            AllowRule { peers: None, ports: Some(vec![numbers(Protocol::Tcp, 0, u16::MAX)]) },
        ]),
        peers: [("web".to_owned(), web.into())].into(),
        named_ports: [(sql_port_group(), [(db, Protocol::Tcp, 5432)].into())].into(),
    }
}

fn encode(policies: &PolicyRules) -> Vec<u8> {
    let mut batch = NftBatch::ipv4();
    write("kactor_t.policies", policies, &mut batch);
    batch.finish().bytes
}

#[test]
fn encoding_matches_golden_bytes() {
    let lines: Vec<String> = encode(&policies()).chunks(32).map(hex::encode).collect();
    expect_file!["golden.txt"].assert_eq(&(lines.join("\n") + "\n"));
}

#[test]
fn long_lists_fit_in_messages() {
    let mut large = policies();
    let host_cidr = |it: u16| Cidr::new(Ipv4Addr::from(0x0a00_0000 + u32::from(it)), 32).unwrap();
    let except = (0..3000).map(host_cidr).collect();
    let block = AllowedPeer::IpBlock { cidr: "10.0.0.0/8".parse().unwrap(), except };
    let ports =
        (0..3000).map(|it| AllowedPort::Numbers { protocol: Protocol::Tcp, first: it, last: it });
    let allow = AllowRule { peers: Some(vec![block]), ports: Some(ports.collect()) };
    large.ingress.policies.insert("default/db".to_owned(), vec![allow]);
    assert!(encode(&large).len() > 6000 * 100);
}
