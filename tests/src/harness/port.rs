//! Reserves a free loopback port, including across restarts of kactor.
//!
//! An ephemeral port could become a client's source port between two starts, so ports are taken from below the
//! ephemeral range. A lock file per port separates concurrent tests.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU32, Ordering};

use nix::fcntl::{Flock, FlockArg};
use tokio::net::TcpSocket;

const FIRST_PORT: u16 = 20_000;
const PORT_COUNT: u16 = 9_000;

/// Counts the ports tried, so that a test does not get a port that clients of the previous test may still dial.
static PORTS_TRIED: AtomicU32 = AtomicU32::new(0);

/// The port is reserved until drop.
pub struct ReservedPort {
    pub number: u16,
    _lock: Flock<File>,
}

impl ReservedPort {
    /// # Panics
    /// If no port in the range is free.
    pub fn reserve() -> Self {
        let dir = super::lock_directory("ports");
        for _ in 0..PORT_COUNT {
            let position = std::process::id() + PORTS_TRIED.fetch_add(1, Ordering::Relaxed);
            let offset = u16::try_from(position % u32::from(PORT_COUNT));
            let number = FIRST_PORT + offset.expect("the remainder is less than PORT_COUNT");
            let file =
                File::create(dir.join(number.to_string())).expect("failed to create the lock file");
            let Ok(lock) = Flock::lock(file, FlockArg::LockExclusiveNonblock) else {
                continue;
            };
            if is_free(number) {
                return Self { number, _lock: lock };
            }
        }
        panic!("no port of {FIRST_PORT}..{} is free on 127.0.0.1", FIRST_PORT + PORT_COUNT);
    }
}

/// Binds the port without listening. A process that another test forks meanwhile keeps a copy of the socket until it
/// calls exec, and a listening copy would make the real server's bind fail.
fn is_free(port: u16) -> bool {
    let socket = TcpSocket::new_v4().expect("failed to create a socket");
    socket.set_reuseaddr(true).expect("failed to set SO_REUSEADDR");
    socket.bind(SocketAddr::from((Ipv4Addr::LOCALHOST, port))).is_ok()
}
