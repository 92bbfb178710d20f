//! Finds the user at the other end of a loopback connection. Whoever may push decides what the cluster runs.

use std::net::SocketAddr;

/// The kernel's list can skip a socket while others are closed.
const READS_MAX: usize = 3;
const ESTABLISHED: &str = "01";

pub fn is_owner_or_root(server: SocketAddr, client: SocketAddr) -> bool {
    let find = |_| find_uid(&std::fs::read_to_string("/proc/net/tcp").ok()?, server, client);
    (0..READS_MAX).find_map(find).is_some_and(|it| it == 0 || it == nix::unistd::geteuid().as_raw())
}

/// A socket that its process has closed is listed with the user 0, so only an open one counts.
fn find_uid(table: &str, server: SocketAddr, client: SocketAddr) -> Option<u32> {
    let format = |address| match address {
        SocketAddr::V4(it) => {
            Some(format!("{:08X}:{:04X}", u32::from_ne_bytes(it.ip().octets()), it.port()))
        }
        SocketAddr::V6(_) => None,
    };
    let (server, client) = (format(server)?, format(client)?);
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
        let stream = TcpStream::connect(server).unwrap();
        let (_accepted, client) = listener.accept().unwrap();
        assert!(is_owner_or_root(server, client));
        drop(stream);
        assert!(!is_owner_or_root(server, client));
    }
}
