//! A per-client connection limit for an Ingress listener, so that one client cannot exhaust the listener's connections.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::config::ProxySettings;
use crate::route_table::{client_key, is_in_networks};

/// A quarter of the listener's limit. It is this high because many users behind a NAT may share one IP address.
const CONNECTIONS_PER_CLIENT_DEFAULT: u32 = 2_500;

/// Only connected clients have an entry, so the listener's connection limit bounds the map's size.
#[derive(Clone, Default)]
pub(crate) struct ClientLimiter(Arc<Mutex<BTreeMap<IpAddr, ClientUsage>>>);

#[derive(Default)]
struct ClientUsage {
    n_connections: u32,
    is_logged: bool,
}

/// Counts as a connection of its client until it is dropped.
pub(crate) struct ClientSlot {
    limiter: ClientLimiter,
    key: IpAddr,
}

impl ClientLimiter {
    /// Returns `None` if the client has too many connections. A trusted proxy serves many clients, and has no limit.
    pub fn admit(&self, address: IpAddr, settings: &ProxySettings) -> Option<ClientSlot> {
        let limit = settings.connections_per_client_max.unwrap_or(CONNECTIONS_PER_CLIENT_DEFAULT);
        let is_limited = limit > 0 && !is_in_networks(address, &settings.trusted_proxies);
        let key = client_key(address);
        let mut clients = self.0.lock();
        let usage = clients.entry(key).or_default();
        if is_limited && usage.n_connections >= limit {
            if !std::mem::replace(&mut usage.is_logged, true) {
                tracing::warn!(
                    client = %address,
                    limit,
                    "refusing connections from a client that has reached its connection limit; if the client is a \
                     proxy, add it to trusted-proxies in the ConfigMap kube-system/ingress-settings"
                );
            }
            return None;
        }
        usage.n_connections += 1;
        Some(ClientSlot { limiter: self.clone(), key })
    }
}

impl Drop for ClientSlot {
    fn drop(&mut self) {
        if let Entry::Occupied(mut entry) = self.limiter.0.lock().entry(self.key) {
            entry.get_mut().n_connections -= 1;
            if entry.get().n_connections == 0 {
                entry.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_address_or_ipv6_subnet_has_its_own_limit() {
        let trusted_proxies = vec!["192.0.2.9/32".parse().unwrap()];
        for (limit, first, second, is_admitted) in [
            (1, "192.0.2.1", "192.0.2.1", false),
            (1, "192.0.2.1", "192.0.2.2", true),
            (1, "192.0.2.9", "192.0.2.9", true),
            (1, "2001:db8::1", "2001:db8::2", false),
            (1, "2001:db8::1", "2001:db8:0:1::1", true),
            (0, "192.0.2.1", "192.0.2.1", true),
        ] {
            let settings = ProxySettings {
                connections_per_client_max: Some(limit),
                trusted_proxies: Vec::clone(&trusted_proxies),
                ..ProxySettings::default()
            };
            let limiter = ClientLimiter::default();
            let admit = |it: &str| limiter.admit(it.parse().unwrap(), &settings);
            let slot = admit(first).unwrap();
            assert_eq!(admit(second).is_some(), is_admitted, "{limit} {first} {second}");
            drop(slot);
            assert!(admit(second).is_some());
            assert!(limiter.0.lock().is_empty());
        }
    }
}
