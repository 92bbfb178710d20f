//! Reserves pod and Service CIDRs that no other test on this machine uses.
//!
//! A lock file per slot separates concurrent tests, across processes. A slot whose addresses are already routed (by a
//! kactor that a killed test left behind) is skipped.

use std::fs::File;
use std::net::Ipv4Addr;

use nix::fcntl::{Flock, FlockArg};

/// Pods use `10.64.0.0/16` to `10.127.0.0/16`; Services use the next 64 networks.
const SECOND_OCTET_MIN: u8 = 64;
const SLOT_COUNT: u8 = 64;

/// The slot is reserved until drop.
pub struct NetworkSlot {
    second_octet: u8,
    _lock: Flock<File>,
}

impl NetworkSlot {
    /// # Panics
    /// If all slots are taken.
    pub fn reserve() -> Self {
        let dir = super::lock_directory("networks");
        let routes = std::fs::read_to_string("/proc/net/route").unwrap_or_default();
        let start = u8::try_from(std::process::id() % u32::from(SLOT_COUNT))
            .expect("the remainder is less than SLOT_COUNT");
        for step in 0..SLOT_COUNT {
            let second_octet = SECOND_OCTET_MIN + (start + step) % SLOT_COUNT;
            let file = File::create(dir.join(second_octet.to_string()))
                .expect("failed to create the lock file");
            let Ok(lock) = Flock::lock(file, FlockArg::LockExclusiveNonblock) else {
                continue;
            };
            if !is_routed(&routes, second_octet) {
                return Self { second_octet, _lock: lock };
            }
        }
        panic!(
            "all {SLOT_COUNT} networks for tests are taken: `ip route` shows what was left behind"
        );
    }

    pub fn pod_cidr(&self) -> String {
        format!("10.{}.0.0/16", self.second_octet)
    }

    pub fn service_cidr(&self) -> String {
        format!("10.{}.0.0/16", self.second_octet + SLOT_COUNT)
    }
}

/// Whether `/proc/net/route` (hexadecimal, in network byte order) has a route into `10.SECOND_OCTET.0.0/16`.
fn is_routed(routes: &str, second_octet: u8) -> bool {
    let destinations = routes.lines().skip(1).filter_map(|it| it.split_whitespace().nth(1));
    let mut addresses = destinations
        .filter_map(|it| u32::from_str_radix(it, 16).ok())
        .map(|it| Ipv4Addr::from(it.to_ne_bytes()));
    addresses.any(|it| it.octets()[..2] == [10, second_octet])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_routed_network() {
        let destination = u32::from_ne_bytes([10, 70, 3, 0]);
        let table = format!("Iface\tDestination\tGateway\nbr\t{destination:08X}\t00000000\n");
        assert!(is_routed(&table, 70));
        assert!(!is_routed(&table, 71));
    }

    #[test]
    fn two_slots_differ() {
        let (one, other) = (NetworkSlot::reserve(), NetworkSlot::reserve());
        assert_ne!(one.pod_cidr(), other.pod_cidr());
        assert_ne!(one.service_cidr(), other.service_cidr());
    }
}
