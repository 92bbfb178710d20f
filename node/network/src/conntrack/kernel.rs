//! Finds and deletes stale entries in the kernel's table, by ctnetlink. The network namespace is the calling thread's.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr};

use netlink_sys::{Socket, SocketAddr, protocols::NETLINK_NETFILTER};

use super::Fronts;
use super::entry::Entry;
use crate::cidr::Family;
use crate::nft::message::{self, CONNTRACK, DUMP};

const GET: u16 = 1; // IPCTNL_MSG_CT_GET
const DELETE: u16 = 2; // IPCTNL_MSG_CT_DELETE
/// Entries that one look at the table may find.
const FOUND_MAX: usize = 4096;
/// Looks at the table: with `FOUND_MAX` each, more entries than a table has by default.
const LOOKS_MAX: usize = 128;
/// Deletions in one send; as many refusals fit into a socket's usual room.
const DELETIONS_PER_SEND: usize = 64;

#[derive(Debug, thiserror::Error)]
pub enum ConntrackError {
    #[error("no netfilter socket: is nf_conntrack_netlink in this kernel, and are we root?")]
    Socket(#[source] io::Error),
    #[error("the kernel refused {what}")]
    Refused { what: &'static str, source: io::Error },
}

/// Deletes the entries that are stale behind these fronts; says how many.
pub fn clear_in(
    family: Family,
    fronts: &Fronts,
    own: &BTreeSet<IpAddr>,
) -> Result<usize, ConntrackError> {
    clear_where(family, &|it| fronts.is_stale_on(it, own))
}

/// Deletes the UDP entries that are stale; says how many.
pub(crate) fn clear_where(
    family: Family,
    is_stale: &dyn Fn(&Entry) -> bool,
) -> Result<usize, ConntrackError> {
    let mut n_cleared = 0;
    for _ in 0..LOOKS_MAX {
        let found = find(family, is_stale)?;
        found.chunks(DELETIONS_PER_SEND).try_for_each(delete)?;
        n_cleared += found.len();
        if found.len() < FOUND_MAX {
            break;
        }
    }
    Ok(n_cleared)
}

/// `clear_in` IPv4.
pub fn clear(fronts: &Fronts, own: &BTreeSet<Ipv4Addr>) -> Result<usize, ConntrackError> {
    clear_in(Family::V4, fronts, &own.iter().copied().map(IpAddr::V4).collect())
}

/// The first stale entries of a dump. What the kernel has still to say is dropped with the socket.
fn find(family: Family, is_stale: &dyn Fn(&Entry) -> bool) -> Result<Vec<Entry>, ConntrackError> {
    let socket = open()?;
    let request = message::single_in(family, (CONNTRACK, GET), DUMP, |_| {});
    socket.send(&request, 0).map_err(ConntrackError::Socket)?;
    let mut out = Vec::new();
    loop {
        let (answer, _) = socket.recv_from_full().map_err(ConntrackError::Socket)?;
        refusal(&answer, "to list connections", &[])?;
        let entries = message::bodies(&answer, CONNTRACK).filter_map(Entry::read);
        out.extend(entries.filter(is_stale));
        if out.len() >= FOUND_MAX || message::is_last(&answer) {
            return Ok(out);
        }
    }
}

/// The kernel works through the messages before `send` returns, and reports only what went wrong.
fn delete(entries: &[Entry]) -> Result<(), ConntrackError> {
    let request = |it: &Entry| {
        message::single_in(Family::of(it.client.ip()), (CONNTRACK, DELETE), 0, |into| {
            it.write(into)
        })
    };
    let requests: Vec<u8> = entries.iter().flat_map(request).collect();
    let socket = open()?;
    socket.send(&requests, 0).map_err(ConntrackError::Socket)?;
    socket.set_non_blocking(true).map_err(ConntrackError::Socket)?;
    loop {
        match socket.recv_from_full() {
            // Gone by itself in the meantime.
            Ok((answer, _)) => refusal(&answer, "to forget a connection", &[libc::ENOENT])?,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
            Err(error) => return Err(ConntrackError::Socket(error)),
        }
    }
}

fn refusal(answer: &[u8], what: &'static str, expected: &[i32]) -> Result<(), ConntrackError> {
    let mut codes = message::errors(answer).into_iter().map(|it| it.code);
    match codes.find(|it| *it != 0 && !expected.contains(it)) {
        Some(code) => {
            Err(ConntrackError::Refused { what, source: io::Error::from_raw_os_error(code) })
        }
        None => Ok(()),
    }
}

fn open() -> Result<Socket, ConntrackError> {
    let mut socket = Socket::new(NETLINK_NETFILTER).map_err(ConntrackError::Socket)?;
    socket.bind_auto().map_err(ConntrackError::Socket)?;
    socket.connect(&SocketAddr::new(0, 0)).map_err(ConntrackError::Socket)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
    use std::time::Duration;

    use serde_json::json;

    use super::*;
    use crate::links::tests as fresh;
    use crate::nft;
    use crate::ruleset::{self, Site};
    use crate::view::View;
    use kactor_protocol::node::Feed;

    const SERVICE: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 96, 0, 7), 53);

