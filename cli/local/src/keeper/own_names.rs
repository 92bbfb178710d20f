//! Answers the DNS queries for the names that lead from a cluster to its machine.

use std::net::Ipv4Addr;

use crate::proxy::{PROXY_NAME, RELAY_ADDRESS};

const MACHINE_NAME: &str = "host.kactor.internal";
const HEADER_BYTES: usize = 12;
/// The type A in the class IN.
const ADDRESS_QUESTION: [u8; 4] = [0, 1, 0, 1];
/// It is short, because the machine may move to another network.
const TTL_SECONDS: u8 = 5;
const NXDOMAIN: u8 = 3;

/// Returns `None` for a query about any other name.
pub fn answer(query: &[u8], machine_address: fn() -> Option<Ipv4Addr>) -> Option<Vec<u8>> {
    let (end, address) = match question_end(query, PROXY_NAME) {
        Some(end) => (end, Some(RELAY_ADDRESS)),
        None => (question_end(query, MACHINE_NAME)?, machine_address()),
    };
    let mut answer = query[..end].to_vec();
    // An authoritative response that offers recursion.
    (answer[2], answer[3]) = (0x84 | (query[2] & 1), 0x80 | address.map_or(NXDOMAIN, |_| 0));
    answer[6..HEADER_BYTES].fill(0);
    if let Some(address) = address.filter(|_| query[..end].ends_with(&ADDRESS_QUESTION)) {
        answer[7] = 1;
        answer.extend([0xc0, 12].into_iter().chain(ADDRESS_QUESTION)); // It points to the question's name.
        answer.extend([0, 0, 0, TTL_SECONDS, 0, 4].into_iter().chain(address.octets()));
    }
    Some(answer)
}

fn encode(name: &str) -> Vec<u8> {
    let labels = name.split('.').chain([""]);
    labels.flat_map(|it| std::iter::once(it.len() as u8).chain(it.bytes())).collect()
}

/// Returns where the only question ends, if it is about `name`.
fn question_end(query: &[u8], name: &str) -> Option<usize> {
    let name = encode(name);
    let end = HEADER_BYTES + name.len() + ADDRESS_QUESTION.len();
    let question = query.get(HEADER_BYTES..end)?;
    (query[4..6] == [0, 1] && question[..name.len()].eq_ignore_ascii_case(&name)).then_some(end)
}

/// Prefers the interface of the default route. pasta reaches every address of the machine but loopback.
pub fn machine_address() -> Option<Ipv4Addr> {
    let routes = std::fs::read_to_string("/proc/net/route").unwrap_or_default();
    let default = routes
        .lines()
        .find_map(|it| Some(it.split_once("\t00000000\t")?.0).filter(|it| !it.contains('\t')));
    let interfaces = nix::ifaddrs::getifaddrs().ok()?;
    let addresses =
        interfaces.filter_map(|it| Some((it.address?.as_sockaddr_in()?.ip(), it.interface_name)));
    let usable = addresses.filter(|it| !it.0.is_loopback());
    usable.min_by_key(|it| Some(it.1.as_str()) != default).map(|it| it.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn query(name: &str, record_type: u8) -> Vec<u8> {
        let header = [7, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 1];
        [&header[..], &encode(name), &[0, record_type, 0, 1], b"an option"].concat()
    }

    #[test]
    fn answers_only_for_its_own_names() {
        let online = || Some(Ipv4Addr::new(192, 0, 2, 1));
        let found = answer(&query("HOST.kactor.internal", 1), online).unwrap();
        assert!(
            found.starts_with(&[7, 7, 0x85, 0x80, 0, 1, 0, 1, 0, 0, 0, 0])
                && found.ends_with(&[4, 192, 0, 2, 1])
        );
        let ipv6 = answer(&query(MACHINE_NAME, 28), online).unwrap();
        assert_eq!((ipv6[3], ipv6[7]), (0x80, 0));
        assert_eq!(answer(&query(MACHINE_NAME, 1), || None).unwrap()[3], 0x80 | NXDOMAIN);
        assert!(answer(&query(PROXY_NAME, 1), || None).unwrap().ends_with(&RELAY_ADDRESS.octets()));
        for other in [query("host.kactor.internal.lan", 1), query(MACHINE_NAME, 1)[..20].to_vec()] {
            assert_eq!(answer(&other, online), None);
        }
    }
}
