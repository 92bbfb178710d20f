//! Reserves a free loopback port, including across restarts of kactor.
//!
//! An ephemeral port could become a client's source port between two starts, so ports are taken from below the
//! ephemeral range. A lock file per port separates concurrent tests.

use std::fs::File;
use std::net::TcpListener;

use nix::fcntl::{Flock, FlockArg};

const FIRST_PORT: u16 = 20_000;
const PORT_COUNT: u16 = 9_000;

/// The port is reserved until drop.
pub struct ReservedPort {
    pub number: u16,
    _lock: Flock<File>,
}

impl ReservedPort {
    /// # Panics
    /// If no port in the range is free.
    pub fn reserve() -> Self {
        let dir = std::env::temp_dir().join("kactor-test-ports");
        std::fs::create_dir_all(&dir).expect("failed to create the port lock directory");
        let start = u16::try_from(std::process::id() % u32::from(PORT_COUNT))
            .expect("the remainder is less than PORT_COUNT");
        for step in 0..PORT_COUNT {
            let number = FIRST_PORT + (start + step) % PORT_COUNT;
            let Ok(file) = File::create(dir.join(number.to_string())) else {
                continue; // The lock file belongs to another user.
            };
            let Ok(lock) = Flock::lock(file, FlockArg::LockExclusiveNonblock) else {
                continue;
            };
            if TcpListener::bind(("127.0.0.1", number)).is_ok() {
                return Self { number, _lock: lock };
            }
        }
        panic!("no port of {FIRST_PORT}..{} is free on 127.0.0.1", FIRST_PORT + PORT_COUNT);
    }
}