    fn site() -> Site {
        Site {
            table: "kactor_conntrack-test".to_owned(),
            bridge: "kb-t".to_owned(),
            node_name: "n1".to_owned(),
            pod_cidr: "10.244.0.0/24".parse().unwrap(),
            service_cidr: "10.96.0.0/16".parse().unwrap(),
            dns_address: Ipv4Addr::new(10, 96, 0, 10),
            pods: vec![],
        }
    }

    /// The service leads to this endpoint now; who serves UDP.
    fn lead_to(endpoint: Ipv4Addr) -> Fronts {
        let mut view = View::default();
        let name = ("default".to_owned(), "dns".to_owned());
        let port = json!([{"port": 53, "protocol": "UDP"}]);
        let service = json!({"spec": {"clusterIP": SERVICE.ip(), "ports": port}});
        let slice = json!({
            "metadata": {"labels": {"kubernetes.io/service-name": "dns"}}, "addressType": "IPv4",
            "ports": [{"port": 5353, "protocol": "UDP"}], "endpoints": [{"addresses": [endpoint]}],
        });
        view.change(Feed::Services, name.clone(), Some(&service)).unwrap();
        view.change(Feed::EndpointSlices, name, Some(&slice)).unwrap();
        nft::replace(&ruleset::plan(&site(), &view)).unwrap();
        Fronts::of(&site(), &view)
    }

    #[test]
    fn a_client_that_keeps_sending_meets_the_new_endpoint_once_its_entry_is_cleared() {
        let [old, new] = [2, 3].map(|it| Ipv4Addr::new(10, 244, 0, it));
        let services = "10.96.0.0/16".parse().unwrap();
        fresh::host(&[old, new], &[services], || {
            let pods: BTreeMap<_, _> =
                [old, new].map(|it| (it, UdpSocket::bind((it, 5353)).unwrap())).into();
            let client = UdpSocket::bind("0.0.0.0:0").unwrap();
            client.connect(SERVICE).unwrap();
            let meets = |pod: Ipv4Addr, word: &[u8]| {
                client.send(word).unwrap();
                pods[&pod].set_read_timeout(Some(Duration::from_secs(5))).unwrap();
                let mut buffer = [0; 16];
                let len = pods[&pod].recv(&mut buffer).unwrap();
                assert_eq!(&buffer[..len], word);
            };
            let before = lead_to(old);
            meets(old, b"first");
            let now = lead_to(new);
            meets(old, b"still there");
            let own = BTreeSet::new();
            assert_eq!(clear(&now.touched_since(&now), &own).unwrap(), 0, "nothing is touched");
            assert_eq!(clear(&now.touched_since(&before), &own).unwrap(), 1);
            meets(new, b"moved");
            assert_eq!(clear(&now.touched_since(&before), &own).unwrap(), 0);
        });
    }
}
