//! A per-client connection limit for an Ingress listener, so that one client cannot exhaust the listener's connections.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::Mutex;

use crate::config::ProxySettings;
use crate::route_table::{client_key, is_in_networks};

/// Maximum connections per listener. Further clients wait in the kernel's accept queue.
pub(crate) const CONNECTIONS_MAX: usize = 10_000;
/// A quarter of the listener's limit. It is this high because many users behind a NAT may share one IP address.
const CONNECTIONS_PER_CLIENT_DEFAULT: u32 = 2_500;
/// A client may have this many connections for each one that the listener has left.
const HELD_PER_FREE_MAX: usize = 3;

#[derive(Clone, Default)]
pub(crate) struct ClientLimiter(Arc<Mutex<ListenerUsage>>);

#[derive(Default)]
struct ListenerUsage {
    /// Only connected clients have an entry, so the listener's connection limit bounds the map's size.
    clients: BTreeMap<IpAddr, ClientUsage>,
    n_connections: usize,
}

#[derive(Default)]
struct ClientUsage {
    n_connections: u32,
    n_streams: Arc<AtomicU32>,
    is_logged: bool,
}

/// Counts as a connection of its client until it is dropped.
pub(crate) struct ClientSlot {
    limiter: ClientLimiter,
    key: IpAddr,
    /// The client's HTTP/2 requests on all of its connections. Each costs as much as an HTTP/1 connection.
    n_streams: Arc<AtomicU32>,
    streams_max: u32,
}

impl ClientSlot {
    /// Returns whether the client is within its limit. Call `remove_stream` in either case.
    pub fn add_stream(&self) -> bool {
        let is_admitted = self.n_streams.fetch_add(1, Ordering::Relaxed) < self.streams_max;
        if !is_admitted && self.mark_logged() {
            tracing::warn!(
                client = %self.key,
                limit = self.streams_max,
                "refusing HTTP/2 requests from a client that has too many at once; if the client is a proxy or a NAT, \
                 set trusted-proxies or connections-per-client in the ConfigMap kube-system/ingress-settings"
            );
        }
        is_admitted
    }

    /// Returns false if the log already names this client.
    fn mark_logged(&self) -> bool {
        let mut listener = self.limiter.0.lock();
        listener
            .clients
            .get_mut(&self.key)
            .is_some_and(|it| !std::mem::replace(&mut it.is_logged, true))
    }

    pub fn remove_stream(&self) {
        self.n_streams.fetch_sub(1, Ordering::Relaxed);
    }
}

impl ClientLimiter {
    /// Returns `None` if the client has too many connections. A trusted proxy serves many clients, and has no limit.
    pub fn admit(&self, address: IpAddr, settings: &ProxySettings) -> Option<ClientSlot> {
        let limit = settings.connections_per_client_max.unwrap_or(CONNECTIONS_PER_CLIENT_DEFAULT);
        let is_limited = limit > 0 && !is_in_networks(address, &settings.trusted_proxies);
        let key = client_key(address);
        let mut listener = self.0.lock();
        // A nearly full listener refuses its largest clients first, so that a few of them cannot fill it.
        let n_free = CONNECTIONS_MAX.saturating_sub(listener.n_connections);
        let usage = listener.clients.entry(key).or_default();
        let has_share = usage.n_connections as usize > n_free * HELD_PER_FREE_MAX;
        if is_limited && (usage.n_connections >= limit || has_share) {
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
        let n_streams = usage.n_streams.clone();
        listener.n_connections += 1;
        let streams_max =
            if is_limited { limit.max(CONNECTIONS_PER_CLIENT_DEFAULT) } else { u32::MAX };
        Some(ClientSlot { limiter: self.clone(), key, n_streams, streams_max })
    }
}

impl Drop for ClientSlot {
    fn drop(&mut self) {
        let mut listener = self.limiter.0.lock();
        listener.n_connections -= 1;
        if let Entry::Occupied(mut entry) = listener.clients.entry(self.key) {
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
            assert!(limiter.0.lock().clients.is_empty());
        }
    }

    #[test]
    fn a_few_clients_fill_neither_the_listener_nor_the_proxy_with_streams() {
        let (limiter, settings) = (ClientLimiter::default(), ProxySettings::default());
        let admit = |it: u8| limiter.admit([192, 0, 2, it].into(), &settings);
        let slots: Vec<_> = (0..6).flat_map(|it| std::iter::from_fn(move || admit(it))).collect();
        assert!(slots.len() < CONNECTIONS_MAX, "{}", slots.len());
        let n_streams =
            slots[..20].iter().flat_map(|it| [it; 250]).filter(|it| it.add_stream()).count();
        assert_eq!(n_streams, CONNECTIONS_PER_CLIENT_DEFAULT as usize);
        assert!(admit(9).unwrap().add_stream());
    }
}
