//! The bytes of a whole table, held still; what the kernel makes of such a one is asked in `tests/kernel/policies.rs`.

use std::net::Ipv4Addr;

use expect_test::expect_file;

use super::*;

fn policies() -> Policies {
    let block = |cidr: &str, except: &[&str]| Peer::Block {
        cidr: cidr.parse().unwrap(),
        except: except.iter().map(|it| it.parse().unwrap()).collect(),
    };
    let numbers = |protocol, first, last| Port::Numbers { protocol, first, last };
    let db = IpAddr::from([10, 244, 0, 2]);
    let title = || "default/db".to_owned();
    let way = |openings| Way {
        pods: [(db, vec![title()])].into(),
        policies: [(title(), openings)].into(),
    };
    let sql = || "own TCP sql".to_owned();
    let web = [2, 3].map(|it| IpAddr::from([10, 244, 1, it]));
    Policies {
        ingress: way(vec![Opening {
            peers: Some(vec![
                Peer::Pods("web".to_owned()),
                block("192.0.2.0/24", &["192.0.2.8/29"]),
            ]),
            ports: Some(vec![Port::Sockets(sql()), numbers(Protocol::Udp, 5000, 5010)]),
        }]),
        egress: way(vec![
            Opening { peers: Some(vec![block("10.0.0.0/8", &[])]), ports: None },
            Opening { peers: None, ports: Some(vec![numbers(Protocol::Tcp, 0, u16::MAX)]) },
        ]),
        peers: [("web".to_owned(), web.into())].into(),
        sockets: [(sql(), [(db, Protocol::Tcp, 5432)].into())].into(),
    }
}

fn bytes(policies: &Policies) -> Vec<u8> {
    let mut batch = Batch::begin();
    write("kactor_t.policies", policies, &mut batch);
    batch.end().bytes
}

#[test]
fn the_bytes_that_the_kernel_is_sent_stay_the_same() {
    let lines: Vec<String> = bytes(&policies())
        .chunks(32)
        .map(|line| line.iter().map(|it| format!("{it:02x}")).collect::<String>())
        .collect();
    expect_file!["golden.txt"].assert_eq(&(lines.join("\n") + "\n"));
}

#[test]
fn no_list_is_too_long_for_a_message() {
    let mut many = policies();
    let part = |it: u16| Cidr::new(Ipv4Addr::from(0x0a00_0000 + u32::from(it)), 32).unwrap();
    let except = (0..3000).map(part).collect();
    let block = Peer::Block { cidr: "10.0.0.0/8".parse().unwrap(), except };
    let ports = (0..3000).map(|it| Port::Numbers { protocol: Protocol::Tcp, first: it, last: it });
    let opening = Opening { peers: Some(vec![block]), ports: Some(ports.collect()) };
    many.ingress.policies.insert("default/db".to_owned(), vec![opening]);
    assert!(bytes(&many).len() > 6000 * 100);
}
