//! Finds the user at the other end of a loopback connection. Whoever may push decides what the cluster runs.

use std::net::{IpAddr, SocketAddr};

/// The kernel's list can skip a socket while others are closed.
const READS_MAX: usize = 3;
const ESTABLISHED: &str = "01";

pub fn is_owner_or_root(server: SocketAddr, client: SocketAddr) -> bool {
    let find_in =
        |table, server, client| find_uid(&std::fs::read_to_string(table).ok()?, server, client);
    // Java's sockets are of IPv6, also when they connect to an IPv4 address.
    let find = |_| {
        find_in("/proc/net/tcp", server, client)
            .or_else(|| find_in("/proc/net/tcp6", as_ipv6(server), as_ipv6(client)))
    };
    (0..READS_MAX).find_map(find).is_some_and(|it| it == 0 || it == nix::unistd::geteuid().as_raw())
}

fn as_ipv6(address: SocketAddr) -> SocketAddr {
    match address {
        SocketAddr::V4(it) => (it.ip().to_ipv6_mapped(), it.port()).into(),
        SocketAddr::V6(_) => address,
    }
}

/// The kernel prints each four bytes of an address as a number in the machine's byte order.
fn format_address(address: SocketAddr) -> String {
    let octets = match address.ip() {
        IpAddr::V4(it) => it.octets().to_vec(),
        IpAddr::V6(it) => it.octets().to_vec(),
    };
    let words = octets.chunks(4).map(|it| u32::from_ne_bytes([it[0], it[1], it[2], it[3]]));
    format!("{}:{:04X}", String::from_iter(words.map(|it| format!("{it:08X}"))), address.port())
}

/// A socket that its process has closed is listed with the user 0, so only an open one counts.
fn find_uid(table: &str, server: SocketAddr, client: SocketAddr) -> Option<u32> {
    let (server, client) = (format_address(server), format_address(client));
    table.lines().find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, local, remote, ESTABLISHED, _, _, _, uid, _, inode, ..]
            if local == client && remote == server && inode != "0" =>
        {
            uid.parse().ok()
        }
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn identifies_only_an_open_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let has_ipv6 = std::path::Path::new("/proc/net/tcp6").exists();
        for address in [server].into_iter().chain(has_ipv6.then(|| as_ipv6(server))) {
            let stream = TcpStream::connect(address).unwrap();
            let (_accepted, client) = listener.accept().unwrap();
            assert!(is_owner_or_root(server, client), "{address}");
            drop(stream);
            assert!(!is_owner_or_root(server, client), "{address}");
        }
    }
}
